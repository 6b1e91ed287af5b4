//! The states and steps of the model.
//!
//! Each log is taken to be durable and linearizable, and each key is a shard. A command begins with its first entry, and is
//! answered as soon as the rules allow. That is the hardest case for linearizability, so it covers late and lost messages, and
//! the death of a client's node.

use stateright::{
    Model, Property,
    semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec},
};

pub(super) const LINEARIZABLE: &str = "the history is linearizable";
pub(super) const SERVED: &str =
    "only a log without a majority holds up commands, and only by their keys";
pub(super) const FINISHED: &str = "all commands are answered";

const GROUPS: usize = 3;
/// The log of the sequencer follows those of the groups.
const SEQUENCER: usize = GROUPS;
const KEYS: usize = 4;
/// The first group of each key.
const OWNERS: [usize; KEYS] = [0, 1, 1, 2];

type Keys = &'static [usize];
type Values = [u64; KEYS];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Command {
    Read(Keys),
    /// Changes each key by itself, as a pipeline of `INCR` does.
    Write(Keys),
    /// Changes each key by the values of all, as a script does.
    Mix(Keys),
    /// Gives one key to a group.
    Move(Keys, usize),
}

impl Command {
    fn keys(self) -> Keys {
        let (Command::Read(keys)
        | Command::Write(keys)
        | Command::Mix(keys)
        | Command::Move(keys, _)) = self;
        keys
    }

    fn shares_key(self, other: Command) -> bool {
        self.keys().iter().any(|key| other.keys().contains(key))
    }

    /// The next value of a key. It differs for another order of commands, and for a command that runs twice.
    fn change(self, id: usize, key: usize, seen: &Values) -> u64 {
        let next = |value: u64| value.wrapping_mul(31).wrapping_add(id as u64 + 1);
        match self {
            Command::Read(_) | Command::Move(..) => seen[key],
            Command::Write(_) => next(seen[key]),
            Command::Mix(_) => seen.iter().fold(seen[key], |sum, one| next(sum) ^ one),
        }
    }
}

/// One store that runs commands in turn. Each returns the values that it has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct OneStore(Values);

impl SequentialSpec for OneStore {
    type Op = (usize, Command);
    type Ret = Values;

    fn invoke(&mut self, &(id, command): &Self::Op) -> Values {
        let mut seen = Values::default();
        command.keys().iter().for_each(|key| seen[*key] = self.0[*key]);
        command.keys().iter().for_each(|key| self.0[*key] = command.change(id, *key, &seen));
        seen
    }
}

/// A rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Planted {
    /// A group copies its parts in any order.
    AnyOrder,
    /// A new leader copies the last part again.
    CopiedTwice,
    /// A command of one group is answered at once.
    OwnCommandsDoNotWait,
    /// A command is stable once its own parts are logged.
    OnlyOwnPartsCount,
    /// A write does not wait for the reads before it.
    ReadsHoldNothing,
    /// The commands behind a move do not wait for those before it.
    MoveForgetsConflicts,
    /// A part overtakes one that waits for the values of other groups.
    LoanHoldsNothing,
    /// A command is stable only once all groups are that far.
    AllGroupsCount,
}

/// What a group does for a command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Part {
    id: usize,
    keys: Vec<usize>,
    has_begun: bool,
    has_ended: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Group {
    log: Vec<Part>,
    values: Values,
    /// The keys for which it takes commands directly.
    serves: [bool; KEYS],
}

/// A command that has begun.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Run {
    /// Its keys in each group.
    parts: [Vec<usize>; GROUPS],
    seen: Values,
    is_answered: bool,
}

impl Run {
    fn groups(&self) -> impl Iterator<Item = usize> + Clone {
        (0..GROUPS).filter(|group| !self.parts[*group].is_empty())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    /// The sequencer's log, and the owners at its end.
    order: Vec<usize>,
    owners: [usize; KEYS],
    groups: [Group; GROUPS],
    runs: Vec<Option<Run>>,
    /// The log that has lost its majority.
    dead: Option<usize>,
    has_crashed: bool,
    history: LinearizabilityTester<usize, OneStore>,
}

impl State {
    fn run(&self, id: usize) -> &Run {
        self.runs[id].as_ref().expect("it is in a log")
    }

    fn part(&self, group: usize, id: usize) -> Option<&Part> {
        self.groups[group].log.iter().find(|part| part.id == id)
    }

    fn is_logged(&self, id: usize) -> bool {
        self.run(id).groups().all(|group| self.part(group, id).is_some())
    }

