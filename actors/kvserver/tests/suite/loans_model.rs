//! A model of loans, batches and families: it explores every order in which the real machines can apply a few operations and their messages.
//!
//! Any sent message may arrive at any time, repeatedly or never. A coordinator may abort an
//! operation at any time. Each group is restored from its checkpoint after every step, which
//! simulates a crash of all its replicas.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_kvserver::{Command, Cursor, HashSlot, KvError, Machine, Op, Reply, Value};
use quorate_protocol::{
    FeatureLevel, encode,
    families::{Families, Pattern, Rule},
    planted_bugs::{Bug, is_planted, plant},
};
use quorate_rsm::ReplicatedMachine;
use quorate_shardmaster::ShardId;
use quorate_test_support::size::sized;

use crate::{
    batches::anchored,
    groups::{Delivery, Group, Groups, configuration},
    loans::{OWNERS, key, on_disk},
};

/// Operations append their names to keys. Key `n` is in shard `n`, which begins at group `n + 1`.
struct World {
    /// Each operation with the keys that it changes. Its index serves as its client id and its
    /// name.
    ops: Vec<(Op, Vec<usize>)>,
    /// The keys that begin with a large value.
    large_keys: &'static [usize],
    /// Whether values are on disk, so that operations on large values take turns, and queued ones yield (LOANS-8, LOANS-9).
    is_on_disk: bool,
    level: FeatureLevel,
    /// Whether shard 1 moves to group 1.
    moves: bool,
    /// If set, group 1 begins with shards 0 and 1, and a family in shard 0 gathers key 1. Meanwhile the groups adopt these
    /// owners, and shard 0 moves to group 2.
    family: Option<[u32; 3]>,
}

/// The states of a world within which every planted bug shows.
const STATES: usize = 20_000;

/// The client that changes the families.
const PLACEMENT: u64 = 9;

fn append(name: usize, keys: &[usize]) -> (Op, Vec<usize>) {
    let ops = keys.iter().map(|at| Op::command(["append".into(), key(*at, ""), name.to_string()]));
    (Op::Atomic { conditions: vec![], ops: ops.collect() }, keys.into())
}

/// Like `append`, for one key. Group 1 coordinates it, because it first names another key there.
fn led(name: usize, at: usize) -> (Op, Vec<usize>) {
    let first = Op::command(["exists".into(), key(0, &name.to_string())]);
    let change = Op::command(["append".into(), key(at, ""), name.to_string()]);
    (Op::Atomic { conditions: vec![], ops: vec![first, change] }, vec![at])
}

/// Like `append`, in a batch of the group of shard `sequencer`.
fn batched(name: usize, keys: &[usize], sequencer: usize) -> (Op, Vec<usize>) {
    let (Op::Atomic { ops, .. }, keys) = append(name, keys) else { unreachable!() };
    (anchored(ops, sequencer, name as u64), keys)
}

/// Like `append`, with a script that names only the first key.
fn stray(name: usize, keys: [usize; 2]) -> (Op, Vec<usize>) {
    let script = format!(
        "redis.call('append', KEYS[1], {name}) return redis.call('append', ARGV[1], {name})"
    );
    (
        Op::command(["eval".into(), script, "1".into(), key(keys[0], ""), key(keys[1], "")]),
        keys.into(),
    )
}

fn has_planted_error() -> bool {
    Bug::ALL.iter().any(|bug| is_planted(*bug))
}

/// A distinct state of one group.
struct Local {
    group: Group,
    /// The value that a read of each key returns now. `None` if the read must wait or ask another
    /// group.
    values: Vec<Option<Bytes>>,
    repeats: Vec<usize>,
    aborts: Vec<usize>,
    is_at_rest: bool,
}

/// A step of one group: its next state, the messages that it sends, and whether operations have taken effect.
#[derive(Clone)]
struct Step {
    next: usize,
    sent: Vec<usize>,
    outcomes: Vec<(usize, bool)>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    groups: [usize; 3],
    outcomes: BTreeMap<usize, bool>,
    sent: BTreeSet<usize>,
}

