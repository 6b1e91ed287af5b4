//! A sharded store without consensus: each group is one state machine, and the test delivers their
//! messages.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use quorate_kvserver::{Command, Envelope, Machine, Peer, Reply};
use quorate_protocol::{FeatureLevel, GroupId, NodeId, decode, encode, log::Index};
use quorate_rsm::{At, Caller, ReplicatedMachine, Scopes, Verdict, machine::Policy};
use quorate_shardmaster::Configuration;

/// A command for the group with this number. Groups are numbered from 1.
pub(crate) type Delivery = (u32, Command);

/// A configuration of three groups with these owners of the shards.
pub(crate) fn configuration(number: u64, owners: &[u32]) -> Arc<Configuration> {
    let groups = (1..=3).map(|group| (GroupId(group), vec![NodeId(1)])).collect();
    Arc::new(Configuration {
        splits: 0,
        number,
        owners: owners.iter().copied().map(GroupId).collect(),
        groups,
    })
}

/// One group, which applies commands as its rsm would.
#[derive(Clone)]
pub(crate) struct Group {
    pub(crate) id: u32,
    pub(crate) machine: Machine,
    pub(crate) scopes: Scopes<Reply>,
    pub(crate) at: At,
}

impl Group {
    /// Applies a command in a client's session. `request` is the client, the serial and its predecessor.
    pub(crate) fn apply(
        &mut self,
        (client_id, serial, after): (u64, u64, u64),
        mut command: Command,
    ) -> Reply {
        Machine::enter_log(&mut command, FeatureLevel::NEWEST);
        let command: Command = decode(&encode(&command)).expect("a command can be read back");
        let Group { machine, scopes, at, .. } = self;
        machine.on_time(*at);
        if Machine::is_read(&command)
            && !<Machine as Policy<Machine>>::must_defer(machine, &command)
        {
            machine.before_logged_read(&command);
            return machine.read(*at, &command).unwrap_or_else(|| machine.query(&command));
        }
        if let Some(refusal) = machine.refusal(&command) {
            return refusal;
        }
        let caller = Caller { scope: machine.scope(&command), client_id, serial, after };
        let verdict = scopes.get(caller.scope).map(|sessions| sessions.check(client_id, serial));
        if let Some(Verdict::Replay(reply)) = verdict {
            return reply;
        }
        let reply = machine.execute(*at, caller, command, scopes);
        machine.take_garbage();
        // Client 0 stands for the group's own actors, which never repeat a serial.
        if client_id > 0 {
            scopes.get_mut(caller.scope).applied(
                client_id,
                serial,
                serial.saturating_sub(100),
                reply.clone(),
                0,
            );
        }
        reply
    }

    /// Takes the messages of the applied commands.
    pub(crate) fn outbox(&mut self) -> Vec<Delivery> {
        let outbox = self.machine.take_envelopes();
        self.deliveries(outbox.unwrap_or_default())
    }

    /// Returns the messages that a relay would resend, and those that would abort operations.
    pub(crate) fn unsettled(&self) -> (Vec<Delivery>, Vec<Delivery>) {
        let Reply::Unsettled(all) = self.machine.query(&Command::Unsettled) else {
            panic!("no messages")
        };
        let (aborts, others) = all.into_iter().partition(|envelope| envelope.message.is_abort());
        (self.deliveries(others), self.deliveries(aborts))
    }

    fn deliveries(&self, envelopes: Vec<Envelope>) -> Vec<Delivery> {
        let from = Peer { group: GroupId(self.id), nodes: vec![NodeId(1)] };
        let delivery = |Envelope { to, message, .. }| {
            (to.group.0, Command::Loan { from: from.clone(), message })
        };
        envelopes.into_iter().map(delivery).collect()
    }

    /// Whether the group has no loan and no deferred operation.
    pub(crate) fn is_at_rest(&self) -> bool {
        let figures: BTreeMap<&str, u64> = self.machine.figures().into_iter().collect();
        ["loans", "lent_keys", "borrowed", "deferred_operations"]
            .iter()
            .all(|name| figures[name] == 0)
    }
}

/// Three groups that lend keys to each other.
#[derive(Clone)]
pub(crate) struct Groups {
    pub(crate) groups: Vec<Group>,
    pub(crate) in_flight: VecDeque<Delivery>,
    /// The replies of deferred commands, by client and serial.
    pub(crate) completed: BTreeMap<(u64, u64), Reply>,
    /// The bytes of all delivered messages.
    pub(crate) bytes: usize,
}

impl Groups {
    /// `owners` names the group of each shard.
    pub(crate) fn new(owners: &[u32]) -> Groups {
        let group = |id| {
            let (mut machine, at) =
                (Machine::of_group(GroupId(id)), At { index: Index(1), time_ms: 0 });
            machine.on_feature_level(FeatureLevel::NEWEST);
            Group { id, machine, scopes: Scopes::default(), at }
        };
        let in_flight =
            (1..=3).map(|id| (id, Command::Configure(configuration(1, owners)))).collect();
        let groups = (1..=3).map(group).collect();
        let mut groups = Groups { groups, in_flight, completed: BTreeMap::new(), bytes: 0 };
        groups.deliver_all();
        groups
    }

    pub(crate) fn group(&mut self, id: u32) -> &mut Group {
        &mut self.groups[id as usize - 1]
    }

    /// Applies a command at a group. The messages that it causes are in flight afterwards.
    pub(crate) fn apply(&mut self, id: u32, request: (u64, u64, u64), command: Command) -> Reply {
        let group = &mut self.groups[id as usize - 1];
        let reply = group.apply(request, command);
        self.in_flight.extend(group.outbox());
        let completed = group.machine.take_completed().into_iter();
        self.completed
            .extend(completed.map(|(caller, reply)| ((caller.client_id, caller.serial), reply)));
        reply
    }

    /// Delivers the oldest message, if there is one.
    pub(crate) fn deliver(&mut self) -> bool {
        let Some((id, command)) = self.in_flight.pop_front() else { return false };
        self.bytes += Machine::weight(&command);
        self.apply(id, (0, 0, 0), command);
        true
    }

    pub(crate) fn deliver_all(&mut self) {
        assert!((0..100_000).any(|_| !self.deliver()), "the messages never end");
    }

    /// Applies a command at a group, delivers all messages, and returns the reply.
    pub(crate) fn run(&mut self, id: u32, request: (u64, u64, u64), command: Command) -> Reply {
        let reply = self.apply(id, request, command);
        self.deliver_all();
        self.completed.remove(&(request.0, request.1)).unwrap_or(reply)
    }
}
