//! The shardmaster as the rsm hosts it.

use quorate_rsm::{
    Writer,
    machine::{
        Context, Decoder, Policy, ReplicatedMachine, Section, Signals, Statistics, decode_whole,
    },
};

use crate::{Command, Reply, ShardMaster};

impl ReplicatedMachine for ShardMaster {
    type Command = Command;
    type Reply = Reply;
    type Outbox = ();
    type Changes = ();
    type Policy = Self;

    fn is_read(command: &Command) -> bool {
        command.is_read()
    }

    fn apply(&mut self, command: Command, _: Context<'_, Self>) -> Reply {
        self.execute(command)
    }

    fn query(&self, command: &Command) -> Reply {
        self.query(command)
    }

    fn snapshot(&self, _: Section) -> Writer {
        self.snapshot()
    }

    fn restore() -> Box<dyn Decoder<Self>> {
        decode_whole(ShardMaster::decode)
    }

    fn signals(&self) -> Signals {
        Signals::new(None, self.change_count(), 0)
    }

    fn statistics(&self) -> Statistics {
        Statistics::new(self.size(), vec![])
    }
}

impl Policy<Self> for ShardMaster {
    /// Further nodes are a way out of full disks.
    fn frees_room(_: &Command) -> bool {
        true
    }
}
