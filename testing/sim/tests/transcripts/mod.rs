//! The main scenarios of each engine, as commands and their output. Each has a file in `raft/` or
//! `paxos/`.
//!
//! ```text
//!   put n1 7      a client of n1 proposes command 7
//!   read n1 8     a client of n1 reads
//!   fire n1 X     timer X of n1 fires
//!   remove n1 n3  asks n1 to remove n3; `replace` readmits n3 with its new disk
//!   deliver       delivers messages until none is in flight
//!   lose          drops all messages in flight
//!   cut n1        drops all messages to and from n1, until `heal`
//!   crash n1      restarts n1 from its disk; `wipe` restarts it with an empty one
//!   show          prints each node's state
//! ```
//!
//! Every step is checked against the invariants of the models. After an intended change, run the
//! tests with `UPDATE_GOLDENFILES=1` and review the diff.

use std::{collections::BTreeSet, error::Error, fmt::Write as _};

use goldenscript::{Command, Context, Runner};
use quorate_protocol::NodeId;

use crate::explore::{
    paxos::{Input, id},
    world::{Effects, Engine},
};

/// More messages than this indicate a livelock.
const MESSAGES_MAX: usize = 10_000;

/// Runs all scenarios in an engine's directory.
pub(crate) fn tell<E: Engine<Input = Input>>(engine: &str, stage: impl Fn() -> Stage<E>) {
    let dir = format!("{}/tests/transcripts/{engine}", env!("CARGO_MANIFEST_DIR"));
    let files =
        std::fs::read_dir(dir).expect("the scenarios").map(|file| file.expect("one").path());
    let mut files: Vec<_> = files.collect();
    files.sort();
    assert!(!files.is_empty());
    for file in files {
        println!("{}", file.display());
        goldenscript::run(&mut stage(), file).expect("a file");
    }
}

/// A group that writes every step to a transcript.
pub(crate) struct Stage<E: Engine> {
    engine: E,
    nodes: Vec<(NodeId, E::Node)>,
    network: Vec<(NodeId, NodeId, E::Wire)>,
    cut: BTreeSet<NodeId>,
    judge: E::Judge,
}

fn number(text: &str) -> Result<u32, Box<dyn Error>> {
    Ok(text.trim_start_matches('n').parse()?)
}

impl<E: Engine> Stage<E> {
    pub(crate) fn new(engine: E) -> Self {
        let mut stage = Stage {
            engine,
            nodes: vec![],
            network: vec![],
            cut: BTreeSet::new(),
            judge: E::Judge::default(),
        };
        for node in (1..=3).map(NodeId) {
            let mut fx = Effects::default();
            let new = stage.engine.boot(node, &mut fx);
            stage.nodes.push((node, new));
            stage.settle(node, fx).expect("a group can begin");
        }
        stage
    }

    /// Runs one step on a node. Its disk syncs within the step.
    fn step(
        &mut self,
        node: NodeId,
        step: impl FnOnce(&E, &mut E::Node, &mut Effects<E>) -> Result<(), Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        let mut fx = Effects::default();
        let found = self.nodes.iter_mut().find(|(known, _)| *known == node);
        let (_, on) = found.ok_or("there are n1, n2 and n3")?;
        step(&self.engine, on, &mut fx)?;
        self.settle(node, fx)
    }

    fn settle(&mut self, node: NodeId, mut fx: Effects<E>) -> Result<(), Box<dyn Error>> {
        let (_, on) =
            self.nodes.iter_mut().find(|(known, _)| *known == node).ok_or("no such node")?;
        while self.engine.unsynced(on) > 0 {
            self.engine.sync(on, &mut fx);
        }
        self.engine.settle(on);
        for news in fx.news {
            self.engine.learn(&mut self.judge, node, news);
        }
        self.engine.judge(&self.judge, node, on);
        self.network.extend(fx.sends.into_iter().map(|(to, wire)| (node, to, wire)));
        Ok(())
    }

    fn deliver(&mut self) -> Result<String, Box<dyn Error>> {
        let (mut told, mut count) = (String::new(), 0);
        while !self.network.is_empty() {
            let (from, to, wire) = self.network.remove(0);
            if self.cut.contains(&from) || self.cut.contains(&to) {
                continue;
            }
            writeln!(told, "{from} → {to}  {wire}")?;
            self.step(to, |engine, on, fx| {
                engine.deliver(on, from, &wire, fx);
                Ok(())
            })?;
            count += 1;
            if count > MESSAGES_MAX {
                return Err("they go on for ever".into());
            }
        }
        Ok(told)
    }

    fn ask(&mut self, node: NodeId, input: &Input) -> Result<(), Box<dyn Error>>
    where
        E: Engine<Input = Input>,
    {
        self.engine.asked(&mut self.judge, input);
        self.step(node, |engine, on, fx| {
            engine.ask(on, input, fx);
            Ok(())
        })
    }
}

impl<E: Engine<Input = Input>> Runner for Stage<E> {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let mut node = || -> Result<NodeId, Box<dyn Error>> {
            Ok(NodeId(number(args.next_pos().ok_or("of which node?")?)?))
        };
        let mut told = String::new();
        match command.name.as_str() {
            "put" | "read" => {
                let on = node()?;
                let seq = node()?.0.into();
                let input = match command.name.as_str() {
                    "put" => Input::Put(id(on.0, seq)),
                    _ => Input::Read(id(on.0, seq)),
                };
                self.ask(on, &input)?;
            }
            "remove" => {
                let (on, gone) = (node()?, node()?);
                self.ask(on, &Input::Remove(gone))?;
            }
            "replace" => {
                let (on, new) = (node()?, node()?);
                self.ask(on, &Input::Replace(new))?;
            }
            "fire" => {
                let on = node()?;
                let wanted = args.next_pos().ok_or("which timer?")?;
                self.step(on, |engine, on, fx| {
                    let timers = engine.timers(on);
                    let timer = timers.iter().find(|timer| format!("{timer:?}").contains(wanted));
                    engine.fire(on, timer.ok_or(format!("it is not set, only {timers:?}"))?, fx);
                    Ok(())
                })?;
            }
            "deliver" => told = self.deliver()?,
            "lose" => self.network.clear(),
            "cut" => {
                self.cut.insert(node()?);
            }
            "heal" => self.cut.clear(),
            "crash" | "wipe" => {
                let (on, wipes) = (node()?, command.name == "wipe");
                self.step(on, |engine, on, fx| {
                    match wipes {
                        true => engine.wipe(on, fx),
                        false => engine.crash(on, &engine.crashes(on).remove(0).0, 0, fx),
                    }
                    Ok(())
                })?;
            }
            "show" => {
                for (node, on) in &self.nodes {
                    writeln!(told, "{node}  {}", self.engine.summary(on))?;
                }
            }
            other => return Err(format!("{other} is no command").into()),
        }
        args.reject_next()?;
        Ok(told)
    }
}
