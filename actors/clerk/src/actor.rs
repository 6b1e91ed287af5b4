//! The clerk's mailbox.

use std::{sync::Arc, time::Duration};

use quorate_kvserver::Message as ToServer;
use quorate_protocol::{Core, GroupId, Name, NodeId, families::Usage};
use quorate_runtime::{
    Actor, Context, Directory, Driver, Effects, Inspection, Mailbox, Sender, ledger::Kind,
};
use quorate_shardmaster::{Configuration, Message as ToMaster};

use crate::{
    config::{Config, MemoryBudget},
    core::{ClerkCore, Contacts, Timer},
    messages::{CallOutcomes, Inbound, Outbound, Outcomes},
};

type User = Sender<Outcomes>;
type Administrator = Sender<CallOutcomes>;

/// A message in the clerk's mailbox. Its addresses are other mailboxes.
pub type Message = Inbound<User, Administrator>;

impl quorate_runtime::Message for Message {
    const KINDS: &'static [&'static str] = &[
        "Submit",
        "Administer",
        "Served",
        "Notice",
        "MasterStarted",
        "Stop",
        "Nodes",
        "Wait",
        "Peer",
        "Busy",
        "Families",
        "Follow",
    ];

    fn kind(&self) -> usize {
        match self {
            Inbound::Submit { .. } => 0,
            Inbound::Administer { .. } => 1,
            Inbound::Served(_) => 2,
            Inbound::Notice(_) => 3,
            Inbound::MasterStarted => 4,
            Inbound::Stop => 5,
            Inbound::Nodes(..) => 6,
            Inbound::Wait { .. } => 7,
            Inbound::Peer(..) => 8,
            Inbound::Busy => 9,
            Inbound::Families(_) => 10,
            Inbound::Follow => 11,
        }
    }
}

impl quorate_runtime::WireMessage for Message {
    fn class(&self) -> quorate_runtime::Class {
        quorate_runtime::Class::Answer
    }
}

/// How the store is sharded.
pub enum Layout {
    /// One group serves everything.
    Whole {
        /// Which group.
        group: GroupId,
        /// Its nodes.
        nodes: Vec<NodeId>,
    },
    /// One group serves everything, until [`Inbound::Nodes`] names a shardmaster and the store becomes sharded.
    Divisible {
        /// Which group.
        group: GroupId,
        /// Its nodes.
        nodes: Vec<NodeId>,
        /// The shardmasters.
        masters: Directory<ToMaster>,
    },
    /// A shardmaster assigns shards to groups.
    Sharded {
        /// The nodes that the shardmaster has replicas on.
        nodes: Vec<NodeId>,
        /// The shardmasters.
        masters: Directory<ToMaster>,
    },
}

/// The servers that a clerk asks, and the actors that it notifies.
pub struct Servers {
    /// How the store is sharded.
    pub layout: Layout,
    /// The kvservers of all groups.
    pub servers: Directory<ToServer>,
    /// Notified when the clerk starts: outcomes from before a restart will not come.
    pub started: Option<Sender<()>>,
    /// Gets each new configuration.
    pub configured: Option<Sender<Arc<Configuration>>>,
}

impl Effects<ClerkCore<User, Administrator>> for Servers {
    fn perform(&mut self, me: Name, outbound: Outbound<User, Administrator>) {
        match outbound {
            Outbound::Server(group, node, message) => self.servers.send(me, group, node, message),
            Outbound::Master(node, message) => {
                if let Layout::Sharded { masters, .. } | Layout::Divisible { masters, .. } =
                    &self.layout
                {
                    masters.send(me, GroupId(0), node, message);
                }
            }
            Outbound::Outcomes(user, outcomes) => user.send(me, outcomes),
            Outbound::CallOutcomes(caller, outcomes) => caller.send(me, outcomes),
            Outbound::Configuration(configuration) => {
                if let Some(node) = &self.configured {
                    node.send(me, configuration);
                }
            }
        }
    }
}

/// The clerk's actor.
pub struct Clerk {
    driver: Driver<ClerkCore<User, Administrator>>,
    servers: Servers,
    /// The busy time that the core knows of, and the uptime at which that was last checked.
    excused: (Duration, Duration),
}

