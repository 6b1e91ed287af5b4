//! A model check of exactly-once execution. A clerk pipelines two writes to two nodes, following
//! the rules of the real clerk and rsm.
//!
//! The clerk may retry at either node, or give up, at any time. A reply may arrive late, repeatedly
//! or never. The log may commit any proposal at any time, repeatedly or never. This covers every
//! effect of a leader change. All replicas apply the same log, so the model has only one. Log time
//! does not advance, and no shard moves.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use quorate_clerk::{
    Outcome, Refusal,
    core::{AnswerContext, Attempts, Decision, Session, serial_of},
};
use quorate_kvserver::{Op, Reply};
use quorate_protocol::{
    FeatureLevel, NodeId, encode,
    log::{Proposal, ProposalId},
    planted_bugs::{Bug, plant},
};
use quorate_rsm::{
    Outcome as Answer, Request,
    core::{Batch, InFlight, Ownership, Replica},
    machine::{Context, Decoder, ReplicatedMachine, Section, Writer, decode_whole},
};
use quorate_shardmaster::ShardId;

const SHARD: ShardId = ShardId(0);
/// Maximum number of attempts, over both writes.
const ATTEMPTS_MAX: u64 = 3;
/// Maximum number of times that a node renumbers its batches.
const EPOCHS_MAX: u64 = 1;

/// The serials of the writes that took effect, in order. A write returns its position.
#[derive(Clone, Debug, Default)]
struct Effects(Vec<u64>);

impl ReplicatedMachine for Effects {
    type Command = u64;
    type Reply = Reply;
    type Outbox = ();
    type Changes = ();
    type Policy = ();

    fn is_read(_: &u64) -> bool {
        false
    }

    fn apply(&mut self, serial: u64, _: Context<'_, Self>) -> Reply {
        self.0.push(serial);
        self.query(&serial)
    }

    fn query(&self, _: &u64) -> Reply {
        Reply::Count(self.0.len() as u64)
    }

    fn snapshot(&self, _: Section) -> Writer {
        Writer::of(encode(&self.0))
    }

    fn restore() -> Box<dyn Decoder<Self>> {
        decode_whole(|bytes| Ok(Effects(quorate_protocol::decode(bytes)?)))
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A node proposes an attempt.
    Send {
        serial: u64,
        node: usize,
    },
    /// A node refuses an attempt.
    Busy {
        serial: u64,
    },
    Choose(ProposalId),
    /// A node installs a snapshot, and cannot tell whether the log has skipped its batches.
    Renumber {
        node: usize,
    },
    Deliver {
        token: u64,
    },
    GiveUp {
        serial: u64,
    },
}

#[derive(Clone)]
struct State {
    session: Session,
    open: BTreeMap<u64, Attempts>,
    outcomes: BTreeMap<u64, Outcome>,
    /// Each batch has one request, with its token.
    nodes: [InFlight<(u64, Request<u64>)>; 2],
    proposals: BTreeMap<ProposalId, Request<u64>>,
    answers: BTreeMap<u64, Answer<Reply>>,
    replica: Replica<Effects>,
    attempts: u64,
    epochs: u64,
    path: Vec<Step>,
}

impl State {
    fn new() -> State {
        let mut session = Session::new(7);
        State {
            open: (0..2).map(|_| (session.open(SHARD, true), Attempts::default())).collect(),
            session,
            outcomes: BTreeMap::new(),
            nodes: [1, 2].map(|node| InFlight::new(NodeId(node), 0)),
            proposals: BTreeMap::new(),
            answers: BTreeMap::new(),
            replica: Replica::new(Effects::default(), FeatureLevel::NEWEST),
            attempts: 0,
            epochs: 0,
            path: vec![],
        }
    }

    /// Identifies a state by everything that affects later steps, which excludes the log length.
    fn key(&self) -> String {
        let State { open, outcomes, nodes, proposals, answers, replica, attempts, .. } = self;
        let origins: Vec<u64> =
            proposals.keys().map(|id| replica.last_seq(id.node, id.life)).collect();
        let replica = (replica.machine(), replica.scopes(), origins);
        format!("{:?}", (open, outcomes, nodes, proposals, answers, replica, attempts))
    }

    fn steps(&self) -> Vec<Step> {
        let mut steps: Vec<Step> = self.proposals.keys().copied().map(Step::Choose).collect();
        steps.extend(self.answers.keys().map(|&token| Step::Deliver { token }));
        let busy = (0..2).filter(|node| self.nodes[*node].iter().len() > 0);
        steps.extend(busy.map(|node| Step::Renumber { node }));
        for &serial in self.open.keys() {
            steps.extend([Step::GiveUp { serial }, Step::Busy { serial }]);
            // The nodes are symmetric until one has proposed, so trying one is enough.
            let nodes = if self.proposals.is_empty() { 0..1 } else { 0..2 };
            steps.extend(nodes.map(|node| Step::Send { serial, node }));
        }
        steps
    }

