//! A value with one owner, which publishes snapshots of it to any thread.
//!
//! Readers never wait for a change, because tokio wakes waiting readers in random order.

use std::sync::Arc;

use tokio::sync::watch;

/// The write handle of a value. It cannot be cloned, so the value has one owner.
#[derive(Default)]
pub(crate) struct Publisher<T>(watch::Sender<Arc<T>>);

/// A read handle for the latest snapshot of a value. It stays valid after the owner is dropped.
pub(crate) struct Published<T>(watch::Receiver<Arc<T>>);

impl<T> Publisher<T> {
    pub(crate) fn new(value: T) -> Self {
        Publisher(watch::Sender::new(Arc::new(value)))
    }

    pub(crate) fn reader(&self) -> Published<T> {
        Published(self.0.subscribe())
    }

    pub(crate) fn get(&self) -> Arc<T> {
        self.0.borrow().clone()
    }

    pub(crate) fn set(&self, value: T) {
        self.0.send_replace(Arc::new(value));
    }
}

impl<T: Clone> Publisher<T> {
    /// Publishes a changed copy. `change` must not read the value through another handle.
    pub(crate) fn update(&self, change: impl FnOnce(&mut T)) {
        self.0.send_modify(|value| change(Arc::make_mut(value)));
    }
}

impl<T> Published<T> {
    pub(crate) fn get(&self) -> Arc<T> {
        self.0.borrow().clone()
    }
}

impl<T> Clone for Published<T> {
    fn clone(&self) -> Self {
        Published(self.0.clone())
    }
}

/// A value without an owner, which never changes.
impl<T: Default> Default for Published<T> {
    fn default() -> Self {
        Publisher::default().reader()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_snapshots_are_immutable_and_outlive_the_publisher() {
        let owner = Publisher::new(vec![1]);
        let reader = owner.reader();
        let before = reader.get();
        owner.update(|numbers| numbers.push(2));
        drop(owner);
        assert_eq!((&before[..], &reader.get()[..]), (&[1][..], &[1, 2][..]));
    }
}
