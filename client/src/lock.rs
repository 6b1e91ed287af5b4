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

/// Sets the key if absent, and returns its version.
const ACQUIRE: &str = "if not redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then return false end \
                       return redis.call('VERSION', KEYS[1])[1]";
const RENEW: &str = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end \
                     return redis.call('PEXPIRE', KEYS[1], ARGV[2])";

/// The retry interval while another client holds the lock.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A held lock. It is renewed until it is released or dropped.
///
/// A paused process can resume after its lease has expired, and no lock prevents that. Pass
/// [`Lock::token`] to the protected resource, which should reject any token lower than the highest
/// it has seen.
#[must_use = "a lock that is dropped is released"]
pub struct Lock {
    client: Client,
    key: Vec<u8>,
    holder: String,
    token: u64,
    term: Arc<Lease>,
    renewal: AbortHandle,
    is_released: bool,
}

/// The guaranteed end of the lease, on the monotonic clock.
struct Lease {
    end: Mutex<Instant>,
    ended: Notify,
}

impl Lease {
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

/// Shortens a lease to allow for clock drift between machines.
fn reliable(lease: Duration) -> Duration {
    lease - lease / 100
}

impl Client {
    /// Acquires a lock if it is free. The lease is renewed automatically. If this process dies,
    /// other clients wait up to `lease`.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub async fn try_lock(&self, key: impl AsRef<[u8]>, lease: Duration) -> Result<Option<Lock>> {
        let (key, holder) = (key.as_ref().to_vec(), unique());
        let ttl = millis(lease);
        let args = [holder.as_bytes(), ttl.as_bytes()];
        // The key's time to live cannot start before this instant.
        let begun = Instant::now();
        let token = match self.eval(ACQUIRE, &[&key], &args).await? {
            Value::Null => return Ok(None),
            version => version.count()?,
        };
        let term = Lease { end: Mutex::new(begun + reliable(lease)), ended: Notify::new() };
        let term = Arc::new(term);
        let renewal = renew(self.clone(), key.clone(), holder.clone(), lease, term.clone());
        let renewal = tokio::spawn(renewal).abort_handle();
        let client = self.clone();
        let lock = Lock { client, key, holder, token, term, renewal, is_released: false };
        // The lease may have expired before the reply arrived.
        Ok(Some(lock).filter(Lock::is_held))
    }

    /// Waits until the lock is free, and acquires it.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub async fn lock(&self, key: impl AsRef<[u8]>, lease: Duration) -> Result<Lock> {
        let key = key.as_ref();
        loop {
            if let Some(lock) = self.try_lock(key, lease).await? {
                return Ok(lock);
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Renews a lock three times within each lease.
async fn renew(client: Client, key: Vec<u8>, holder: String, lease: Duration, term: Arc<Lease>) {
    let ttl = millis(lease);
    let args = [holder.as_bytes(), ttl.as_bytes()];
    loop {
        sleep(lease / 3).await;
        let begun = Instant::now();
        let is_held = match timeout_at(term.end(), client.eval(RENEW, &[&key], &args)).await {
            Ok(Ok(Value::Integer(1))) => term.extend(begun + reliable(lease)),
            // The next renewal may succeed.
            Ok(Err(_)) => true,
            // The key is gone, another client holds it, or the lease has expired.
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

    /// Returns how long the lock is guaranteed without another renewal. Zero means that another
    /// client may hold it.
    pub fn left(&self) -> Duration {
        self.term.end().saturating_duration_since(Instant::now())
    }

    /// Returns whether the lock is guaranteed to be held.
    pub fn is_held(&self) -> bool {
        !self.left().is_zero()
    }

    /// Waits until renewal has failed and another client may hold the lock.
    pub async fn lost(&self) {
        while self.is_held() {
            let ended = self.term.ended.notified();
            tokio::select! {
                () = ended => {}
                () = sleep_until(self.term.end()) => {}
            }
        }
    }

    /// Releases the lock. Returns whether it was still held.
    ///
    /// # Errors
    /// See [`crate::Error`]. After an error, the lock expires with its lease.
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
        // Without a runtime, the lock expires with its lease.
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
