//! The migrator's state machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_kvserver::{Command, Cursor, Moving, Phase, Reply, View};
use quorate_protocol::{Core, GroupId, Name, Never, NodeId, Out};
use quorate_rsm::{Answers, Outcome, StateChanged};
use quorate_shardmaster::{Configuration, Message as ToMaster, ShardId};

use crate::{configurations::Skip, messages::Message, patience::Patience};

/// Default approximate size of a chunk, in bytes.
pub const CHUNK_BYTES: u32 = 256 * 1024;
/// Maximum number of pull requests served concurrently. Senders retry the excess.
pub(crate) const PULLS_MAX: usize = 256;
/// Timer rounds without progress before a non-leader's migrator acts.
const IDLE_ROUNDS_MAX: u32 = 3;
/// Timer rounds for reading a chunk, which may wait for the disk.
const READ_ROUNDS_MAX: u32 = 16;
/// Delay before retrying a source group that had no chunk ready.
pub(crate) const SOON: Duration = Duration::from_millis(10);

/// The migrator's configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// The local node.
    pub me: NodeId,
    /// The local group.
    pub group: GroupId,
    /// The nodes that host shardmaster replicas.
    pub masters: Vec<NodeId>,
    /// Timeout for any reply.
    pub retry: Duration,
    /// Interval at which a pending request to a remote shardmaster is resent. The shardmaster may
    /// have lost the request, or may be partitioned.
    pub poll: Duration,
    /// The nodes of the group. Without a leader the first node acts, which spreads the groups'
    /// leaders across nodes.
    pub nodes: Vec<NodeId>,
    /// Maximum number of concurrent shard transfers.
    pub transfers: usize,
    /// Approximate limit on the total bytes of those shards, which may be unavailable in transit.
    /// Each key adds [`KEY_COST`](quorate_kvserver::KEY_COST). Two transfers are always allowed,
    /// regardless of size.
    pub transfer_bytes: u64,
    /// Maximum number of chunks per shard that are submitted but not yet applied. The first rounds
    /// of all shards together may use only half as many, because chunks in the log delay clients.
    pub pieces: usize,
    /// Approximate size of a chunk, in bytes.
    pub piece_bytes: u32,
}

/// The migrator's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Checks that pending work makes progress.
    Again,
    /// Retries a source group that had no chunk ready.
    Soon,
    /// Resends the pending request to the shardmaster.
    Poll,
    /// Stops waiting for further configurations to skip.
    Skip,
}

/// The migrator's outgoing messages, by receiver.
#[derive(Clone, Debug)]
pub enum Outbound {
    /// Asks the local rsm to run a query on its applied state.
    Peek {
        /// Echoed in the reply.
        token: u64,
        /// The query.
        command: Command,
    },
    /// Asks the local rsm to append a command to the log.
    Submit {
        /// Identifies this run of the migrator.
        client_id: u64,
        /// The command's serial number, echoed in the reply.
        serial: u64,
        /// No command with a lower serial is pending.
        acked_below: u64,
        /// The command.
        command: Command,
    },
    /// To the migrator of a group on a node.
    Migrator(GroupId, NodeId, Message),
    /// To the shardmaster on a node.
    Master(NodeId, ToMaster),
    /// To the node's log, for the operator.
    Warning(String),
}

/// An incoming shard transfer.
#[derive(Clone, Debug)]
pub(crate) struct Transfer {
    pub(crate) number: u64,
    pub(crate) from: GroupId,
    pub(crate) nodes: Vec<NodeId>,
    /// Selects the node in `nodes` to pull from.
    pub(crate) source: usize,
    /// The start of the next chunk, if there is one.
    pub(crate) next: Option<Cursor>,
    /// The id of the pending pull request.
    pub(crate) pending: Option<u64>,
    /// Whether the transfer is waiting for a retry.
    pub(crate) pausing: bool,
    /// Number of chunks submitted but not yet applied.
    pub(crate) submitted: usize,
    /// Whether the source group served the shard when it made the last chunk.
    pub(crate) is_served: bool,
    /// The shard's size, if known.
    pub(crate) bytes: Option<u64>,
    /// How often the timer has fired since the transfer's last progress.
    pub(crate) quiet: u32,
}

/// A shard that was deferred because its source group had no chunk ready.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deferral {
    /// Number of deferrals.
    pub(crate) times: u32,
    /// The source node to try next, if any node has replied.
    pub(crate) source: Option<usize>,
    /// Whether a request went unanswered. It may still have made the source group give up the
    /// shard.
    pub(crate) was_silent: bool,
}

