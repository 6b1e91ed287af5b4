//! Operations that fall into parts, each of which runs at its own keys. A clerk gathers them at one group, the sequencer.

use quorate_protocol::NodeId;

use crate::{
    Database, Form, Key, Op, RedisCall, Version, Watched,
    limits::{BATCH_BYTES_MAX, BATCH_KEYS_MAX},
    loans::Divided,
};

/// What stands between the hash tag and the id of an anchor.
const MARK: &[u8] = b"}\0";

/// Whether a command treats each key by itself, and can neither grow it nor its reply far beyond their sizes.
pub fn runs_in_parts(call: &RedisCall) -> bool {
    let Some(command) = call.command().filter(|command| !command.may_wait) else { return false };
    match command.name {
        _ if command.is_by_key => {
            call.args.len() > 1 && (call.args.len() - 1).is_multiple_of(command.keys.step)
        }
        "move" | "bitfield" | "setbit" | "setrange" => false,
        "hrandfield" | "srandmember" | "zrandmember" => call.args.len() == 2,
        // Only a collection that comes in one part: others leave a key incomplete, or change its whole shard.
        "vrestore" => {
            call.args.get(4..8).is_some_and(|it| it[0] == "PART" && it[2] == "0" && it[3] == "1")
                && !call.args[8..].iter().any(|option| option.eq_ignore_ascii_case(b"DB"))
        }
        _ => call.only_key().is_some() && !call.may_stray(),
    }
}

/// Whether a command has no JSON paths that may match several values. Those could multiply its value or its reply.
fn has_one_match(call: &RedisCall) -> bool {
    let is_plain = |path: &Key| {
        !path.iter().any(|byte| b"*?:,".contains(byte))
            && !path.array_windows().any(|two| two == b"..")
    };
    match call.command().filter(|command| command.group == "json") {
        Some(command) if command.name == "json.get" && call.args.len() > 3 => false,
        Some(_) => call.args.get(2).is_none_or(is_plain),
        None => true,
    }
}

/// Whether a sequencer can run these commands as one operation.
pub fn are_divisible(commands: &[Op]) -> bool {
    let (mut bytes, mut keys) = (0, 0);
    commands.iter().all(|op| {
        let call = match op {
            Op::Redis(call) => call,
            // The group of the first key keeps the reply, so that must not depend on other groups.
            Op::Once { op, .. }
                if let Op::Redis(call) = &**op
                    && (call.only_key().is_some() || op.kind() == "mset") =>
            {
                call
            }
            _ => return false,
        };
        bytes += call.weight();
        keys += if call.only_key().is_some() { 1 } else { call.keys().count() };
        bytes <= BATCH_BYTES_MAX
            && keys <= BATCH_KEYS_MAX
            && has_one_match(call)
            && call.form != Form::Old
            && runs_in_parts(call)
    })
}

/// Returns a condition that always holds. As the first key of a transaction, it leads that to the group of `tag`.
///
/// It also promises that no other write of its stream is under way. `id` must be unique, since a loan locks the key.
pub fn anchor(tag: &[u8], id: u64) -> Watched {
    let key = Key::from([b"{", tag, MARK, &id.to_be_bytes()].concat());
    Watched { database: Database::FIRST, key, version: Version(0) }
}

/// Whether an operation has an [`anchor`].
pub fn has_anchor(op: &Op) -> bool {
    let (Op::Atomic { conditions, .. } | Op::Bundle { conditions, .. }) = op else { return false };
    let [Watched { key, version: Version(0), .. }] = &conditions[..] else { return false };
    key.split_last_chunk::<{ size_of::<u64>() }>().is_some_and(|(name, _)| name.ends_with(MARK))
}

/// Whether an operation has an anchor and is divisible.
pub(crate) fn is_for_sequencer(op: &Op) -> bool {
    let (Op::Atomic { ops: commands, .. } | Op::Bundle { ops: commands, .. }) = op else {
        return false;
    };
    Divided::of(op).is_some() || has_anchor(op) && !commands.is_empty() && are_divisible(commands)
}

/// The replica of a sequencer that gets its operations and reports, so that they can share entries. The first one
/// mostly leads, which is work enough.
pub fn gatherer(nodes: &[NodeId]) -> Option<usize> {
    (0..nodes.len()).max_by_key(|at| nodes[*at])
}
