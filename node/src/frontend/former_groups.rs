//! Tells the clerk about the groups of configurations that it has missed, as after a restart.
//!
//! A group that has left serves its shards until they have moved. Their new groups redirect to it by number only.

use std::{collections::BTreeMap, ops::Range};

use quorate_clerk::{CallOutcomes, Message as ToClerk, Outcome, Refusal};
use quorate_protocol::Name;
use quorate_runtime::{Mailbox, Sender};
use quorate_shardmaster::{Command, Reply};

use crate::frontend::clients::ConfigurationCache;

/// The number of configurations to look back. A store that places its groups by itself waits for each one.
const MISSED_MAX: u64 = 128;

/// Fetches the `missed` configurations, and names their groups that the newest one lacks.
pub(super) fn introduce(
    me: Name,
    clerk: &Mailbox<ToClerk>,
    newest: &ConfigurationCache,
    missed: Range<u64>,
) {
    let first = missed.start.max(missed.end.saturating_sub(MISSED_MAX));
    let calls = Vec::from_iter(
        (first..missed.end).map(|number| (number, Command::Query { number: Some(number) })),
    );
    if calls.is_empty() {
        return;
    }
    let (receiver, newest) = (clerk.clone(), newest.clone());
    let reply = Sender::from_fn(move |_, outcomes: CallOutcomes| {
        let mut groups = BTreeMap::new();
        for (number, outcome) in outcomes {
            match outcome {
                Outcome::Done(Reply::Configuration(former)) => groups.extend(former.groups.clone()),
                Outcome::Refused(Refusal::NoQuorum) => {
                    introduce(me, &receiver, &newest, number..number + 1)
                }
                _ => {}
            }
        }
        let newest = newest.get();
        groups
            .retain(|group, _| newest.as_deref().is_none_or(|now| !now.groups.contains_key(group)));
        for (group, nodes) in groups {
            receiver.send(me, ToClerk::Nodes(group, nodes));
        }
    });
    clerk.send(me, ToClerk::Administer { calls, reply });
}
