//! A divisible operation as one *share* for each group. Only that group decodes a share, and only the clerk its replies.
//!
//! ```text
//! divided   NAME | epoch of the families u64, flags u8 | for each share: its uses, its commands
//! use       hash slot u16 | hash u32 | shows u16 | adds u32                                        little-endian
//! commands  [WITH_SERIALS | the positions and serials of those with a session |] the calls                    MessagePack
//! ```
//! A *joint* one has the commands of several clients.
//! It travels as the only command of a transaction with an anchor. A group without a sequencer does not know that command.

use bytes::{BufMut, Bytes};
use quorate_protocol::{FeatureLevel, GroupId, decode, encode, families::Families};
use serde::{Deserialize, Serialize};

use super::places::Place;
use crate::{
    Form, Key, Op, RedisCall, Reply, Value, Watched,
    bundle::SHORT_REPLIES,
    divisible::has_anchor,
    encoding::{ByNumber, Numbered},
    long_replies::returns_values,
};

const NAME: &[u8] = b"quorate.shares";
/// The reply of a group without a sequencer, in every version.
const UNKNOWN: &[u8] = b"ERR this node does not know the command";
const USE_BYTES: usize = 12;
/// No list begins with this byte.
const WITH_SERIALS: u8 = 0xc0;
const IS_BUNDLE: u8 = 1;
const MAY_GROW: u8 = 2;
const SHOWS_VALUES: u8 = 4;
const IS_JOINT: u8 = 8;

/// One mention of a key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Use {
    pub(super) place: Place,
    /// How often the reply may have its value.
    pub(super) shows: u16,
    /// The size of its command, if that is a write.
    pub(super) adds: u32,
}

impl Use {
    /// Those of a command, in the order of its keys.
    pub(super) fn of(call: &RedisCall, families: &Families, mut add: impl FnMut(Use)) {
        let shows = match call.command().map_or("", |command| command.name) {
            // These may name one field many times.
            "hmget" | "hgetex" => call.args.len().try_into().unwrap_or(u16::MAX),
            "exists" => 0,
            name => u16::from(returns_values(call) && !SHORT_REPLIES.contains(&name)),
        };
        let adds = if call.is_read { 0 } else { call.weight() as u32 };
        let mut add = |key: &Key| add(Use { place: Place::of(families, key), shows, adds });
        match call.only_key() {
            Some(key) => add(key),
            None => call.keys().for_each(add),
        }
    }

    fn write(self, out: &mut Vec<u8>) {
        out.put_u16_le(self.place.slot());
        out.put_u32_le(self.place.hash());
        out.put_u16_le(self.shows);
        out.put_u32_le(self.adds);
    }

    fn read(&[a, b, c, d, e, f, g, h, i, j, k, l]: &[u8; USE_BYTES]) -> Use {
        let place = Place::new(u16::from_le_bytes([a, b]), u32::from_le_bytes([c, d, e, f]));
        Use { place, shows: u16::from_le_bytes([g, h]), adds: u32::from_le_bytes([i, j, k, l]) }
    }
}

/// What identifies a command in its client's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Serial {
    /// That of its first key, whose shard has the session.
    pub(super) slot: u16,
    pub(super) client_id: u64,
    pub(super) serial: u64,
}

impl Serial {
    pub(super) fn of(op: &Op, families: &Families) -> Option<Serial> {
        let (client_id, serial) = op.session()?;
        Some(Serial { slot: op.hash_slots_among(families).next()?.number(), client_id, serial })
    }
}

/// The commands of one share, encoded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Share(pub(super) Bytes);

impl Share {
    fn new(calls: &[ByNumber<'_>], serials: &[(usize, Serial)]) -> Share {
        Share(match serials {
            [] => encode(&calls),
            _ => [&[WITH_SERIALS], &encode(&(serials, encode(&calls)))[..]].concat().into(),
        })
    }

    /// Returns the serials, each with the position of its call, and the encoded calls.
    fn open(&self) -> (Vec<(usize, Serial)>, &[u8]) {
        match &self.0[..] {
            [WITH_SERIALS, both @ ..] => decode(both).unwrap_or_default(),
            calls => (vec![], calls),
        }
    }

    pub(super) fn serials(&self) -> impl Iterator<Item = Serial> {
        self.open().0.into_iter().map(|(_, serial)| serial)
    }

    /// Decodes it for a group at `level`.
    pub(super) fn commands(&self, level: FeatureLevel) -> impl Iterator<Item = Op> {
        let (serials, calls) = self.open();
        let mut serials = serials.into_iter().peekable();
        let calls: Vec<Numbered> = decode(calls).unwrap_or_default();
        calls.into_iter().enumerate().map(move |(at, Numbered(mut call))| {
            call.attachment.take_if(|_| !level.rules().knows_connections());
            match serials.next_if(|(own, _)| *own == at) {
                Some((_, Serial { client_id, serial, .. })) => {
                    Op::Once { client_id, serial, op: Op::Redis(call).into() }
                }
                None => Op::Redis(call),
            }
        })
    }

    /// Encodes the replies to its commands.
    pub(super) fn reply(replies: impl Iterator<Item = Reply>) -> Bytes {
        let value = |reply| if let Reply::Redis(value) = reply { value } else { Value::Null };
        encode(&Vec::from_iter(replies.map(value)))
    }
}

/// An operation that a clerk has divided.
#[derive(Clone, Copy)]
pub(crate) struct Divided<'a> {
    pub(super) epoch: u64,
    flags: u8,
    shares: &'a [[Bytes; 2]],
}

