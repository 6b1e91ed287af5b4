//! Passes the clients' requests to the actors that execute them.
//!
//! The operations of one turn go to the clerk in one message, and their outcomes return together.
//! A message for each client would cost more than executing its command.

use std::{
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

use quorate_clerk::{Message as ToClerk, Order, Outcome, Outcomes, Refusal};
use quorate_kvserver::{KvError, Op, Reply, may_have_long_reply};
use quorate_runtime::{Actor, Context, Sender};

use super::{
    client::{Client, outcomes_to},
    config::Wiring,
};
use crate::{
    ConnectionId, GatewayCall, Message, NodeInfo, Seq, Submission, Work,
    admission::{Admission, Ending, Lane, Scope, Ticket, Verdict},
};

/// The id under which the clerk answers the clients' operations. No client has it.
const OWN: ConnectionId = ConnectionId(u64::MAX - 2);

/// A request, and its ticket. The retry of a blocked command has none.
type Origin = (ConnectionId, Seq, Option<Ticket>);

pub(super) struct Requests {
    config: Rc<Wiring>,
    /// The operations of this turn, with their tokens. Each connection is a stream.
    batch: Vec<(u64, Order, Op)>,
    /// The request behind each token that has no outcome yet.
    origins: BTreeMap<u64, Origin>,
    pub(super) admission: Admission,
    /// Empty. It keeps its memory for the next turn.
    tickets: VecDeque<Option<Ticket>>,
    /// All batches share one reply address, so that the clerk can batch their outcomes.
    reply: Option<Sender<Outcomes>>,
}

impl Requests {
    pub(super) fn new(config: Rc<Wiring>) -> Requests {
        Requests {
            config,
            batch: vec![],
            origins: BTreeMap::new(),
            admission: Admission::default(),
            tickets: VecDeque::new(),
            reply: None,
        }
    }

    /// Forwards a turn of a client's new requests. Returns those that the gateway handles itself, and whether
    /// the client may have more to submit.
    pub(super) fn read(
        &mut self,
        id: ConnectionId,
        client: &mut Client,
        (node, is_overfull): (&NodeInfo, bool),
        ctx: &mut Context<impl Actor<Message = Message>>,
    ) -> (Vec<(Seq, GatewayCall)>, bool) {
        let (mut own_calls, mut calls) = (vec![], vec![]);
        let (mut tickets, mut has_more) = (std::mem::take(&mut self.tickets), false);
        let submissions = client.connection.advance_while(node, &mut |op, demand, followers| {
            if client.is_refused {
                return true;
            }
            if client.waits_since.is_none() {
                // Beyond the limit on unread replies, no estimate is trusted.
                let is_large = || demand.is_large() || is_overfull && may_have_long_reply(op);
                let lane = || lane(op, is_large(), followers > 0, node);
                match self.admission.admit(id, demand, followers, lane) {
                    Verdict::Admitted(ticket) => tickets.push_back(Some(ticket)),
                    Verdict::Refused => tickets.push_back(None),
                    Verdict::Waits => client.waits_since = Some(ctx.uptime()),
                }
            }
            client.waits_since.is_none()
        });
        self.admission.end_turn();
        let is_ordered = client.connection.session().is_ordered;
        for Submission { seq, work } in submissions {
            match work {
                Work::Operate(op) => {
                    let ticket = tickets.pop_front().flatten();
                    let stops = client.is_refused.then_some(Outcome::Refused(Refusal::NotReady));
                    let Some(outcome) = stops.or_else(|| refusal(&op, ticket.is_none(), node))
                    else {
                        let stream = self.stream((id, is_ordered), &op, node);
                        self.push_in(stream, (id, seq, ticket), op, ctx);
                        continue;
                    };
                    has_more = true;
                    tickets.push_back(ticket);
                    client.connection.complete(seq, outcome);
                }
                Work::Administer(call) => calls.push((seq.0, call)),
                Work::Manage(call) => {
                    let mailbox = ctx.mailbox().clone();
                    let reply = Sender::from_fn(move |from, managed| {
                        mailbox.send(from, Message::Managed(id, seq.0, managed));
                    });
                    self.config.members.send(ctx.name(), (call, reply));
                }
                Work::Gateway(call) => own_calls.push((seq, call)),
            }
        }
        // Those of refused operations are left, and of reads that were joined to others.
        tickets.drain(..).flatten().for_each(|it| self.admission.release(it, Ending::Rejected));
        self.tickets = tickets;
        if !calls.is_empty() {
            // The clerk gets a client's requests in their order.
            self.flush(ctx);
            let administer = ToClerk::Administer { calls, reply: client.administered.clone() };
            self.config.clerk.send(ctx.name(), administer);
        }
        (own_calls, has_more)
    }

    /// The stream of a connection's operation. Only one that is alone in its stream can go to the sequencer.
    fn stream(&self, (id, is_ordered): (ConnectionId, bool), op: &Op, node: &NodeInfo) -> Order {
        match is_ordered {
            true => Order::bundled(id.0),
            // The ids of connections count upwards.
            false if !node.has_one_shard() && op.keys().nth(1).is_some() => {
                Order::bundled(u64::MAX - self.config.counts.next_token())
            }
            false => Order::NONE,
        }
    }

    /// Adds an operation to this turn's batch.
    pub(super) fn push(
        &mut self,
        id: ConnectionId,
        seq: Seq,
        op: Op,
        ctx: &mut Context<impl Actor>,
    ) {
        self.push_in(Order::of(id.0), (id, seq, None), op, ctx);
    }

    fn push_in(&mut self, order: Order, origin: Origin, op: Op, ctx: &mut Context<impl Actor>) {
        let token = self.config.counts.next_token();
        self.origins.insert(token, origin);
        self.batch.push((token, order, op));
        ctx.request_flush();
    }

    /// Sends this turn's batch to the clerk.
    pub(super) fn flush(&mut self, ctx: &Context<impl Actor<Message = Message>>) {
        if !self.batch.is_empty() {
            let reply = self.reply.get_or_insert_with(|| outcomes_to(OWN, ctx.mailbox())).clone();
            let ops = std::mem::take(&mut self.batch);
            self.config.clerk.send(ctx.name(), ToClerk::Submit { ops, reply });
        }
    }

    /// Returns the request that an outcome belongs to, unless it was abandoned.
    pub(super) fn settle(&mut self, token: u64, outcome: &Outcome) -> Option<(ConnectionId, Seq)> {
        let (id, seq, ticket) = self.origins.remove(&token)?;
        let ending = match outcome {
            Outcome::Done(_) | Outcome::Maybe => Ending::Answered,
            Outcome::Unknown | Outcome::Refused(Refusal::NoQuorum) => Ending::Unanswered,
            Outcome::Refused(_) => Ending::Rejected,
        };
        ticket.into_iter().for_each(|ticket| self.admission.release(ticket, ending));
        Some((id, seq))
    }

    /// Forgets all operations, since a restarted clerk may never answer them.
    pub(super) fn abandon(&mut self) {
        self.batch.clear();
        for ticket in std::mem::take(&mut self.origins).into_values().filter_map(|it| it.2) {
            self.admission.release(ticket, Ending::Rejected);
        }
    }
}

/// The lane of a turn that begins with this operation. The rest of a pipeline may go to any group.
fn lane(op: &Op, is_large: bool, is_pipelined: bool, node: &NodeInfo) -> Lane {
    let group = (!node.has_one_shard() && !is_pipelined).then(|| node.only_group(op)).flatten();
    Lane { scope: group.map_or(Scope::Store, Scope::Group), is_read: op.is_read(), is_large }
}

/// Returns a refusal if the gateway must not submit the operation. A refused operation is certainly
/// not executed.
fn refusal(op: &Op, is_lane_silent: bool, node: &NodeInfo) -> Option<Outcome> {
    if node.lacks_memory_for(op) {
        return Some(Outcome::Done(Reply::Error(KvError::OutOfMemory)));
    }
    (is_lane_silent || !node.reaches(op)).then_some(Outcome::Refused(Refusal::NoQuorum))
}
