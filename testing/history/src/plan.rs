//! Prepares one key's operations for the search. Values become fingerprints, and timestamps become
//! indices into one sequence of events. The constraints that reads put on writes are computed once.

use std::collections::{BTreeMap, BTreeSet};

use crate::fingerprint::{Prefixes, Print, Suffix};
use crate::lineage::{self, Group};
use crate::operation::{Input, Operation, Output};

/// The part of a key's state that the search needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct State {
    /// Whether the key is there.
    pub(crate) is_present: bool,
    /// The version. It is 0 if the key is absent or the history uses no versions.
    pub(crate) version: u64,
    /// The fingerprint of the value.
    pub(crate) print: Print,
}

/// The state observed by a completed operation that changed nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Observation {
    /// A value, and perhaps its version.
    Value { print: Print, version: Option<u64> },
    /// The key was absent, as shown by a Get, a Delete, or a versioned Put that got ErrNoKey.
    Absent,
    /// The key was present, and its version was not this one (ErrVersion).
    NotVersion(u64),
}

/// What an operation does to the key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    Put { print: Print },
    Append { suffix: Suffix, length: Option<u64> },
    Delete,
    Cas { print: Print, version: u64 },
}

/// How the search treats an operation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Role {
    /// Observes the state without changing it.
    Read(Observation),
    /// Changes the key.
    Write(Change),
    /// The reply is impossible for this request.
    Impossible,
}

/// An operation in the plan, identified by its index in invocation order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    pub(crate) role: Role,
    /// The index of the return event, or [`NEVER`] if the outcome is unknown.
    pub(crate) returned: u32,
    /// The class, for a write that overwrites the whole state.
    pub(crate) class: Option<u32>,
    /// The family and the index in it, for a read of a value or of an absent key.
    pub(crate) family: Option<(u32, u32)>,
    /// The previous identical operation, for an operation with an unknown outcome.
    pub(crate) twin: Option<u32>,
    /// The version that this write must produce. It is set if a read saw that version, and no other
    /// write explains the read.
    pub(crate) target: Option<u64>,
    /// The event by which this write must take effect, and the read that returns at that event. It
    /// is the earliest return among the reads that only this write explains.
    pub(crate) deadline: Option<(u32, u32)>,
    /// The event until which no other write may overwrite this one, and the read that is invoked at
    /// that event. It is the latest invocation among the reads that only this write explains.
    pub(crate) holds_until: Option<(u32, u32)>,
    /// The group and the index in it, for a read of a value when the key has appends.
    pub(crate) group: Option<(u32, u32)>,
    /// The token, for an append.
    pub(crate) token: Option<u32>,
    /// The group and the offset of a pinned append. Every value of that group that is longer than
    /// the offset must contain the append at that offset.
    pub(crate) pin: Option<(u32, u64)>,
}

/// The value of `Step::returned` for an operation whose outcome is unknown.
pub(crate) const NEVER: u32 = u32::MAX;

/// The class of the writes that leave the key absent.
pub(crate) const ABSENT: u32 = 0;

/// An invocation or a return in the sequence of events.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    Invoke(u32),
    Return(u32),
}

/// Writes that overwrite the whole state with the same value.
#[derive(Clone, Debug, Default)]
pub(crate) struct Class {
    /// The number of writes.
    pub(crate) writers: u32,
    /// The last of these writes.
    pub(crate) writer: u32,
    /// The length of the value.
    pub(crate) length: u64,
    /// The families that may descend from this class.
    pub(crate) families: Vec<u32>,
}

/// Reads that may descend from the same classes. A read descends from a class if only appends lie
/// between the class's write and the read.
#[derive(Clone, Debug)]
pub(crate) struct Family {
    pub(crate) roots: Vec<u32>,
    /// The reads, longest value first.
    pub(crate) reads: Vec<u32>,
}

