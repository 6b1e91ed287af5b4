//! The gateway's configuration, supplied by the node.

use std::{collections::BTreeMap, net::TcpListener, rc::Rc, sync::Arc, time::Duration};

use quorate_clerk::Message as ToClerk;
use quorate_kvserver::users::Users;
use quorate_protocol::{GroupId, NodeId};
use quorate_runtime::{Mailbox, Sender};
use quorate_tls::Encryption;

use super::counts::Counts;
use crate::{ConnectionId, Manage, MembershipOutcome, Message, NodeInfo, Redirect, Usage};

/// The gateway's configuration.
pub struct Config {
    /// The bound client listener. It stays bound while the actor restarts.
    pub listen: TcpListener,
    /// The listener for clients that require a sentinel, if any.
    pub listen_sentinel: Option<TcpListener>,
    /// The clerk, which executes operations.
    pub clerk: Mailbox<ToClerk>,
    /// The TLS settings; `None` disables TLS.
    pub encryption: Option<Encryption>,
    /// The node's initial state.
    pub info: NodeInfo,
    /// Whether clients are redirected to the leader.
    pub redirect: Redirect,
    /// All configured groups with their nodes. Empty if the store is not sharded.
    pub groups: BTreeMap<GroupId, Vec<NodeId>>,
    /// Whether the store began unsharded and has been sharded since.
    pub is_divided: bool,
    /// Maximum number of concurrent connections.
    pub clients_max: usize,
    /// How long a client may take for its TLS handshake, and then for its login if it needs one.
    pub login_deadline: Duration,
    /// The wall clock in microseconds since 1970, which may jump. `None` uses the runtime's clock.
    pub clock: Option<fn() -> u64>,
    /// Measures the process's resource usage; `None` if unavailable.
    pub usage: Option<fn() -> Usage>,
    /// Requests a [`crate::ClusterStatus`] and, in a sharded store, the latest configuration. Both
    /// arrive as messages. A restarted gateway has no other way to learn them.
    pub look: Sender<()>,
    /// Saves the users for the next start.
    pub remember_users: Sender<Arc<Users>>,
    /// Sends to another node's gateway, or to all other gateways if the node is `None`.
    pub others: Sender<(Option<NodeId>, Message)>,
    /// Turns the local replicas' change reports ([`Message::Changed`]) on or off.
    pub changes: Sender<bool>,
    /// Receives membership calls, each with its reply sender.
    pub members: Sender<(Manage, Sender<MembershipOutcome>)>,
    /// Keeps connection ids and counters across restarts.
    pub counts: Rc<Counts>,
}

/// A [`Config`] without its ports, which the simulator lacks.
pub struct Wiring {
    /// See [`Config::clerk`].
    pub clerk: Mailbox<ToClerk>,
    /// See [`Config::encryption`].
    pub encryption: Option<Encryption>,
    /// See [`Config::info`].
    pub info: NodeInfo,
    /// See [`Config::redirect`].
    pub redirect: Redirect,
    /// See [`Config::groups`].
    pub groups: BTreeMap<GroupId, Vec<NodeId>>,
    /// See [`Config::is_divided`].
    pub is_divided: bool,
    /// See [`Config::clients_max`].
    pub clients_max: usize,
    /// See [`Config::login_deadline`].
    pub login_deadline: Duration,
    /// See [`Config::clock`].
    pub clock: Option<fn() -> u64>,
    /// See [`Config::usage`].
    pub usage: Option<fn() -> Usage>,
    /// Is called whenever a client has sent something.
    pub on_input: fn(ConnectionId),
    /// The memory that the node may use, or 0 if that is unknown.
    pub memory_bytes: u64,
    /// See [`Config::look`].
    pub look: Sender<()>,
    /// See [`Config::remember_users`].
    pub remember_users: Sender<Arc<Users>>,
    /// See [`Config::others`].
    pub others: Sender<(Option<NodeId>, Message)>,
    /// See [`Config::changes`].
    pub changes: Sender<bool>,
    /// See [`Config::members`].
    pub members: Sender<(Manage, Sender<MembershipOutcome>)>,
    /// See [`Config::counts`].
    pub counts: Rc<Counts>,
}

impl From<&Config> for Wiring {
    fn from(config: &Config) -> Wiring {
        Wiring {
            clerk: config.clerk.clone(),
            encryption: config.encryption.clone(),
            info: config.info.clone(),
            redirect: config.redirect,
            groups: config.groups.clone(),
            is_divided: config.is_divided,
            clients_max: config.clients_max,
            login_deadline: config.login_deadline,
            clock: config.clock,
            usage: config.usage,
            on_input: drop,
            memory_bytes: 0,
            look: config.look.clone(),
            remember_users: config.remember_users.clone(),
            others: config.others.clone(),
            changes: config.changes.clone(),
            members: config.members.clone(),
            counts: config.counts.clone(),
        }
    }
}