    fn is_alive(&self, log: usize) -> bool {
        self.dead != Some(log)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Step {
    /// A command enters the log of the group that serves all its keys.
    Submit { id: usize, group: usize },
    /// A command enters the sequencer's log, which commits it.
    Order { id: usize },
    /// A group logs its part of that command.
    Copy { id: usize, group: usize },
    /// A group logs the values that the other groups have found for a command.
    Receive { id: usize, group: usize },
    /// A group's leader crashes, and the next one proposes the last part again.
    Crash { group: usize },
    /// A log loses its majority for good.
    Kill { log: usize },
}

/// Commands that clients send in any order, each once.
pub(super) struct World {
    pub(super) commands: &'static [Command],
    pub(super) planted: Option<Planted>,
}

impl World {
    fn has(&self, planted: Planted) -> bool {
        self.planted == Some(planted)
    }

    /// Whether the reply to a part waits for an earlier part of its group.
    fn waits_for(&self, later: &Part, earlier: &Part) -> bool {
        let writes = |part: &Part| !matches!(self.commands[part.id], Command::Read(_));
        earlier.keys.iter().any(|key| later.keys.contains(key))
            && match self.commands[earlier.id] {
                // A read of one key leaves no trace, so any replica may serve it.
                Command::Read([_]) => false,
                Command::Read(_) => writes(later) && !self.has(Planted::ReadsHoldNothing),
                Command::Move(..) => !self.has(Planted::MoveForgetsConflicts),
                Command::Write(_) | Command::Mix(_) => true,
            }
    }

    fn is_stable(&self, state: &State, id: usize) -> bool {
        let position = state.order.iter().position(|other| *other == id);
        if let Some(position) = position {
            // This takes one message of each group, however long the chain of conflicts is.
            let are_all_there = state.order[..=position].iter().all(|id| state.is_logged(*id));
            if are_all_there || self.has(Planted::AllGroupsCount) {
                return are_all_there;
            }
        }
        let is_excused = match position {
            Some(_) => self.has(Planted::OnlyOwnPartsCount) || self.has(Planted::AnyOrder),
            None => self.has(Planted::OwnCommandsDoNotWait),
        };
        // Only a group knows the conflicts in its log, since its own commands tie keys together too.
        let is_ready = |group: usize| {
            let Some(own) = state.part(group, id) else { return false };
            let mut earlier = state.groups[group].log.iter().take_while(|part| part.id != id);
            is_excused || earlier.all(|it| !self.waits_for(own, it) || self.is_stable(state, it.id))
        };
        state.run(id).groups().all(is_ready)
    }

    /// Whether a part needs values of other groups. The old owner of a moving key needs none.
    fn borrows(&self, state: &State, id: usize, group: usize) -> bool {
        match self.commands[id] {
            Command::Mix(_) => state.run(id).groups().count() > 1,
            Command::Move(_, to) => group == to,
            Command::Read(_) | Command::Write(_) => false,
        }
    }

    fn begin(&self, state: &mut State, id: usize, parts: [Vec<usize>; GROUPS]) {
        state.runs[id] = Some(Run { parts, ..Run::default() });
        state.history.on_invoke(id, (id, self.commands[id])).expect("each is sent once");
    }

    fn log(&self, state: &mut State, id: usize, group: usize) {
        let keys = state.run(id).parts[group].clone();
        if let Command::Move([key], to) = self.commands[id] {
            state.groups[group].serves[*key] = group == to;
        }
        state.groups[group].log.push(Part { id, keys, has_begun: false, has_ended: false });
    }

    fn end(&self, state: &mut State, group: usize, at: usize) {
        let Group { log, values, .. } = &mut state.groups[group];
        let Part { id, keys, has_ended, .. } = &mut log[at];
        let seen = &state.runs[*id].as_ref().expect("it is in a log").seen;
        keys.iter().for_each(|key| values[*key] = self.commands[*id].change(*id, *key, seen));
        *has_ended = true;
    }

    /// Runs each part whose keys no earlier part holds.
    fn execute(&self, state: &mut State, group: usize) {
        for at in 0..state.groups[group].log.len() {
            let Group { log, values, .. } = &mut state.groups[group];
            let holds =
                |it: &Part| !it.has_ended && it.keys.iter().any(|key| log[at].keys.contains(key));
            if log[at].has_begun
                || log[..at].iter().any(holds) && !self.has(Planted::LoanHoldsNothing)
            {
                continue;
            }
            log[at].has_begun = true;
            let (id, keys) = (log[at].id, &log[at].keys);
            if !matches!(self.commands[id], Command::Move(_, to) if to == group) {
                let run = state.runs[id].as_mut().expect("it is in a log");
                keys.iter().for_each(|key| run.seen[*key] = values[*key]);
            }
            if !self.borrows(state, id, group) {
                self.end(state, group, at);
            }
        }
    }

    fn answer(&self, state: &mut State) {
        for id in 0..self.commands.len() {
            let Some(run) = state.runs[id].as_ref().filter(|run| !run.is_answered) else {
                continue;
            };
            let has_ended = |group| state.part(group, id).is_some_and(|part| part.has_ended);
            if run.groups().all(has_ended) && self.is_stable(state, id) {
                // No client sees the value of a move, so it stays open in the history.
                if !matches!(self.commands[id], Command::Move(..)) {
                    state.history.on_return(id, run.seen).expect("it has begun");
                }
                state.runs[id].iter_mut().for_each(|run| run.is_answered = true);
            }
        }
    }

    /// The steps that need no fault.
    fn progress(&self, state: &State) -> Vec<Step> {
        let mut steps = vec![];
        let live = (0..GROUPS).filter(|group| state.is_alive(*group));
        for (id, command) in self.commands.iter().enumerate() {
            let (keys, is_move) = (command.keys(), matches!(command, Command::Move(..)));
            let Some(run) = &state.runs[id] else {
                let serves =
                    |group: &usize| keys.iter().all(|key| state.groups[*group].serves[*key]);
                let takers = live.clone().filter(|group| !is_move && serves(group));
                steps.extend(takers.map(|group| Step::Submit { id, group }));
                let spans = keys.iter().any(|key| state.owners[*key] != state.owners[keys[0]]);
                let may_order = (is_move || spans) && state.is_alive(SEQUENCER);
                steps.extend(may_order.then_some(Step::Order { id }));
                continue;
            };
            let has_offered = |group| {
                state.is_alive(group) && state.part(group, id).is_some_and(|it| it.has_begun)
            };
            let waits = |group: &usize| state.part(*group, id).is_some_and(|it| !it.has_ended);
            let waiting =
                run.groups().filter(|group| waits(group) && run.groups().all(has_offered));
            steps.extend(waiting.map(|group| Step::Receive { id, group }));
        }
        for group in live.filter(|_| state.is_alive(SEQUENCER)) {
            let is_due = |id: &usize| {
                !state.run(*id).parts[group].is_empty() && state.part(group, *id).is_none()
            };
            let due = state.order.iter().copied().filter(is_due);
            let count = if self.has(Planted::AnyOrder) { usize::MAX } else { 1 };
            steps.extend(due.take(count).map(|id| Step::Copy { id, group }));
        }
        steps
    }

    /// Whether each open command needs the dead log, or shares a key with one that is held up for that reason.
    fn is_served(&self, state: &State) -> bool {
        let is_open = |id: &usize| state.runs[*id].as_ref().is_some_and(|run| !run.is_answered);
        let needs_dead = |id: &usize| match state.dead {
            Some(SEQUENCER) => !state.is_logged(*id),
            dead => state.run(*id).groups().any(|group| Some(group) == dead),
        };
        let (mut held, mut others): (Vec<_>, Vec<_>) =
            (0..self.commands.len()).filter(is_open).partition(needs_dead);
        while let Some(id) = held.pop() {
            held.extend(
                others.extract_if(.., |other| self.commands[id].shares_key(self.commands[*other])),
            );
        }
        others.is_empty()
    }
}

impl Model for World {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let group = |group| Group {
            log: vec![],
            values: Values::default(),
            serves: OWNERS.map(|it| it == group),
        };
        vec![State {
            order: vec![],
            owners: OWNERS,
            groups: std::array::from_fn(group),
            runs: vec![None; self.commands.len()],
            dead: None,
            has_crashed: false,
            history: LinearizabilityTester::new(OneStore::default()),
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend(self.progress(state));
        steps
            .extend((0..=SEQUENCER).filter(|_| state.dead.is_none()).map(|log| Step::Kill { log }));
        let crashes = (0..GROUPS).filter(|group| !state.has_crashed && state.is_alive(*group));
        steps.extend(crashes.map(|group| Step::Crash { group }));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        let mut parts = <[Vec<usize>; GROUPS]>::default();
        match step {
            Step::Submit { id, group } => {
                parts[group] = self.commands[id].keys().into();
                self.begin(&mut next, id, parts);
                self.log(&mut next, id, group);
            }
            Step::Order { id } => {
                self.commands[id]
                    .keys()
                    .iter()
                    .for_each(|key| parts[state.owners[*key]].push(*key));
                if let Command::Move([key], to) = self.commands[id] {
                    (parts[to], next.owners[*key]) = (vec![*key], to);
                }
                self.begin(&mut next, id, parts);
                next.order.push(id);
            }
            Step::Copy { id, group } => self.log(&mut next, id, group),
            Step::Receive { id, group } => {
                let at = state.groups[group].log.iter().position(|part| part.id == id)?;
                self.end(&mut next, group, at);
            }
            Step::Crash { group } => {
                let last =
                    state.groups[group].log.iter().rfind(|part| state.order.contains(&part.id))?;
                // The group's state has the position up to which it has copied, so the entry has no effect.
                self.has(Planted::CopiedTwice).then_some(())?;
                self.log(&mut next, last.id, group);
                next.has_crashed = true;
            }
            Step::Kill { log } => next.dead = Some(log),
        }
        (0..GROUPS).for_each(|group| self.execute(&mut next, group));
        self.answer(&mut next);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // A log that dies only ends runs early, so the others have all histories.
            Property::always(LINEARIZABLE, |_, state: &State| {
                state.dead.is_some() || state.history.is_consistent()
            }),
            Property::always(SERVED, |world: &World, state| {
                !world.progress(state).is_empty() || world.is_served(state)
            }),
            Property::sometimes(FINISHED, |_, state: &State| {
                state.runs.iter().all(|run| run.as_ref().is_some_and(|run| run.is_answered))
            }),
        ]
    }
}