/// A key ready to be searched.
#[derive(Debug, Default)]
pub(crate) struct Plan<'a> {
    /// The operations in order of invocation; reads of unknown outcome are left out.
    pub(crate) source: Vec<&'a Operation>,
    pub(crate) steps: Vec<Step>,
    pub(crate) events: Vec<Event>,
    pub(crate) classes: Vec<Class>,
    pub(crate) families: Vec<Family>,
    /// The groups of reads that constrain the appends, if there are any.
    pub(crate) groups: Vec<Group>,
    /// How many different values are appended.
    pub(crate) tokens: usize,
    /// Whether some values were too expensive to decompose. They may contain any append.
    pub(crate) is_opaque: bool,
    /// Maps a version to the write that produced it, if that write is certain.
    pub(crate) owners: BTreeMap<u64, u32>,
    /// The key's initial state.
    pub(crate) initial: State,
    /// Whether versions are part of the state.
    pub(crate) has_versions: bool,
    pub(crate) has_appends: bool,
    /// Whether any append returned the length of the value.
    pub(crate) has_lengths: bool,
    /// Whether the only observations are values read by Gets, and nothing is deleted. Then a Put
    /// that no read descends from, or an append that no read contains, can happen just before any
    /// Put.
    pub(crate) is_blind: bool,
    /// Whether planning already found a violation: an impossible reply, or zones that clash.
    pub(crate) is_impossible: bool,
    /// The return event and the index of each read of a value, in return order. Empty if the key
    /// has no appends.
    pub(crate) value_returns: Vec<(u32, u32)>,
}

fn role(op: &Operation) -> Role {
    let print = |value: &[u8]| Print::of(value);
    match (&op.input, op.output()) {
        (Input::Get, Some(Output::Value { value, version })) if *version != Some(0) => {
            Role::Read(Observation::Value { print: print(value), version: *version })
        }
        (Input::Get, Some(Output::Absent)) => Role::Read(Observation::Absent),
        (Input::Put { value }, None | Some(Output::Done)) => {
            Role::Write(Change::Put { print: print(value) })
        }
        (Input::Append { value }, None | Some(Output::Done)) => {
            Role::Write(Change::Append { suffix: Suffix::of(value), length: None })
        }
        (Input::Append { value }, Some(Output::Length(length))) => {
            Role::Write(Change::Append { suffix: Suffix::of(value), length: Some(*length) })
        }
        (Input::Delete, None | Some(Output::Deleted { present: true })) => {
            Role::Write(Change::Delete)
        }
        (Input::Delete, Some(Output::Deleted { present: false })) => {
            Role::Read(Observation::Absent)
        }
        (Input::Cas { value, version }, None) => {
            Role::Write(Change::Cas { print: print(value), version: *version })
        }
        (Input::Cas { value, version }, Some(Output::Stored { version: new }))
            if version.checked_add(1) == Some(*new) =>
        {
            Role::Write(Change::Cas { print: print(value), version: *version })
        }
        (Input::Cas { version, .. }, Some(Output::ErrVersion)) => {
            Role::Read(Observation::NotVersion(*version))
        }
        (Input::Cas { version, .. }, Some(Output::ErrNoKey)) if *version > 0 => {
            Role::Read(Observation::Absent)
        }
        _ => Role::Impossible,
    }
}

impl<'a> Plan<'a> {
    /// Prepares the operations on one key, starting from `initial`.
    pub(crate) fn new(ops: impl Iterator<Item = &'a Operation>, initial: State) -> Self {
        let mut source: Vec<&Operation> =
            ops.filter(|op| !op.input.is_read() || op.output().is_some()).collect();
        source.sort_by_key(|op| op.invoked);
        let steps: Vec<Step> = source
            .iter()
            .map(|op| Step {
                role: role(op),
                returned: NEVER,
                class: None,
                family: None,
                twin: None,
                target: None,
                deadline: None,
                holds_until: None,
                group: None,
                token: None,
                pin: None,
            })
            .collect();
        let has_versions = source.iter().any(|op| op.uses_versions());
        let spoils_blindness = |step: &Step| {
            let Role::Write(change) = step.role else { return false };
            matches!(change, Change::Delete | Change::Append { length: Some(_), .. })
        };
        let is_append = |step: &Step| matches!(step.role, Role::Write(Change::Append { .. }));
        let mut plan = Plan {
            has_versions,
            has_appends: steps.iter().any(is_append),
            has_lengths: source.iter().any(|op| matches!(op.output(), Some(Output::Length(_)))),
            is_blind: !has_versions && !steps.iter().any(spoils_blindness),
            is_impossible: steps.iter().any(|step| matches!(step.role, Role::Impossible)),
            initial: State { version: if has_versions { initial.version } else { 0 }, ..initial },
            source,
            steps,
            classes: vec![Class::default()],
            ..Plan::default()
        };
        plan.order_events();
        plan.find_twins();
        let lengths = plan.find_classes();
        plan.find_families(&lengths);
        lineage::find(&mut plan);
        for (family, members) in plan.families.iter().enumerate() {
            for root in &members.roots {
                plan.classes[*root as usize].families.push(family as u32);
            }
        }
        plan.find_targets();
        let invoked = plan.invocations();
        plan.find_deadlines(&invoked);
        plan.is_impossible |= plan.zones_clash(&invoked);
        plan
    }

