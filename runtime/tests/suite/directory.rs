//! A directory sends each message to a node that serves the group.

use std::{
    fmt,
    sync::{Arc, Mutex},
};

use quorate_protocol::{Class, GroupId, Name, NodeId, Role};
use quorate_runtime::{
    Actor, Context, Directory, Envelope, Limits, Message, Node, PendingActor, Transport,
    WireMessage,
};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Ping;

impl Message for Ping {
    const KINDS: &'static [&'static str] = &["Ping"];

    fn kind(&self) -> usize {
        0
    }
}

impl WireMessage for Ping {
    fn class(&self) -> Class {
        Class::Request
    }
}

impl fmt::Display for Ping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ping")
    }
}

struct Server;

impl Actor for Server {
    type Message = Ping;
    type Timer = u64;

    fn receive(&mut self, _: Name, _: Ping, _: &mut Context<Self>) {}

    fn on_timer(&mut self, _: u64, _: &mut Context<Self>) {}
}

/// Records the receivers of the messages that leave the node.
#[derive(Default)]
struct Receivers(Mutex<Vec<NodeId>>);

impl Transport for Receivers {
    fn send(&self, envelope: Envelope) {
        self.0.lock().unwrap().push(envelope.to.node);
    }
}

#[test]
fn messages_from_other_groups_bypass_a_local_replica_that_is_leaving() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let (me, group, sent) = (NodeId(1), GroupId(1), Arc::new(Receivers::default()));
        let node = Node::new(me, 0, 7, Limits::default(), |_| {}, None);
        let local = Name::new(me, group, Role::Rsm);
        let server = PendingActor::<Server>::new(&node, local);
        let directory = Directory::new(me, Role::Rsm, sent.clone());
        directory.add(server.mailbox());
        directory.locate([(group, vec![NodeId(2)])].into());
        directory.send(local, group, me, Ping);
        assert_eq!(*sent.0.lock().unwrap(), []);
        directory.send(Name::new(me, GroupId(2), Role::Rsm), group, me, Ping);
        assert_eq!(*sent.0.lock().unwrap(), [NodeId(2)]);
    });
}

#[test]
fn messages_for_a_former_replica_go_to_the_reachable_nodes_of_its_group() {
    let (me, group, sent) = (NodeId(1), GroupId(2), Arc::new(Receivers::default()));
    let directory = Directory::<Ping>::new(me, Role::Rsm, sent.clone());
    directory.locate([(group, [4, 5, 6].map(NodeId).into())].into());
    directory.watch_links(|node| node != NodeId(5));
    for _ in 0..4 {
        directory.send(Name::new(me, GroupId(1), Role::Rsm), group, NodeId(2), Ping);
    }
    assert_eq!(*sent.0.lock().unwrap(), [6, 4, 6, 4].map(NodeId));
}

/// The first group of a store names itself by its founder, whatever nodes it has later.
#[test]
fn a_group_is_reached_at_its_current_nodes_although_its_only_named_one_is_down() {
    let (named, sent) = (vec![NodeId(4)], Arc::new(Receivers::default()));
    let directory = Directory::<Ping>::new(NodeId(1), Role::Rsm, sent);
    directory.watch_links(|node| node != NodeId(4));
    assert_eq!(directory.candidates(GroupId(1), named.clone()), named);
    directory.locate([(GroupId(1), [4, 5, 6].map(NodeId).into())].into());
    assert_eq!(directory.candidates(GroupId(1), named), [5, 6].map(NodeId));
}
