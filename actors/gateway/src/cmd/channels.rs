//! Pub/Sub: SUBSCRIBE, PUBLISH and related commands.

use bytes::Bytes;
use quorate_kvserver::commands::glob;

use super::spec::{Call, Spec};
use super::{Action, action::ParseResult, error};
use crate::Session;
use crate::resp::{Protocol, Value};
use crate::{Publication, channels::Kind};

const LISTENS: &str = "pubsub noscript loading stale";
const ASKS: &str = "pubsub loading stale";

pub(super) const COMMANDS: &[Spec] = &[
    pubsub("psubscribe", -2, |call| subscribe(call, Kind::Pattern))
        .flags(LISTENS)
        .says("pattern...", "Subscribes to all channels whose names match a pattern"),
    pubsub("publish", 3, |call| publish(call, false))
        .flags("pubsub loading stale fast")
        .says("channel message", "Sends a message to the subscribers of a channel"),
    pubsub("pubsub", -2, |_| Err(error::wrong_arity("pubsub")))
        .since("2.8.0")
        .says("", "Inspects subscriptions")
        .subcommands(&[
            pubsub("pubsub|channels", -2, |call| channels(call, Kind::Channel))
                .flags(ASKS)
                .since("2.8.0")
                .says("[pattern]", "Lists the channels that have subscribers"),
            pubsub("pubsub|numpat", 2, |call| {
                let patterns = call.node.subscribers().len(Kind::Pattern);
                Ok(Action::Answer(Value::count(patterns as u64)))
            })
            .flags(ASKS)
            .since("2.8.0")
            .says("", "Counts the patterns that have subscribers"),
            pubsub("pubsub|numsub", -2, |call| listeners(call, Kind::Channel))
                .flags(ASKS)
                .since("2.8.0")
                .says("[channel...]", "Counts the subscribers of each channel"),
            pubsub("pubsub|shardchannels", -2, |call| channels(call, Kind::Shard))
                .flags(ASKS)
                .since("7.0.0")
                .says("[pattern]", "Lists the shard channels that have subscribers"),
            pubsub("pubsub|shardnumsub", -2, |call| listeners(call, Kind::Shard))
                .flags(ASKS)
                .since("7.0.0")
                .says("[shardchannel...]", "Counts the subscribers of each shard channel"),
            Spec::help("pubsub|help", "pubsub").since("6.2.0"),
        ]),
    pubsub("punsubscribe", -1, |call| unsubscribe(call, Kind::Pattern))
        .flags(LISTENS)
        .says("[pattern...]", "Cancels pattern subscriptions"),
    pubsub("spublish", 3, |call| publish(call, true))
        .flags("pubsub loading stale fast")
        .since("7.0.0")
        .says("shardchannel message", "Sends a message to the subscribers of a shard channel"),
    pubsub("ssubscribe", -2, |call| subscribe(call, Kind::Shard))
        .flags(LISTENS)
        .since("7.0.0")
        .says("shardchannel...", "Subscribes to shard channels"),
    pubsub("subscribe", -2, |call| subscribe(call, Kind::Channel))
        .flags(LISTENS)
        .says("channel...", "Subscribes to channels"),
    pubsub("sunsubscribe", -1, |call| unsubscribe(call, Kind::Shard))
        .flags(LISTENS)
        .since("7.0.0")
        .says("[shardchannel...]", "Cancels shard channel subscriptions"),
    pubsub("unsubscribe", -1, |call| unsubscribe(call, Kind::Channel))
        .flags(LISTENS)
        .says("[channel...]", "Cancels channel subscriptions"),
];

const fn pubsub(name: &'static str, arity: i32, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, arity, "pubsub", run).since("2.0.0")
}

fn subscribe(call: &mut Call<'_>, kind: Kind) -> ParseResult {
    let names = call.args.split_off(1);
    set_subscriptions(call, kind, names, true)
}