/// The purpose of a pending rsm request.
#[derive(Clone, Debug)]
pub(crate) enum Purpose {
    /// Reads the local or the agreed view.
    Look,
    /// Reads a chunk for another migrator's pull request.
    Chunk(Pull),
    /// Begins a round that another migrator has requested.
    Round(Pull),
    /// Adopts the next configuration, or a later one.
    Configure,
    /// Stores a chunk. `last` marks the shard's final chunk.
    Receive { shard: ShardId, number: u64, last: bool },
    /// Deletes a shard that another group has received.
    Delete { shard: ShardId, number: u64 },
}

/// Shards, each with the number of the configuration that moves it.
type Shards = Vec<(ShardId, u64)>;

/// A pull request from another migrator.
#[derive(Clone, Debug)]
pub(crate) struct Pull {
    pub(crate) from: Name,
    pub(crate) question: u64,
    pub(crate) shard: ShardId,
    pub(crate) number: u64,
    pub(crate) after: Cursor,
    /// How often the timer has fired while its chunk was read.
    pub(crate) rounds: u32,
}

/// The migrator of one replica.
#[derive(Clone, Debug)]
pub struct Migrator {
    pub(crate) config: Config,
    pub(crate) client_id: u64,
    pub(crate) last: u64,
    /// Pending rsm requests, by token.
    pub(crate) open: BTreeMap<u64, Purpose>,
    pub(crate) leader: Option<NodeId>,
    pub(crate) view: View,
    /// `Some` while a view query is pending; `Some(true)` if another must follow it.
    pub(crate) view_query: Option<bool>,
    /// The next configuration, once it is known.
    pub(crate) next: Option<Arc<Configuration>>,
    /// The configurations before `next` that the group can skip.
    pub(crate) skip: Option<Skip>,
    /// The configuration number whose successor was requested from `master`.
    pub(crate) awaiting: Option<u64>,
    pub(crate) master: usize,
    pub(crate) transfers: BTreeMap<ShardId, Transfer>,
    pub(crate) patience: Patience,
    /// Size of the last transferred shard in bytes, used as an estimate for other shards.
    pub(crate) shard_bytes_estimate: u64,
    /// Shards that were deferred in favour of others.
    pub(crate) deferred: BTreeMap<ShardId, Deferral>,
    /// Requests that wait until lent keys are back and their shard is given up.
    pub(crate) held: BTreeMap<ShardId, Pull>,
    /// The moving shards whose large keys were already logged, with their configuration numbers.
    pub(crate) warned: BTreeSet<(ShardId, u64)>,
    /// Whether the progress timer is set. `marked` is the newest token at its previous expiry.
    pub(crate) watching: bool,
    pub(crate) marked: u64,
    /// Timer rounds without progress.
    pub(crate) quiet: u32,
    /// Selects the node of another group to contact next.
    pub(crate) turn: usize,
    /// The node of each group to pull from first: the last that sent a chunk, or the one after a silent node.
    pub(crate) sources: BTreeMap<GroupId, NodeId>,
    /// Whether the local view may be stale, because a source group had no chunk.
    pub(crate) view_may_be_stale: bool,
}

impl Migrator {
    /// Creates a migrator with empty state. `rng` holds two random numbers.
    pub fn new(config: Config, rng: (u64, u64)) -> Self {
        let own = config.masters.iter().position(|node| *node == config.me);
        Migrator {
            master: own.unwrap_or((rng.0 % config.masters.len().max(1) as u64) as usize),
            client_id: rng.0,
            last: rng.1 >> 1,
            config,
            open: BTreeMap::new(),
            leader: None,
            view: View::default(),
            view_query: None,
            next: None,
            skip: None,
            awaiting: None,
            transfers: BTreeMap::new(),
            patience: Patience::default(),
            shard_bytes_estimate: CHUNK_BYTES.into(),
            deferred: BTreeMap::new(),
            held: BTreeMap::new(),
            warned: BTreeSet::new(),
            watching: false,
            marked: 0,
            quiet: 0,
            turn: 0,
            sources: BTreeMap::new(),
            view_may_be_stale: false,
        }
    }

    /// Queries the replica's view at startup.
    pub fn start(&mut self, out: &mut Out<Self>) {
        self.query_view(out);
    }

    /// Returns the replica's applied state as of the last query.
    pub fn view(&self) -> &View {
        &self.view
    }

    pub(crate) fn token(&mut self, purpose: Purpose) -> u64 {
        self.last += 1;
        self.open.insert(self.last, purpose);
        self.last
    }

    pub(crate) fn peek(&mut self, purpose: Purpose, command: Command, out: &mut Out<Self>) {
        let token = self.token(purpose);
        out.send(Outbound::Peek { token, command });
    }

