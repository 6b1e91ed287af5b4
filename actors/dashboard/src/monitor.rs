//! The monitor collects the state of all nodes. Any node's monitor can be queried.
//!
//! ```text
//!   debug endpoints      monitor                       monitors of all nodes, this one included
//!        | -- Look ------> | -- Ask ---------------------> |
//!        |                 |                               |   each measures its own node
//!        | <- [NodeView] - | <- Told {figures} ----------- |
//! ```
//! It contacts other nodes only to answer a query, so an idle cluster sends nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use quorate_protocol::{Name, NodeId, Protocol};
use quorate_runtime::{Actor, Context, Peers, Sender};
use tokio::time::Instant;

use crate::messages::{Figures, GroupFigures, Message, NodeView};

/// A query is answered after this time, even if some nodes have not reported.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(800);
/// A request counts as lost after this long without a reply.
const LOST: Duration = Duration::from_secs(2);
/// How long a node's last report stays valid if the next one is late.
const FRESH: Duration = Duration::from_secs(3);

/// A node and the protocol version of its link; `None` if there is no link.
pub type NodeLink = (NodeId, Option<Protocol>);

/// The monitor's configuration.
#[derive(Clone)]
pub struct MonitorConfig {
    /// The monitors of all nodes.
    pub peers: Peers<Message>,
    /// The other nodes.
    pub others: Rc<dyn Fn() -> Vec<NodeLink>>,
    /// Starts a measurement of this node.
    pub measure: Rc<dyn Fn(Sender<Figures>)>,
}

/// The monitor actor.
pub struct Monitor {
    config: MonitorConfig,
    /// The pending query: its start time and reply sender.
    pending_query: Option<(Instant, Sender<Vec<NodeView>>)>,
    /// The send time of each request in flight.
    requests_in_flight: BTreeMap<NodeId, Instant>,
    /// Each node's latest report and its arrival time.
    reports: BTreeMap<NodeId, (Instant, Figures)>,
    /// The nodes that wait for this node's report.
    askers: BTreeSet<NodeId>,
    /// The start time of the running measurement.
    measuring: Option<Instant>,
}

/// Signals that a query has timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Late;

fn is_under_way(since: Option<&Instant>, now: Instant) -> bool {
    since.is_some_and(|since| now - *since < LOST)
}

impl Monitor {
    /// Creates a monitor with no reports.
    pub fn new(config: MonitorConfig) -> Self {
        Monitor {
            config,
            pending_query: None,
            requests_in_flight: BTreeMap::new(),
            reports: BTreeMap::new(),
            askers: BTreeSet::new(),
            measuring: None,
        }
    }

    fn on_look(&mut self, reply: Sender<Vec<NodeView>>, ctx: &mut Context<Self>) {
        let now = ctx.now();
        self.pending_query = Some((now, reply));
        for node in self.linked(ctx.name().node) {
            if !is_under_way(self.requests_in_flight.get(&node), now) {
                self.requests_in_flight.insert(node, now);
                self.config.peers.send(ctx.name(), node, Message::Ask);
            }
        }
        ctx.set_timer(Late, ANSWER_TIMEOUT);
        self.answer_if_complete(ctx);
    }

    /// The nodes to query: this one, and the connected ones.
    fn linked(&self, me: NodeId) -> Vec<NodeId> {
        let others = (self.config.others)().into_iter();
        let others = others.filter(|(_, protocol)| protocol.is_some());
        std::iter::once(me).chain(others.map(|(node, _)| node)).collect()
    }

    fn on_ask(&mut self, from: NodeId, ctx: &mut Context<Self>) {
        self.askers.insert(from);
        if !is_under_way(self.measuring.as_ref(), ctx.now()) {
            self.measuring = Some(ctx.now());
            (self.config.measure)(ctx.mailbox().sender());
        }
    }

    fn on_measured(&mut self, figures: &Figures, ctx: &Context<Self>) {
        self.measuring = None;
        for asker in std::mem::take(&mut self.askers) {
            self.config.peers.send(ctx.name(), asker, Message::Told(figures.clone()));
        }
    }

    fn on_figures(&mut self, from: NodeId, figures: Figures, ctx: &mut Context<Self>) {
        self.requests_in_flight.remove(&from);
        self.reports.insert(from, (ctx.now(), figures));
        self.answer_if_complete(ctx);
    }

    /// Answers once no report is outstanding. It does not wait for nodes that were asked earlier.
    fn answer_if_complete(&mut self, ctx: &mut Context<Self>) {
        let since = self.pending_query.as_ref().map(|(since, _)| *since);
        if since.is_some_and(|since| self.requests_in_flight.values().all(|sent| *sent < since)) {
            self.answer(ctx);
        }
    }

    fn answer(&mut self, ctx: &mut Context<Self>) {
        ctx.cancel_timer(&Late);
        if let Some((_, reply)) = self.pending_query.take() {
            reply.send(ctx.name(), self.views(ctx.name().node, ctx.now()));
        }
    }

    fn views(&self, me: NodeId, now: Instant) -> Vec<NodeView> {
        let mut nodes = (self.config.others)();
        nodes.push((me, Some(Protocol::NEWEST)));
        nodes.sort();
        let view = |(node, protocol): NodeLink| {
            let report =
                self.reports.get(&node).filter(|(at, _)| protocol.is_some() && now - *at < FRESH);
            let figures = report.map(|(_, figures)| figures.clone());
            NodeView { node, reachable: figures.is_some(), older: false, behind: None, figures }
        };
        let mut views: Vec<NodeView> = nodes.into_iter().map(view).collect();
        set_behind(&mut views);
        views
    }
}

/// Sets each node's lag behind the highest applied index, which is the leader's.
fn set_behind(views: &mut [NodeView]) {
    let mut most: BTreeMap<u32, u64> = BTreeMap::new();
    for GroupFigures { group, applied, .. } in
        views.iter().filter_map(|view| view.figures.as_ref()).flat_map(|figures| &figures.groups)
    {
        let most = most.entry(*group).or_default();
        *most = (*most).max(*applied);
    }
    for view in views {
        let groups = view.figures.iter().flat_map(|figures| &figures.groups);
        view.behind = groups.map(|group| most[&group.group] - group.applied).max();
    }
}

impl Actor for Monitor {
    type Message = Message;
    type Timer = Late;

    fn receive(&mut self, from: Name, message: Message, ctx: &mut Context<Self>) {
        match message {
            Message::Look(reply) => self.on_look(reply, ctx),
            Message::Ask => self.on_ask(from.node, ctx),
            Message::Measured(figures) => self.on_measured(&figures, ctx),
            Message::Told(figures) => self.on_figures(from.node, figures, ctx),
        }
    }

    fn on_timer(&mut self, _: Late, ctx: &mut Context<Self>) {
        self.answer(ctx);
    }
}
