//! What gateways tell each other: the numbers of their subscribers, and commands that concern all nodes.
//!
//! A gateway numbers its bulletins to each peer. One that finds a gap asks for all subscriptions again. Until it has them, it
//! counts none of them, and sends that peer every message. A client gets its reply once the peers have confirmed its change.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_kvserver::Owner;
use quorate_protocol::{NodeId, pending::in_messages};
use serde::{Deserialize, Serialize};

use super::client_calls::{Answer, Question};
use crate::{
    Channels, ConnectionId,
    channels::{Kind, Subject},
};

/// A client waits this long for a peer. Then no client does, until that peer answers again.
const CONFIRMATION_US: u64 = 1_000_000;
/// The subscribers and waiters of a peer count for this long after its last bulletin. It sends one every second.
const SILENCE_US: u64 = 4_000_000;

/// A command for all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Order {
    Pause { left_us: u64, is_for_all: bool },
    FlushScripts,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Bulletin {
    life: u64,
    number: u64,
    /// Whether it begins a list of all subscriptions, and whether that goes on in the next one.
    is_first: bool,
    has_more: bool,
    /// Whether groups have queued clients of the sender.
    has_waiters: bool,
    /// Whether it has those or subscribers, so that further bulletins follow.
    has_clients: bool,
    counts: Vec<(Subject, u64)>,
    orders: Vec<Order>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum News {
    Bulletin(Bulletin),
    /// The life and the number of a bulletin that has arrived.
    Seen(u64, u64),
    /// Asks for all subscriptions.
    Ask,
    /// A call about connections, and its result. The gateway handles these itself.
    Question(Question),
    Answer(Answer),
}

/// What the gateway must do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Send(NodeId, News),
    Obey(Order),
    /// Have the groups drop the waiters of a gateway that seems dead.
    Silent(Owner),
    /// Let a client have its reply.
    Release(ConnectionId),
}

/// A peer's last bulletin, if none before it is missing.
struct Heard {
    life: u64,
    number: u64,
    is_whole: bool,
    has_waiters: bool,
    has_clients: bool,
    at_us: u64,
}

#[derive(Default)]
struct Peer {
    heard: Option<Heard>,
    /// Whether it has ever sent news.
    speaks: bool,
    /// The last bulletins that it was sent, and has confirmed.
    sent: u64,
    seen: u64,
    is_awaited: bool,
}

/// Clients that wait for the confirmations of these bulletins.
struct Round {
    numbers: Vec<(NodeId, u64)>,
    clients: Vec<ConnectionId>,
    until_us: u64,
}

#[derive(Default)]
pub(super) struct Newsroom {
    life: u64,
    peers: BTreeMap<NodeId, Peer>,
    has_waiters: bool,
    /// What the next bulletin has, and who waits for it.
    is_due: bool,
    changed: BTreeSet<Subject>,
    orders: Vec<Order>,
    clients: Vec<ConnectionId>,
    rounds: VecDeque<Round>,
    effects: Vec<Effect>,
}

impl Newsroom {
    pub(super) fn new(life: u64) -> Newsroom {
        Newsroom { life, ..Newsroom::default() }
    }

