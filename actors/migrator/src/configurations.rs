//! Follows the shardmaster's configurations, and has the group adopt them.

use std::sync::Arc;

use quorate_kvserver::Command;
use quorate_protocol::{
    Out,
    planted_bugs::{Bug, is_planted},
};
use quorate_shardmaster::{Configuration, Message as ToMaster};

use crate::core::{Migrator, Outbound, Purpose, SOON, Timer};

/// Consecutive configurations that give the group no shard. One entry adopts them all.
#[derive(Clone, Debug)]
pub(crate) struct Skip {
    /// The number of the first configuration.
    from: u64,
    /// The last configuration.
    to: Arc<Configuration>,
    /// Whether the shardmaster may soon send another configuration to skip.
    may_grow: bool,
}

impl Migrator {
    /// The number of the configuration before `next`.
    fn known(&self) -> u64 {
        self.skip.as_ref().map_or(self.view.number, |skip| skip.to.number)
    }

    /// Forgets the configurations that the group has adopted, and asks for the next one.
    pub(crate) fn follow_master(&mut self, out: &mut Out<Self>) {
        let number = self.view.number;
        self.next.take_if(|next| next.number <= number);
        self.skip.take_if(|skip| skip.to.number <= number);
        if self.next.is_none() && self.awaiting != Some(self.known()) {
            self.ask_master(out);
        }
    }

    fn ask_master(&mut self, out: &mut Out<Self>) {
        let Some(node) = self.config.masters.get(self.master).copied() else { return };
        let above = self.known();
        self.awaiting = Some(above);
        out.send(Outbound::Master(node, ToMaster::Await { above, next: true }));
        if node != self.config.me {
            out.set_timer(Timer::Poll, self.config.poll, self.config.poll * 2);
        }
    }

    pub(crate) fn on_poll(&mut self, out: &mut Out<Self>) {
        if self.next.is_none() {
            self.master = (self.master + 1) % self.config.masters.len().max(1);
            self.ask_master(out);
        }
    }

    pub(crate) fn on_told(&mut self, configuration: Arc<Configuration>, out: &mut Out<Self>) {
        self.awaiting = None;
        if configuration.number == self.known() + 1 {
            let has_nothing = self.view.serving == 0 && self.view.moving.is_empty();
            let gets_nothing = !configuration.owners.contains(&self.config.group);
            if has_nothing && gets_nothing && self.next.is_none() {
                let from = self.skip.as_ref().map_or(self.view.number, |skip| skip.from);
                self.skip = Some(Skip { from, to: configuration, may_grow: true });
                out.set_timer(Timer::Skip, SOON, SOON * 2);
            } else {
                self.next = Some(configuration);
            }
            out.cancel_timer(Timer::Poll);
            self.quiet = 0;
            self.watch(out);
        }
        self.advance(out);
    }

    pub(crate) fn on_skip(&mut self, out: &mut Out<Self>) {
        if let Some(skip) = &mut self.skip {
            skip.may_grow = false;
            self.advance(out);
        }
    }

    pub(crate) fn configure(&mut self, out: &mut Out<Self>) {
        let is_under_way = self.open.values().any(|open| matches!(open, Purpose::Configure));
        let is_complete = self.awaited().next().is_none() || is_planted(Bug::ConfigurationTooEarly);
        let command = match (&self.skip, &self.next) {
            _ if is_under_way || !is_complete => return,
            (Some(Skip { may_grow: true, .. }), None) | (None, None) => return,
            (Some(Skip { from, to, .. }), _) => Command::Skip { from: *from, to: to.clone() },
            // A shard that moves back to this group must finish leaving first. The state machine
            // requires it.
            (None, Some(next)) => Command::Configure(next.clone()),
        };
        self.submit(Purpose::Configure, command, out);
    }
}
