//! Command ids, which let nodes deduplicate retries.
//!
//! A session has one command in flight, so each concurrent command needs its own session. See
//! `QUORATE.ONCE` in docs/use/redis.md.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{Mutex, PoisonError},
};

use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum number of writes in flight per client. Further writes wait.
const SESSIONS_MAX: usize = 256;

/// Returns a random number. The standard library seeds each `RandomState` randomly.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one("quorate")
}

/// Returns a random, unique string.
pub(crate) fn unique() -> String {
    format!("{:016x}{:016x}", random(), random())
}

/// The sessions of a client.
pub(crate) struct Sessions {
    free: Mutex<Vec<Session>>,
    permits: Semaphore,
}

struct Session {
    name: String,
    serial: u64,
}

/// The id of one command. Dropping it returns the session to the pool.
pub(crate) struct Name<'a> {
    session: Option<Session>,
    free: &'a Mutex<Vec<Session>>,
    _permit: SemaphorePermit<'a>,
}

impl Sessions {
    pub(crate) fn new() -> Sessions {
        Sessions { free: Mutex::default(), permits: Semaphore::new(SESSIONS_MAX) }
    }

    /// Allocates an id for a command.
    pub(crate) async fn name(&self) -> Name<'_> {
        let permit = self.permits.acquire().await.expect("nobody closes it");
        let free = self.free.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let Session { name, serial } =
            free.unwrap_or_else(|| Session { name: unique(), serial: 0 });
        let session = Some(Session { name, serial: serial + 1 });
        Name { session, free: &self.free, _permit: permit }
    }
}

impl Name<'_> {
    /// Returns the `QUORATE.ONCE` prefix for the command.
    pub(crate) fn words(&self) -> [String; 3] {
        let Session { name, serial } =
            self.session.as_ref().expect("the session exists until the drop");
        ["QUORATE.ONCE".into(), name.clone(), serial.to_string()]
    }
}

impl Drop for Name<'_> {
    fn drop(&mut self) {
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        free.extend(self.session.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn session_runs_one_command_at_a_time_and_never_reuses_a_serial() {
        let sessions = Sessions::new();
        let (first, second) = (sessions.name().await, sessions.name().await);
        assert_ne!(first.words()[1], second.words()[1]);
        let mut names = std::collections::BTreeSet::from([first.words(), second.words()]);
        drop((first, second));
        for _ in 0..10 {
            assert!(names.insert(sessions.name().await.words()));
        }
        assert_eq!(sessions.free.lock().unwrap().len(), 2);
    }
}
