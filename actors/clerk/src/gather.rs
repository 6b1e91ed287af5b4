//! Scatter and gather: splits a command into one part per shard, and merges the parts' outcomes.
//!
//! Each part is atomic, but the whole command is not. Commands on the keys of some hash slots run this way.

use std::collections::BTreeSet;

use quorate_kvserver::{ANSWER_BYTES_MAX, Op, RedisCall, Reply, Value};
use quorate_shardmaster::ShardId;

use crate::messages::{Outcome, Refusal};

/// Whether an operation can be executed in parts: it treats each key separately.
pub(crate) fn is_divisible(op: &Op) -> bool {
    op.call().is_some_and(|call| {
        !call.slots.is_empty() || call.command().is_some_and(|row| row.is_by_key)
    })
}

/// Splits an operation on hash slots into one part for each shard that it touches.
pub(crate) fn parts(op: &Op, shards: u16) -> Vec<Op> {
    match op {
        // The parts can share an id, since each shard has its own sessions.
        Op::Once { client_id, serial, op } => {
            let once = |op| Op::Once { client_id: *client_id, serial: *serial, op: Box::new(op) };
            let parts = parts(op, shards).into_iter();
            parts.map(once).collect()
        }
        Op::Redis(call) => by_slots(call, shards),
        _ => vec![],
    }
}

/// Splits a command on all keys of some hash slots.
fn by_slots(call: &RedisCall, shards: u16) -> Vec<Op> {
    // A cluster client sends its change to every leader, so each leader covers only its own slots.
    let is_broadcast = call.slots.len() > 1 && call.changes_shared_state();
    let in_slots =
        call.slots.iter().skip(if is_broadcast { 2 } else { 0 }).flat_map(|&(first, last)| {
            let (from, to) = (ShardId::of_slot(first, shards), ShardId::of_slot(last, shards));
            (from.0..=to.0).map(ShardId).map(move |shard| {
                let slots = shard.slots(shards);
                let slots = vec![(first.max(*slots.start()), last.min(*slots.end()))];
                Op::Redis(RedisCall { slots, ..call.clone() })
            })
        });
    in_slots.collect()
}

fn too_many(what: &str, hint: &str) -> Outcome {
    let error = format!("ERR the {what} exceed {ANSWER_BYTES_MAX} bytes together: {hint}");
    Outcome::Done(Reply::Redis(Value::error(error)))
}

/// The outcome of a read whose values do not fit into one reply.
pub(crate) fn too_many_values() -> Outcome {
    too_many("values", "ask for fewer keys")
}

/// The combined reply of the parts.
struct Aggregate {
    value: Value,
    /// Bytes of an array.
    bytes: usize,
    /// RANDOMKEY returns a key of this part, or of the next part that has one.
    first: usize,
    /// The distance from `first` to the part that supplied `value`.
    behind: usize,
}

impl Aggregate {
    fn new(parts: &[Op]) -> Aggregate {
        let chance = match parts {
            [Op::Redis(call), ..] => call.unix_us as usize,
            _ => 0,
        };
        let first = chance % parts.len().max(1);
        Aggregate { value: Value::Null, bytes: 0, first, behind: usize::MAX }
    }

    fn add(&mut self, part: usize, parts: usize, value: Value) {
        self.bytes += value.weight();
        self.value = match (std::mem::replace(&mut self.value, Value::Null), value) {
            // The read will be refused, so its parts need not pile up.
            _ if self.bytes > ANSWER_BYTES_MAX => Value::Null,
            (Value::Integer(count), Value::Integer(more)) => Value::Integer(count + more),
            (Value::Array(mut items), Value::Array(more)) => {
                items.extend(more);
                Value::Array(items)
            }
            (former, Value::Null) => former,
            (former, value) => {
                let behind = (part + parts - self.first) % parts;
                let is_nearer = behind < self.behind;
                self.behind = self.behind.min(behind);
                if is_nearer { value } else { former }
            }
        };
    }
}

/// An operation whose parts are under way.
pub(crate) struct Gather {
    parts: usize,
    open: usize,
    is_read: bool,
    aggregate: Aggregate,
    error: Option<Reply>,
    /// Whether a part may have taken effect.
    touched: bool,
    refused: Option<Refusal>,
    unknown: bool,
    /// The epochs of the families at which parts have read their hash slots.
    pub(crate) epochs: BTreeSet<u64>,
}

impl Gather {
    /// Waits for the outcomes of these parts.
    pub(crate) fn new(parts: &[Op]) -> Self {
        Gather {
            parts: parts.len(),
            open: parts.len(),
            is_read: parts.first().is_some_and(Op::is_read),
            aggregate: Aggregate::new(parts),
            error: None,
            touched: false,
            refused: None,
            unknown: false,
            epochs: BTreeSet::new(),
        }
    }

    /// Whether keys may have moved between the parts, so that the read must run again.
    pub(crate) fn has_mixed_epochs(&self) -> bool {
        self.epochs.len() > 1 && self.refused.is_none()
    }

    /// Takes the outcome of a part. Returns the combined outcome after the last part.
    pub(crate) fn take(&mut self, part: usize, outcome: Outcome) -> Option<Outcome> {
        match outcome {
            Outcome::Done(error @ Reply::Error(_) | error @ Reply::Redis(Value::Error(_))) => {
                self.error = Some(error);
            }
            Outcome::Done(Reply::Redis(value)) => {
                self.touched = true;
                self.aggregate.add(part, self.parts, value);
            }
            Outcome::Done(other) => self.error = Some(other),
            Outcome::Refused(refusal) => self.refused = Some(refusal),
            Outcome::Unknown | Outcome::Maybe => (self.unknown, self.touched) = (true, true),
        }
        self.open = self.open.saturating_sub(1);
        (self.open == 0).then(|| self.outcome())
    }

    fn outcome(&mut self) -> Outcome {
        match (self.refused, self.error.take()) {
            // Some keys may have been changed, and others not.
            (Some(_), _) if self.touched && !self.is_read => return Outcome::Unknown,
            (Some(refusal), _) => return Outcome::Refused(refusal),
            _ if self.unknown => return Outcome::Unknown,
            (None, Some(_)) if self.touched && !self.is_read => return Outcome::Unknown,
            (None, Some(error)) => return Outcome::Done(error),
            (None, None) => {}
        }
        if self.aggregate.bytes > ANSWER_BYTES_MAX {
            return too_many("keys", "use SCAN");
        }
        Outcome::Done(Reply::Redis(std::mem::replace(&mut self.aggregate.value, Value::Null)))
    }
}
