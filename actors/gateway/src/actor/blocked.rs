//! Clients blocked in BLPOP and similar commands.
//!
//! A group queues a command whose keys it has, and wakes it. The gateway polls its roster there, and sends the woken ones again.
//! Any other command waits in `polled.rs`.

mod polled;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_clerk::Outcome;
use quorate_kvserver::{
    Key, Notice, Op, Owner, RedisCall, Reply, RosterId, Ticket, Value, Waiting, commands,
};

use self::polled::{Polled, QueueKey};
use super::client::Clients;
use crate::{ConnectionId, NodeInfo, Seq, attachments::with_waiting, waiting::BlockingCall};

/// The connection id under which the gateway receives the answers to its questions. No client has this id.
pub(super) const OWN: ConnectionId = ConnectionId(u64::MAX - 1);

/// A roster is renewed at this interval, which is well within its lease.
const RENEW_US: u64 = 1_500_000;

/// A client and its request.
type Request = (ConnectionId, Seq);

struct Blocked {
    seq: Seq,
    call: BlockingCall,
    /// It rises with each client that blocks.
    arrival: u64,
    state: State,
}

enum State {
    Waits,
    /// Its command is in flight.
    Tries,
    /// It gets this reply unless its group has served it. The sender of CLIENT UNBLOCK waits for that.
    Leaves(Value, Option<Request>),
}

/// The commands that one group has queued.
#[derive(Default)]
struct Roster {
    members: BTreeSet<ConnectionId>,
    is_polled: bool,
    /// Whether the group has dropped or renamed it. Its members then ask where they are.
    is_gone: bool,
    /// The number of the last woken command that was announced.
    seen: u64,
}

/// What an answer is for.
enum Question {
    Ready(QueueKey),
    Woken(RosterId),
    Stay(Ticket, Key),
    Leave(Ticket),
    GiveBack,
}

/// What the gateway must do for the blocked clients.
pub(super) enum Effect {
    /// Send a read that waits, under this id.
    Ask(u64, Op),
    /// Send a write, under this id.
    Tell(u64, Op),
    /// Call [`BlockedClients::retry`] if the users are fresh.
    Retry,
    /// Submit a client's command again.
    Submit(Request, Op),
    /// End a client's wait with this reply.
    End(ConnectionId, Value),
    /// Tell the sender of CLIENT UNBLOCK whether it has ended a wait.
    Unblocked(Request, bool),
    /// Call [`BlockedClients::on_timer`] at this time, in microseconds since 1970.
    Wake(u64),
}

/// CLIENT UNBLOCK and its caller.
pub(super) struct UnblockRequest {
    pub(super) client: ConnectionId,
    pub(super) caller: Request,
    pub(super) with_error: bool,
}

/// All blocked clients.
#[derive(Default)]
pub(super) struct BlockedClients {
    clients: BTreeMap<ConnectionId, Blocked>,
    /// Of those that wait.
    deadlines: BTreeSet<(u64, ConnectionId)>,
    rosters: BTreeMap<RosterId, Roster>,
    /// The last renewal.
    renewed_us: u64,
    /// The commands that are woken.
    served: BTreeSet<Ticket>,
    polled: Polled,
    questions: BTreeMap<u64, Question>,
    /// It numbers arrivals and questions.
    last_number: u64,
    /// The clients that are gone, but that their groups may still serve.
    giving_back: u64,
    /// CLIENT UNBLOCK calls whose target still has its command in flight.
    unblocking: Vec<UnblockRequest>,
    effects: Vec<Effect>,
}

/// A request to the group of a key. The command only leads it there.
fn note(key: &Key, request: Waiting) -> Op {
    let call = RedisCall::new(vec![Bytes::from_static(b"exists"), key.clone()]);
    with_waiting(RedisCall { is_read: matches!(request, Waiting::Poll(..)), ..call }, request)
}

fn first_key(call: &BlockingCall) -> Key {
    call.call.keys().next().cloned().unwrap_or_default()
}

