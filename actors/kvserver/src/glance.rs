//! Glances: fetches of many clients' strings at once. No key holds up the others, since a locked one is only marked.

use bytes::Bytes;
use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_redis::{PREFETCH_KEYS_MAX, hash};

use crate::{Database, Key, Need, Op, RedisCall, Reply, Store, Version, limits::GLANCE_BYTES_MAX};

/// No key has these versions.
const LOCKED: Version = Version(0);
const ELSEWHERE: Version = Version(u64::MAX);

/// Creates the command of a glance. Its keys are added as arguments. A fetch with [`Need::Version`] brings no values,
/// and one with [`Need::String`] brings the small ones that are current.
pub fn glance(database: Database, unix_us: u64) -> RedisCall {
    RedisCall { database, unix_us, ..RedisCall::new(vec![Bytes::from_static(b"mget")]) }
}

/// Whether an operation is a fetch of a [`glance`].
pub fn is_glance(op: &Op) -> bool {
    matches!(op, Op::Fetch { call, .. } if call.args.first().is_some_and(|name| name == "mget"))
}

/// Whether an operation is the first of two glances. The second one proves that its versions are current, so it needs no barrier.
pub(crate) fn may_be_stale(op: &Op) -> bool {
    let is_first =
        |need| need == Need::Small || need == Need::String && is_planted(Bug::OnlyGlanceStale);
    matches!(op, Op::Fetch { need, .. } if is_first(*need)) && is_glance(op)
}

/// What a glance has found at one key.
#[derive(Debug)]
pub enum Sight {
    /// A string, or nothing.
    Value(Option<Bytes>),
    /// A command on several groups holds the key.
    Locked,
    /// The key is large, holds no string, or is in another group.
    Hidden,
}

/// The reply to a glance.
#[derive(Debug, Default)]
pub struct Sights {
    versions: Bytes,
    values: Vec<Option<Bytes>>,
}

impl Sights {
    /// Returns `None` for any other reply.
    pub fn of(reply: Reply) -> Option<Sights> {
        let Reply::Values(mut values) = reply else { return None };
        Some(Sights { versions: values.pop()??, values })
    }

    /// The version of the key at this position. It differs whenever the key has changed.
    pub fn version(&self, at: usize) -> Version {
        let (all, _) = self.versions.as_chunks();
        all.get(at).map_or(ELSEWHERE, |bytes| Version(u64::from_le_bytes(*bytes)))
    }

    /// Takes what was found at this position.
    pub fn take(&mut self, at: usize) -> Sight {
        match (self.values.get_mut(at).and_then(Option::take), self.version(at)) {
            (value @ Some(_), _) => Sight::Value(value),
            (_, LOCKED) => Sight::Locked,
            (_, version) if version == ELSEWHERE || version.as_absent_since().is_none() => {
                Sight::Hidden
            }
            _ => Sight::Value(None),
        }
    }
}

/// Executes a glance. `is_free` returns `None` for a key of another group.
pub(crate) fn answer(
    store: &Store,
    (call, need): (&RedisCall, Need),
    is_free: impl Fn(&Key) -> Option<bool>,
) -> Reply {
    let keys = &call.args[1..];
    let (mut versions, mut values) = (Vec::with_capacity(size_of::<u64>() * keys.len()), vec![]);
    let mut room = if need == Need::Version { 0 } else { GLANCE_BYTES_MAX };
    for keys in keys.chunks(PREFETCH_KEYS_MAX) {
        match need {
            Need::Version => {
                store.prefetch_places(keys.iter().map(|key| (store.slot_of(key), hash(key))), 0)
            }
            _ => store.prefetch(keys.iter()),
        }
        for key in keys {
            let (version, value) = match is_free(key) {
                Some(true) => store.glance(call.database, key, room.min(store.small_bytes_max())),
                Some(false) => (LOCKED, None),
                None => (ELSEWHERE, None),
            };
            room -= value.as_ref().map_or(0, |value| value.len() as u64);
            versions.extend(version.0.to_le_bytes());
            values.extend((need != Need::Version).then_some(value));
        }
    }
    values.push(Some(versions.into()));
    Reply::Values(values)
}
