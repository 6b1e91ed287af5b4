//! A single peer that the test drives directly.

use std::{collections::BTreeMap, time::Duration};

use quorate_protocol::{Core, NodeId, Out, TimerRequest, log::Event};
use quorate_raft::{LogIndex, Message, Outbound, Peer, Record, Term, Timer};
use quorate_runtime::DurableCore;

use super::{config, entries, name, vote};

/// A single peer that the test drives directly. Immediate sends are recorded separately from those
/// that wait for the disk.
pub struct Solo {
    pub peer: Peer,
    pub me: NodeId,
    pub timers: BTreeMap<Timer, TimerRequest>,
    pub alarms: Vec<String>,
    pub records: Vec<Record>,
    pub now: Duration,
}

/// The output of one step.
#[derive(Default)]
pub struct StepOutput {
    pub at_once: Vec<Outbound>,
    pub once_durable: Vec<Outbound>,
    pub records: Vec<Record>,
}

impl StepOutput {
    /// Messages to peers with their receivers, immediate sends first.
    pub fn messages(&self) -> Vec<(NodeId, Message)> {
        let all = self.at_once.iter().chain(&self.once_durable);
        let peers = all.filter_map(|outbound| match outbound {
            Outbound::Peers(nodes, message) => Some((nodes, message)),
            _ => None,
        });
        peers.flat_map(|(nodes, m)| nodes.iter().map(|node| (*node, m.clone()))).collect()
    }

    pub fn to(&self, node: u32) -> Vec<Message> {
        let messages = self.messages().into_iter();
        messages.filter(|(to, _)| *to == NodeId(node)).map(|(_, message)| message).collect()
    }

    pub fn events(&self) -> Vec<Event> {
        let all = self.at_once.iter().chain(&self.once_durable);
        let events = all.filter_map(|outbound| match outbound {
            Outbound::Log(event) => Some(event.clone()),
            _ => None,
        });
        events.collect()
    }
}

impl Solo {
    pub fn new(me: u32, voters: &[u32], records: Vec<Record>) -> Solo {
        let peer = Peer::from_records(config(me, voters), records).unwrap();
        let (timers, alarms) = (BTreeMap::new(), vec![]);
        let mut solo =
            Solo { peer, me: NodeId(me), timers, alarms, records: vec![], now: Duration::ZERO };
        solo.step(|peer, out| peer.start(out));
        solo
    }

    /// A peer in this term with a log of entries of these terms.
    pub fn with_log(me: u32, voters: &[u32], term: u64, log: &[u64]) -> Solo {
        let voted = Record::Voted { term: Term(term), voted_for: None };
        let appended = Record::Appended { from: LogIndex(1), entries: entries(log) };
        Solo::new(me, voters, vec![voted, appended])
    }

    pub fn step(&mut self, step: impl FnOnce(&mut Peer, &mut Out<Peer>)) -> StepOutput {
        let mut output = StepOutput::default();
        let mut out = Out { now: self.now, ..Out::default() };
        step(&mut self.peer, &mut out);
        loop {
            self.peer.invariants();
            self.timers.extend(out.timers.drain(..));
            self.alarms.append(&mut out.alarms);
            output.at_once.append(&mut out.sends_at_once);
            output.once_durable.append(&mut out.sends);
            output.records.append(&mut out.records);
            if !std::mem::take(&mut out.drain) {
                break;
            }
            self.peer.on_drained(&mut out);
        }
        self.records.extend(output.records.iter().cloned());
        output
    }

    pub fn receive(&mut self, from: u32, message: Message) -> StepOutput {
        self.step(|peer, out| peer.on_message(name(NodeId(from)), message, out))
    }

    pub fn timer(&mut self, timer: Timer) -> StepOutput {
        self.timers.remove(&timer);
        self.step(|peer, out| peer.on_timer(timer, out))
    }

    /// Delivers the peer's messages to itself, as if its records had become durable.
    pub fn durable(&mut self, output: &StepOutput) -> StepOutput {
        let mut all = StepOutput::default();
        for message in output.to(self.me.0) {
            let more = self.receive(self.me.0, message);
            all.at_once.extend(more.at_once);
            all.once_durable.extend(more.once_durable);
            all.records.extend(more.records);
        }
        all
    }

    /// Wins an election: the votes of `voters` besides its own.
    pub fn elect(&mut self, voters: &[u32]) -> StepOutput {
        self.timer(Timer::Election);
        let pre_term = self.peer.term().next();
        let mut output = StepOutput::default();
        for voter in voters {
            if self.peer.term() < pre_term {
                output = self.receive(*voter, vote(pre_term.0, true, true));
            }
        }
        let mut last = self.durable(&output);
        for voter in voters {
            if !self.peer.leads() {
                last = self.receive(*voter, vote(pre_term.0, false, true));
            }
        }
        assert!(self.peer.leads(), "it has a majority and does not lead");
        last
    }
}
