//! One operation at its sequencer: its parts, and how their replies join.

use std::collections::BTreeMap;

use quorate_protocol::{GroupId, families::Families};
use quorate_rsm::Caller;
use serde::{Deserialize, Serialize};

use crate::{
    Key, Op, RedisCall, Reply, Value,
    bundle::SHORT_REPLIES,
    loans::{dispatch::SMALL_BYTES, places::Place},
    long_replies::returns_values,
};

/// One mention of a key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Use {
    pub(super) place: Place,
    /// The group that its batch has asked.
    pub(super) group: GroupId,
    /// The position of its command.
    command: usize,
    /// Whether the reply may have its value.
    pub(super) is_read: bool,
    /// Whether its command is a write.
    pub(super) may_add: bool,
}

/// An operation that has had no effect yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Waiting {
    pub(super) caller: Caller,
    pub(super) op: Op,
    pub(super) bytes: usize,
    pub(super) uses: Vec<Use>,
    /// Whether it has left a batch because a group was silent. That group is only slow if it is in a batch again.
    pub(super) is_patient: bool,
}

/// A committed operation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Running {
    pub(super) caller: Caller,
    /// Only its anchor is left.
    pub(super) op: Op,
    pub(super) may_write: bool,
    pub(super) replies: Vec<Reply>,
    /// The number of parts without a reply.
    pub(super) open: usize,
}

/// Where the reply to a part belongs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) operation: u64,
    command: usize,
    /// The positions of its keys, if other parts have the command's other keys.
    keys: Vec<usize>,
}

/// Whether a command's reply may be as long as its keys' values.
fn shows_values(call: &RedisCall) -> bool {
    let name = call.command().map_or("", |command| command.name);
    returns_values(call) && name != "exists" && !SHORT_REPLIES.contains(&name)
}

impl Waiting {
    pub(super) fn new(caller: Caller, op: Op, families: &Families) -> Waiting {
        let mut uses = Vec::with_capacity(op.items() / 2);
        for (command, call) in op.calls().enumerate() {
            let (group, is_read, may_add) = (GroupId(0), shows_values(call), !call.is_read);
            let of = |key: &Key| Use {
                place: Place::of(families, key),
                group,
                command,
                is_read,
                may_add,
            };
            match call.only_key() {
                Some(key) => uses.push(of(key)),
                None => uses.extend(call.keys().map(of)),
            }
        }
        Waiting { caller, bytes: op.weight(), op, uses, is_patient: false }
    }

    /// Bounds the size of its parts, and that of its replies as far as they are of small keys.
    pub(super) fn sizes(&self) -> [usize; 2] {
        [self.bytes, self.uses.iter().filter(|it| it.is_read).count() * SMALL_BYTES as usize]
    }

    fn call(&self, of: &Use) -> Option<&RedisCall> {
        let Op::Atomic { ops, .. } = &self.op else { return None };
        ops[of.command].call()
    }

    /// Bounds the size of its replies, as far as they are of large keys. `size` tells a key's size before the batch.
    /// `added` has what the batch has written to each place so far.
    pub(super) fn reply_bytes(
        &self,
        size: impl Fn(&Use) -> u64,
        added: &mut BTreeMap<Place, u64>,
    ) -> u64 {
        let mut sum = 0;
        for one in &self.uses {
            let Some(call) = self.call(one) else { continue };
            let name = call.command().map_or("", |command| command.name);
            let bytes = || size(one) + added.get(&one.place).unwrap_or(&0);
            sum += match if one.is_read { bytes() } else { 0 } {
                0 => 0,
                // These may name one field many times.
                bytes if matches!(name, "hmget" | "hgetex") => bytes * call.args.len() as u64,
                bytes => bytes,
            };
            if let Some(bytes) = added.get_mut(&one.place).filter(|_| one.may_add) {
                *bytes += call.weight() as u64;
            }
        }
        sum
    }

    /// Gives each part to `send`, in the order of the commands.
    pub(super) fn divide(self, number: u64, mut send: impl FnMut(GroupId, Op, Origin)) -> Running {
        let Waiting { caller, mut op, uses, .. } = self;
        let Op::Atomic { ops, .. } = &mut op else {
            unreachable!("only a transaction has an anchor")
        };
        let (mut replies, mut open) = (vec![Reply::Each(vec![]); ops.len()], 0);
        let by_command = uses.chunk_by(|one, next| one.command == next.command);
        for (whole, uses) in std::mem::take(ops).into_iter().zip(by_command) {
            let Use { group, command, .. } = uses[0];
            let mut send = |group, part, keys| {
                open += 1;
                send(group, part, Origin { operation: number, command, keys });
            };
            match whole {
                Op::Redis(call) if uses.iter().any(|one| one.group != group) => {
                    replies[command] = Reply::Count(uses.len() as u64);
                    split(call, uses, send);
                }
                whole => send(group, whole, vec![]),
            }
        }
        Running { caller, op, may_write: uses.iter().any(|it| it.may_add), replies, open }
    }
}

/// Divides a command that treats each key by itself.
fn split(mut call: RedisCall, uses: &[Use], mut send: impl FnMut(GroupId, Op, Vec<usize>)) {
    let step = (call.args.len() - 1) / uses.len();
    let mut args = std::mem::take(&mut call.args);
    let mut order = Vec::from_iter(0..uses.len());
    order.sort_by_key(|at| uses[*at].group);
    for keys in order.chunk_by(|one, next| uses[*one].group == uses[*next].group) {
        let mut own = Vec::with_capacity(1 + step * keys.len());
        own.push(args[0].clone());
        for at in keys {
            own.extend(args[1 + at * step..][..step].iter_mut().map(std::mem::take));
        }
        send(uses[keys[0]].group, Op::Redis(RedisCall { args: own, ..call.clone() }), keys.into());
    }
}

impl Running {
    /// Takes the reply to a part. Until the first one, a divided command has the number of its keys.
    pub(super) fn join(&mut self, origin: &Origin, reply: Reply) {
        self.open -= 1;
        let whole = &mut self.replies[origin.command];
        if let (Reply::Count(keys), Reply::Redis(Value::Array(_))) = (&*whole, &reply) {
            *whole = Reply::Redis(Value::Array(vec![Value::Null; *keys as usize]));
        }
        match (whole, reply) {
            (Reply::Redis(Value::Array(all)), Reply::Redis(Value::Array(values))) => {
                origin.keys.iter().zip(values).for_each(|(at, value)| all[*at] = value);
            }
            (Reply::Redis(Value::Integer(sum)), Reply::Redis(Value::Integer(more))) => *sum += more,
            (Reply::Redis(Value::Error(_)), _) => {}
            (whole, reply) => *whole = reply,
        }
    }
}
