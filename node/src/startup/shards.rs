//! Creates and assigns the shards of a store that begins sharded.

use std::time::Duration;

use quorate_clerk::{CallOutcomes, Message as ToClerk, Outcome};
use quorate_protocol::Name;
use quorate_runtime::Mailbox;
use quorate_shardmaster::{Command, Reply};

use crate::{ask::ask, config::Sharding, group::settings::groups};

/// The retry delay while setting up the shards.
const FORM_PAUSE: Duration = Duration::from_millis(200);

/// Initializes the shards, and assigns them to all groups if they were never assigned. Every node
/// runs this at startup. It is idempotent.
pub(super) async fn form(clerk: Mailbox<ToClerk>, sharding: Sharding, me: Name) {
    let call = async |command: Command| {
        let calls = vec![(0, command)];
        let asked = |reply| clerk.send(me, ToClerk::Administer { calls, reply });
        let outcomes: CallOutcomes = ask(asked).await?;
        match outcomes.into_iter().next() {
            Some((_, Outcome::Done(reply))) => Some(reply),
            _ => None,
        }
    };
    let groups = groups(Some(&sharding));
    loop {
        match call(Command::Query { number: None }).await {
            Some(Reply::Configuration(newest)) if newest.number > 0 => return,
            Some(Reply::Configuration(newest)) if newest.shards() == 0 => {
                call(Command::Form { shards: sharding.shards }).await;
            }
            Some(Reply::Configuration(_)) => {
                call(Command::Join { groups: groups.clone() }).await;
            }
            _ => tokio::time::sleep(FORM_PAUSE).await,
        }
    }
}
