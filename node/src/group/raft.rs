//! Raft on one node: one peer.

use std::sync::Arc;

use quorate_persistence::JournalMessage;
use quorate_protocol::{Role, log::Event};
use quorate_raft::{Config, Message, Peer, RaftActor, Wiring};
use quorate_runtime::{Mailbox, Node, Peers, PendingActor, Sender, Transport};

use crate::group::{
    config::{Engine, GroupConfig, NamedInboxes},
    journal::GroupJournal,
};

/// Starts Raft as a group's consensus engine.
pub(crate) fn engine(
    node: &Node,
    config: &GroupConfig,
    transport: &Arc<dyn Transport>,
    journal: &Mailbox<JournalMessage>,
    events: Sender<Event>,
) -> Engine {
    let pending = PendingActor::<RaftActor<GroupJournal>>::new(node, config.name(Role::Raft));
    let mailbox: Mailbox<Message> = pending.mailbox();
    let inboxes = NamedInboxes::from([(mailbox.name(), mailbox.inbox())]);
    let peer = Config {
        me: config.me.node,
        // Members that join later use the initial configuration too, since checkpoints must be
        // identical on all replicas.
        formation: config.formation(),
        limits: config.raft_limits,
        timing: config.raft_timing,
    };
    let wiring = Wiring { peers: Peers::new(mailbox.clone(), transport.clone()), log: events };
    let (group, me, journal) = (config.group, mailbox.name(), journal.clone());
    let durability = mailbox.sender();
    let abort = pending.spawn(move |_| {
        let journal = GroupJournal::new(group, journal.clone(), durability.clone());
        RaftActor::new(me, peer.clone(), journal, wiring.clone())
    });
    let to = mailbox.clone();
    let links = Sender::from_fn(move |from, (node, up)| {
        to.send(from, if up { Message::LinkUp(node) } else { Message::LinkDown(node) });
    });
    let to = mailbox.clone();
    let bytes =
        Sender::from_fn(move |_, reply| to.inspect(|peer: &Peer| peer.status().log_bytes, reply));
    let (proposals, log) = (mailbox.sender(), mailbox.sender());
    Engine { proposals, log, links, raft: Some(mailbox), bytes, inboxes, aborts: vec![abort] }
}
