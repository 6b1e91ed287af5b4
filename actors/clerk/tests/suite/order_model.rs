//! A model of a stream's order: the real clerk, and two groups that only check sessions and predecessors.
//!
//! Requests arrive in any order, a group crashes and loses its messages, the clerk times out, shards move, bundles are
//! rejected, and long reads are answered late.
//! The search covers every run that leaves the plain course at most `QUORATE_MODEL_FAULTS` times. The writes are
//! checked as they take effect, so the clerk's node may die after any step. The model of loans shows that a bundle is atomic.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use quorate_clerk::{
    Config, Inbound, Order, Outbound, Outcome, Timer,
    core::{ClerkCore, Contacts},
};
use quorate_kvserver::{KvError, Message, Op, Reply, Served, Value, undivided};
use quorate_protocol::{Core, FeatureLevel, GroupId, Name, NodeId, Out, Role};
use quorate_rsm::{Outcome as Answer, Request};
use quorate_shardmaster::{Configuration, Notice, ShardId};

use crate::shards::{A, B, key};

const CLIENT: u64 = 1;
const OWNERS: [GroupId; 4] = [A, A, B, B];

/// Each word reads or writes a shard.
const PIPELINES: [&str; 5] =
    ["w0 w1 w0", "w0 w2 w1", "r0 r1 r0 r2", "w0 r1 w1 r2", "w0 w2 r1 w3 m0"];

type Verdict = Result<(), &'static str>;

#[derive(Clone, Copy, Debug)]
enum Step {
    Answer(GroupId),
    Execute(usize),
    Reject(usize),
    /// A read executes now, and is answered by a later step.
    Detach(usize),
    Scanned(usize),
    Timeout,
    Crash(GroupId),
    Move(usize),
}

struct World {
    clerk: ClerkCore<(), ()>,
    now: Duration,
    owners: [GroupId; 4],
    requests: Vec<(GroupId, u64, Request<Op>)>,
    answers: BTreeMap<GroupId, VecDeque<(u64, Answer<Reply>)>>,
    detached: Vec<(GroupId, u64, Answer<Reply>)>,
    /// The shard and the reply of each applied serial.
    sessions: BTreeMap<u64, (usize, Reply)>,
    /// The writes that have yet to take effect, in order.
    unwritten: VecDeque<Op>,
    /// Counts the executed commands. Each one replies with this count.
    clock: i64,
    replies: BTreeMap<u64, i64>,
}

impl World {
    fn new(pipeline: &str) -> World {
        let op = |(at, word): (usize, &str)| {
            let (key, at) = (key(word[1..].parse().unwrap()), at.to_string().into());
            match &word[..1] {
                "r" => Op::command(["get".into(), key]),
                "w" => Op::command(["set".into(), key, at]),
                // No bundle takes this command.
                _ => Op::command(["move".into(), key, at]),
            }
        };
        let mut ops: Vec<Op> = pipeline.split(' ').enumerate().map(op).collect();
        for (at, op) in (0..).zip(&mut ops) {
            let Op::Redis(call) = op else { unreachable!() };
            call.unix_us = at;
        }
        let retry = Duration::from_millis(10);
        let config = Config { retry, deadline: None, under_way_max: 64, sessions: true };
        let mut world = World {
            clerk: ClerkCore::new(
                config,
                NodeId(9),
                Contacts::Masters(vec![NodeId(1)]),
                [CLIENT, 2],
            ),
            now: Duration::ZERO,
            owners: OWNERS,
            requests: vec![],
            answers: BTreeMap::new(),
            detached: vec![],
            sessions: BTreeMap::new(),
            unwritten: ops.iter().filter(|op| !op.is_read()).cloned().collect(),
            clock: 0,
            replies: BTreeMap::new(),
        };
        let groups = [A, B].map(|group| (group, vec![NodeId(group.0)])).into();
        let configuration = Configuration { splits: 0, number: 1, owners: OWNERS.into(), groups };
        world.wake_clerk(Some(Inbound::Notice(Notice::Told(Arc::new(configuration)))));
        let ops = (0..).zip(ops).map(|(token, op)| (token, Order::bundled(1), op)).collect();
        world.wake_clerk(Some(Inbound::Submit { ops, reply: () }));
        world
    }