/// States and messages are numbered by their bytes, and each step is computed once.
struct Explorer<'a> {
    world: &'a World,
    locals: Vec<Local>,
    local_numbers: BTreeMap<Vec<u8>, usize>,
    /// The distinct messages, each with its client id.
    messages: Vec<(Delivery, u64)>,
    message_numbers: BTreeMap<(u32, u64, Bytes), usize>,
    steps: BTreeMap<(usize, usize), Step>,
}

impl Explorer<'_> {
    fn message(&mut self, delivery: Delivery, client: u64) -> usize {
        *self.message_numbers.entry((delivery.0, client, encode(&delivery.1))).or_insert_with(
            || {
                self.messages.push((delivery, client));
                self.messages.len() - 1
            },
        )
    }

    fn numbered(&mut self, deliveries: Vec<Delivery>) -> Vec<usize> {
        deliveries.into_iter().map(|delivery| self.message(delivery, 0)).collect()
    }

    fn local(&mut self, mut group: Group) -> usize {
        let checkpoint = crate::loans::checkpoint(&group.machine);
        let bytes = [&checkpoint[..], format!("{:?}", group.scopes).as_bytes()].concat();
        if let Some(number) = self.local_numbers.get(&bytes) {
            return *number;
        }
        let mut restore = Machine::restore();
        restore.feed(&checkpoint).expect("a checkpoint can be read");
        group.machine = restore.finish().expect("it is whole");
        group.machine.on_feature_level(self.world.level);
        group.machine.set_small_bytes_max(if self.world.large_keys.is_empty() { 1000 } else { 0 });
        let value = |at| match group
            .machine
            .read(group.at, &Op::command(["get".into(), key(at, "")]).into())?
        {
            Reply::Redis(Value::Bulk(value)) => Some(value),
            Reply::Redis(_) => Some(Bytes::new()),
            _ => None,
        };
        let (values, (mut repeats, aborts)) = ((0..3).map(value).collect(), group.unsettled());
        let (shard, to) =
            if self.world.family.is_some() { (ShardId(0), 2) } else { (ShardId(1), 1) };
        let number = 2;
        let chunk = Command::Piece { shard, number, after: Cursor::Start, bytes_max: u32::MAX };
        if let Reply::Piece(Some(chunk)) = group.machine.query(&chunk) {
            repeats.push((to, Command::Receive { shard, number, piece: chunk }));
        }
        let (repeats, aborts) = (self.numbered(repeats), self.numbered(aborts));
        self.locals.push(Local { is_at_rest: group.is_at_rest(), group, values, repeats, aborts });
        self.local_numbers.insert(bytes, self.locals.len() - 1);
        self.locals.len() - 1
    }

    fn step(&mut self, local: usize, message: usize) -> &Step {
        if !self.steps.contains_key(&(local, message)) {
            let (mut group, ((_, command), client)) =
                (self.locals[local].group.clone(), self.messages[message].clone());
            let reply = group.apply((client, 1, 0), command);
            let completed = group.machine.take_completed().into_iter();
            let replies =
                completed.map(|(caller, reply)| (caller.client_id, reply)).chain([(client, reply)]);
            let outcome = |(client, reply): (u64, Reply)| match reply {
                _ if client == PLACEMENT => None,
                Reply::Redis(Value::Integer(_)) | Reply::Each(_) => Some((client as usize, true)),
                Reply::Error(KvError::Unavailable) => Some((client as usize, false)),
                // No value here is large. With a planted bug, this error means that the executor
                // lacks a lock.
                Reply::Error(KvError::TooMuchToBorrow) if has_planted_error() => {
                    Some((client as usize, false))
                }
                Reply::Count(_) | Reply::Deferred | Reply::Error(KvError::WrongGroup { .. }) => {
                    None
                }
                reply => panic!("{reply:?}"),
            };
            let (outcomes, sent) = (replies.filter_map(outcome).collect(), group.outbox());
            let step = Step { sent: self.numbered(sent), next: self.local(group), outcomes };
            self.steps.insert((local, message), step);
        }
        &self.steps[&(local, message)]
    }

    /// Delivers a message, and returns the messages that it causes.
    fn deliver(&mut self, state: &mut State, message: usize) -> Result<Vec<usize>, &'static str> {
        let at = self.messages[message].0.0 as usize - 1;
        let step = self.step(state.groups[at], message);
        state.groups[at] = step.next;
        for (op, has_effect) in &step.outcomes {
            if state.outcomes.insert(*op, *has_effect).is_some_and(|former| former != *has_effect) {
                return Err("an operation has two outcomes");
            }
        }
        Ok(step.sent.clone())
    }

    /// Checks that the values readable at one moment show only complete operations, in a single
    /// order.
    fn check_values(&self, state: &State) -> Result<(), &'static str> {
        let readable = |at: usize| {
            state.groups.iter().find_map(|local| self.locals[*local].values[at].clone())
        };
        let values: Vec<Option<Bytes>> = (0..3).map(readable).collect();
        for (number, (_, keys)) in (1..).zip(&self.world.ops) {
            let count = |value: &Bytes| {
                value.iter().filter(|name| usize::from(**name - b'0') == number).count()
            };
            let mut counts: BTreeSet<usize> =
                keys.iter().filter_map(|at| values[*at].as_ref()).map(count).collect();
            counts.extend(state.outcomes.get(&number).map(|has_effect| usize::from(*has_effect)));
            if counts.len() > 1 || counts.last() > Some(&1) {
                return Err("a read sees an operation in part, twice, or against its outcome");
            }
        }
        // At most two operations change any one key, and a world has at most three operations.
        let names =
            |value: &Bytes| Vec::from_iter(value.iter().copied().filter(|name| *name != b'0'));
        let pairs: Vec<Vec<u8>> =
            values.iter().flatten().map(names).filter(|names| names.len() == 2).collect();
        let has_predecessor = |pair: &Vec<u8>| pairs.iter().any(|other| other[1] == pair[0]);
        match !pairs.is_empty() && pairs.iter().all(has_predecessor) {
            true => Err("the keys show different orders"),
            false => Ok(()),
        }
    }

    /// Drops all messages in flight. The relays' retransmissions must then end every loan, without
    /// aborting any operation.
    fn check_progress(&mut self, state: &State, moves: &[usize]) -> Result<(), &'static str> {
        let mut state = State { sent: BTreeSet::new(), ..state.clone() };
        for _ in 0..20 {
            let locals = || state.groups.iter().map(|local| &self.locals[*local]);
            let is_served =
                |at: usize| locals().filter(|one| one.values[at].is_some()).count() == 1;
            if locals().all(|local| local.is_at_rest) && (0..3).all(is_served) {
                return self.check_values(&state);
            }
            let repeats = state.groups.iter().flat_map(|local| &self.locals[*local].repeats);
            let mut in_flight: VecDeque<usize> = moves.iter().chain(repeats).copied().collect();
            // Bound the loop, since an operation that waits for a shard retries forever.
            for _ in 0..12 {
                let Some(message) = in_flight.pop_front() else { break };
                in_flight.extend(self.deliver(&mut state, message)?);
            }
        }
        Err("a key is lent or unserved for ever")
    }
}

