//! Which families there should be. Any group may take a wish, and the groups merge what they have.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Pattern, SLOTS};

/// The maximum number of patterns that have a wish.
pub const WISHES_MAX: usize = 512;
/// The store adds no pattern beyond this number, which leaves room for operators.
const FOUND_MAX: usize = WISHES_MAX / 2;
/// The store's own changes count in these lower bits of a stamp, so they never outdo an operator's.
const COUNTER_BITS: u32 = 16;
/// The hash slots of a shard in a store that has just been sharded.
const SHARD_SLOTS: u16 = 256;

/// What an operator wants for some patterns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Choice {
    /// Their keys form one family.
    Add,
    /// Their keys belong to no family.
    Forbid,
    /// The store decides again.
    Forget,
}

/// Why there is a wish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Cause {
    /// Clients use the keys together.
    Usage,
    /// The family has outgrown a group.
    Size,
    /// An operator has said so.
    Operator,
}

/// The wish for one pattern. The greater of two wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Wish {
    stamp: u64,
    /// What is wanted.
    pub choice: Choice,
    /// Why.
    pub cause: Cause,
    /// The family's hash slot, after [`Choice::Add`].
    pub home: u16,
}

/// The latest wish for each pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wishes(BTreeMap<Pattern, Wish>);

impl Wishes {
    /// Takes over the wishes that are newer in `other`.
    pub fn merge(&mut self, other: &Wishes) {
        if self == other {
            return;
        }
        for (pattern, wish) in &other.0 {
            let own = self.0.entry(pattern.clone()).or_insert(*wish);
            *own = *wish.max(own);
        }
        // An operator's choice replaces the earlier wishes for narrower patterns.
        let all = self.clone();
        self.0.retain(|pattern, wish| {
            all.stamp_over(pattern) >> COUNTER_BITS == wish.stamp >> COUNTER_BITS
        });
    }

    /// The latest stamp of the wishes that cover a pattern.
    fn stamp_over(&self, pattern: &Pattern) -> u64 {
        let wider = self.0.iter().filter(|(known, _)| known.covers(pattern));
        wider.map(|(_, wish)| wish.stamp).max().unwrap_or_default()
    }

    /// The wishes with this choice.
    pub fn with(&self, choice: Choice) -> impl Iterator<Item = (&Pattern, &Wish)> {
        self.0.iter().filter(move |(_, wish)| wish.choice == choice)
    }

    /// The patterns that should have a rule. They do not overlap.
    pub fn wanted(&self) -> BTreeMap<Pattern, Wish> {
        let bans = Vec::from_iter(self.with(Choice::Forbid));
        let mut wanted = BTreeMap::<Pattern, Wish>::new();
        for (pattern, wish) in self.with(Choice::Add) {
            let prevents = |(banned, ban): &(&Pattern, &Wish)| {
                banned.overlaps(pattern)
                    && (wish.cause != Cause::Operator || ban.stamp > wish.stamp)
            };
            let is_covered = wanted.last_key_value().is_some_and(|(last, _)| last.covers(pattern));
            if !is_covered && !bans.iter().any(prevents) {
                // A key comes just before the prefix with the same text.
                wanted.remove(&Pattern::key(pattern.text()));
                wanted.insert(pattern.clone(), *wish);
            }
        }
        wanted
    }

    /// Records an operator's choice, made at `unix_ms`. Returns false, and changes nothing, if there would be more than
    /// [`WISHES_MAX`] patterns.
    pub fn choose(&mut self, choice: Choice, patterns: &[Pattern], unix_ms: u64) -> bool {
        if patterns.len() > WISHES_MAX {
            return false;
        }
        let mut next = self.clone();
        let latest_ms = self.0.values().map(|wish| wish.stamp >> COUNTER_BITS).max();
        let stamp = unix_ms.max(latest_ms.unwrap_or_default() + 1) << COUNTER_BITS;
        let home = if choice == Choice::Add { next.unite(patterns) } else { 0 };
        let wish = Wish { stamp, choice, cause: Cause::Operator, home };
        next.merge(&Wishes(patterns.iter().map(|pattern| (pattern.clone(), wish)).collect()));
        let fits = next.0.len() <= WISHES_MAX.max(self.0.len());
        if fits {
            *self = next;
        }
        fits
    }

    /// Puts patterns that are used together into one family, unless that is forbidden.
    pub fn note_usage(&mut self, patterns: &[Pattern]) {
        let is_named = |known: &Pattern| patterns.iter().any(|pattern| pattern.overlaps(known));
        if self.with(Choice::Forbid).any(|(banned, _)| is_named(banned)) {
            return;
        }
        let (home, wanted) = (self.unite(patterns), self.wanted());
        for pattern in patterns.iter().filter(|new| !wanted.keys().any(|known| known.covers(new))) {
            if self.0.contains_key(pattern) || self.0.len() < FOUND_MAX {
                let stamp = self.stamp_over(pattern).saturating_add(1);
                self.0.insert(
                    pattern.clone(),
                    Wish { stamp, choice: Choice::Add, cause: Cause::Usage, home },
                );
            }
        }
    }