impl<'a> Divided<'a> {
    pub(crate) fn of(op: &'a Op) -> Option<Divided<'a>> {
        let Op::Atomic { ops, .. } = op else { return None };
        let [Op::Redis(RedisCall { args, .. })] = &ops[..] else { return None };
        let [name, head, shares @ ..] = &args[..] else { return None };
        let (epoch, &[flags]) = head.split_first_chunk()? else { return None };
        let (epoch, shares) = (u64::from_le_bytes(*epoch), shares.as_chunks().0);
        (name == NAME && has_anchor(op)).then_some(Divided { epoch, flags, shares })
    }

    /// See [`Op::may_grow`].
    pub(crate) fn may_grow(self) -> bool {
        self.flags & MAY_GROW != 0
    }

    /// Whether it has the commands of several clients.
    pub(super) fn is_joint(self) -> bool {
        self.flags & IS_JOINT != 0
    }

    /// Whether its reply may have stored values.
    pub(crate) fn shows_values(self) -> bool {
        self.flags & SHOWS_VALUES != 0
    }

    /// Each share, with its uses.
    pub(super) fn shares(
        self,
    ) -> impl Iterator<Item = (Share, impl ExactSizeIterator<Item = Use> + use<'a>)> {
        let uses = |bytes: &'a Bytes| bytes.as_chunks().0.iter().map(Use::read);
        self.shares.iter().map(move |[own, commands]| (Share(commands.clone()), uses(own)))
    }
}

/// Turns a divided operation into a transaction of its shares' commands. They have no key in common, so their order is free.
pub fn undivided(op: Op, level: FeatureLevel) -> Op {
    let (Some(divided), Op::Atomic { conditions, .. }) = (Divided::of(&op), &op) else { return op };
    let mut ops = vec![];
    divided.shares().for_each(|(share, _)| ops.extend(share.commands(level)));
    let conditions = conditions.clone();
    match divided.flags & IS_BUNDLE {
        0 => Op::Atomic { conditions, ops },
        _ => Op::Bundle { conditions, ops },
    }
}

/// Which command each reply of the shares belongs to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Division {
    /// The position of the command, and those of its keys if other shares have its other keys.
    parts: Vec<(usize, Vec<usize>)>,
    /// The number of keys of each command.
    keys: Vec<usize>,
}

/// A share in the making.
#[derive(Default)]
struct Draft<'a> {
    group: GroupId,
    uses: Vec<u8>,
    calls: Vec<ByNumber<'a>>,
    serials: Vec<(usize, Serial)>,
    parts: Vec<(usize, Vec<usize>)>,
}