    /// Sorts invocations and returns by time. At equal times, invocations come first.
    fn order_events(&mut self) {
        let mut moments: Vec<(u64, bool, u32)> = Vec::with_capacity(self.steps.len() * 2);
        for (place, op) in self.source.iter().enumerate() {
            moments.push((op.invoked, false, place as u32));
            moments.extend(op.returned().map(|at| (at, true, place as u32)));
        }
        moments.sort_unstable();
        for (place, (_, is_return, op)) in moments.into_iter().enumerate() {
            if !is_return {
                self.events.push(Event::Invoke(op));
                continue;
            }
            self.events.push(Event::Return(op));
            self.steps[op as usize].returned = place as u32;
            let reads_value =
                matches!(self.steps[op as usize].role, Role::Read(Observation::Value { .. }));
            if self.has_appends && reads_value {
                self.value_returns.push((place as u32, op));
            }
        }
    }

    /// Two identical operations of unknown outcome are interchangeable once both are invoked. The
    /// search takes the older one first.
    fn find_twins(&mut self) {
        let mut last: BTreeMap<(u8, Print, u64), u32> = BTreeMap::new();
        for (place, step) in self.steps.iter_mut().enumerate() {
            let Role::Write(change) = step.role else { continue };
            if step.returned == NEVER {
                let kind = match change {
                    Change::Put { print } => (0, print, 0),
                    Change::Append { suffix, .. } => (1, suffix.print(), 0),
                    Change::Delete => (2, Print::default(), 0),
                    Change::Cas { print, version } => (3, print, version),
                };
                step.twin = last.insert(kind, place as u32);
            }
        }
    }

    /// Assigns a class to each write that overwrites the state. Returns the classes by value.
    fn find_classes(&mut self) -> BTreeMap<Print, u32> {
        let mut by_print = BTreeMap::new();
        for (place, step) in self.steps.iter_mut().enumerate() {
            let (class, length) = match step.role {
                Role::Write(Change::Put { print } | Change::Cas { print, .. }) => {
                    let next = self.classes.len() as u32;
                    (*by_print.entry(print).or_insert(next), print.len)
                }
                Role::Write(Change::Delete) => (ABSENT, 0),
                _ => continue,
            };
            if class as usize == self.classes.len() {
                self.classes.push(Class::default());
            }
            let entry = &mut self.classes[class as usize];
            entry.writers += 1;
            entry.length = length;
            entry.writer = place as u32;
            step.class = Some(class);
        }
        by_print
    }

    /// Gathers the reads by the classes that they may descend from.
    fn find_families(&mut self, by_print: &BTreeMap<Print, u32>) {
        let lengths: BTreeSet<u64> = by_print.keys().map(|print| print.len).collect();
        let mut by_roots: BTreeMap<(bool, Vec<u32>), u32> = BTreeMap::new();
        for place in 0..self.steps.len() {
            let Role::Read(seen) = self.steps[place].role else { continue };
            let (is_absent, roots) = match seen {
                Observation::Absent => (true, vec![ABSENT]),
                Observation::Value { print, .. } => {
                    (false, self.roots(place, print, by_print, &lengths))
                }
                Observation::NotVersion(_) => continue,
            };
            let next = self.families.len() as u32;
            let family = *by_roots.entry((is_absent, roots)).or_insert(next);
            if family == next {
                self.families.push(Family { roots: Vec::new(), reads: Vec::new() });
            }
            self.families[family as usize].reads.push(place as u32);
        }
        for ((_, roots), family) in by_roots {
            self.families[family as usize].roots = roots;
        }
        for (family, members) in self.families.iter_mut().enumerate() {
            let length = |read: &u32| self.source[*read as usize].output().map_or(0, value_length);
            members.reads.sort_by_key(|read| std::cmp::Reverse(length(read)));
            for (rank, read) in members.reads.iter().enumerate() {
                self.steps[*read as usize].family = Some((family as u32, rank as u32));
            }
        }
    }

