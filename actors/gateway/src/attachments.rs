//! Tells the store what it needs to know of connections in order to execute a command.

use bytes::Bytes;
use memchr::memmem;
use quorate_kvserver::{Op, RedisCall, Subscribers, Tracker, Waiting};

use crate::{NodeInfo, Publication, channels::Kind, identity::Identity};

/// A script's call has all subscriptions up to this size. Beyond it, it has those of the channels among its arguments.
const SUBSCRIPTIONS_BYTES_MAX: usize = 4096;
/// What a subscription takes besides its name.
const COUNT_BYTES: usize = 4;

/// Lets a script count subscribers. All replicas must get the same numbers, so these go into the log.
pub(crate) fn add_subscribers(call: &mut RedisCall, identity: &Identity, node: &NodeInfo) {
    let census = node.subscribers();
    let mentions = |arg: &Bytes| {
        ["ublish", "UBLISH", "ubsub", "UBSUB", "ubSub"]
            .iter()
            .any(|it| memmem::find(arg, it.as_bytes()).is_some())
    };
    // The gateway does not have the text of a function.
    let is_function = call.command().is_some_and(|it| it.name.starts_with("fcall"));
    if Kind::ALL.into_iter().all(|kind| census.len(kind) == 0)
        || !(is_function || call.is_script() && call.args.iter().any(mentions))
    {
        return;
    }
    let names = Kind::ALL.into_iter().flat_map(|kind| census.active(kind));
    let add = |bytes: usize, (name, _): (&Bytes, u64)| {
        Some(bytes + name.len() + COUNT_BYTES).filter(|bytes| *bytes <= SUBSCRIPTIONS_BYTES_MAX)
    };
    let takes_all = { names }.try_fold(0, add).is_some();
    let [channels, patterns, shard_channels] = Kind::ALL.map(|kind| {
        let owned = |(name, count): (&Bytes, u64)| (name.clone(), count);
        if takes_all {
            // A script cannot list patterns.
            let may_know = |(name, _): &(&Bytes, u64)| {
                kind == Kind::Pattern || identity.may_know_channel(name)
            };
            return census.active(kind).filter(may_know).map(owned).collect();
        }
        let matching = call.args.iter().skip(3).flat_map(|channel| {
            let message = Publication {
                channel: channel.clone(),
                message: Bytes::new(),
                is_of_shard: kind == Kind::Shard,
            };
            let own = census
                .matching(&message)
                .filter(move |(pattern, _)| pattern.is_some() == (kind == Kind::Pattern));
            own.map(move |(pattern, count)| (pattern.unwrap_or(channel), count))
        });
        let mut found = Vec::from_iter(matching.filter(|(_, count)| *count > 0).map(owned));
        found.sort_unstable();
        found.dedup();
        found
    });
    call.attach(|it| it.subscribers = Subscribers { channels, patterns, shard_channels });
}

/// Marks the writes of a caching client with their author, if they have one, and has its scripts tell what they read.
pub(crate) fn add_tracking(
    op: &mut Op,
    author: &impl Fn(&RedisCall) -> Option<Tracker>,
    tells_reads: bool,
) {
    match op {
        Op::Redis(call) if !call.is_read => {
            let (author, tells_reads) = (author(call), tells_reads && call.is_script());
            call.attach(|it| (it.author, it.tells_reads) = (author, tells_reads));
        }
        Op::Atomic { ops, .. } => {
            ops.iter_mut().for_each(|op| add_tracking(op, author, tells_reads))
        }
        Op::Once { op, .. } => add_tracking(op, author, false),
        _ => {}
    }
}

/// Makes a call carry a request about waiters.
pub(crate) fn with_waiting(mut call: RedisCall, request: Waiting) -> Op {
    call.attach(|it| it.waiting = Some(request));
    Op::Redis(call)
}