    pub(super) fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Whether all of a peer's subscriptions are known.
    pub(super) fn knows(&self, node: NodeId) -> bool {
        self.peers.get(&node).and_then(|peer| peer.heard.as_ref()).is_some_and(|it| it.is_whole)
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    pub(super) fn on_changed(&mut self, subject: Subject) {
        self.changed.insert(subject);
        self.is_due = true;
    }

    pub(super) fn set_waiters(&mut self, has_waiters: bool) {
        self.is_due |= std::mem::replace(&mut self.has_waiters, has_waiters) != has_waiters;
    }

    pub(super) fn order(&mut self, order: Order) {
        self.orders.push(order);
        self.is_due = true;
    }

    /// Makes a client wait for the next bulletin's confirmations. Returns false if there is nobody to wait for.
    pub(super) fn hold(&mut self, id: ConnectionId) -> bool {
        let waits = self.peers.values().any(|peer| peer.is_awaited);
        self.clients.extend(waits.then_some(id));
        self.is_due |= waits;
        waits
    }

    fn has_clients(&self, channels: &Channels) -> bool {
        self.has_waiters || Kind::ALL.into_iter().any(|kind| channels.len(kind) > 0)
    }

    fn send(
        &mut self,
        (node, is_list): (NodeId, bool),
        counts: Vec<(Subject, u64)>,
        orders: &[Order],
        channels: &Channels,
    ) {
        let has_clients = self.has_clients(channels);
        let weight = |((_, name), _): &(Subject, u64)| name.len();
        let mut parts = VecDeque::from_iter(in_messages(counts, weight));
        let (peer, mut is_first) = (self.peers.entry(node).or_default(), is_list);
        loop {
            let (counts, is_last) = (parts.pop_front().unwrap_or_default(), parts.is_empty());
            peer.sent += 1;
            let bulletin = Bulletin {
                life: self.life,
                number: peer.sent,
                is_first: std::mem::take(&mut is_first),
                has_more: is_list && !is_last,
                has_waiters: self.has_waiters,
                has_clients,
                counts,
                orders: if is_last { orders.to_vec() } else { vec![] },
            };
            self.effects.push(Effect::Send(node, News::Bulletin(bulletin)));
            if is_last {
                return;
            }
        }
    }

    /// Sends the changes of this turn.
    pub(super) fn flush(&mut self, channels: &Channels, now_us: u64) {
        if !std::mem::take(&mut self.is_due) {
            return;
        }
        let count = |subject: Subject| (subject.clone(), channels.count(subject.0, &subject.1));
        let counts = Vec::from_iter(std::mem::take(&mut self.changed).into_iter().map(count));
        let orders = std::mem::take(&mut self.orders);
        for node in
            Vec::from_iter(self.peers.iter().filter(|(_, peer)| peer.speaks).map(|(node, _)| *node))
        {
            self.send((node, false), counts.clone(), &orders, channels);
        }
        if !self.clients.is_empty() {
            let numbers = self.peers.iter().map(|(node, peer)| (*node, peer.sent)).collect();
            let clients = std::mem::take(&mut self.clients);
            self.rounds.push_back(Round { numbers, clients, until_us: now_us + CONFIRMATION_US });
            self.release();
        }
    }

    fn lags(&self, (node, number): &(NodeId, u64)) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.is_awaited && peer.seen < *number)
    }

    fn release(&mut self) {
        while self.rounds.front().is_some_and(|round| !round.numbers.iter().any(|it| self.lags(it)))
        {
            let clients = self.rounds.pop_front().into_iter().flat_map(|round| round.clients);
            self.effects.extend(clients.map(Effect::Release));
        }
    }

    /// Exchanges all subscriptions with a peer whose link is new.
    pub(super) fn greet(&mut self, node: NodeId, channels: &Channels) {
        self.effects.push(Effect::Send(node, News::Ask));
        self.send_all(node, channels);
    }

    fn send_all(&mut self, node: NodeId, channels: &Channels) {
        let of = |kind| {
            channels.active(kind).map(move |(name, count)| ((kind, Bytes::clone(name)), count))
        };
        self.send((node, true), Kind::ALL.into_iter().flat_map(of).collect(), &[], channels);
    }

    /// Stops counting a peer's subscribers. Unless it `lives` on, its waiters are dropped too.
    fn forget(&mut self, node: NodeId, lives: impl FnOnce(u64) -> bool, channels: &mut Channels) {
        if let Some(Heard { life, has_waiters, .. }) =
            self.peers.get_mut(&node).and_then(|it| it.heard.take())
        {
            channels.forget(node);
            self.effects.extend(
                (has_waiters && !lives(life))
                    .then_some(Effect::Silent(Owner { node: node.0, life })),
            );
        }
    }

    pub(super) fn on_link_down(&mut self, node: NodeId, channels: &mut Channels) {
        self.forget(node, |_| false, channels);
        self.peers.entry(node).and_modify(|peer| peer.is_awaited = false);
        self.release();
    }

    pub(super) fn on_news(
        &mut self,
        node: NodeId,
        news: News,
        channels: &mut Channels,
        now_us: u64,
    ) {
        let peer = self.peers.entry(node).or_default();
        (peer.speaks, peer.is_awaited) = (true, true);
        match news {
            News::Ask => self.send_all(node, channels),
            News::Seen(life, number) if life == self.life => {
                peer.seen = peer.seen.max(number);
                self.release();
            }
            News::Seen(..) | News::Question(_) | News::Answer(_) => {}
            News::Bulletin(Bulletin {
                life,
                number,
                is_first,
                has_more,
                has_waiters,
                has_clients,
                counts,
                orders,
            }) => {
                let former = peer.heard.as_ref().map(|it| (it.life, it.number));
                let follows = former.is_some_and(|former| former == (life, number.wrapping_sub(1)));
                self.effects.extend(orders.into_iter().map(Effect::Obey));
                if is_first || !follows {
                    self.forget(node, |former| former == life, channels);
                }
                if !is_first && !follows {
                    // `look` asks again, so that a stream of bulletins does not cause a list for each.
                    return self.effects.extend(former.map(|_| Effect::Send(node, News::Ask)));
                }
                counts
                    .iter()
                    .for_each(|(subject, count)| channels.set_count(Some(node), subject, *count));
                let heard = Heard {
                    life,
                    number,
                    is_whole: !has_more,
                    has_waiters,
                    has_clients,
                    at_us: now_us,
                };
                self.peers.entry(node).or_default().heard = Some(heard);
                self.effects.push(Effect::Send(node, News::Seen(life, number)));
            }
        }
    }

    /// Gives up silent peers, and shows the others that this gateway is alive. `linked` are those with a link.
    pub(super) fn look(
        &mut self,
        linked: impl Iterator<Item = NodeId>,
        channels: &mut Channels,
        now_us: u64,
    ) {
        let overdue = self.rounds.iter().take_while(|round| round.until_us <= now_us);
        for (node, _) in
            Vec::from_iter(overdue.flat_map(|it| &it.numbers).filter(|it| self.lags(it)).copied())
        {
            self.peers.entry(node).and_modify(|peer| peer.is_awaited = false);
        }
        self.release();
        let has_clients = self.has_clients(channels);
        for node in linked {
            let peer = self.peers.entry(node).or_default();
            let needs_bulletin = peer.speaks && (has_clients || peer.seen < peer.sent);
            match &peer.heard {
                None => self.effects.push(Effect::Send(node, News::Ask)),
                Some(heard) if heard.at_us + SILENCE_US <= now_us && heard.has_clients => {
                    self.forget(node, |_| false, channels);
                }
                Some(_) => {}
            }
            if needs_bulletin {
                self.send((node, false), vec![], &[], channels);
            }
        }
    }
}
