//! Shares one answer among concurrent requests, so that many requests add no load on the nodes.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use quorate_runtime::lock;
use tokio::{sync::OnceCell, time::Instant};

/// How long a cached answer is valid.
const FRESH: Duration = Duration::from_millis(50);

type Entry = Arc<OnceCell<(Instant, Bytes)>>;

#[derive(Default)]
pub(super) struct Cache(Mutex<BTreeMap<String, Entry>>);

impl Cache {
    /// Returns the fresh or pending answer for `key`, or else awaits `answer`.
    pub(super) async fn get(&self, key: String, answer: impl Future<Output = Bytes>) -> Bytes {
        let entry = {
            let mut entries = lock(&self.0);
            entries.retain(|_, entry| match entry.get() {
                Some((at, _)) => at.elapsed() < FRESH,
                None => Arc::strong_count(entry) > 1,
            });
            entries.entry(key).or_default().clone()
        };
        let timed = async || {
            let answer = answer.await;
            (Instant::now(), answer)
        };
        entry.get_or_init(timed).await.1.clone()
    }

    /// Clears the cache. An injected fault makes the answers stale.
    pub(super) fn clear(&self) {
        lock(&self.0).clear();
    }
}
