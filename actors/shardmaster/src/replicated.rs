//! The shardmaster as the rsm hosts it.

use quorate_protocol::FeatureLevel;
use quorate_rsm::{
    At, Restore, Writer,
    machine::{
        Context, Decoder, Policy, ReplicatedMachine, Section, Signals, Statistics, decode_whole,
    },
};

use crate::{Command, Refusal, Reply, ShardMaster};

/// A [`ShardMaster`] on the present interface. That type itself is released with the former one.
#[derive(Default)]
pub struct MasterMachine(ShardMaster);

impl From<ShardMaster> for MasterMachine {
    fn from(master: ShardMaster) -> Self {
        MasterMachine(master)
    }
}

impl ReplicatedMachine for MasterMachine {
    type Command = Command;
    type Reply = Reply;
    type Outbox = ();
    type Changes = ();
    type Policy = Self;

    fn is_read(command: &Command) -> bool {
        command.is_read()
    }

    fn apply(&mut self, command: Command, _: Context<'_, Self>) -> Reply {
        self.0.execute(command)
    }

    fn query(&self, command: &Command) -> Reply {
        self.0.query(command)
    }

    fn snapshot(&self, _: Section) -> Writer {
        self.0.snapshot()
    }

    fn restore() -> Box<dyn Decoder<Self>> {
        decode_whole(|bytes| ShardMaster::decode(bytes).map(MasterMachine))
    }

    fn signals(&self) -> Signals {
        Signals::new(None, self.0.change_count(), 0)
    }

    fn statistics(&self) -> Statistics {
        Statistics::new(self.0.size(), vec![])
    }

    fn observed(&self) -> &dyn std::any::Any {
        &self.0
    }
}

impl Policy<Self> for MasterMachine {
    /// Further nodes are a way out of full disks.
    fn frees_room(_: &Command) -> bool {
        true
    }

    fn needs(command: &Command) -> Option<(FeatureLevel, Reply)> {
        let is_about_plan = matches!(command, Command::Revise { .. } | Command::Set(_));
        is_about_plan.then_some((FeatureLevel::GROWTH, Reply::Refused(Refusal::NoPlan)))
    }
}

/// For released programs. A call with a method's own name reaches the inherent method.
impl quorate_rsm::StateMachine for ShardMaster {
    type Command = Command;
    type Reply = Reply;

    fn is_read(command: &Command) -> bool {
        command.is_read()
    }

    fn frees_room(command: &Command) -> bool {
        MasterMachine::frees_room(command)
    }

    fn needs(command: &Command) -> Option<(FeatureLevel, Reply)> {
        MasterMachine::needs(command)
    }

    fn apply(&mut self, _: At, command: Command) -> Reply {
        self.execute(command)
    }

    fn query(&self, command: &Command) -> Reply {
        self.query(command)
    }

    fn change_count(&self) -> u64 {
        self.change_count()
    }

    fn size(&self) -> (u64, u64) {
        self.size()
    }

    fn snapshot(&self) -> Writer {
        self.snapshot()
    }

    fn restore() -> Restore<Self> {
        decode_whole(ShardMaster::decode).into()
    }
}
