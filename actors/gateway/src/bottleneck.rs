//! Says what limits a node while clients wait for admission, and which clients they are.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_kvserver::Key;

/// The names of all limits.
pub const LIMITS: [&str; 5] = [CPU, DISK, MEMORY, HOT_KEY, REPLICA];
const CPU: &str = "cpu";
const DISK: &str = "disk";
const MEMORY: &str = "memory";
const HOT_KEY: &str = "hot-key";
const REPLICA: &str = "replica";

/// The number of crowds that are named.
pub(crate) const CROWDS_MAX: usize = 3;
const NAME_CHARS_MAX: usize = 64;

/// What limits a node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Bottleneck {
    /// One of [`LIMITS`].
    pub limit: &'static str,
    /// The largest crowds, largest first.
    pub crowds: Vec<Crowd>,
}

/// Waiting clients that have the same name or host, and the same command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Crowd {
    /// Their name, or else their host.
    pub client: String,
    /// The command that waits.
    pub command: &'static str,
    /// Their number.
    pub waiting: usize,
}

/// A client that waits.
pub(crate) struct Waiter<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) peer: &'a str,
    pub(crate) command: &'static str,
    /// Its keys, if the store has several groups. One group executes all commands in turn, so no key is special there.
    pub(crate) keys: BTreeSet<&'a Key>,
}

/// How a node has spent some time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Spent {
    pub(crate) elapsed: Duration,
    /// In the actors that parse and execute commands.
    pub(crate) executing: Duration,
    /// In the actors that write files.
    pub(crate) writing: Duration,
}

impl Spent {
    /// The increase since `earlier`. A replica that leaves takes its time along.
    pub(crate) fn since(self, earlier: Spent) -> Spent {
        Spent {
            elapsed: self.elapsed - earlier.elapsed,
            executing: self.executing.saturating_sub(earlier.executing),
            writing: self.writing.saturating_sub(earlier.writing),
        }
    }
}

impl Bottleneck {
    /// Returns `None` if nobody waits.
    pub(crate) fn of(waiters: &[Waiter<'_>], spent: Spent, lacks_memory: bool) -> Option<Self> {
        let keys = waiters.iter().flat_map(|waiter| &waiter.keys);
        let hottest = most_frequent(keys).first().map_or(0, |(_, count)| *count);
        let limit = match () {
            () if waiters.is_empty() => return None,
            () if lacks_memory => MEMORY,
            () if hottest > 1 && 2 * hottest > waiters.len() => HOT_KEY,
            () if 2 * (spent.executing + spent.writing) < spent.elapsed => REPLICA,
            // A journal that syncs in batches is busy under any load. So a tie goes to the CPU.
            () if spent.writing > 2 * spent.executing => DISK,
            () => CPU,
        };
        let crowds = most_frequent(waiters.iter().map(|waiter| (waiter.client(), waiter.command)));
        let crowd = |((client, command), waiting)| Crowd { client, command, waiting };
        Some(Bottleneck { limit, crowds: crowds.into_iter().take(CROWDS_MAX).map(crowd).collect() })
    }
}

impl Waiter<'_> {
    /// Its name or host, without the separators of INFO.
    fn client(&self) -> String {
        let host = self.peer.rsplit_once(':').map_or(self.peer, |(host, _)| host);
        let name = if self.name.is_empty() { host.as_bytes() } else { self.name };
        let plain = |byte: &u8| if b",=".contains(byte) { '_' } else { char::from(*byte) };
        name.iter().take(NAME_CHARS_MAX).map(plain).collect()
    }
}

/// Counts equal items. The most frequent come first.
fn most_frequent<T: Ord>(items: impl Iterator<Item = T>) -> Vec<(T, usize)> {
    let mut counts = BTreeMap::new();
    items.for_each(|item| *counts.entry(item).or_default() += 1);
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiter<'a>(name: &'a str, command: &'static str, key: &'a Key) -> Waiter<'a> {
        Waiter { name: name.as_bytes(), peer: "[::1]:5000", command, keys: [key].into() }
    }

    #[test]
    fn limit_follows_the_memory_the_keys_and_the_time_spent() {
        let keys = ["a", "b"].map(Key::from);
        let limit = |used: &[usize], [executing, writing]: [u64; 2], lacks_memory| {
            let waiters = Vec::from_iter(used.iter().map(|at| waiter("", "set", &keys[*at])));
            let [elapsed, executing, writing] =
                [1000, executing, writing].map(Duration::from_millis);
            let spent = Spent { elapsed, executing, writing };
            Bottleneck::of(&waiters, spent, lacks_memory).map(|it| it.limit)
        };
        assert_eq!(limit(&[], [900, 0], true), None);
        assert_eq!(limit(&[0], [900, 900], false), Some(CPU));
        assert_eq!(limit(&[0, 1], [100, 900], false), Some(DISK));
        assert_eq!(limit(&[0, 1], [100, 100], false), Some(REPLICA));
        assert_eq!(limit(&[0, 1, 0], [100, 100], false), Some(HOT_KEY));
        assert_eq!(limit(&[0, 1, 0], [900, 900], true), Some(MEMORY));
    }

    #[test]
    fn largest_crowds_are_named_by_their_name_or_host() {
        let key = Key::from("a");
        let all =
            [("a=1,b", "set", 2), ("", "get", 4), ("lock", "set", 1), ("a=1,b", "evalsha", 3)];
        let waiters = all.iter().flat_map(|(name, command, count)| {
            std::iter::repeat_with(|| waiter(name, command, &key)).take(*count)
        });
        let found = Bottleneck::of(&Vec::from_iter(waiters), Spent::default(), false).unwrap();
        let crowds = found.crowds.iter().map(|it| (&*it.client, it.command, it.waiting));
        let expected = [("[::1]", "get", 4), ("a_1_b", "evalsha", 3), ("a_1_b", "set", 2)];
        assert_eq!(Vec::from_iter(crowds), expected);
    }
}
