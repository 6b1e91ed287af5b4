//! What a connection remembers between its requests.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use quorate_kvserver::Database;

use crate::access_log::Refused;
use crate::cmd::{Tracking, Transaction, Watching};
use crate::identity::{Identity, Standing};
use crate::resp::Protocol;
use crate::{GatewayCall, Member, NodeInfo};
use crate::{
    Publication,
    channels::{Kind, Subscriptions},
};

/// Whether requests of a connection are answered (CLIENT REPLY).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replies {
    /// They are.
    #[default]
    On,
    /// None is.
    Off,
    /// The next one is not.
    SkipNext,
    /// The one that is being read is not.
    SkipThis,
}

/// What is told of a connection that has sent no command, or none that there is.
pub(crate) const NO_COMMAND: &str = "NULL";

/// What a connection remembers between its requests.
#[derive(Clone, Debug)]
pub struct Session {
    /// Number of the connection, different for each of a node's.
    pub id: u64,
    /// Address of the client.
    pub peer: String,
    /// Whether the client is on another machine.
    pub(crate) is_elsewhere: bool,
    /// Address that the client has connected to.
    pub local: String,
    /// Its host.
    local_host: String,
    /// Whether it has come by the port for clients that look for a sentinel.
    pub(crate) is_at_sentinel: bool,
    /// The masters that it has asked for since that was looked at, by their names.
    pub(crate) masters: Vec<Bytes>,
    /// When it began, in microseconds since 1970.
    pub since_us: u64,
    /// Which form of the protocol it speaks.
    pub protocol: Protocol,
    /// Whether its requests are answered.
    pub replies: Replies,
    /// The database that it has selected.
    pub database: Database,
    /// What it was before EXEC, whose outcome is not known.
    pub(crate) before_exec: Option<Box<(Database, Protocol, Identity)>>,
    /// The time of day of its last command, in microseconds since 1970.
    pub(crate) asked_us: u64,
    /// Its last command, and when it came, in microseconds since 1970.
    pub(crate) last_command: &'static str,
    pub(crate) last_us: u64,
    /// What EXEC has asked of the gateway, which does it once EXEC has taken effect.
    pub(crate) own_calls: Vec<GatewayCall>,
    /// What has come since MULTI.
    pub transaction: Option<Transaction>,
    /// The keys that it watches.
    pub watched: Watching,
    /// Whether it wants its reads answered by replicas too (READONLY).
    pub reads_replicas: bool,
    /// The name it has given itself; may be empty.
    pub name: Bytes,
    /// The client library and its version, as far as told.
    pub lib_name: Bytes,
    /// See [`Session::lib_name`].
    pub lib_version: Bytes,
    /// Its user.
    pub(crate) identity: Identity,
    /// What it listens to.
    pub(crate) subscriptions: Subscriptions,
    /// How what it caches is kept right.
    pub(crate) tracking: Option<Tracking>,
    /// Whether it is shown what others ask, and what it has asked since that was looked at.
    pub(crate) monitors: bool,
    pub(crate) seen: Vec<String>,
    /// What it has published since that was looked at.
    pub(crate) published: Vec<Publication>,
    /// Which scripts it has loaded since that was looked at.
    pub(crate) scripts: Vec<Bytes>,
    /// The request that is read has asked the store for the users already; whether it has answered.
    pub(crate) asked_users: Option<bool>,
    /// What was refused to it since that was looked at.
    pub(crate) refused: Vec<Refused>,
}

impl Session {
    /// A connection that has just begun.
    pub fn new(id: u64, peer: String, local: String, since_us: u64) -> Session {
        let ip = |text: &str| text.parse().map(|at: SocketAddr| at.ip().to_canonical()).ok();
        Session {
            id,
            is_elsewhere: ip(&peer).is_some_and(|ip| !ip.is_loopback()),
            local_host: ip(&local).map_or_else(String::new, |ip| ip.to_string()),
            peer,
            local,
            is_at_sentinel: false,
            masters: vec![],
            since_us,
            protocol: Protocol::default(),
            replies: Replies::default(),
            database: Database::FIRST,
            before_exec: None,
            own_calls: vec![],
            asked_us: 0,
            last_command: NO_COMMAND,
            last_us: since_us,
            transaction: None,
            watched: Watching::default(),
            reads_replicas: false,
            name: Bytes::new(),
            lib_name: Bytes::new(),
            lib_version: Bytes::new(),
            identity: Identity::default(),
            subscriptions: Subscriptions::default(),
            tracking: None,
            monitors: false,
            seen: vec![],
            published: vec![],
            scripts: vec![],
            asked_users: None,
            refused: vec![],
        }
    }

