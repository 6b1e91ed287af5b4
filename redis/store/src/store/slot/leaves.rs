//! The further leaves of a large hash slot. They are kept in branches, so that neither a change nor a copy reads them all.

use std::sync::Arc;

use super::{
    Earliest, Now,
    table::{Leaf, NEVER},
};

/// Tests use small branches, to have many.
const BRANCH_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// A leaf with its cached first hash and earliest deadline.
#[derive(Clone, Debug)]
pub(super) struct Next {
    pub(super) first: u32,
    due: Earliest,
    pub(super) leaf: Arc<Leaf>,
}

#[derive(Clone, Debug)]
struct Branch {
    /// The number of leaves in earlier branches.
    start: usize,
    due: Earliest,
    /// Never empty.
    leaves: Arc<Vec<Next>>,
}

impl Branch {
    fn new(start: usize, leaves: Vec<Next>) -> Branch {
        Branch { start, due: due_of(&leaves), leaves: Arc::new(leaves) }
    }
}

fn due_of(leaves: &[Next]) -> Earliest {
    leaves.iter().map(|next| next.due).fold(NEVER, Earliest::min)
}

/// A sequence of leaves.
#[derive(Clone, Debug, Default)]
pub(super) struct Leaves(Vec<Branch>);

impl Leaves {
    pub(super) fn len(&self) -> usize {
        self.0.last().map_or(0, |last| last.start + last.leaves.len())
    }

    /// The branch of a leaf, and its place there.
    fn find(&self, at: usize) -> (usize, usize) {
        let branch = self.0.partition_point(|branch| branch.start <= at).saturating_sub(1);
        (branch, at - self.0.get(branch).map_or(0, |branch| branch.start))
    }

    pub(super) fn get(&self, at: usize) -> Option<&Leaf> {
        let (branch, place) = self.find(at);
        Some(&self.0.get(branch)?.leaves.get(place)?.leaf)
    }

    /// See [`slice::partition_point`].
    pub(super) fn partition_point(&self, is_before: impl Fn(&Next) -> bool) -> usize {
        let before = &self.0[..self.0.partition_point(|branch| is_before(&branch.leaves[0]))];
        before.last().map_or(0, |last| last.start + last.leaves.partition_point(is_before))
    }

    /// The earliest deadline.
    pub(super) fn due(&self) -> Earliest {
        self.0.iter().map(|branch| branch.due).fold(NEVER, Earliest::min)
    }

    /// The places of the leaves in which a deadline has passed.
    pub(super) fn overdue(&self, now: Now) -> impl Iterator<Item = usize> {
        let branches = self.0.iter().filter(move |branch| branch.due.has_passed(now));
        let leaves = branches.flat_map(|branch| branch.leaves.iter().zip(branch.start..));
        leaves.filter(move |(next, _)| next.due.has_passed(now)).map(|(_, at)| at)
    }

    /// The leaves that have a deadline.
    pub(super) fn with_deadlines(&self) -> impl Iterator<Item = &Leaf> {
        let leaves = self.0.iter().filter(|it| it.due != NEVER).flat_map(|it| it.leaves.iter());
        leaves.filter(|next| next.due != NEVER).map(|next| &*next.leaf)
    }

    /// Modifies a leaf. Copies it and its branch first if a snapshot shares them.
    pub(super) fn change<T>(&mut self, at: usize, change: impl FnOnce(&mut Leaf) -> T) -> T {
        let (branch, place) = self.find(at);
        let branch = &mut self.0[branch];
        let next = &mut Arc::make_mut(&mut branch.leaves)[place];
        let leaf = Arc::make_mut(&mut next.leaf);
        let answer = change(leaf);
        next.first = leaf.rows.first().map_or(next.first, |row| row.hash());
        if std::mem::replace(&mut next.due, leaf.due) != leaf.due {
            branch.due = due_of(&branch.leaves);
        }
        answer
    }

    /// Inserts a leaf that has rows.
    pub(super) fn insert(&mut self, at: usize, leaf: Leaf) {
        if self.0.is_empty() {
            self.0.push(Branch::new(0, vec![]));
        }
        let next = Next { first: leaf.rows[0].hash(), due: leaf.due, leaf: Arc::new(leaf) };
        self.resize(at, |leaves, place| leaves.insert(place, next));
    }

    pub(super) fn remove(&mut self, at: usize) -> Arc<Leaf> {
        self.resize(at, Vec::remove).leaf
    }

    /// Changes the number of leaves in one branch, and then splits or drops that branch.
    fn resize<T>(&mut self, at: usize, change: impl FnOnce(&mut Vec<Next>, usize) -> T) -> T {
        let (branch, place) = self.find(at);
        let mut lower = Arc::unwrap_or_clone(std::mem::take(&mut self.0[branch].leaves));
        let before = lower.len();
        let answer = change(&mut lower, place);
        for later in &mut self.0[branch + 1..] {
            later.start = later.start + lower.len() - before;
        }
        let kept = if lower.len() > BRANCH_MAX { lower.len() / 2 } else { lower.len() };
        let (upper, start) = (lower.split_off(kept), at - place);
        let halves = [(start, lower), (start + kept, upper)].into_iter();
        let halves = halves.filter(|(_, leaves)| !leaves.is_empty());
        self.0.splice(branch..=branch, halves.map(|(start, leaves)| Branch::new(start, leaves)));
        answer
    }
}
