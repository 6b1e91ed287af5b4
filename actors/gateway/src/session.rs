//! Connection state that persists between requests.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use quorate_kvserver::{Database, users::User};

use crate::access_log::Denial;
use crate::cmd::transaction_state::{Transaction, WatchList};
use crate::cmd::{gateway_call::Tracking, traits_of};
use crate::identity::{AuthStatus, Identity};
use crate::resp::Protocol;
use crate::{GatewayCall, Member, NodeInfo};
use crate::{
    Publication,
    channels::{Kind, Subscriptions},
};

/// Whether requests of a connection are answered (CLIENT REPLY).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replies {
    /// Send all replies.
    #[default]
    On,
    /// Suppress all replies.
    Off,
    /// Suppress the reply to the next request.
    SkipNext,
    /// Suppress the reply to the current request.
    SkipThis,
}

/// The command name reported when a connection has sent no command or an unknown one.
pub(crate) const NO_COMMAND: &str = "NULL";

/// Connection state that persists between requests.
#[derive(Clone, Debug)]
pub struct Session {
    /// The connection id, unique within the node.
    pub id: u64,
    /// Address of the client.
    pub peer: String,
    /// Whether the client is on another machine.
    pub(crate) is_remote: bool,
    /// Address that the client has connected to.
    pub local: String,
    /// The host part of `local`.
    local_host: String,
    /// Whether the client connected to the sentinel port.
    pub(crate) is_at_sentinel: bool,
    /// Whether the node has TLS, and the client does not use it.
    pub(crate) skips_tls: bool,
    /// The time of connecting, in microseconds since 1970.
    pub since_us: u64,
    /// The RESP version.
    pub protocol: Protocol,
    /// Whether its requests are answered.
    pub replies: Replies,
    /// The database that it has selected.
    pub database: Database,
    /// The state to restore if the pending EXEC fails.
    pub(crate) before_exec: Option<Box<(Database, Protocol, Identity, Subscriptions)>>,
    /// The time of day of its last command, in microseconds since 1970.
    pub(crate) asked_us: u64,
    /// Its last command, and when it came, in microseconds since 1970.
    pub(crate) last_command: &'static str,
    pub(crate) last_us: u64,
    /// The commands queued since MULTI.
    pub transaction: Option<Transaction>,
    /// The keys that it watches.
    pub watched: WatchList,
    /// Whether the client accepts reads from replicas (READONLY).
    pub reads_replicas: bool,
    /// Whether its commands keep their order across shards (QUORATE.ORDER).
    pub(crate) is_ordered: bool,
    /// The client has sent CLIENT CAPA redirect.
    pub(crate) takes_redirects: bool,
    /// Whether a request before the current one has no outcome yet.
    pub(crate) has_outstanding: bool,
    /// The name it has given itself; may be empty.
    pub name: Bytes,
    /// The client library and its version, if the client reported them.
    pub lib_name: Bytes,
    /// See [`Session::lib_name`].
    pub lib_version: Bytes,
    /// Its user.
    pub(crate) identity: Identity,
    /// Its subscriptions.
    pub(crate) subscriptions: Subscriptions,
    /// Its CLIENT TRACKING options.
    pub(crate) tracking: Option<Tracking>,
    /// Whether the connection is in MONITOR mode.
    pub(crate) monitors: bool,
    /// Set once the current request has queried the users: whether the store replied.
    pub(crate) asked_users: Option<bool>,
    /// Whether all input had arrived before the last query for the users, so that its answer is recent enough for all of it.
    pub(crate) knows_users: bool,
    pub(crate) outbox: Outbox,
}

/// Side effects of a connection's commands, which the gateway collects.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox {
    pub(crate) published: Vec<Publication>,
    /// The connection's requests, for clients in MONITOR mode.
    pub(crate) monitor_lines: Vec<String>,
    /// The scripts that the connection has loaded.
    pub(crate) scripts: Vec<Bytes>,
    /// Whether it has flushed the scripts, before it loaded those.
    pub(crate) flushes_scripts: bool,
    /// The master names that the connection has asked for.
    pub(crate) masters: Vec<Bytes>,
    /// Gateway calls from a transaction. They run once EXEC has taken effect.
    pub(crate) own_calls: Vec<GatewayCall>,
    /// Denials for ACL LOG.
    pub(crate) refused: Vec<Denial>,
}

impl Outbox {
    /// Whether the outbox holds anything besides denials for ACL LOG.
    pub(crate) fn has_effects(&self) -> bool {
        !(self.published.is_empty()
            && self.monitor_lines.is_empty()
            && self.scripts.is_empty()
            && !self.flushes_scripts
            && self.masters.is_empty()
            && self.own_calls.is_empty())
    }
}

fn may_monitor(user: &User) -> bool {
    traits_of(&["MONITOR"]).is_some_and(|it| user.may_read_all(it))
}