    /// Whether protected mode refuses it: it comes from another machine, and anybody may do anything.
    pub(crate) fn is_denied(&self, node: &NodeInfo) -> bool {
        node.is_protected && self.is_elsewhere && self.identity.is_anybody(&node.users)
    }

    /// Whether it may stay connected: its user is there, and may hear what it listens to.
    pub(crate) fn may_stay(&mut self, node: &NodeInfo) -> bool {
        match self.identity.standing(node) {
            Standing::Unknown => true,
            Standing::Known(user) => self.subscriptions.are_allowed_to(user),
            Standing::Removed => false,
        }
    }

    /// Whether it may do nothing before it has logged in.
    pub(crate) fn is_stranger(&self, node: &NodeInfo) -> bool {
        // Before that is known, nobody is.
        !node.awaits_users && (self.identity.is_unknown(&node.users) || self.is_denied(node))
    }

    /// The host by which the client reaches a node. To a client on another machine a loopback address means that machine:
    /// it is told the address that it has reached here.
    pub(crate) fn host_of<'a>(&'a self, member: &'a Member) -> &'a str {
        let is_loopback = || match member.host.parse::<IpAddr>() {
            Ok(ip) => ip.to_canonical().is_loopback(),
            Err(_) => member.host.eq_ignore_ascii_case("localhost"),
        };
        match member.host.is_empty() || self.is_elsewhere && is_loopback() {
            true => &self.local_host,
            false => &member.host,
        }
    }

    /// What a node is for this client, in Redis' words.
    pub(crate) fn mode(&self, node: &NodeInfo) -> &'static str {
        if self.is_at_sentinel { "sentinel" } else { node.mode() }
    }

    /// RESET: as it began, but for the library, which is still the same.
    pub(crate) fn reset(&mut self) {
        self.protocol = Protocol::default();
        self.replies = Replies::default();
        self.database = Database::FIRST;
        (self.transaction, self.watched) = (None, Watching::default());
        self.reads_replicas = false;
        self.name = Bytes::new();
        self.identity = Identity::default();
        self.subscriptions.clear();
        (self.tracking, self.monitors) = (None, false);
    }

    /// The line of CLIENT INFO. What this node does not measure is 0.
    pub(crate) fn describe(&self, node: &NodeInfo) -> String {
        let seconds = |since_us| node.now_us.saturating_sub(since_us) / 1_000_000;
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let listens = |kind| self.subscriptions.of(kind).len();
        format!(
            "id={} addr={} laddr={} fd=0 name={} age={} idle={} flags={} db={} sub={} psub={} ssub={} \
             multi={} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 \
             tot-mem=0 events=r cmd={} user={} redir={} resp={} lib-name={} \
             lib-ver={}\n",
            self.id,
            self.peer,
            self.local,
            text(&self.name),
            seconds(self.since_us),
            seconds(self.last_us),
            match &self.transaction {
                Some(_) => 'x',
                None if self.monitors => 'O',
                None if !self.subscriptions.is_empty() => 'P',
                None if self.reads_replicas => 'r',
                None if self.tracking.is_some() => 't',
                None => 'N',
            },
            self.database.number(),
            listens(Kind::Channel),
            listens(Kind::Pattern),
            listens(Kind::Shard),
            self.transaction.as_ref().map_or(-1, Transaction::len),
            self.last_command,
            text(&self.identity.name()),
            self.tracking.as_ref().map_or(-1, |tracking| tracking.redirect.unwrap_or(0) as i64),
            self.protocol.number(),
            text(&self.lib_name),
            text(&self.lib_version),
        )
    }
}
