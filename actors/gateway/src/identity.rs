//! The user of a connection, and its rights.

use std::sync::Arc;

use bytes::Bytes;
use quorate_kvserver::users::{DEFAULT, User, Users};

use crate::{NodeInfo, UsersCopy, channels, cmd::token};

/// The login state of a connection.
#[derive(Clone, Debug, Default)]
enum Login {
    /// The client has sent no request yet.
    #[default]
    New,
    /// The client is unauthenticated.
    Unknown,
    Authenticated(Bytes, Arc<User>),
    /// The user was removed.
    Removed,
}

/// A connection's user, among the current users.
#[derive(Clone, Debug, Default)]
pub(crate) struct Identity {
    login: Login,
    /// The users from which the login state was derived.
    users: Option<Arc<Users>>,
    /// The client logged in against a copy of the users that may be stale.
    is_uncertain: bool,
}

/// A client's authentication status.
pub(crate) enum AuthStatus<'a> {
    /// The client has to log in first.
    Unknown,
    /// The client has this user's rules.
    Authenticated(&'a Arc<User>),
    /// There is no such user any more.
    Removed,
}

impl Identity {
    /// Updates to the current users. As in Redis, a connection stays logged in when its password
    /// changes.
    fn follow(&mut self, users: &Arc<Users>) {
        if self.users.as_ref().is_some_and(|known| Arc::ptr_eq(known, users)) {
            return;
        }
        self.users = Some(users.clone());
        let open = || users.get(DEFAULT).filter(|user| user.is_open());
        self.login = match std::mem::take(&mut self.login) {
            Login::New | Login::Unknown => open().map_or(Login::Unknown, |user| {
                Login::Authenticated(Bytes::from_static(DEFAULT), user.clone())
            }),
            Login::Authenticated(name, user) => match users.get(&name) {
                Some(now) if self.is_uncertain && *now != user => Login::Unknown,
                Some(user) => Login::Authenticated(name, user.clone()),
                None => Login::Removed,
            },
            Login::Removed => Login::Removed,
        };
    }

    /// Returns the status under the node's current copy of the users.
    pub(crate) fn auth_status(&mut self, node: &NodeInfo) -> AuthStatus<'_> {
        self.follow(node.access.users());
        self.is_uncertain &= node.access.users_copy() != UsersCopy::Fresh;
        match &self.login {
            Login::New | Login::Unknown => AuthStatus::Unknown,
            Login::Authenticated(_, user) => AuthStatus::Authenticated(user),
            Login::Removed => AuthStatus::Removed,
        }
    }

    /// Authenticates the connection. Returns `false` if the credentials are wrong.
    pub(crate) fn log_in(&mut self, name: &[u8], password: &[u8], node: &NodeInfo) -> bool {
        let user = node.access.users().get(name).filter(|user| user.knows(password));
        let has_expired = token::expiry(name).is_some_and(|at| at <= node.clock_us / 1_000_000);
        let Some(user) = user.filter(|_| !has_expired) else { return false };
        self.users = Some(node.access.users().clone());
        self.is_uncertain = node.access.users_copy() != UsersCopy::Fresh;
        self.login = Login::Authenticated(Bytes::copy_from_slice(name), user.clone());
        true
    }

    /// Whether the connection has yet to log in, given these users.
    pub(crate) fn is_unknown(&self, users: &Users) -> bool {
        let is_open = || users.get(DEFAULT).is_some_and(|user| user.is_open());
        matches!(self.login, Login::New | Login::Unknown) && !is_open()
    }

    /// Whether the client is the default user and that user needs no password.
    pub(crate) fn is_anonymous(&self, users: &Users) -> bool {
        let is_open = || users.get(DEFAULT).is_some_and(|user| user.is_open());
        let is_default = match &self.login {
            Login::New | Login::Unknown => true,
            Login::Authenticated(name, _) => name == DEFAULT,
            Login::Removed => false,
        };
        is_default && is_open()
    }

    /// The name of the user.
    pub(crate) fn name(&self) -> Bytes {
        match &self.login {
            Login::Authenticated(name, _) => name.clone(),
            _ => Bytes::from_static(DEFAULT),
        }
    }

    /// Whether the user may learn that a key exists.
    pub(crate) fn may_know(&self, key: &[u8]) -> bool {
        matches!(&self.login, Login::Authenticated(_, user) if user.may_know(key))
    }

    /// Whether the user may learn a channel's name, which may hold that of a key.
    pub(crate) fn may_know_channel(&self, name: &[u8]) -> bool {
        matches!(&self.login, Login::Authenticated(_, user) if user.may_use_channel(name, false))
            && channels::key_of(name).is_none_or(|key| self.may_know(key))
    }

    /// The user's name, if its rights are limited.
    pub(crate) fn limited(&self) -> Bytes {
        match &self.login {
            Login::Authenticated(name, user) if !user.is_free() => name.clone(),
            _ => Bytes::new(),
        }
    }
}
