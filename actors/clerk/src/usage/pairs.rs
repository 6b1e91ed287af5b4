//! Finds the keys that are used together.
//!
//! A program has a few *hubs*: keys that recur in its operations, such as a queue. Two hubs belong together if one
//! rarely comes without the other. The changing keys beside a hub, such as jobs, belong to it by their prefix.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_kvserver::HashSlot;
use quorate_protocol::families::Pattern;

use super::{Reservoir, counts};

/// The number of samples that make a hub or a pair.
const SAMPLES_MIN: usize = 12;
/// A prefix needs a hub in one of this many of its operations. Otherwise its keys are mostly used alone, as in a cache.
const OPERATIONS_PER_JOINT_MAX: u64 = 10;
/// A script with this many keys probably derives further ones from their prefix.
const SCRIPT_KEYS_MIN: usize = 3;
/// A prefix with this many kinds of keys probably has further ones.
const KINDS_MIN: usize = 5;
/// A script with this many keys of one prefix is very slow without a family, however rare it is.
const SCRIPT_KEYS_CERTAIN: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A transaction, or a command with several keys.
    Transaction,
    Script,
    /// It may mix the commands of unrelated tasks, so only its hubs count.
    Pipeline,
}

/// A use of several keys.
pub(super) struct Joint {
    /// Each key, and whether it is used as something that may list other keys.
    pub(super) keys: BTreeMap<Bytes, bool>,
    pub(super) kind: Kind,
}

fn is_separator(byte: &u8) -> bool {
    b":/.|".contains(byte)
}

/// The parts of a key, without those that look like ids.
fn shape(key: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    key.split(is_separator).map(|part| (!part.iter().any(u8::is_ascii_digit)).then_some(part))
}

/// The whole parts of a changing key before its id. The id is not among the first `fixed` bytes, nor in the first part.
fn own_prefix(key: &[u8], fixed: usize) -> Option<&[u8]> {
    let fixed = fixed.max(key.iter().position(is_separator)?);
    let id = key[fixed..].iter().position(u8::is_ascii_digit).map_or(key.len(), |at| fixed + at);
    Some(&key[..=key[..id].iter().rposition(is_separator)?])
}

/// The whole parts that begin both keys.
fn common_prefix<'a>(key: &'a [u8], other: &[u8]) -> Option<&'a [u8]> {
    let common = key.iter().zip(other).take_while(|(one, other)| one == other).count();
    Some(&key[..=key[..common].iter().rposition(is_separator)?])
}

/// The prefixes under which many kinds of keys meet a hub. With only a few, the prefix may be that of a whole application,
/// with its cache.
fn libraries(joints: &Reservoir<Joint>, is_hub: impl Fn(&Bytes) -> bool) -> BTreeSet<&[u8]> {
    let mut kinds = BTreeMap::<&[u8], Vec<&Bytes>>::new();
    for joint in joints.iter().filter(|joint| joint.kind != Kind::Pipeline) {
        let Some(hub) = joint.keys.keys().find(|key| is_hub(key)) else { continue };
        for key in joint.keys.keys().filter(|key| *key != hub) {
            let Some(common) = common_prefix(key, hub) else { continue };
            let known = kinds.entry(common).or_default();
            for key in [hub, key] {
                if known.len() < KINDS_MIN && known.iter().all(|other| shape(other).ne(shape(key)))
                {
                    known.push(key);
                }
            }
        }
    }
    kinds.retain(|_, known| known.len() >= KINDS_MIN);
    kinds.into_keys().collect()
}

/// The prefixes that an operation uses, each with a hub.
fn prefixes<'a>(
    joint: &'a Joint,
    is_hub: impl Fn(&Bytes) -> bool,
    libraries: &BTreeSet<&[u8]>,
) -> BTreeMap<&'a [u8], &'a Bytes> {
    let is_index = |(key, may_list): &(&Bytes, &bool)| **may_list && is_hub(key);
    let index = joint.keys.iter().find(is_index).filter(|_| joint.kind != Kind::Pipeline);
    let Some((hub, _)) = index else { return BTreeMap::new() };
    let derives_keys = joint.kind == Kind::Script && joint.keys.len() >= SCRIPT_KEYS_MIN;
    let others = joint.keys.keys().filter(|key| shape(key).ne(shape(hub)));
    let found = others.filter_map(|key| match common_prefix(key, hub) {
        Some(common) if derives_keys || libraries.contains(common) => Some(common),
        _ if is_hub(key) => None,
        common => own_prefix(key, common.map_or(0, <[u8]>::len)),
    });
    found.map(|prefix| (prefix, hub)).collect()
}

/// `keys` samples all operations.
pub(super) fn find(joints: &Reservoir<Joint>, keys: &Reservoir<Bytes>) -> BTreeSet<[Pattern; 2]> {
    let mut hubs = counts(joints.iter().flat_map(|joint| joint.keys.keys()));
    hubs.retain(|_, count| *count >= SAMPLES_MIN);
    let is_hub = |key: &Bytes| hubs.contains_key(key);

    let libraries = libraries(joints, is_hub);
    let uses = Vec::from_iter(joints.iter().flat_map(|joint| prefixes(joint, is_hub, &libraries)));
    let mut found = counts(uses.iter().map(|(prefix, _)| *prefix));
    found.retain(|prefix, count| {
        let shares =
            |joint: &Joint| joint.keys.keys().filter(|key| key.starts_with(prefix)).count();
        let is_certain =
            |joint: &Joint| joint.kind == Kind::Script && shares(joint) >= SCRIPT_KEYS_CERTAIN;
        let all = keys.iter().filter(|key| HashSlot::name(key).starts_with(prefix));
        *count >= SAMPLES_MIN
            && (joints.scale(*count) * OPERATIONS_PER_JOINT_MAX >= keys.scale(all.count())
                || joints.iter().any(is_certain))
    });
    let widest = |name: &[u8]| {
        let prefix = found.keys().find(|prefix| name.starts_with(prefix));
        prefix.map_or_else(|| Pattern::key(name), |prefix| Pattern::prefix(prefix))
    };
    let mut with_prefix = counts(uses.iter());
    with_prefix.retain(|(prefix, _), count| *count >= SAMPLES_MIN && found.contains_key(prefix));

    let mut with_hub = counts(joints.iter().flat_map(|joint| {
        let mut own = joint.keys.keys().filter(|key| is_hub(key));
        let first = own.next();
        own.filter_map(move |other| Some((first?, other)))
    }));
    with_hub.retain(|(one, other), count| {
        *count >= SAMPLES_MIN && 2 * *count > hubs[one].min(hubs[other])
    });
    let pairs = with_hub.keys().map(|(one, other)| [widest(one), widest(other)]);
    pairs.chain(with_prefix.keys().map(|(prefix, hub)| [widest(hub), widest(prefix)])).collect()
}