    /// Forbids the prefixes of a family that has outgrown its group, unless an operator has added them.
    pub fn note_outgrown(&mut self, home: u16) {
        for (_, wish) in self.0.iter_mut().filter(|(pattern, _)| pattern.is_prefix()) {
            if (wish.choice, wish.cause, wish.home) == (Choice::Add, Cause::Usage, home) {
                let stamp = wish.stamp.saturating_add(1);
                *wish = Wish { stamp, choice: Choice::Forbid, cause: Cause::Size, home };
            }
        }
    }

    /// Gives one home to the families that overlap these patterns, and returns it. Returns a free home if there are none.
    fn unite(&mut self, patterns: &[Pattern]) -> u16 {
        let mut related = self.wanted();
        related.retain(|known, _| patterns.iter().any(|pattern| pattern.overlaps(known)));
        // A prefix may have many keys, so it stays where it is.
        let first = related.iter().map(|(known, wish)| (!known.is_prefix(), wish.home)).min();
        let Some((_, home)) = first else { return self.free_home(patterns) };
        for wish in self.0.values_mut().filter(|wish| wish.choice == Choice::Add) {
            if wish.home != home && related.values().any(|other| other.home == wish.home) {
                (wish.home, wish.stamp) = (home, wish.stamp.saturating_add(1));
            }
        }
        home
    }

    /// Looks for a home in a shard without one. The search begins at a hash of the patterns, because other nodes may
    /// choose homes for other families at the same time.
    fn free_home(&self, patterns: &[Pattern]) -> u16 {
        let taken: BTreeSet<u16> = self.with(Choice::Add).map(|(_, wish)| wish.home).collect();
        let text = patterns.iter().min().map_or(&[][..], Pattern::text);
        let first =
            text.iter().fold(0_u16, |hash, byte| (hash ^ u16::from(*byte)).wrapping_mul(40_503));
        let homes =
            (0..SLOTS).map(|step| first.wrapping_add(step.wrapping_mul(SHARD_SLOTS + 1)) % SLOTS);
        let mut free = homes.filter(|home| !taken.contains(home));
        let is_alone =
            |home: &u16| taken.iter().all(|other| other / SHARD_SLOTS != home / SHARD_SLOTS);
        free.clone()
            .take(SHARD_SLOTS.into())
            .find(is_alone)
            .or_else(|| free.next())
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patterns(line: &str) -> Vec<Pattern> {
        line.split(' ').map(|text| Pattern::parse(text.as_bytes()).unwrap()).collect()
    }

    fn families(wishes: &Wishes) -> Vec<String> {
        let mut all = BTreeMap::<u16, Vec<String>>::new();
        for (pattern, wish) in wishes.wanted() {
            all.entry(wish.home).or_default().push(pattern.to_string());
        }
        BTreeSet::from_iter(all.values().map(|family| family.join(" "))).into_iter().collect()
    }

    #[test]
    fn families_with_common_keys_become_one() {
        let mut wishes = Wishes::default();
        ["a b", "q: q:1 c"].iter().for_each(|line| wishes.note_usage(&patterns(line)));
        assert_eq!(families(&wishes), ["a b", "c q: q:1"]);
        wishes.note_usage(&patterns("b q:*"));
        assert_eq!(families(&wishes), ["a b c q:*"]);
        let before = wishes.clone();
        wishes.note_usage(&patterns("a q:2"));
        assert_eq!(wishes, before);
    }

    #[test]
    fn operator_outranks_usage_in_any_order_of_merging() {
        let (mut found, mut chosen) = (Wishes::default(), Wishes::default());
        found.note_usage(&patterns("q:* r"));
        chosen.choose(Choice::Forbid, &patterns("*"), 5);
        chosen.choose(Choice::Add, &patterns("r s"), 4);
        let before = found.clone();
        found.merge(&chosen);
        chosen.merge(&before);
        assert_eq!((families(&found), &found), (vec!["r s".into()], &chosen));
        found.choose(Choice::Forget, &patterns("*"), 0);
        found.note_usage(&patterns("q:*"));
        assert_eq!(families(&found), ["q:*"]);
    }

    #[test]
    fn families_that_two_nodes_find_at_once_stay_apart() {
        let (mut one, mut other) = (Wishes::default(), Wishes::default());
        one.note_usage(&patterns("a:*"));
        other.note_usage(&patterns("b:*"));
        one.merge(&other);
        assert_eq!(families(&one), ["a:*", "b:*"]);
    }

    #[test]
    fn wide_choice_frees_a_full_list_for_good() {
        let mut wishes = Wishes::default();
        let many =
            Vec::from_iter((0..WISHES_MAX).map(|number| Pattern::key(&number.to_le_bytes())));
        assert!(
            wishes.choose(Choice::Add, &many, 1) && !wishes.choose(Choice::Add, &patterns("a"), 2)
        );
        let lagging = wishes.clone();
        assert!(wishes.choose(Choice::Forget, &patterns("*"), 3));
        wishes.note_usage(&patterns("a b"));
        wishes.merge(&lagging);
        assert_eq!(families(&wishes), ["a b"]);
    }

    #[test]
    fn outgrown_family_does_not_form_again() {
        let mut wishes = Wishes::default();
        wishes.note_usage(&patterns("q:*"));
        wishes.note_outgrown(wishes.wanted()[&Pattern::prefix(b"q:")].home);
        wishes.note_usage(&patterns("q:job:*"));
        assert!(wishes.wanted().is_empty());
    }
}