/// Divides commands by the groups of their hash slots. Returns the shares with their groups and their encoded uses.
pub(super) fn shares<'a>(
    commands: impl IntoIterator<Item = &'a Op>,
    families: &Families,
    mut group_of: impl FnMut(u16) -> GroupId,
) -> (Vec<(GroupId, Bytes, Share)>, Division) {
    let (mut drafts, mut owners) = (Vec::<Draft<'_>>::new(), vec![]);
    let commands = commands.into_iter();
    let count = commands.size_hint().0;
    let mut division =
        Division { parts: Vec::with_capacity(count), keys: Vec::with_capacity(count) };
    for (command, op) in commands.enumerate() {
        owners.clear();
        let Some(call) = op.call() else {
            division.keys.push(0);
            continue;
        };
        Use::of(call, families, |one| {
            let group = group_of(one.place.slot());
            let at = drafts.iter().position(|draft| draft.group == group).unwrap_or_else(|| {
                drafts.push(Draft { group, ..Draft::default() });
                drafts.len() - 1
            });
            one.write(&mut drafts[at].uses);
            owners.push((at, owners.len()));
        });
        division.keys.push(owners.len());
        // Such a command treats each key by itself.
        let step = (call.args.len() - 1) / owners.len().max(1);
        let serial = Serial::of(op, families);
        owners.sort_unstable();
        for own in owners.chunk_by(|one, next| one.0 == next.0) {
            let keys = own.iter().map(|(_, key)| *key).filter(|_| own.len() < owners.len());
            let (keys, draft) = (Vec::from_iter(keys), &mut drafts[own[0].0]);
            let args = keys.iter().flat_map(|key| &call.args[1 + key * step..][..step]);
            if let (0, Some(serial)) = (own[0].1, serial) {
                draft.serials.push((draft.calls.len(), serial));
            }
            draft.calls.push(ByNumber(call, (!keys.is_empty()).then(|| args.collect())));
            draft.parts.push((command, keys));
        }
    }
    let finish = |Draft { group, uses, calls, serials, parts }| {
        division.parts.extend(parts);
        (group, uses.into(), Share::new(&calls, &serials))
    };
    (drafts.into_iter().map(finish).collect(), division)
}

/// Divides the commands of a divisible operation, for the sequencer that `anchor` leads to.
pub fn divide(
    (op, anchor): (&Op, Watched),
    families: &Families,
    group_of: impl FnMut(u16) -> GroupId,
) -> (Op, Division) {
    let commands = if let Op::Atomic { ops, .. } | Op::Bundle { ops, .. } = op {
        ops
    } else {
        std::slice::from_ref(op)
    };
    let kind = if op.bundled().is_some() { IS_BUNDLE } else { 0 };
    divide_as(kind, (commands.iter(), anchor), families, group_of)
}

/// Like [`divide`], for the commands of several clients. A sequencer refuses them where it would let an operation wait.
pub fn divide_joint<'a>(
    joint: (impl Iterator<Item = &'a Op> + Clone, Watched),
    families: &Families,
    group_of: impl FnMut(u16) -> GroupId,
) -> (Op, Division) {
    divide_as(IS_JOINT, joint, families, group_of)
}

fn divide_as<'a>(
    kind: u8,
    (commands, anchor): (impl Iterator<Item = &'a Op> + Clone, Watched),
    families: &Families,
    group_of: impl FnMut(u16) -> GroupId,
) -> (Op, Division) {
    let (shares, division) = shares(commands.clone(), families, group_of);
    let flags = kind
        | (MAY_GROW * u8::from(commands.clone().any(Op::may_grow)))
        | (SHOWS_VALUES * u8::from(commands.flat_map(Op::calls).any(returns_values)));
    let head = [&families.epoch().to_le_bytes()[..], &[flags]].concat();
    let shares = shares.into_iter().flat_map(|(_, uses, Share(commands))| [uses, commands]);
    let args = [Bytes::from_static(NAME), head.into()].into_iter().chain(shares).collect();
    let call = RedisCall { args, form: Form::Named, ..RedisCall::default() };
    (Op::Atomic { conditions: vec![anchor], ops: vec![Op::Redis(call)] }, division)
}

/// Why the replies of shares cannot be joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinError {
    /// The group has not known the command for shares, so nothing has run.
    NoSequencer,
    /// The shares have run, but their replies cannot be read.
    Unreadable,
}

impl Division {
    /// Returns one reply for each command. `replies` has a [`Reply::Piece`] for each share, or else a reply for each of
    /// their commands.
    pub fn join(&self, replies: Vec<Reply>) -> Result<Vec<Reply>, JoinError> {
        let mut values = Vec::with_capacity(self.parts.len());
        for reply in replies {
            match reply {
                Reply::Piece(Some(bytes)) => {
                    values.extend(decode::<Vec<Value>>(&bytes).or(Err(JoinError::Unreadable))?)
                }
                Reply::Redis(Value::Error(text)) if text.starts_with(UNKNOWN) => {
                    return Err(JoinError::NoSequencer);
                }
                Reply::Redis(value) => values.push(value),
                _ => {}
            }
        }
        if values.len() != self.parts.len() {
            return Err(JoinError::Unreadable);
        }
        let mut joined = vec![Reply::Each(vec![]); self.keys.len()];
        for ((command, keys), value) in self.parts.iter().zip(values) {
            let whole = &mut joined[*command];
            if let (Reply::Each(_), Value::Array(_), false) = (&*whole, &value, keys.is_empty()) {
                *whole = Reply::Redis(Value::Array(vec![Value::Null; self.keys[*command]]));
            }
            match (whole, value) {
                (Reply::Redis(Value::Array(all)), Value::Array(values)) => {
                    keys.iter().zip(values).for_each(|(at, value)| all[*at] = value);
                }
                (Reply::Redis(Value::Integer(sum)), Value::Integer(more)) => *sum += more,
                (Reply::Redis(Value::Error(_)), _) => {}
                (whole, value) => *whole = Reply::Redis(value),
            }
        }
        Ok(joined)
    }
}