    pub(crate) fn submit(&mut self, purpose: Purpose, command: Command, out: &mut Out<Self>) {
        let serial = self.token(purpose);
        let acked_below = self.open.first_key_value().map_or(serial, |(first, _)| *first);
        let client_id = self.client_id;
        out.send(Outbound::Submit { client_id, serial, acked_below, command });
        self.watch(out);
    }

    pub(crate) fn query_view(&mut self, out: &mut Out<Self>) {
        match &mut self.view_query {
            Some(again) => *again = true,
            None => {
                self.view_query = Some(false);
                self.peek(Purpose::Look, Command::View, out);
            }
        }
        self.watch(out);
    }

    /// Sets the progress timer for pending work. A group with no moving shards has no such work.
    pub(crate) fn watch(&mut self, out: &mut Out<Self>) {
        // Do not reset a running timer: constant activity would keep it from firing.
        if !std::mem::replace(&mut self.watching, true) {
            out.set_timer(Timer::Again, self.config.retry, self.config.retry * 2);
        }
    }

    fn is_busy(&self) -> bool {
        !self.open.is_empty()
            || !self.view.moving.is_empty()
            || self.next.is_some()
            || self.skip.is_some()
    }

    pub(crate) fn acts(&self) -> bool {
        let first = self.config.nodes.first() == Some(&self.config.me);
        match self.leader {
            Some(leader) if leader == self.config.me => true,
            None if first || self.quiet > 0 => true,
            _ => self.quiet >= IDLE_ROUNDS_MAX,
        }
    }

    pub(crate) fn awaited(&self) -> impl Iterator<Item = (&Moving, &Cursor)> {
        self.view.moving.iter().filter_map(|moving| match &moving.phase {
            Phase::Awaited { cursor, .. } => Some((moving, cursor)),
            _ => None,
        })
    }

    /// Takes the next step based on the local view.
    pub(crate) fn advance(&mut self, out: &mut Out<Self>) {
        // Every replica follows the configurations, so the next leader knows them.
        self.follow_master(out);
        self.release_held(out);
        self.warn_of_large_keys(out);
        if !self.acts() {
            return;
        }
        self.configure(out);
        self.start_transfers(out);
    }

    fn on_answers(&mut self, answers: Answers<Reply>, out: &mut Out<Self>) {
        for (token, answer) in answers {
            let Some(purpose) = self.open.remove(&token) else { continue };
            let reply = match answer {
                Outcome::Done(reply) => Some(reply),
                _ => None,
            };
            // The replica is rejecting requests, possibly because its disk is full. An immediate
            // retry would spin, so leave it to the progress timer, which runs while work is
            // pending.
            if reply.is_none() {
                match purpose {
                    Purpose::Round(pull) | Purpose::Chunk(pull) => {
                        Migrator::answer(&pull, None, out);
                    }
                    // The timer will restart the transfer from the state in the log.
                    Purpose::Receive { shard, .. } => {
                        if let Some(transfer) = self.transfers.get_mut(&shard) {
                            transfer.submitted = transfer.submitted.saturating_sub(1);
                            (transfer.next, transfer.quiet) = (None, u32::MAX);
                        }
                    }
                    Purpose::Look => self.view_query = None,
                    Purpose::Configure | Purpose::Delete { .. } => {}
                }
                continue;
            }
            let done = matches!(reply, Some(Reply::Count(1..)));
            match purpose {
                Purpose::Look => {
                    if let Some(Reply::View(view)) = reply {
                        self.quiet = if view == self.view { self.quiet } else { 0 };
                        self.view = view;
                    }
                    let again = self.view_query.take();
                    self.advance(out);
                    if again == Some(true) {
                        self.query_view(out);
                    }
                }
                Purpose::Configure => self.query_view(out),
                Purpose::Round(pull) => match done {
                    true => self.read_chunk(pull, out),
                    false => self.hold(pull, out),
                },
                Purpose::Chunk(pull) => {
                    let chunk = match reply {
                        Some(Reply::Piece(chunk)) => chunk,
                        _ => None,
                    };
                    Migrator::answer(&pull, chunk, out);
                }
                Purpose::Receive { shard, number, last } => {
                    self.on_receive((shard, number, last), done, out);
                }
                Purpose::Delete { .. } => self.query_view(out),
            }
        }
    }