    /// The next state; `None` if the step does nothing, or leaves the bounds.
    fn after(mut self, step: Step, op: &Op) -> Option<State> {
        match step {
            Step::Send { serial, node } => {
                let batch = (self.attempt(serial)?, self.session.request(SHARD, serial, serial));
                self.nodes[node].push(batch);
            }
            Step::Busy { serial } => {
                let token = self.attempt(serial)?;
                self.answers.insert(token, Answer::Busy);
            }
            Step::Choose(id) => self.choose(id),
            Step::Renumber { node } => self.renumber(node),
            Step::Deliver { token } => {
                let case = AnswerContext {
                    op,
                    age: Duration::ZERO,
                    has_session: true,
                    has_other_server: true,
                };
                let (serial, answer) = (serial_of(token), self.answers[&token].clone());
                if let Decision::Finish(outcome) =
                    self.open.get_mut(&serial)?.on_answer(token, answer, case)
                {
                    self.finish(serial, outcome);
                }
            }
            Step::GiveUp { serial } => {
                self.finish(serial, self.open[&serial].give_up(op, Refusal::NoQuorum))
            }
        }
        let batches = self.nodes.iter().flat_map(InFlight::iter);
        self.proposals.extend(batches.map(|(id, (_, request))| (id, request.clone())));
        self.answers.retain(|token, _| self.open.contains_key(&serial_of(*token)));
        self.path.push(step);
        (self.attempts <= ATTEMPTS_MAX && self.epochs <= EPOCHS_MAX).then_some(self)
    }

    fn attempt(&mut self, serial: u64) -> Option<u64> {
        let attempts = self.open.get_mut(&serial)?;
        attempts.on_send();
        self.attempts += 1;
        Some(attempts.token(serial))
    }

    fn choose(&mut self, id: ProposalId) {
        let node = id.node.0 as usize - 1;
        let proposal = Proposal::new(id, encode(&Batch::of(vec![self.proposals[&id].clone()])));
        let ownership = self.nodes[node].ownership(id);
        match self.replica.apply(self.replica.next(), &proposal, ownership).unwrap() {
            Some(result) => {
                let token = self.nodes[node].remove(id).map(|(token, _)| token);
                self.answers.extend(token.into_iter().zip(result.outcomes));
            }
            None if ownership != Ownership::Foreign => self.renumber(node),
            None => {}
        }
    }

    fn renumber(&mut self, node: usize) {
        self.epochs += 1;
        self.nodes[node].renumber(self.epochs);
    }

    fn finish(&mut self, serial: u64, outcome: Outcome) {
        self.open.remove(&serial);
        self.session.close(SHARD, serial);
        self.outcomes.insert(serial, outcome);
    }

    fn violation(&self) -> Option<&'static str> {
        let effects = &self.replica.machine().0;
        if BTreeSet::from_iter(effects).len() < effects.len() {
            return Some("a write took effect twice");
        }
        if !effects.is_sorted() {
            return Some("writes took effect out of order");
        }
        self.outcomes.iter().find_map(|(serial, outcome)| {
            let position = effects.iter().position(|effect| effect == serial);
            let reply = position.map(|position| Reply::Count(position as u64 + 1));
            match outcome {
                Outcome::Done(given) if reply.as_ref() != Some(given) => Some("a reply is wrong"),
                Outcome::Refused(_) if reply.is_some() => Some("a refused write took effect"),
                _ => None,
            }
        })
    }
}

/// Explores all runs, shortest first. It uses only this thread, because the bug is planted per
/// thread.
fn explore(bug: Option<Bug>) -> Result<(), &'static str> {
    plant(bug);
    let op = Op::command(["append", "key", "value"]);
    let (mut queue, mut keys, mut retries) = (VecDeque::from([State::new()]), BTreeSet::new(), 0);
    while let Some(state) = queue.pop_front() {
        if let Some(violation) = state.violation() {
            println!("{bug:?}: {violation}, after {} states: {:?}", keys.len(), state.path);
            return Err(violation);
        }
        let done = state.outcomes.values().filter(|outcome| matches!(outcome, Outcome::Done(_)));
        retries += usize::from(done.count() == 2 && state.attempts > 2 && state.epochs > 0);
        let next = state.steps().into_iter().filter_map(|step| state.clone().after(step, &op));
        queue.extend(next.filter(|state| keys.insert(state.key())));
    }
    println!("exactly once: {} states, all of it", keys.len());
    assert!(retries > 0, "no run completes both writes after a retry and a new epoch");
    Ok(())
}

#[test]
fn each_write_takes_effect_as_its_outcome_reports() {
    assert_eq!(explore(None), Ok(()));
}

#[test]
#[cfg(debug_assertions)]
fn exactly_once_model_detects_planted_bugs() {
    assert_eq!(explore(Some(Bug::DuplicatesApplied)), Err("a write took effect twice"));
    assert_eq!(explore(Some(Bug::PipelineReversed)), Err("writes took effect out of order"));
    assert_eq!(explore(Some(Bug::RenumberedBatchRefused)), Err("a refused write took effect"));
}
