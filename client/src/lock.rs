//! Locks: a key that exists as long as its holder renews it.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{
    runtime::Handle,
    sync::Notify,
    task::AbortHandle,
    time::{Instant, sleep, sleep_until, timeout_at},
};

use crate::{Client, Result, Value, client::millis, session::unique};

/// Takes the key, and gives its version.
const ACQUIRE: &str = "if not redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then return false end \
                       return redis.call('VERSION', KEYS[1])[1]";
const RENEW: &str = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end \
                     return redis.call('PEXPIRE', KEYS[1], ARGV[2])";

/// How long to wait before a lock is tried again that somebody has.
const AGAIN: Duration = Duration::from_millis(100);

/// A lock that is held. It is renewed until it is released or dropped.
///
/// No lock can stop a process that has stood still from going on after its time. So give [`Lock::token`] to what the
/// lock protects, and let that refuse a lower number than it has seen.
#[must_use = "a lock that is dropped is released"]
pub struct Lock {
    client: Client,
    key: Vec<u8>,
    holder: String,
    token: u64,
    term: Arc<Term>,
    renewal: AbortHandle,
    is_released: bool,
}

/// Until when the lock is held for sure, by the clock that never goes back.
struct Term {
    end: Mutex<Instant>,
    ended: Notify,
}

impl Term {
    fn end(&self) -> Instant {
        *self.end.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Extends the lease unless it has ended, since the caller may have acted on its end.
    fn extend(&self, until: Instant) -> bool {
        let mut end = self.end.lock().unwrap_or_else(PoisonError::into_inner);
        let is_held = *end > Instant::now();
        if is_held {
            *end = until.max(*end);
        }
        is_held
    }

    fn end_now(&self) {
        let mut end = self.end.lock().unwrap_or_else(PoisonError::into_inner);
        *end = Instant::now().min(*end);
        self.ended.notify_waiters();
    }
}

/// How much of a lease can be relied on: the clocks of two machines do not run equally fast.
fn reliable(lease: Duration) -> Duration {
    lease - lease / 100
}

impl Client {
    /// Takes a lock, unless somebody has it. It is held for `lease`, and renewed as long as it is needed; if this
    /// process dies, others wait for so long.
    ///
    /// # Errors
    /// As for every command, see [`crate::Error`].
    pub async fn try_lock(&self, key: impl AsRef<[u8]>, lease: Duration) -> Result<Option<Lock>> {
        let (key, holder) = (key.as_ref().to_vec(), unique());
        let ttl = millis(lease);
        let args = [holder.as_bytes(), ttl.as_bytes()];
        // The key cannot live from an earlier moment on.
        let begun = Instant::now();
        let token = match self.eval(ACQUIRE, &[&key], &args).await? {
            Value::Null => return Ok(None),
            version => version.count()?,
        };
        let term = Term { end: Mutex::new(begun + reliable(lease)), ended: Notify::new() };
        let term = Arc::new(term);
        let renewal = renew(self.clone(), key.clone(), holder.clone(), lease, term.clone());
        let renewal = tokio::spawn(renewal).abort_handle();
        let client = self.clone();
        let lock = Lock { client, key, holder, token, term, renewal, is_released: false };
        // The answer may have come too late.
        Ok(Some(lock).filter(Lock::is_held))
    }

    /// Waits until nobody has the lock, and takes it.
    ///
    /// # Errors
    /// As for every command, see [`crate::Error`].
    pub async fn lock(&self, key: impl AsRef<[u8]>, lease: Duration) -> Result<Lock> {
        let key = key.as_ref();
        loop {
            if let Some(lock) = self.try_lock(key, lease).await? {
                return Ok(lock);
            }
            sleep(AGAIN).await;
        }
    }
}

/// Renews a lock three times within each lease.
async fn renew(client: Client, key: Vec<u8>, holder: String, lease: Duration, term: Arc<Term>) {
    let ttl = millis(lease);
    let args = [holder.as_bytes(), ttl.as_bytes()];
    loop {
        sleep(lease / 3).await;
        let begun = Instant::now();
        let is_held = match timeout_at(term.end(), client.eval(RENEW, &[&key], &args)).await {
            Ok(Ok(Value::Integer(1))) => term.extend(begun + reliable(lease)),
            // Perhaps the next time.
            Ok(Err(_)) => true,
            // The key is gone or somebody else's, or it is too late.
            Ok(Ok(_)) | Err(_) => false,
        };
        if !is_held {
            return term.end_now();
        }
    }
}

impl Lock {
    /// The fencing token. A later holder of the lock has a higher one.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// How long the lock is held for sure, if it is not renewed any more. Zero: somebody else may have it.
    pub fn left(&self) -> Duration {
        self.term.end().saturating_duration_since(Instant::now())
    }

    /// Whether the lock is held for sure.
    pub fn is_held(&self) -> bool {
        !self.left().is_zero()
    }

    /// Waits until somebody else may have the lock, because it could not be renewed.
    pub async fn lost(&self) {
        while self.is_held() {
            let ended = self.term.ended.notified();
            tokio::select! {
                () = ended => {}
                () = sleep_until(self.term.end()) => {}
            }
        }
    }

    /// Lets others have the lock. Tells whether it was still held.
    ///
    /// # Errors
    /// As for every command, see [`crate::Error`]. The lock then ends with its lease.
    pub async fn release(mut self) -> Result<bool> {
        self.renewal.abort();
        self.is_released = true;
        self.client.delete_if_value(&self.key, &self.holder).await
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewal.abort();
        if self.is_released {
            return;
        }
        // Without a runtime it ends with its lease.
        if let Ok(runtime) = Handle::try_current() {
            let (client, key, holder) = (
                self.client.clone(),
                std::mem::take(&mut self.key),
                std::mem::take(&mut self.holder),
            );
            runtime.spawn(async move { client.delete_if_value(key, holder).await });
        }
    }
}
