//! The bounded memory of the checkers.

use std::collections::BTreeMap;

/// The number of recent slots, entries, rounds and terms that the checkers keep.
const WINDOW: usize = 4096;

/// A bounded map that evicts its lowest keys.
pub(super) struct Window<K, V>(pub(super) BTreeMap<K, V>);

impl<K, V> Default for Window<K, V> {
    fn default() -> Self {
        Window(BTreeMap::new())
    }
}

impl<K: Ord + Copy, V> Window<K, V> {
    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key)
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        self.0.insert(key, value);
        self.trim();
    }

    /// Whether a key is so low that it would be evicted immediately.
    pub(super) fn is_beyond(&self, key: &K) -> bool {
        self.0.len() >= WINDOW && self.0.first_key_value().is_some_and(|(first, _)| key < first)
    }

    pub(super) fn or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        self.trim();
        self.0.entry(key).or_default()
    }

    fn trim(&mut self) {
        while self.0.len() > WINDOW {
            self.0.pop_first();
        }
    }
}
