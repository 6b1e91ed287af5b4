//! Executes CLIENT LIST, KILL and UNBLOCK on all nodes.

use std::collections::BTreeSet;

use quorate_kvserver::commands;
use quorate_protocol::{NodeId, encode};
use quorate_runtime::Context;

use crate::{
    ConnectionId, Connections, Message, Seq,
    actor::{
        Gateway,
        blocked::UnblockRequest,
        client_calls::{Answer, Question, Reply},
        news::News,
    },
    resp::Value,
};

impl Gateway {
    /// Begins the call of a client of this node.
    pub(in crate::actor) fn call_all_nodes(
        &mut self,
        (id, seq): (ConnectionId, Seq),
        call: Connections,
        ctx: &mut Context<Self>,
    ) {
        let (me, own) = (ctx.name().node, self.clients.get(&id).map(|it| it.connection.session()));
        let ends_caller =
            call.closes() && own.is_some_and(|own| call.selects(own, id.0, &self.info));
        let is_local = match &call {
            // A client of Redis Cluster joins the lists of all nodes itself.
            Connections::List(_) => self.info.redirects(),
            Connections::Unblock { client, .. } => {
                self.clients.contains_key(&ConnectionId(*client))
            }
            Connections::Kill(_) | Connections::KillAt(_) => false,
        };
        let peers = self.info.topology.peers().iter().filter(|_| !is_local).map(|peer| peer.node);
        let peers = BTreeSet::from_iter(peers);
        let question = Question { id: ctx.rng().number(), caller: id.0, call, age_us: 0 };
        for node in &peers {
            self.send_to_node(*node, Message::News(encode(&News::Question(question.clone()))), ctx);
        }
        let nodes = peers.into_iter().chain([me]).collect();
        self.client_calls.begin(question.clone(), (seq, ends_caller), nodes, self.info.now_us);
        self.on_question(me, question, ctx);
    }

    /// Executes the call of any node for the connections of this one.
    pub(in crate::actor) fn on_question(
        &mut self,
        node: NodeId,
        question: Question,
        ctx: &mut Context<Self>,
    ) {
        let Question { id, caller, call, age_us } = question;
        if let Connections::Unblock { client, with_error } = call {
            let caller = self.client_calls.run(node, id);
            return self
                .unblock(UnblockRequest { client: ConnectionId(client), caller, with_error }, ctx);
        }
        let sessions = self.clients.values().map(|client| client.connection.session());
        let made_us = self.info.now_us.saturating_sub(age_us);
        let found =
            sessions.filter(|it| it.since_us <= made_us && call.selects(it, caller, &self.info));
        let mut answer = Answer { id, ..Answer::default() };
        if call.closes() {
            for other in Vec::from_iter(found.map(|session| session.id)) {
                answer.count += 1;
                if other != caller {
                    self.clients.close(ConnectionId(other), &mut self.info);
                }
            }
        } else {
            answer.lines = found.map(|session| session.describe(&self.info)).collect();
        }
        self.send_answer(node, answer, ctx);
    }

    pub(in crate::actor) fn unblock(&mut self, request: UnblockRequest, ctx: &mut Context<Self>) {
        let UnblockRequest { client, caller, with_error } = request;
        if self.clients.get(&client).is_some_and(|client| client.connection.may_wait()) {
            return self.blocked.unblock_later(request);
        }
        if !self.blocked.has(client) {
            return self.on_unblocked(caller.1, false, ctx);
        }
        let reply = match with_error {
            true => Value::error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
            false => commands::NOTHING,
        };
        self.blocked.leave(client, reply, Some(caller));
    }

    pub(in crate::actor) fn on_unblocked(
        &mut self,
        key: Seq,
        has_waited: bool,
        ctx: &mut Context<Self>,
    ) {
        if let Some((node, id)) = self.client_calls.end(key) {
            self.send_answer(
                node,
                Answer { id, count: has_waited.into(), ..Answer::default() },
                ctx,
            );
        }
    }

    fn send_answer(&mut self, node: NodeId, answer: Answer, ctx: &Context<Self>) {
        match node == ctx.name().node {
            true => self.client_calls.on_answer(node, answer),
            false => self.send_to_node(node, Message::News(encode(&News::Answer(answer))), ctx),
        }
    }

    /// Replies to the callers whose nodes have answered, or are given up. Returns whether there were any.
    pub(in crate::actor) fn reply_to_callers(&mut self, ctx: &mut Context<Self>) -> bool {
        let topology = &self.info.topology;
        let is_linked = |node| topology.peers().iter().any(|peer| peer.node == node && peer.alive);
        let replies = self.client_calls.take_replies(ctx.name().node, is_linked, self.info.now_us);
        let has_replied = !replies.is_empty();
        for Reply { to: (id, seq), value, ends_caller } in replies {
            let Some(client) = self.clients.get_mut(&id) else { continue };
            client.connection.complete_call(seq, value);
            if ends_caller {
                client.connection.end();
            }
            self.advance(id, ctx);
        }
        has_replied
    }

    /// Sends a node the calls that close connections, and that it has missed.
    pub(in crate::actor) fn repeat_calls(&self, node: NodeId, ctx: &Context<Self>) {
        for question in self.client_calls.repeated(node, self.info.now_us) {
            self.send_to_node(node, Message::News(encode(&News::Question(question))), ctx);
        }
    }
}