    /// Gives the clerk a message, or fires its timer.
    fn wake_clerk(&mut self, message: Option<Inbound<(), ()>>) {
        let mut out = Out { now: self.now, ..Out::default() };
        match message {
            Some(message) => {
                self.clerk.on_message(Name::of_node(NodeId(1), Role::Outside), message, &mut out)
            }
            None => self.clerk.on_timer(Timer::Patience, &mut out),
        }
        self.clerk.on_drained(&mut out);
        self.clerk.invariants();
        for send in out.sends {
            match send {
                Outbound::Server(group, _, Message::Serve { requests, .. }) => self
                    .requests
                    .extend(requests.into_iter().map(|(token, one)| (group, token, one))),
                Outbound::Outcomes((), outcomes) => {
                    for (token, outcome) in outcomes {
                        let Outcome::Done(Reply::Redis(Value::Integer(time))) = outcome else {
                            panic!("{outcome:?}")
                        };
                        assert_eq!(self.replies.insert(token, time), None, "a second outcome");
                    }
                }
                _ => {}
            }
        }
    }

    /// The possible steps. The first one is the plain course.
    fn steps(&self) -> Vec<Step> {
        let answering = self.answers.iter().filter(|(_, answers)| !answers.is_empty());
        let bundles =
            (0..self.requests.len()).filter(|at| self.requests[*at].2.command.call().is_none());
        let reads = (0..self.requests.len()).filter(
            |at| matches!(&self.requests[*at].2.command, op @ Op::Redis(_) if op.is_read()),
        );
        (0..self.requests.len())
            .map(Step::Execute)
            .chain(answering.map(|(group, _)| Step::Answer(*group)))
            .chain((0..self.detached.len()).map(Step::Scanned))
            .chain([Step::Timeout, Step::Crash(A), Step::Crash(B), Step::Move(0), Step::Move(1)])
            .chain(bundles.map(Step::Reject))
            .chain(reads.map(Step::Detach))
            .collect()
    }

    fn take(&mut self, step: Step) -> Verdict {
        match step {
            Step::Execute(at) | Step::Reject(at) => {
                let (group, token, request) = self.requests.remove(at);
                let answer = self.serve(group, &request, matches!(step, Step::Reject(_)))?;
                self.answers.entry(group).or_default().push_back((token, answer));
            }
            Step::Detach(at) => {
                let (group, token, request) = self.requests.remove(at);
                let answer = match self.serve(group, &request, false)? {
                    Answer::Done(reply @ Reply::Redis(_)) => Answer::Done(Reply::Each(vec![reply])),
                    refusal => refusal,
                };
                self.detached.push((group, token, answer));
            }
            Step::Scanned(at) => {
                let (group, token, answer) = self.detached.remove(at);
                self.answers.entry(group).or_default().push_back((token, answer));
            }
            Step::Answer(group) => {
                let answers = self.answers.entry(group).or_default().drain(..1).collect();
                self.wake_clerk(Some(Inbound::Served(Served { client_id: CLIENT, answers })));
            }
            Step::Timeout => {
                self.now += Duration::from_millis(200);
                self.wake_clerk(None);
            }
            Step::Crash(group) => {
                self.requests.retain(|(receiver, ..)| *receiver != group);
                self.answers.remove(&group);
                self.detached.retain(|(server, ..)| *server != group);
            }
            Step::Move(shard) => self.owners[shard] = if self.owners[shard] == A { B } else { A },
        }
        self.replies.values().is_sorted().then_some(()).ok_or("a read is out of order")
    }

