//! The node's copy of the users, and how far it can be trusted.

use std::sync::Arc;

use quorate_kvserver::users::Users;

/// Maximum failed logins per polling interval (one second). Each one queries the store.
const FAILED_MAX: u64 = 20;

/// The freshness of the node's copy of the users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UsersCopy {
    /// The copy includes every acknowledged change.
    #[default]
    Fresh,
    /// The copy has expired. The store is queried before a request is executed.
    Old,
    /// The store did not answer the query.
    Lost,
}

/// The state that logins and permission checks depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessControl {
    /// Protected mode: remote clients are refused while the default user needs no password.
    is_protected: bool,
    /// The users, and what each may do.
    users: Arc<Users>,
    /// The users are not known yet, so no request is read.
    awaits_users: bool,
    /// The freshness of `users`.
    users_copy: UsersCopy,
    /// Logins that failed in this polling interval.
    failed_logins: u64,
}

impl AccessControl {
    /// Starts with the users that the node saved last.
    pub fn new(users: Arc<Users>, is_protected: bool) -> AccessControl {
        AccessControl { users, is_protected, ..AccessControl::default() }
    }

    /// Adopts the store's users. Returns whether they have changed.
    pub fn adopt(&mut self, users: Users) -> bool {
        let has_changed = users != *self.users;
        if has_changed {
            self.users = Arc::new(users);
        }
        has_changed
    }

    /// Holds all requests until the first query for the users ends.
    pub(crate) fn begin_waiting(&mut self) {
        self.awaits_users = true;
    }

    /// Lets requests through. Returns whether they were held.
    pub(crate) fn end_waiting(&mut self) -> bool {
        std::mem::take(&mut self.awaits_users)
    }

    /// Records whether the copy is still valid.
    pub(crate) fn judge(&mut self, is_fresh: bool) {
        self.users_copy = match self.users_copy {
            _ if is_fresh => UsersCopy::Fresh,
            UsersCopy::Fresh => UsersCopy::Old,
            other => other,
        };
    }

    pub(crate) fn on_store_lost(&mut self) {
        self.users_copy = UsersCopy::Lost;
    }

    pub(crate) fn on_peer_up(&mut self) {
        if self.users_copy == UsersCopy::Lost {
            // The store may be reachable through this peer.
            self.users_copy = UsersCopy::Old;
        }
    }

    /// Counts a login that failed against the local copy.
    pub(crate) fn count_failed_login(&mut self) {
        self.failed_logins += 1;
    }

    pub(crate) fn forget_failed_logins(&mut self) {
        self.failed_logins = 0;
    }

    /// Whether too many logins have failed lately.
    pub(crate) fn refuses_logins(&self) -> bool {
        self.failed_logins >= FAILED_MAX
    }

    pub(crate) fn users(&self) -> &Arc<Users> {
        &self.users
    }

    pub(crate) fn users_copy(&self) -> UsersCopy {
        self.users_copy
    }

    pub(crate) fn awaits_users(&self) -> bool {
        self.awaits_users
    }

    pub(crate) fn is_protected(&self) -> bool {
        self.is_protected
    }
}