    /// Returns the sorted classes whose value is a prefix of the value that operation `place` read.
    /// If the key has no appends, the two values must be equal.
    fn roots(
        &self,
        place: usize,
        print: Print,
        by_print: &BTreeMap<Print, u32>,
        lengths: &BTreeSet<u64>,
    ) -> Vec<u32> {
        if !self.has_appends {
            return by_print.get(&print).copied().into_iter().collect();
        }
        let Some(Output::Value { value, .. }) = self.source[place].output() else {
            return Vec::new();
        };
        // An append can also create an absent key.
        let mut roots =
            if self.classes[ABSENT as usize].writers > 0 { vec![ABSENT] } else { Vec::new() };
        let mut prefix = Print::default();
        for length in lengths.range(..=print.len) {
            prefix = prefix.then(&value[prefix.len as usize..*length as usize]);
            roots.extend(by_print.get(&prefix));
        }
        roots.sort_unstable();
        roots
    }

    /// Finds the version that each write produced, where the replies determine it.
    fn find_targets(&mut self) {
        if !self.has_versions {
            return;
        }
        for family in self.families.iter().filter(|_| !self.has_appends) {
            let [root] = family.roots[..] else { continue };
            let class = &self.classes[root as usize];
            if root == ABSENT || class.writers != 1 {
                continue;
            }
            for read in &family.reads {
                let Role::Read(Observation::Value { print, version: Some(version) }) =
                    self.steps[*read as usize].role
                else {
                    continue;
                };
                if !(self.initial.is_present && self.initial.print == print) {
                    self.steps[class.writer as usize].target = Some(version);
                }
            }
        }
        // A delete resets the version, so versions are unique only without deletes.
        if self.classes[ABSENT as usize].writers > 0 {
            return;
        }
        for (place, step) in self.steps.iter().enumerate() {
            if let Role::Write(Change::Cas { version, .. }) = step.role
                && step.returned != NEVER
            {
                self.owners.insert(version + 1, place as u32);
            }
            if let Some(target) = step.target {
                self.owners.insert(target, place as u32);
            }
        }
    }

    /// The event at which each operation is invoked.
    fn invocations(&self) -> Vec<u32> {
        let mut invoked = vec![0; self.steps.len()];
        for (place, event) in self.events.iter().enumerate() {
            if let Event::Invoke(op) = event {
                invoked[*op as usize] = place as u32;
            }
        }
        invoked
    }

    /// Computes each write's deadline and how long its value must remain.
    fn find_deadlines(&mut self, invoked: &[u32]) {
        for family in &self.families {
            let [root] = family.roots[..] else { continue };
            let class = &self.classes[root as usize];
            if root == ABSENT || class.writers != 1 {
                continue;
            }
            for read in &family.reads {
                let returned = (self.steps[*read as usize].returned, *read);
                let asked = (invoked[*read as usize], *read);
                let writer = &mut self.steps[class.writer as usize];
                writer.deadline =
                    Some(writer.deadline.map_or(returned, |deadline| deadline.min(returned)));
                writer.holds_until = writer.holds_until.max(Some(asked));
            }
        }
        self.find_pinned_deadlines(invoked);
    }

    /// Computes the same bounds for pinned appends, which every longer value of a group contains.
    fn find_pinned_deadlines(&mut self, invoked: &[u32]) {
        let mut pinned: BTreeMap<u32, Vec<(u64, u32)>> = BTreeMap::new();
        for (place, step) in self.steps.iter().enumerate() {
            if let Some((group, length)) = step.pin {
                pinned.entry(group).or_default().push((length, place as u32));
            }
        }
        for (group, mut appends) in pinned {
            // Walk both lists longest first. A read's constraint on an append also applies to all
            // earlier appends.
            appends.sort_unstable_by(|a, b| b.cmp(a));
            let mut reads = self.groups[group as usize].reads.iter().peekable();
            let (mut deadline, mut holds_until): (Option<(u32, u32)>, _) = (None, None);
            for (length, append) in appends {
                let source = &self.source;
                let contains = |read: &&u32| {
                    source[**read as usize].output().map_or(0, value_length) as u64 > length
                };
                while let Some(read) = reads.next_if(contains) {
                    let returned = (self.steps[*read as usize].returned, *read);
                    deadline = Some(deadline.map_or(returned, |deadline| deadline.min(returned)));
                    holds_until = holds_until.max(Some((invoked[*read as usize], *read)));
                }
                let step = &mut self.steps[append as usize];
                (step.deadline, step.holds_until) = (deadline, holds_until);
            }
        }
    }