    fn serve(
        &mut self,
        group: GroupId,
        request: &Request<Op>,
        rejects: bool,
    ) -> Result<Answer<Reply>, &'static str> {
        let Request { serial, after, command, .. } = request;
        let shard =
            usize::from(ShardId::of_slot(command.hash_slots().next().unwrap().number(), 4).0);
        if self.owners[shard] != group {
            let error = KvError::WrongGroup { ask: self.owners[shard], number: 1 };
            return Ok(Answer::Done(Reply::Error(error)));
        }
        if let Some((_, reply)) = self.sessions.get(serial) {
            return Ok(Answer::Done(reply.clone()));
        }
        if *after > 0
            && self.sessions.get(after).is_none_or(|(shard, _)| self.owners[*shard] != group)
        {
            return Ok(Answer::Early);
        }
        let reply =
            if rejects { Reply::Error(KvError::OutOfMemory) } else { self.execute(command)? };
        if !command.is_read() {
            self.sessions.insert(*serial, (shard, reply.clone()));
        }
        Ok(Answer::Done(reply))
    }

    fn execute(&mut self, op: &Op) -> Result<Reply, &'static str> {
        if let Op::Atomic { ops, .. } | Op::Bundle { ops, .. } | Op::Chain { ops, .. } =
            undivided(op.clone(), FeatureLevel::NEWEST)
        {
            // Shares run at one moment, so only the commands of each key have an order.
            let time = |at: &usize| ops[*at].call().map_or(u64::MAX, |call| call.unix_us);
            let mut order = Vec::from_iter(0..ops.len());
            order.sort_by_key(time);
            let of_key =
                |op: &Op| order.iter().filter(|at| ops[**at].key() == op.key()).is_sorted();
            if !ops.iter().all(of_key) {
                return Err("a bundle is out of order");
            }
            let mut replies = vec![Reply::Deferred; ops.len()];
            for at in order {
                replies[at] = self.execute(&ops[at])?;
            }
            return Ok(Reply::Each(replies));
        }
        let is_same = |due: Op| due.call().unwrap().args == op.call().unwrap().args;
        if !op.is_read() && !self.unwritten.pop_front().is_some_and(is_same) {
            return Err("a write is out of order");
        }
        self.clock += 1;
        Ok(Reply::Redis(Value::Integer(self.clock)))
    }
}

/// Plays a run that begins with these choices, and then all runs that leave it up to `faults` more times. Returns their number.
fn explore(pipeline: &str, choices: &[usize], faults: usize) -> Result<usize, &'static str> {
    let (mut world, mut widths) = (World::new(pipeline), vec![]);
    while world.replies.len() < pipeline.split(' ').count() || !world.requests.is_empty() {
        let steps = world.steps();
        world.take(steps[choices.get(widths.len()).copied().unwrap_or(0)])?;
        widths.push(steps.len());
        if widths.len() > 500 {
            return Err("the pipeline never ends");
        }
    }
    let (mut runs, mut choices) = (1, choices.to_vec());
    while let Some(width) = widths.get(choices.len()).filter(|_| faults > 0) {
        for choice in 1..*width {
            runs += explore(pipeline, &[&choices[..], &[choice]].concat(), faults - 1)?;
        }
        choices.push(0);
    }
    Ok(runs)
}

#[test]
fn stream_takes_effect_once_and_in_order_in_every_run() {
    let faults = std::env::var("QUORATE_MODEL_FAULTS").map_or(2, |text| text.parse().unwrap());
    for pipeline in PIPELINES {
        let runs =
            explore(pipeline, &[], faults).unwrap_or_else(|rule| panic!("{pipeline}: {rule}"));
        println!("{pipeline}: {runs} runs");
    }
}

#[test]
#[cfg(debug_assertions)]
fn order_model_detects_planted_bugs() {
    use quorate_protocol::planted_bugs::{Bug, plant};
    for (bug, pipeline, rule) in [
        (Bug::PipelineReversed, 0, "a write is out of order"),
        (Bug::ShardsOvertakeEachOther, 1, "a write is out of order"),
        (Bug::LongReadTakenInOrder, 2, "a read is out of order"),
        (Bug::ReadsOvertakeEachOther, 2, "a read is out of order"),
        (Bug::RepeatsGoLast, 4, "a write is out of order"),
    ] {
        plant(Some(bug));
        assert_eq!(explore(PIPELINES[pipeline], &[], 2), Err(rule), "{bug}");
    }
}