/// Explores a world breadth-first, up to `states_max` states. Returns the number of states and
/// whether the search was complete.
fn explore(world: &World, states_max: usize) -> Result<(usize, bool), &'static str> {
    let (locals, local_numbers, messages, message_numbers, steps) = Default::default();
    let mut explorer = Explorer { world, locals, local_numbers, messages, message_numbers, steps };
    let mut groups = match world.is_on_disk {
        true => on_disk(None).groups,
        false => Groups::new(if world.family.is_some() { &[1, 1, 3] } else { &OWNERS }),
    };
    for at in world.large_keys {
        let set = Op::command(["set".into(), key(*at, ""), "0".into()]);
        groups.run(OWNERS[*at], (0, 0, 0), set.into());
    }
    let mut moves = vec![];
    if world.moves {
        (1..=2).for_each(|id| {
            _ = groups.run(id, (0, 0, 0), Command::Configure(configuration(2, &[1, 1, 3])))
        });
        moves.push(explorer.message((2, Command::GiveUp { shard: ShardId(1), number: 2 }), 0));
    }
    let mut sent = BTreeSet::new();
    if let Some(owners) = world.family {
        let next = Command::Configure(configuration(2, &owners));
        moves.extend((1..=3).map(|id| explorer.message((id, next.clone()), 0)));
        moves.push(explorer.message((1, Command::GiveUp { shard: ShardId(0), number: 2 }), 0));
        let name = Pattern::key(HashSlot::name(key(1, "").as_bytes()));
        let slot = HashSlot::of(key(1, "").as_bytes()).number();
        let families = Families::default().next(Rule::new(name, 0, |other| other == slot)).into();
        sent.insert(explorer.message((1, Command::Regroup { number: 1, families }), PLACEMENT));
    }
    sent.extend(moves.clone());
    for (client, (op, _)) in (1..).zip(&world.ops) {
        sent.extend((1..=3).map(|id| explorer.message((id, op.clone().into()), client)));
    }
    let groups = [0, 1, 2].map(|at| explorer.local(groups.groups[at].clone()));
    let first = State { groups, outcomes: BTreeMap::new(), sent };
    let (mut queue, mut seen, mut checked) =
        (VecDeque::from([first.clone()]), BTreeSet::from([first]), BTreeSet::new());
    while let Some(state) = queue.pop_front().filter(|_| seen.len() < states_max) {
        if checked.insert((state.groups, state.outcomes.clone())) {
            explorer.check_values(&state)?;
            explorer.check_progress(&state, &moves)?;
        }
        let locals = state.groups.iter().map(|local| &explorer.locals[*local]);
        let own: Vec<usize> =
            locals.flat_map(|local| local.repeats.iter().chain(&local.aborts)).copied().collect();
        for message in state.sent.iter().chain(&own) {
            let mut next = state.clone();
            let sent = explorer.deliver(&mut next, *message)?;
            next.sent.extend(sent);
            if !seen.contains(&next) {
                seen.insert(next.clone());
                queue.push_back(next);
            }
        }
    }
    Ok((seen.len(), seen.len() < states_max))
}

