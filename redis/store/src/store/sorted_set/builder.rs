//! Builds a sorted set from members in any order. It sorts them at the end, since each insertion by score could read a page.

use std::sync::Arc;

use quorate_protocol::cold::Pager;

use super::{Fields, Items, SortedSet, key, run_len, score_of};
use crate::store::fields::Order;

/// The index of a future sorted set, within the pager's memory.
pub(crate) struct Scores<'a> {
    index: Fields,
    pager: Option<&'a Arc<dyn Pager>>,
}

impl<'a> Scores<'a> {
    pub(crate) fn new(pager: Option<&'a Arc<dyn Pager>>) -> Self {
        Scores { index: Fields::new(Order::Hashes), pager }
    }

    pub(crate) fn get(&self, member: &[u8]) -> Option<f64> {
        self.index.look_up(member, |key| key.first_chunk().copied())?.map(score_of)
    }

    /// Sets a member's score. That is cheapest in the order of [`SortedSet::visit`].
    pub(crate) fn put(&mut self, member: &[u8], score: f64) {
        self.index.put(member, &key(score));
        self.index.tree_mut().fit(self.pager);
    }

    /// Sorts the members in runs, and merges those.
    pub(crate) fn finish(self) -> SortedSet {
        let (Scores { mut index, pager }, mut set) = (self, SortedSet::new());
        let len = pager.map_or(usize::MAX, |pager| run_len(index.items(), pager));
        let mut unsorted = index.each(|(member, key)| [key, member].concat());
        let run = move |_| {
            let (mut items, mut run) = (Vec::from_iter(unsorted.by_ref().take(len)), Items::new());
            items.sort_unstable();
            items.iter().for_each(|item| run.push(&[item]));
            if let Some(pager) = pager.filter(|_| items.len() == len) {
                run.page_out_above(0, pager);
            }
            run
        };
        let runs: Vec<Items> = (0..index.len()).step_by(len).map(run).collect();
        for item in Items::merge(runs.iter()) {
            set.items.push(&[&item]);
            set.items.fit(pager);
        }
        index.tree_mut().unpin();
        set.scores = set.needs_index().then_some(index);
        set
    }
}