/// Begins or ends the subscriptions to `names`, and confirms each.
fn set_subscriptions(call: &mut Call<'_>, kind: Kind, names: Vec<Bytes>, on: bool) -> ParseResult {
    let answer = |subject: Bytes| {
        call.session.subscriptions.set((kind, subject.clone()), on);
        let count = call.session.subscriptions.count(kind);
        Value::Push(vec![Value::bulk(call.spec.name), Value::Bulk(subject), Value::Integer(count)])
    };
    Ok(Action::Each(names.into_iter().map(answer).collect()))
}

fn unsubscribe(call: &mut Call<'_>, kind: Kind) -> ParseResult {
    let name = call.spec.name;
    let mut names = call.args.split_off(1);
    if names.is_empty() {
        names = call.session.subscriptions.of(kind);
    }
    if names.is_empty() {
        let count = call.session.subscriptions.count(kind);
        let answer = Value::Push(vec![Value::bulk(name), Value::Null, Value::Integer(count)]);
        return Ok(Action::Each(vec![answer]));
    }
    set_subscriptions(call, kind, names, false)
}

/// The channels that a command names.
pub(super) fn used<'a>(
    spec: &Spec,
    args: &'a [Bytes],
) -> impl Iterator<Item = &'a Bytes> + use<'a> {
    let count = match spec.name {
        "publish" | "spublish" => 1,
        "subscribe" | "ssubscribe" | "psubscribe" => usize::MAX,
        _ => 0,
    };
    args.iter().skip(1).take(count)
}

fn publish(call: &mut Call<'_>, is_of_shard: bool) -> ParseResult {
    let publication = Publication { channel: call.take(1), message: call.take(2), is_of_shard };
    let receivers = call.node.subscribers().matching(&publication).map(|(_, count)| count).sum();
    call.session.outbox.published.push(publication);
    Ok(Action::Answer(Value::count(receivers)))
}

fn channels(call: &mut Call<'_>, kind: Kind) -> ParseResult {
    let pattern = (call.len() > 2).then(|| call.arg(2));
    let fits = |name: &Bytes| {
        pattern.is_none_or(|pattern| glob::fits(pattern, name, false))
            && call.session.identity.may_know_channel(name)
    };
    let names =
        call.node.subscribers().active(kind).map(|(name, _)| name).filter(|name| fits(name));
    Ok(Action::Answer(Value::Array(names.cloned().map(Value::Bulk).collect())))
}

fn listeners(call: &mut Call<'_>, kind: Kind) -> ParseResult {
    let names = call.args.split_off(2).into_iter();
    let counts = names.flat_map(|name| {
        let count = call.node.subscribers().count(kind, &name);
        [Value::Bulk(name), Value::count(count)]
    });
    Ok(Action::Answer(Value::Array(counts.collect())))
}

/// Rejects most commands from a subscribed RESP2 client, which cannot distinguish messages from
/// replies.
pub(super) fn refused(spec: &Spec, session: &Session) -> Option<Value> {
    let is_allowed =
        spec.name.ends_with("subscribe") || ["ping", "quit", "reset"].contains(&spec.name);
    let listens = session.protocol == Protocol::Resp2 && !session.subscriptions.is_empty();
    (listens && !is_allowed).then(|| {
        Value::error(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
             context",
            spec.name
        ))
    })
}

/// Builds the push message for a subscriber, with the matching pattern if there is one.
pub(crate) fn push_message(publication: &Publication, pattern: Option<&Bytes>) -> Value {
    let Publication { channel, message, is_of_shard } = publication;
    let (channel, message) = (Value::Bulk(channel.clone()), Value::Bulk(message.clone()));
    Value::Push(match pattern {
        Some(pattern) => {
            vec![Value::bulk("pmessage"), Value::Bulk(pattern.clone()), channel, message]
        }
        None if *is_of_shard => vec![Value::bulk("smessage"), channel, message],
        None => vec![Value::bulk("message"), channel, message],
    })
}
