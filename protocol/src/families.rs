//! Families: keys that are used together, and so are kept in one hash slot, their *home*. Plain data.
//!
//! [`Wishes`] say which families there should be. [`Families`] says where the keys are now. A family
//! gathers its keys in steps, each from some of the hash slots that they would otherwise have.

mod pattern;
mod wishes;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::{
    pattern::{PATTERN_BYTES_MAX, Pattern},
    wishes::{Cause, Choice, WISHES_MAX, Wish, Wishes},
};

/// The number of hash slots.
const SLOTS: u16 = 16_384;

/// Where the keys of one pattern are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The keys.
    pub pattern: Pattern,
    /// The hash slot of their family.
    pub home: u16,
    /// The hash slots at which [`Rule::has_gathered`] changes, in order.
    bounds: Vec<u16>,
}

impl Rule {
    /// Creates a rule that has gathered the keys of the chosen hash slots. Returns `None` if there are none.
    pub fn new(pattern: Pattern, home: u16, is_chosen: impl Fn(u16) -> bool) -> Option<Rule> {
        let mut last = false;
        let changes = |slot: &u16| std::mem::replace(&mut last, is_chosen(*slot)) != last;
        let bounds: Vec<u16> = (0..SLOTS).filter(changes).collect();
        (!bounds.is_empty()).then_some(Rule { pattern, home, bounds })
    }

    /// Whether the keys that hash to this slot are at home.
    pub fn has_gathered(&self, slot: u16) -> bool {
        self.bounds.partition_point(|bound| *bound <= slot) % 2 == 1
    }

    /// [`Rule::has_gathered`] for each hash slot. This is many times quicker than asking for each.
    pub fn gathered(&self) -> Vec<bool> {
        let mut gathered = vec![false; SLOTS.into()];
        for bounds in self.bounds.chunks(2) {
            let end = bounds.get(1).map_or(SLOTS, |end| SLOTS.min(*end));
            gathered.get_mut(bounds[0].into()..end.into()).unwrap_or_default().fill(true);
        }
        gathered
    }

    /// Whether all its keys are at home.
    pub fn is_complete(&self) -> bool {
        self.bounds == [0]
    }
}

/// The way that keys go when the rules change. Keys that change their family leave before they enter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Transfer {
    /// Whether the keys enter their home. Otherwise they leave it.
    pub is_gathering: bool,
    /// The hash slot that has them.
    pub from: u16,
    /// The hash slot that gets them.
    pub to: u16,
}

/// The rules of all families, at one epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Families {
    epoch: u64,
    /// Ordered by pattern. Two overlap only if they have one home, while a family widens.
    rules: Vec<Rule>,
}

impl Families {
    /// The number of changes so far.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The rules, ordered by pattern.
    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// The rule with this pattern and home.
    pub fn rule(&self, pattern: &Pattern, home: u16) -> Option<&Rule> {
        let at = self.rules.binary_search_by(|rule| rule.pattern.cmp(pattern)).ok()?;
        Some(&self.rules[at]).filter(|rule| rule.home == home)
    }

    /// The homes of all families.
    pub fn homes(&self) -> BTreeSet<u16> {
        self.rules.iter().map(|rule| rule.home).collect()
    }

    /// The hash slot that holds a key. `name` is its hashed part, and `slot` the hash of that.
    #[inline]
    pub fn place(&self, name: &[u8], slot: u16) -> u16 {
        let before = self.rules.partition_point(|rule| rule.pattern.text() <= name);
        let Some(Rule { home, .. }) = self.rules[..before].last() else { return slot };
        let mut near = self.rules[..before].iter().rev().take_while(|rule| rule.home == *home);
        if near.any(|rule| rule.pattern.matches(name) && rule.has_gathered(slot)) {
            *home
        } else {
            slot
        }
    }

    /// Returns the next epoch, with these rules.
    pub fn next(&self, rules: impl IntoIterator<Item = Rule>) -> Families {
        let mut rules = Vec::from_iter(rules);
        rules.sort_by(|one, other| one.pattern.cmp(&other.pattern));
        Families { epoch: self.epoch.saturating_add(1), rules }
    }

    /// Whether the rules are ordered, give no key two homes, and name hash slots.
    pub fn is_valid(&self) -> bool {
        let has_one_home = |(at, rule): (usize, &Rule)| {
            let later = self.rules[at..].iter();
            later
                .take_while(|other| other.pattern.overlaps(&rule.pattern))
                .all(|other| other.home == rule.home)
        };
        self.rules.is_sorted_by(|one, next| one.pattern < next.pattern)
            && self.rules.iter().enumerate().all(has_one_home)
            && self.rules.iter().all(|rule| rule.home < SLOTS && rule.bounds.is_sorted())
    }

