//! Keeps the store's list of the nodes that have the CA's key on their disks.
//!
//! Every member enters all members, and a removed node confirms that it has deleted the key. So the doctor finds each removal
//! that a node has not heard of, whoever has caused it.

use std::time::Duration;

use quorate_clerk::{Message as ToClerk, Order, Outcome, Outcomes};
use quorate_kvserver::{HASH_SLOT_COUNT, Op, RedisCall, Reply, Value, users::CA_HOLDERS};
use quorate_protocol::Name;
use quorate_runtime::Mailbox;
use quorate_tls::Tls;
use tokio::time::sleep;

use super::tracker::Members;
use crate::{ask::ask, replicas::set::Replicas};

/// How often a node looks for other members or another CA.
const LOOK: Duration = Duration::from_secs(1);
/// The pause after a refusal, as in a cluster that is not fully upgraded.
const RETRY: Duration = Duration::from_secs(30);

/// A node's access to the list.
#[derive(Clone)]
pub(crate) struct CaHolders {
    pub(crate) me: Name,
    pub(crate) tls: Tls,
    pub(crate) clerk: Mailbox<ToClerk>,
    pub(crate) replicas: Replicas,
    pub(crate) members: Members,
}

impl CaHolders {
    /// The CA and the members, unless this node is alone.
    fn entries(&self) -> Option<String> {
        let members = self.members.peer_directory().newest().members();
        let names = Vec::from_iter(members.iter().map(|member| member.machine().to_string()));
        let fingerprint = self.tls.authority().filter(|_| names.len() > 1)?;
        Some(format!("{fingerprint} {}", names.join(" ")))
    }

    /// Adds entries. Returns whether the store has accepted them, or `None` if it has not answered.
    async fn add(&self, entries: &str) -> Option<bool> {
        let args = ["config", "set", CA_HOLDERS, entries].map(|word| word.to_owned().into());
        let all = self.replicas.sharding().is_sharded().then_some((0, HASH_SLOT_COUNT - 1));
        let op = Op::Redis(RedisCall { slots: Vec::from_iter(all), ..RedisCall::new(args.into()) });
        let ops = vec![(0, Order::NONE, op)];
        let outcomes: Outcomes =
            ask(|reply| self.clerk.send(self.me, ToClerk::Submit { ops, reply })).await?;
        match &outcomes[..] {
            [(_, Outcome::Done(reply))] => Some(*reply == Reply::Redis(Value::OK)),
            _ => None,
        }
    }

    /// Enters the members after each change.
    pub(crate) async fn follow(self) {
        let mut entered = None;
        loop {
            sleep(LOOK).await;
            if let Some(entries) = self.entries().filter(|it| Some(it) != entered.as_ref()) {
                match self.add(&entries).await {
                    Some(true) => entered = Some(entries),
                    Some(false) => sleep(RETRY).await,
                    None => {}
                }
            }
        }
    }

    /// Enters the members before one of them is removed, which may have joined a moment ago.
    pub(crate) async fn enter_members(&self) {
        if let Some(entries) = self.entries() {
            // The removal goes on anyway, since it may be what lets the store write again.
            self.add(&entries).await;
        }
    }

    /// Says that this node has deleted the key.
    pub(crate) async fn leave(&self) {
        self.add(&format!("-{}", self.me.node.machine())).await;
    }
}