impl Clerk {
    /// A clerk with a new, random identity.
    pub fn new(config: Config, servers: Servers, ctx: &mut Context<Self>) -> Self {
        let contacts = match &servers.layout {
            Layout::Whole { group, nodes } | Layout::Divisible { group, nodes, .. } => {
                Contacts::Group(*group, nodes.clone())
            }
            Layout::Sharded { nodes, .. } => Contacts::Masters(nodes.clone()),
        };
        let client_ids = [ctx.rng().number(), ctx.rng().number()];
        Clerk {
            driver: Driver::new(ClerkCore::new(config, ctx.name().node, contacts, client_ids)),
            servers,
            excused: (ctx.node().busy_nodes().excused, ctx.uptime()),
        }
    }

    /// Tells the core what other actors have found.
    fn update(&mut self, ctx: &Context<Self>) {
        self.driver.core_mut().await_readers(ctx.node().ledger().is_spent(Kind::Replies));
        let (total, now) = (ctx.node().busy_nodes().excused, ctx.uptime());
        self.driver.core_mut().set_wall_time(ctx.node().agreed_time().bounds.latest_ms, now);
        let (known, since) = std::mem::replace(&mut self.excused, (total, now));
        if total > known {
            let was_busy = |node| ctx.node().busy_nodes().was_busy(node, since);
            self.driver.core_mut().excuse(total - known, now, was_busy);
        }
    }

    /// See [`ClerkCore::start_sampling`].
    pub fn sampling(mut self, ctx: &mut Context<Self>) -> Self {
        self.driver.step_plain(ctx, &mut self.servers, |core, _| core.start_sampling());
        self
    }

    /// See [`ClerkCore::limit_memory`].
    pub fn within(mut self, budget: Option<MemoryBudget>) -> Self {
        budget.into_iter().for_each(|budget| self.driver.core_mut().limit_memory(budget));
        self
    }

    /// Asks a clerk for [`ClerkCore::usage`].
    pub fn ask_usage(clerk: &Mailbox<Message>, reply: Sender<Usage>) {
        clerk.inspect(ClerkCore::<User, Administrator>::usage, reply);
    }

    /// Asks a clerk for [`ClerkCore::load`].
    pub fn ask_load(clerk: &Mailbox<Message>, reply: Sender<Vec<u32>>) {
        clerk.inspect(|core: &ClerkCore<User, Administrator>| core.load().to_vec(), reply);
    }
}

impl Actor for Clerk {
    type Message = Message;
    type Timer = Timer;

    fn started(&mut self, ctx: &mut Context<Self>) {
        if let Some(users) = &self.servers.started {
            users.send(ctx.name(), ());
        }
        self.driver.step_plain(ctx, &mut self.servers, ClerkCore::follow_master);
    }

    fn receive(&mut self, from: Name, message: Message, ctx: &mut Context<Self>) {
        if let Inbound::Busy = message {
            ctx.node().busy_nodes().note(from.node.machine(), ctx.uptime());
        }
        // The archive needs a moment that has all acknowledged writes, and nothing of a flush.
        if let (Inbound::Submit { ops, .. }, node) = (&message, ctx.node())
            && node.hybrid_clock().latest_ms() > 0
            && ops
                .iter()
                .flat_map(|(.., op)| op.calls())
                .any(|call| !call.is_read && call.is_about_keyspace())
        {
            node.hybrid_clock().step(node.stamp_ms(), node.wall_ms());
        }
        self.update(ctx);
        self.driver
            .step_plain(ctx, &mut self.servers, |core, out| core.on_message(from, message, out));
    }

    fn inspect(&mut self, inspection: Inspection) {
        inspection.run(self.driver.core());
    }

    fn flush(&mut self, ctx: &mut Context<Self>) {
        self.driver.step_plain(ctx, &mut self.servers, ClerkCore::on_drained);
    }

    fn on_timer(&mut self, timer: Timer, ctx: &mut Context<Self>) {
        self.update(ctx);
        self.driver.step_plain(ctx, &mut self.servers, |core, out| core.on_timer(timer, out));
    }
}
