//! Where shards are: the clerk asks a shardmaster for configurations, and passes on what is to be changed in them.

use std::{collections::BTreeSet, sync::Arc};

use quorate_protocol::{GroupId, NodeId};
use quorate_runtime::{Context, Sender};
use quorate_shardmaster::{Command, Configuration, Message as ToMaster};

use crate::{
    actor::Clerk,
    messages::{Administered, Outcome, Refusal},
    routes::Layout,
};

impl Clerk {
    /// Whether something cannot go on without a configuration that is not known yet.
    pub(crate) fn awaiting_needed(&self) -> bool {
        !self.unplaced.is_empty()
            || self.pending.values().any(|pending| {
                // A group that is silent may have nothing to do with the shard any more.
                pending.group.is_none() || pending.attempts.doubts_group()
            })
    }

    /// Asks a shardmaster for what is newer than what is known. It answers when there is something.
    pub(crate) fn ask_master(&mut self, ctx: &Context<Self>) {
        if let (Layout::Sharded { nodes, masters }, false) = (&self.servers.layout, self.awaiting) {
            let Some(node) = nodes.get(self.master % nodes.len().max(1)) else { return };
            let await_ = ToMaster::Await { above: self.routes.number(), next: false };
            self.awaiting = true;
            masters.send(ctx.name(), GroupId(0), *node, await_);
        }
    }

    /// The same of the next shardmaster: the last question may be lost.
    pub(crate) fn ask_next_master(&mut self, ctx: &Context<Self>) {
        self.awaiting = false;
        self.master = self.master.wrapping_add(1);
        self.ask_master(ctx);
    }

    /// Whether the node has a shardmaster: then every configuration is heard of at once, and at no cost.
    pub(crate) fn has_own_master(&self, me: NodeId) -> bool {
        match &self.servers.layout {
            Layout::Sharded { nodes, .. } => nodes.contains(&me),
            Layout::Whole { .. } => false,
        }
    }

    pub(crate) fn on_configuration(
        &mut self,
        configuration: Arc<Configuration>,
        ctx: &mut Context<Self>,
    ) {
        self.awaiting = false;
        if self.routes.learn(configuration.clone()) {
            if let Some(configured) = &self.servers.configured {
                configured.send(ctx.name(), configuration);
            }
            if let Some(shards) = self.routes.shards() {
                for (token, op, reply, since) in std::mem::take(&mut self.unplaced) {
                    self.take(token, op, &reply, (since, shards));
                }
            }
            // What had nowhere to go may have now.
            let placed = self
                .pending
                .iter()
                .filter(|(_, p)| p.group.is_none() || !p.attempts.is_last_in_doubt());
            let placed: BTreeSet<u64> = placed.map(|(serial, _)| *serial).collect();
            let placed: Vec<u64> = placed.into_iter().collect();
            self.send(&placed, ctx);
            // They were all among those.
            self.fresh.clear();
        }
        if self.has_own_master(ctx.name().node) {
            self.ask_master(ctx);
        }
    }

    pub(crate) fn on_administer(
        &mut self,
        calls: Vec<(u64, Command)>,
        reply: Sender<Administered>,
        ctx: &mut Context<Self>,
    ) {
        if self.stopped || matches!(self.servers.layout, Layout::Whole { .. }) {
            let refused = || Outcome::Refused(Refusal::NotReady);
            let outcomes = calls.iter().map(|(token, _)| (*token, refused())).collect();
            return reply.send(ctx.name(), outcomes);
        }
        let refused = self.calls.add(calls, &reply, ctx.now());
        if !refused.is_empty() {
            reply.send(ctx.name(), refused);
        }
        self.call(ctx);
        self.watch(ctx);
    }

    pub(crate) fn call(&self, ctx: &Context<Self>) {
        if let (Layout::Sharded { nodes, masters }, Some(message)) =
            (&self.servers.layout, self.calls.message())
            && let Some(node) = nodes.get(self.master % nodes.len().max(1))
        {
            masters.send(ctx.name(), GroupId(0), *node, message);
        }
    }
}