    /// The ways that keys go if `next` replaces these rules.
    pub fn transfers(&self, next: &Families) -> BTreeSet<Transfer> {
        // The whole store waits for this. So the rules of a home are joined before any hash slot is visited.
        let mut moving = BTreeMap::new();
        for (is_gathering, with, without) in [(false, self, next), (true, next, self)] {
            for rule in &with.rules {
                let covers =
                    |other: &&Rule| other.home == rule.home && other.pattern.covers(&rule.pattern);
                let others = Vec::from_iter(without.rules.iter().filter(covers));
                if others.contains(&rule) {
                    continue;
                }
                let mut own = rule.gathered();
                for other in others {
                    own.iter_mut().zip(other.gathered()).for_each(|(own, stays)| *own &= !stays);
                }
                let all = moving.entry((is_gathering, rule.home));
                let all = all.or_insert_with(|| vec![false; SLOTS.into()]);
                all.iter_mut().zip(own).for_each(|(all, own)| *all |= own);
            }
        }
        let ways = moving.into_iter().flat_map(|((is_gathering, home), moves)| {
            let slots = (0..SLOTS).filter(move |slot| moves[usize::from(*slot)] && *slot != home);
            slots.map(move |slot| {
                let (from, to) = if is_gathering { (slot, home) } else { (home, slot) };
                Transfer { is_gathering, from, to }
            })
        });
        ways.collect()
    }
}

/// What one node has seen of its clients' commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Usage {
    /// The patterns whose keys are used together. A pattern may be paired with itself.
    pub pairs: BTreeSet<[Pattern; 2]>,
    /// The keys with the most commands, and their commands per second.
    pub hot_keys: BTreeMap<Bytes, u64>,
}

/// What one group knows about families.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FamilyReport {
    /// The rules. They are the latest if the group serves a shard.
    pub families: Arc<Families>,
    /// The wishes that have reached it.
    pub wishes: Arc<Wishes>,
    /// The keys and bytes of each home that it serves.
    pub sizes: BTreeMap<u16, (u64, u64)>,
    /// The usage at the reporting node. Only one of its replicas has it.
    pub usage: Usage,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(pattern: &str, home: u16, slots: std::ops::Range<u16>) -> Rule {
        let pattern = Pattern::parse(pattern.as_bytes()).unwrap();
        Rule::new(pattern, home, |slot| slots.contains(&slot)).unwrap()
    }

    #[test]
    fn key_is_at_home_only_if_its_pattern_has_gathered_its_hash_slot() {
        let families = Families::default().next([rule("rq:*", 1, 10..20), rule("rq", 2, 0..SLOTS)]);
        assert!(families.is_valid());
        let keys = [("rq:", 10), ("rq:job", 19), ("rq:job", 20), ("rq", 9), ("rq1", 10), ("", 10)];
        let slots = keys.map(|(name, slot)| families.place(name.as_bytes(), slot));
        assert_eq!(slots, [1, 1, 20, 2, 10, 10]);
        assert!(!families.next([rule("rq:*", 1, 0..1), rule("rq:job", 2, 0..1)]).is_valid());
        let widening = families.next([rule("rq:*", 1, 10..20), rule("rq:a", 1, 0..SLOTS)]);
        let keys = [("rq:a", 5), ("rq:b", 5), ("rq:b", 15)];
        assert_eq!(keys.map(|(name, slot)| widening.place(name.as_bytes(), slot)), [1, 5, 1]);
    }

    #[test]
    fn rule_lists_the_hash_slots_that_it_has_gathered() {
        let any = rule("a", 1, 0..1);
        for bounds in [vec![0], vec![3, 9, 9, 12, SLOTS - 1], vec![5, SLOTS + 7], vec![SLOTS + 1]] {
            let rule = Rule { bounds, ..any.clone() };
            assert!((0..SLOTS).map(|slot| rule.has_gathered(slot)).eq(rule.gathered()), "{rule:?}");
        }
    }

    #[test]
    fn change_transfers_only_the_hash_slots_that_differ() {
        let before = Families::default().next([rule("a*", 1, 10..20), rule("b", 2, 0..SLOTS)]);
        let after = before.next([rule("a*", 1, 11..21), rule("b", 2, 0..SLOTS)]);
        let ways = before.transfers(&after).into_iter().map(|way| (way.from, way.to));
        assert_eq!(Vec::from_iter(ways), [(1, 10), (20, 1)]);
    }
}