impl Session {
    /// Creates the session of a new connection.
    pub fn new(id: u64, peer: String, local: String, since_us: u64) -> Session {
        let ip = |text: &str| text.parse().map(|at: SocketAddr| at.ip().to_canonical()).ok();
        Session {
            id,
            is_remote: ip(&peer).is_some_and(|ip| !ip.is_loopback()),
            local_host: ip(&local).map_or_else(String::new, |ip| ip.to_string()),
            peer,
            local,
            is_at_sentinel: false,
            skips_tls: false,
            since_us,
            protocol: Protocol::default(),
            replies: Replies::default(),
            database: Database::FIRST,
            before_exec: None,
            asked_us: 0,
            last_command: NO_COMMAND,
            last_us: since_us,
            transaction: None,
            watched: WatchList::default(),
            reads_replicas: false,
            is_ordered: true,
            takes_redirects: false,
            has_outstanding: false,
            name: Bytes::new(),
            lib_name: Bytes::new(),
            lib_version: Bytes::new(),
            identity: Identity::default(),
            subscriptions: Subscriptions::default(),
            tracking: None,
            monitors: false,
            asked_users: None,
            knows_users: false,
            outbox: Outbox::default(),
        }
    }

    /// Whether protected mode refuses the client. It does if the client is remote and is the
    /// default user, and that user needs no password.
    pub(crate) fn is_denied(&self, node: &NodeInfo) -> bool {
        node.access.is_protected()
            && self.is_remote
            && self.identity.is_anonymous(node.access.users())
    }

    /// Whether the client may stay connected: its user exists and is permitted its subscriptions, and MONITOR if it runs that.
    pub(crate) fn may_stay(&mut self, node: &NodeInfo) -> bool {
        match self.identity.auth_status(node) {
            AuthStatus::Unknown => true,
            AuthStatus::Authenticated(user) => {
                self.subscriptions.are_allowed_to(user) && (!self.monitors || may_monitor(user))
            }
            AuthStatus::Removed => false,
        }
    }

    /// Authenticates the connection, which ends a MONITOR that the user may not run. Returns `false` if the credentials are wrong.
    pub(crate) fn log_in(&mut self, name: &[u8], password: &[u8], node: &NodeInfo) -> bool {
        let is_known = self.identity.log_in(name, password, node);
        self.monitors &=
            !is_known || node.access.users().get(name).is_some_and(|user| may_monitor(user));
        is_known
    }

    /// Whether the client must authenticate before it can do anything.
    pub(crate) fn needs_login(&self, node: &NodeInfo) -> bool {
        // No client counts as unauthenticated until the users are loaded.
        !node.access.awaits_users()
            && (self.identity.is_unknown(node.access.users()) || self.is_denied(node))
    }

    /// The host at which the client can reach `member`. A loopback address would point a remote
    /// client at its own machine, so it gets the address that it connected to.
    pub(crate) fn host_of<'a>(&'a self, member: &'a Member) -> &'a str {
        let is_loopback = || match member.host.parse::<IpAddr>() {
            Ok(ip) => ip.to_canonical().is_loopback(),
            Err(_) => member.host.eq_ignore_ascii_case("localhost"),
        };
        match member.host.is_empty() || self.is_remote && is_loopback() {
            true => &self.local_host,
            false => &member.host,
        }
    }

    /// The Redis server mode reported to this client.
    pub(crate) fn mode(&self, node: &NodeInfo) -> &'static str {
        if self.is_at_sentinel { "sentinel" } else { node.mode() }
    }

    /// Whether CLUSTER is refused, as by a standalone Redis. Quorate's own commands still need it to find the nodes.
    pub(crate) fn sees_standalone(&self, node: &NodeInfo) -> bool {
        node.access.users().hides_cluster() && !node.redirects() && self.lib_name != "quorate"
    }

    /// RESET: restores the initial state, except for the library name and version.
    pub(crate) fn reset(&mut self) {
        self.protocol = Protocol::default();
        self.replies = Replies::default();
        self.database = Database::FIRST;
        (self.transaction, self.watched) = (None, WatchList::default());
        self.reads_replicas = false;
        self.is_ordered = true;
        self.name = Bytes::new();
        self.identity = Identity::default();
        self.subscriptions.clear();
        (self.tracking, self.monitors) = (None, false);
    }

    /// The letter that CLIENT LIST shows as `flags`.
    pub(crate) fn flag(&self) -> char {
        match &self.transaction {
            Some(_) => 'x',
            None if self.monitors => 'O',
            None if !self.subscriptions.is_empty() => 'P',
            None if self.reads_replicas => 'r',
            None if self.tracking.is_some() => 't',
            None => 'N',
        }
    }

    /// The line of CLIENT INFO. Unmeasured fields are 0.
    pub fn describe(&self, node: &NodeInfo) -> String {
        let seconds = |since_us| node.now_us.saturating_sub(since_us) / 1_000_000;
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let listens = |kind| self.subscriptions.len(kind);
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
            self.flag(),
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