    /// Retries sources that had no chunk ready, unless other shards are waiting.
    fn on_soon(&mut self, out: &mut Out<Self>) {
        let waiting = self.awaited().count().saturating_sub(self.transfers.len());
        let idle = |t: &Transfer| t.pausing && t.submitted == 0 && t.next == Some(Cursor::Start);
        let idle = self.transfers.iter().filter(|(_, transfer)| idle(transfer));
        let idle: Vec<(ShardId, usize)> =
            idle.map(|(shard, transfer)| (*shard, transfer.source)).collect();
        if self.acts() {
            for (shard, source) in idle.into_iter().take(waiting) {
                self.defer(shard, Some(source));
            }
        }
        for transfer in self.transfers.values_mut() {
            transfer.pausing = false;
        }
        match self.acts() {
            true => self.start_transfers(out),
            false => self.pull_all(out),
        }
    }

    /// Restarts work that has made no progress for a full timer round.
    fn on_again(&mut self, out: &mut Out<Self>) {
        self.watching = false;
        let busy = self.is_busy();
        self.turn = self.turn.wrapping_add(1);
        self.quiet = self.quiet.saturating_add(1);
        self.defer_silent();
        // Assume that a request pending for a full round was lost in an actor crash. Retrying a
        // merely slow request is harmless.
        let old = std::mem::replace(&mut self.marked, self.last);
        let (transfers, has_room) = (&self.transfers, self.open.len() < PULLS_MAX);
        self.open.retain(|token, purpose| match purpose {
            Purpose::Receive { shard, .. } => transfers.contains_key(shard) || *token > old,
            Purpose::Chunk(pull) if has_room => {
                pull.rounds += 1;
                pull.rounds < READ_ROUNDS_MAX
            }
            _ => *token > old,
        });
        if !self.open.values().any(|purpose| matches!(purpose, Purpose::Look)) {
            self.view_query = None;
        }
        let mut pending: BTreeMap<GroupId, (Vec<NodeId>, Shards)> = BTreeMap::new();
        if self.acts() {
            let given =
                self.view.moving.iter().filter(|moving| matches!(moving.phase, Phase::GivenUp(_)));
            for moving in given {
                let ask =
                    pending.entry(moving.other).or_insert_with(|| (moving.nodes.clone(), vec![]));
                ask.1.push((moving.shard, moving.number));
            }
        }
        for (group, (nodes, shards)) in pending {
            if let Some(node) = nodes.get(self.turn % nodes.len().max(1)) {
                out.send(Outbound::Migrator(group, *node, Message::Ask { shards }));
            }
        }
        if busy
            && self.acts()
            && std::mem::take(&mut self.view_may_be_stale)
            && self.view_query.is_none()
        {
            self.view_query = Some(false);
            self.submit(Purpose::Look, Command::View, out);
        } else if busy {
            self.query_view(out);
        }
    }
}

impl Core for Migrator {
    type Inbound = Message;
    type Outbound = Outbound;
    type Timer = Timer;
    type Record = Never;

    fn on_message(&mut self, from: Name, message: Message, out: &mut Out<Self>) {
        match message {
            Message::Stirred(StateChanged { leader }) => {
                self.leader = leader;
                self.query_view(out);
            }
            Message::Peeked(answers) | Message::Answered(answers) => self.on_answers(answers, out),
            Message::MasterStarted => {
                self.awaiting = None;
                self.advance(out);
            }
            Message::Told(configuration) => self.on_told(configuration, out),
            Message::Pull { question, shard, number, after } => {
                self.on_pull(Pull { from, question, shard, number, after, rounds: 0 }, out);
            }
            Message::Pulled { question, piece: chunk, crc } => {
                self.on_pulled(question, chunk, crc, out)
            }
            Message::Ask { shards } => self.on_ask(from, shards, out),
            Message::Received { shards } => self.on_received(from.group, &shards, out),
        }
    }

    fn on_timer(&mut self, timer: Timer, out: &mut Out<Self>) {
        match timer {
            Timer::Again => self.on_again(out),
            Timer::Soon => self.on_soon(out),
            Timer::Poll => self.on_poll(out),
            Timer::Skip => self.on_skip(out),
        }
    }

    /// A follower's migrator would repeat the transfer that the leader's is busy with.
    fn waits_for(&self, timer: &Timer, node: NodeId) -> bool {
        let is_leader = self.leader.is_some_and(|leader| leader.machine() == node);
        *timer == Timer::Again && is_leader && !self.acts()
    }

    fn summary(&self) -> String {
        format!("configuration {}, {} shards in transfer", self.view.number, self.transfers.len())
    }

    fn invariants(&self) {
        assert!(
            self.transfers.len() <= self.config.transfers,
            "MIGRATOR-3: {} shards are carried at one time",
            self.transfers.len()
        );
    }
}