fn worlds() -> [(&'static str, World); 21] {
    let world = |ops| World {
        ops,
        large_keys: &[],
        is_on_disk: false,
        level: FeatureLevel::NEWEST,
        moves: false,
        family: None,
    };
    [
        ("a script beside a write", world(vec![stray(1, [0, 1]), append(2, &[1])])),
        (
            "a lender executes",
            World { large_keys: &[1], ..world(vec![append(1, &[0, 1]), append(2, &[0])]) },
        ),
        ("three groups", world(vec![append(1, &[1, 0, 2])])),
        ("opposite orders", world(vec![append(1, &[0, 1]), append(2, &[1, 0])])),
        ("a shard moves", World { moves: true, ..world(vec![append(1, &[0, 1])]) }),
        ("a ring", world(vec![append(1, &[0, 1]), append(2, &[1, 2]), stray(3, [2, 0])])),
        (
            "remote calls",
            World {
                large_keys: &[0, 1],
                level: FeatureLevel(5),
                ..world(vec![append(1, &[0, 1]), append(2, &[1])])
            },
        ),
        (
            "the coordinator's shard moves",
            World { large_keys: &[2], moves: true, ..world(vec![append(1, &[1, 2])]) },
        ),
        ("a family moves", World { family: Some([2, 1, 3]), ..world(vec![append(1, &[1])]) }),
        (
            "a family's shards move",
            World { family: Some([2, 2, 3]), ..world(vec![append(1, &[1])]) },
        ),
        (
            "a family beside a loan",
            World { family: Some([2, 1, 3]), ..world(vec![append(1, &[2, 1])]) },
        ),
        (
            "two take turns",
            World { large_keys: &[1, 2], is_on_disk: true, ..world(vec![led(1, 1), led(2, 2)]) },
        ),
        (
            "a queue yields to a moving shard",
            World { is_on_disk: true, moves: true, ..world(vec![led(1, 1), led(2, 1)]) },
        ),
        (
            "remote calls whose replies are withheld",
            World { large_keys: &[0, 1], ..world(vec![append(1, &[0, 1]), append(2, &[1])]) },
        ),
        ("a batch", world(vec![batched(1, &[1, 2], 0)])),
        ("two in a batch", world(vec![batched(1, &[0, 1], 0), batched(2, &[1, 0], 0)])),
        ("two sequencers", world(vec![batched(1, &[0, 1], 0), batched(2, &[1, 0], 1)])),
        ("a batch beside a loan", world(vec![batched(1, &[1, 2], 0), append(2, &[2, 1])])),
        ("a batch's key moves", World { moves: true, ..world(vec![batched(1, &[1, 2], 0)]) }),
        (
            "the sequencer's shard moves",
            World { moves: true, ..world(vec![batched(1, &[0, 2], 1)]) },
        ),
        (
            "a family beside a batch",
            World { family: Some([2, 1, 3]), ..world(vec![batched(1, &[2, 1], 2)]) },
        ),
    ]
}

fn states_max(usual: usize) -> usize {
    let asked = std::env::var("QUORATE_MODEL_STATES").ok();
    asked.map_or(usual, |text| text.parse().expect("QUORATE_MODEL_STATES is a number"))
}

#[test]
#[ignore = "long"]
fn cross_group_operations_are_atomic_and_terminate_in_every_run() {
    for (name, world) in worlds() {
        let (states, is_whole) = explore(&world, states_max(sized(3000, STATES)))
            .unwrap_or_else(|violation| panic!("{name}: {violation}"));
        println!(
            "{name}: {states} states, {}",
            if is_whole { "all of it" } else { "the shortest runs" }
        );
    }
}

#[test]
#[cfg(debug_assertions)]
fn loan_model_detects_planted_bugs() {
    let in_part = "a read sees an operation in part, twice, or against its outcome";
    for (bug, world, violation) in [
        (Bug::KeyLentTwice, 0, in_part),
        (Bug::KeyReturnedTwice, 0, in_part),
        (Bug::LentKeyRead, 0, in_part),
        (Bug::AbortedWhileExecuting, 1, in_part),
        (Bug::CommitWithoutLender, 2, in_part),
        (Bug::LoansDeadlock, 3, "a key is lent or unserved for ever"),
        (Bug::LentShardMoves, 4, in_part),
        (Bug::FrozenKeyForgotten, 6, in_part),
        (Bug::WithdrawnWhileExecuting, 7, in_part),
        (Bug::FamilyForgetsSessions, 8, "an operation has two outcomes"),
        (Bug::FamiliesStayBehind, 8, "a key is lent or unserved for ever"),
        (Bug::FamilyGathersMovingKeys, 9, "a key is lent or unserved for ever"),
    ] {
        plant(Some(bug));
        assert_eq!(explore(&worlds()[world].1, states_max(STATES)), Err(violation), "{bug}");
    }
}

#[test]
#[cfg(debug_assertions)]
fn loan_model_detects_planted_bugs_in_batches() {
    use quorate_protocol::planted_bugs::{Bug, plant};
    let in_part = "a read sees an operation in part, twice, or against its outcome";
    for bug in [Bug::PartsRunTwice, Bug::KeysNotHeld] {
        plant(Some(bug));
        assert_eq!(explore(&worlds()[14].1, states_max(STATES)), Err(in_part), "{bug:?}");
    }
}