    /// Whether a write must happen while another write's value must remain. A write's zone runs
    /// from its deadline to its last read (Gibbons & Korach, *Testing Shared Memories*, 1997). No
    /// other overwrite fits inside a zone, and without appends no two zones overlap. The search
    /// would find this too, but only after trying every order of the earlier operations.
    fn zones_clash(&self, invoked: &[u32]) -> bool {
        let is_initial = |place: usize| {
            let class = self.steps[place].class.map(|class| &self.classes[class as usize]);
            class.is_some_and(|class| {
                self.initial.is_present && class.length == self.initial.print.len
            })
        };
        // Whether only this write can explain the reads that set its deadline.
        let is_certain = |place: usize| {
            self.steps[place].pin.is_some() || !self.has_appends && !is_initial(place)
        };
        let deadline = |place: usize| match self.steps[place].deadline {
            Some((deadline, _)) if is_certain(place) => deadline.min(self.steps[place].returned),
            _ => self.steps[place].returned,
        };
        // The earliest deadline of the writes at this index or later.
        let mut earliest = vec![NEVER; self.steps.len() + 1];
        for place in (0..self.steps.len()).rev() {
            let fixes = self.steps[place].class.is_some();
            earliest[place] = earliest[place + 1].min(if fixes { deadline(place) } else { NEVER });
        }
        let mut zones = Vec::new();
        for (place, step) in self.steps.iter().enumerate() {
            let Some((end, _)) = step.holds_until.filter(|_| is_certain(place)) else { continue };
            let start = deadline(place);
            let after = invoked.partition_point(|invoked| *invoked < start);
            if earliest[after] < end {
                return true;
            }
            if !self.has_appends && start < end {
                zones.push((start, end));
            }
        }
        zones.sort_unstable();
        zones.windows(2).any(|pair| pair[1].0 < pair[0].1)
    }

    /// The length of the value that an operation read.
    pub(crate) fn value_length(&self, read: u32) -> u64 {
        self.source[read as usize].output().map_or(0, value_length) as u64
    }

    /// The state after a write, or `None` if its reply rules it out in `state`.
    pub(crate) fn after(&self, op: u32, state: State) -> Option<State> {
        let step = &self.steps[op as usize];
        let Role::Write(change) = step.role else { return None };
        let version = if self.has_versions { state.version + 1 } else { 0 };
        let next = match change {
            Change::Put { print } => State { is_present: true, version, print },
            Change::Append { suffix, length } => {
                let print = suffix.after(state.print);
                if length.is_some_and(|length| length != print.len) {
                    return None;
                }
                State { is_present: true, version, print }
            }
            Change::Delete if state.is_present => return Some(State::default()),
            Change::Cas { print, version: stored } if stored == state.version => {
                State { is_present: true, version, print }
            }
            Change::Delete | Change::Cas { .. } => return None,
        };
        let is_on_target = step.target.is_none_or(|target| target == version);
        let is_owner = self.owners.get(&version).is_none_or(|owner| *owner == op);
        (is_on_target && is_owner).then_some(next)
    }
}

impl Observation {
    /// Whether this observation is consistent with `state`.
    pub(crate) fn matches(&self, state: State) -> bool {
        match *self {
            Observation::Value { print, version } => {
                state.is_present
                    && state.print == print
                    && version.is_none_or(|version| version == state.version)
            }
            Observation::Absent => !state.is_present,
            Observation::NotVersion(version) => state.is_present && state.version != version,
        }
    }
}

fn value_length(output: &Output) -> usize {
    match output {
        Output::Value { value, .. } => value.len(),
        _ => 0,
    }
}

/// Lazily built prefix tables for the values that were read.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    by_read: BTreeMap<u32, Prefixes>,
}

impl Tables {
    /// Whether the value that `read` returned starts with `prefix`.
    pub(crate) fn begins(&mut self, plan: &Plan<'_>, read: u32, prefix: Print) -> bool {
        match plan.source[read as usize].output() {
            Some(Output::Value { value, .. }) => {
                let table = self.by_read.entry(read).or_insert_with(|| Prefixes::of(value));
                table.begins_with(value, prefix)
            }
            _ => false,
        }
    }
}