/// The notice in an outcome.
pub(super) fn notice(outcome: &Outcome) -> Option<Notice> {
    if let Outcome::Done(Reply::Redis(reply)) = outcome { Notice::of(reply) } else { None }
}

impl BlockedClients {
    pub(super) fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Whether a client is blocked or retrying.
    pub(super) fn has(&self, id: ConnectionId) -> bool {
        self.clients.contains_key(&id)
    }

    /// The number of blocked clients.
    pub(super) fn len(&self) -> u64 {
        self.clients.len() as u64 + self.giving_back
    }

    /// Whether a group has queued any of them.
    pub(super) fn has_rosters(&self) -> bool {
        !self.rosters.is_empty()
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn send(&mut self, question: Option<Question>, op: Op) {
        let token = self.next_number();
        self.questions.extend(question.map(|question| (token, question)));
        self.effects.push(if op.is_read() {
            Effect::Ask(token, op)
        } else {
            Effect::Tell(token, op)
        });
    }

    /// Has a group forget a command.
    pub(super) fn give_back(&mut self, ticket: Ticket, key: &Key) {
        self.giving_back += 1;
        self.send(Some(Question::GiveBack), note(key, Waiting::GiveBack(ticket)));
    }

    /// Has all groups drop the waiters of another node.
    pub(super) fn report_silent(&mut self, owner: Owner, node: &NodeInfo) {
        let now = node.topology.configuration();
        let first_shards = now.groups.keys().filter_map(|group| now.shards_of(*group).next());
        let slots = first_shards
            .map(|shard| *shard.slots(now.shards()).start())
            .map(|slot| vec![(slot, slot)]);
        for slots in slots.chain((!node.is_sharded()).then(Vec::new)) {
            let call = RedisCall::new(vec![Bytes::from_static(b"dbsize")]);
            self.send(
                None,
                with_waiting(RedisCall { slots, is_read: false, ..call }, Waiting::Silent(owner)),
            );
        }
    }

    /// Follows a client that has blocked or unblocked.
    pub(super) fn update(&mut self, id: ConnectionId, clients: &mut Clients) {
        let connection = clients.get_mut(&id).map(|client| &mut client.connection);
        let is_open = |it: &Blocked| connection.as_ref().is_some_and(|own| own.is_open(it.seq));
        // The client may already be blocked in its next command.
        if self.clients.get(&id).is_some_and(|blocked| !is_open(blocked))
            && let Some(Blocked { call, state, .. }) = self.remove(id)
        {
            call.ticket.iter().for_each(|ticket| _ = self.served.remove(ticket));
            self.polled.on_ended(id, &call);
            self.effects.extend(self.polled.has_ready().then_some(Effect::Retry));
            if let Some(ticket) =
                call.roster.and(call.ticket).filter(|_| !matches!(state, State::Tries))
            {
                self.give_back(ticket, &first_key(&call));
            }
            if let State::Leaves(_, Some(caller)) = state {
                self.effects.push(Effect::Unblocked(caller, false));
            }
        }
        if let Some((seq, call)) = connection.and_then(|connection| connection.take_waiting()) {
            let arrival =
                self.remove(id).map_or_else(|| self.next_number(), |former| former.arrival);
            self.polled.on_nothing(id, &call);
            self.insert(id, Blocked { seq, call, arrival, state: State::Waits });
        }
        self.ask_polled();
    }

    fn remove(&mut self, id: ConnectionId) -> Option<Blocked> {
        let blocked = self.clients.remove(&id)?;
        blocked
            .call
            .until_us
            .iter()
            .for_each(|until_us| _ = self.deadlines.remove(&(*until_us, id)));
        match blocked.call.roster {
            Some(roster) => {
                _ = self.rosters.entry(roster).and_modify(|it| _ = it.members.remove(&id))
            }
            None => self.polled.remove((blocked.arrival, id), &blocked.call),
        }
        Some(blocked)
    }

    /// Adds a client that waits.
    fn insert(&mut self, id: ConnectionId, blocked: Blocked) {
        let BlockingCall { until_us, ticket, roster, .. } = blocked.call;
        if let Some(until_us) = until_us {
            let is_first = self.deadlines.first().is_none_or(|(first, _)| until_us < *first);
            self.effects.extend(is_first.then_some(Effect::Wake(until_us)));
            self.deadlines.insert((until_us, id));
        }
        match roster {
            Some(roster) => _ = self.rosters.entry(roster).or_default().members.insert(id),
            None => self.polled.insert((blocked.arrival, id), &blocked.call),
        }
        self.effects.extend(ticket.filter(|it| self.served.contains(it)).map(|_| Effect::Retry));
        self.clients.insert(id, blocked);
        roster.into_iter().for_each(|roster| self.poll(roster));
    }

    /// The ticket and the first key of any member.
    fn member_of(&self, roster: &Roster) -> Option<(Ticket, Key)> {
        let call = &self.clients[roster.members.first()?].call;
        Some((call.ticket?, first_key(call)))
    }

    fn poll(&mut self, id: RosterId) {
        let Some(roster) = self.rosters.get(&id).filter(|roster| !roster.is_polled) else { return };
        let Some((ticket, key)) = self.member_of(roster) else {
            return drop(self.rosters.remove(&id));
        };
        if roster.is_gone {
            return;
        }
        self.send(
            Some(Question::Woken(id)),
            note(&key, Waiting::Poll(ticket.owner, id, roster.seen)),
        );
        self.rosters.entry(id).and_modify(|roster| roster.is_polled = true);
    }

    fn ask_polled(&mut self) {
        for (queue, id) in self.polled.take_unasked() {
            let read = RedisCall {
                is_read: true,
                user: Bytes::new(),
                attachment: None,
                ..self.clients[&id].call.call.clone()
            };
            self.send(Some(Question::Ready(queue)), Op::Redis(read));
        }
    }

    /// Asks the group of a waiting client's keys to queue it, unless it has done so.
    fn stay(&mut self, id: ConnectionId) {
        let Blocked { call: waiting, state: State::Waits, .. } = &self.clients[&id] else { return };
        if let Some(ticket) = waiting.ticket {
            let op = with_waiting(waiting.call.clone(), Waiting::Stay(ticket, waiting.rank));
            self.send(Some(Question::Stay(ticket, first_key(waiting))), op);
        }
    }

    /// Changes the roster of a command that waits.
    fn refile(&mut self, id: ConnectionId, roster: Option<RosterId>) {
        if let Some(mut blocked) = self.remove(id) {
            (blocked.call.roster, blocked.state) = (roster, State::Waits);
            self.insert(id, blocked);
        }
    }

    fn state_of(&mut self, ticket: Ticket) -> Option<&mut State> {
        let blocked = self.clients.get_mut(&ConnectionId(ticket.client))?;
        (blocked.call.ticket == Some(ticket)).then_some(&mut blocked.state)
    }

    fn on_served(&mut self, ticket: Ticket) {
        self.served.insert(ticket);
        self.effects.push(Effect::Retry);
    }

    /// Handles the answer to a question. One that has failed is asked again by [`BlockedClients::look`].
    pub(super) fn on_answer(&mut self, token: u64, outcome: Outcome, clients: &Clients) {
        let Some(question) = self.questions.remove(&token) else { return };
        match (question, notice(&outcome)) {
            (Question::Ready(queue), _) => {
                self.polled.on_answer(&queue, outcome);
                self.effects.extend(self.polled.has_ready().then_some(Effect::Retry));
            }
            (Question::Woken(id), Some(Notice::Gone)) => {
                let roster = self.rosters.entry(id).or_default();
                (roster.is_gone, roster.is_polled) = (true, false);
                roster.members.clone().into_iter().for_each(|member| self.stay(member));
            }
            (Question::Woken(id), notice) => {
                let roster = self.rosters.entry(id).or_default();
                roster.is_polled = false;
                if let Some(Notice::Woken(tickets, last)) = notice {
                    roster.seen = last;
                    for (ticket, key) in tickets {
                        // The announcement may overtake the reply to the first attempt.
                        match self.state_of(ticket).is_some() || is_in_flight(ticket, clients) {
                            true => self.on_served(ticket),
                            false => self.give_back(ticket, &key),
                        }
                    }
                }
                if matches!(outcome, Outcome::Done(_)) {
                    self.poll(id);
                }
            }
            (Question::Stay(ticket, key), notice) => {
                let id = ConnectionId(ticket.client);
                let is_queued = self.clients.get(&id).is_some_and(|it| it.call.roster.is_some());
                match (notice, self.state_of(ticket)) {
                    (Some(Notice::Queued { roster, .. }), Some(State::Waits)) => {
                        self.rosters.entry(roster).or_default().is_gone = false;
                        self.refile(id, Some(roster));
                    }
                    (Some(Notice::Served), Some(State::Waits)) => self.on_served(ticket),
                    // Its own request is under way, and tells the same.
                    (Some(_), Some(_)) if is_queued => {}
                    (Some(_), _) => self.give_back(ticket, &key),
                    (None, Some(State::Waits))
                        if matches!(outcome, Outcome::Done(Reply::Redis(_))) =>
                    {
                        self.refile(id, None)
                    }
                    (None, _) => {}
                }
            }
            (Question::Leave(ticket), notice) => {
                self.on_left(ticket, notice == Some(Notice::Served))
            }
            (Question::GiveBack, _) => self.giving_back -= 1,
        }
        self.ask_polled();
    }

    fn on_left(&mut self, ticket: Ticket, is_served: bool) {
        let id = ConnectionId(ticket.client);
        let Some(state @ State::Leaves(..)) = self.state_of(ticket) else { return };
        let State::Leaves(reply, caller) = std::mem::replace(state, State::Waits) else { return };
        match is_served {
            true => self.on_served(ticket),
            false => self.end(id, reply),
        }
        self.effects.extend(caller.map(|caller| Effect::Unblocked(caller, !is_served)));
    }

    fn end(&mut self, id: ConnectionId, reply: Value) {
        if let Some(Blocked { call, .. }) = self.remove(id) {
            call.ticket.iter().for_each(|ticket| _ = self.served.remove(ticket));
            self.effects.push(Effect::End(id, reply));
        }
    }

    /// Ends a client's wait with this reply, unless it has been served.
    pub(super) fn leave(&mut self, id: ConnectionId, reply: Value, caller: Option<Request>) {
        let blocked = self.clients.get_mut(&id).filter(|it| matches!(it.state, State::Waits));
        let has_waited = blocked.is_some();
        match blocked {
            Some(Blocked {
                call: call @ BlockingCall { roster: Some(_), ticket: Some(_), .. },
                state,
                ..
            }) => {
                *state = State::Leaves(reply, caller);
                if let Some((ticket, key)) = call.ticket.map(|ticket| (ticket, first_key(call))) {
                    self.send(Some(Question::Leave(ticket)), note(&key, Waiting::Leave(ticket)));
                }
                return;
            }
            Some(_) => self.end(id, reply),
            None => {}
        }
        self.effects.extend(caller.map(|caller| Effect::Unblocked(caller, has_waited)));
    }

    /// Sends the woken commands in the order of their arrival, and retries the polled clients that may find data.
    pub(super) fn retry(&mut self, clients: &mut Clients, clock_us: u64) {
        let mut woken = Vec::from_iter(std::mem::take(&mut self.served));
        woken.sort_by_key(|it| self.clients.get(&ConnectionId(it.client)).map(|it| it.call.rank));
        for ticket in woken {
            match self.state_of(ticket) {
                Some(State::Waits) => {
                    let take = |it: &BlockingCall| {
                        let call = RedisCall { unix_us: clock_us, ..it.call.clone() };
                        with_waiting(call, Waiting::Take(ticket, it.rank))
                    };
                    self.try_again(ConnectionId(ticket.client), clients, take);
                }
                None if !is_in_flight(ticket, clients) => {}
                _ => _ = self.served.insert(ticket),
            }
        }
        for (id, ready) in self.polled.take_ready() {
            self.try_again(id, clients, |it| polled::attempt(&it.call, &ready, clock_us));
        }
        self.ask_polled();
    }

    fn try_again(
        &mut self,
        id: ConnectionId,
        clients: &mut Clients,
        op: impl FnOnce(&BlockingCall) -> Op,
    ) {
        let Some(Blocked { seq, call, state, arrival }) = self.clients.get_mut(&id) else { return };
        if clients.get_mut(&id).is_some_and(|it| it.connection.try_again(*seq, call.clone())) {
            *state = State::Tries;
            if call.roster.is_none() {
                self.polled.remove((*arrival, id), call);
            }
            self.effects.push(Effect::Submit((id, *seq), op(call)));
        }
    }

    /// Ends the waits that have timed out.
    pub(super) fn on_timer(&mut self, now_us: u64) {
        while let Some((_, id)) =
            self.deadlines.first().copied().filter(|(until_us, _)| *until_us <= now_us)
        {
            self.deadlines.pop_first();
            self.leave(id, commands::NOTHING, None);
        }
        self.effects.extend(self.deadlines.first().map(|(until_us, _)| Effect::Wake(*until_us)));
        self.ask_polled();
    }

    /// Repeats the questions that have failed.
    pub(super) fn ask_again(&mut self) {
        Vec::from_iter(self.rosters.keys().copied()).into_iter().for_each(|id| self.poll(id));
        self.polled.forget_failures();
        self.ask_polled();
        self.effects
            .extend((!self.served.is_empty() || self.polled.has_ready()).then_some(Effect::Retry));
    }

    /// Renews the rosters, and offers the groups the commands that they may not have queued.
    pub(super) fn look(&mut self, node: &NodeInfo) {
        if node.now_us < self.renewed_us + RENEW_US {
            return;
        }
        self.renewed_us = node.now_us;
        for (ticket, key) in
            Vec::from_iter(self.rosters.values().filter_map(|it| self.member_of(it)))
        {
            self.send(None, note(&key, Waiting::Renew(ticket.owner)));
        }
        let mut offered = Vec::from_iter(self.polled.waiting());
        offered.retain(|id| {
            let Some(Blocked { call, .. }) = self.clients.get(id) else { return false };
            call.ticket.is_some()
                && (node.has_one_shard()
                    || node.only_group(&Op::Redis(call.call.clone())).is_some())
        });
        offered.extend(self.rosters.values().filter(|it| it.is_gone).flat_map(|it| &it.members));
        offered.into_iter().for_each(|id| self.stay(id));
    }

    /// The open questions, which a restarted clerk will never answer.
    pub(super) fn questions(&self) -> Vec<u64> {
        self.questions.keys().copied().collect()
    }

    /// Defers a CLIENT UNBLOCK until it is known whether the target blocks.
    pub(super) fn unblock_later(&mut self, unblocking: UnblockRequest) {
        self.unblocking.push(unblocking);
    }

    /// Takes the deferred CLIENT UNBLOCK calls whose targets have blocked or finished.
    pub(super) fn take_unblocks(&mut self, clients: &Clients) -> Vec<UnblockRequest> {
        if self.unblocking.is_empty() {
            return vec![];
        }
        let is_ready = |request: &mut UnblockRequest| {
            !clients.get(&request.client).is_some_and(|client| client.connection.may_wait())
        };
        self.unblocking.extract_if(.., is_ready).collect()
    }
}

fn is_in_flight(ticket: Ticket, clients: &Clients) -> bool {
    clients
        .get(&ConnectionId(ticket.client))
        .is_some_and(|it| it.connection.ticket_in_flight() == Some(ticket))
}
