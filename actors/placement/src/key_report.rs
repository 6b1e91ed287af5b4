//! Describes the families and the hottest keys for operators.

use std::{cmp::Reverse, collections::BTreeMap};

use quorate_protocol::families::{Cause, Choice, Pattern};
use serde::{Deserialize, Serialize};

use crate::{families::FamilyView, overview::Overview};

const HOT_KEYS_MAX: usize = 8;

/// A family, or keys that may not form one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Family {
    /// Its keys and prefixes.
    pub patterns: Vec<String>,
    /// `together`, `gathering`, `spreading` or `forbidden`.
    pub state: String,
    /// The reason for that.
    pub why: String,
    /// The group of its home.
    pub group: Option<u32>,
    /// The keys in its home. A few are there by their own hash.
    pub keys: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// A key that gets many commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HotKey {
    /// Its name, with control characters escaped.
    pub key: String,
    /// The operations per second that name it first, estimated from a sample.
    pub requests_per_s: u64,
}

/// `is_blocked` says that no family can take a step.
pub(crate) fn families(view: Overview<'_>, now: &FamilyView, is_blocked: bool) -> Vec<Family> {
    let hindrance = match () {
        () if !is_blocked => "",
        () if view.plan.is_paused || view.plan.is_manual => {
            "; it waits for `quorate shards resume`"
        }
        () if !view.do_all_owners_serve() => "; it waits until all groups serve",
        () => "; it waits for memory or disk space: raise maxmemory, delete keys or add a node",
    };
    let (unfinished, mut rows) =
        (now.unfinished(), BTreeMap::<(&str, Option<u16>, &str), Vec<String>>::new());
    let mut add = |row, pattern: &Pattern| rows.entry(row).or_default().push(pattern.to_string());
    for (pattern, wish) in &now.wanted {
        let is_complete =
            now.families.rule(pattern, wish.home).is_some_and(|rule| rule.is_complete());
        let why = match wish.cause {
            Cause::Operator => "an operator has added it",
            _ => "clients use these keys together",
        };
        add((if is_complete { "together" } else { "gathering" }, Some(wish.home), why), pattern);
    }
    for ((_, home), patterns) in unfinished.iter().filter(|((is_gathering, _), _)| !is_gathering) {
        patterns
            .iter()
            .for_each(|one| add(("spreading", Some(*home), "it is no longer wanted"), one));
    }
    for (pattern, wish) in now.wishes.with(Choice::Forbid) {
        let why = match wish.cause {
            Cause::Size => {
                "it has outgrown a group; commands on several of its keys are slower now"
            }
            _ => "an operator has forbidden it",
        };
        add(("forbidden", None, why), pattern);
    }
    let rows = rows.into_iter().rev().map(|((state, home, why), patterns)| {
        let (keys, bytes) = home.and_then(|home| now.sizes.get(&home)).copied().unwrap_or_default();
        let group = home.and_then(|home| view.owner_of(home)).map(|group| group.0);
        let why =
            [why, if matches!(state, "gathering" | "spreading") { hindrance } else { "" }].concat();
        Family { patterns, state: state.into(), why, group, keys, bytes }
    });
    rows.collect()
}

pub(crate) fn hot_keys(view: Overview<'_>) -> Vec<HotKey> {
    let mut sums = BTreeMap::<String, u64>::new();
    for (key, rate) in view.usages().flat_map(|usage| &usage.hot_keys) {
        let sum = sums.entry(Pattern::key(key).to_string()).or_default();
        *sum = sum.saturating_add(*rate);
    }
    let mut keys = Vec::from_iter(
        sums.into_iter().map(|(key, requests_per_s)| HotKey { key, requests_per_s }),
    );
    keys.sort_by_key(|one| Reverse(one.requests_per_s));
    keys.truncate(HOT_KEYS_MAX);
    keys
}
