//! Side effects that reach beyond a connection. The gateway collects them after advancing it.

use bytes::Bytes;

use super::{Connection, Read, Seq};
use crate::{
    GatewayCall, Publication, access_log::Denial, channels::Subject, command_stats::Completion,
    slow_log::SlowCommand,
};

impl Connection {
    /// Whether the requests had effects other than store operations. Most have none.
    pub(crate) fn has_side_effects(&self) -> bool {
        let session = &self.session;
        self.wants_users
            || session.monitors
            || session.subscriptions.has_changes()
            || !self.reads.is_empty()
            || session.outbox.has_effects()
    }

    /// Whether there may be a request to read.
    pub(crate) fn has_requests(&self) -> bool {
        self.decoder.buffered() > 0 || self.again.is_some() || !self.ahead.is_empty()
    }

    /// Drains the commands completed since the last call.
    pub(crate) fn drain_answered(&mut self) -> impl Iterator<Item = Completion> {
        self.answered.drain(..)
    }

    /// Takes the slow commands.
    pub(crate) fn take_slow(&mut self) -> Vec<SlowCommand> {
        std::mem::take(&mut self.slow)
    }

    /// Takes the denials for ACL LOG.
    pub(crate) fn take_refused(&mut self) -> Vec<Denial> {
        std::mem::take(&mut self.session.outbox.refused)
    }

    /// Takes the subscription changes and published messages since the last call.
    pub(crate) fn take_messages(&mut self) -> (Vec<(Subject, bool)>, Vec<Publication>) {
        let published = std::mem::take(&mut self.session.outbox.published);
        // A transaction that fails leaves the subscriptions as they were.
        match self.session.before_exec.as_deref_mut() {
            Some((.., before)) if !self.ending => {
                let changes = before.take_changes();
                self.session.subscriptions.skip_changes(changes.len());
                (changes, published)
            }
            _ => (self.session.subscriptions.take_changes(), published),
        }
    }

    /// Takes the tracked reads since the last call.
    pub(crate) fn take_reads(&mut self) -> Vec<(Seq, Read)> {
        std::mem::take(&mut self.reads)
    }

    /// Takes the client's commands since the last call, for MONITOR.
    pub(crate) fn take_monitor_lines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.session.outbox.monitor_lines)
    }

    /// Takes the names of the masters that the client has asked for since the last time.
    pub(crate) fn take_masters(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.session.outbox.masters)
    }

    /// Takes a transaction's gateway calls, once the transaction has taken effect.
    pub(crate) fn take_own_calls(&mut self) -> Vec<GatewayCall> {
        match self.session.before_exec {
            None => std::mem::take(&mut self.session.outbox.own_calls),
            Some(_) => vec![],
        }
    }

    /// Takes whether the client has flushed the scripts since the last time, and those that it has loaded.
    pub(crate) fn take_scripts(&mut self) -> (bool, Vec<Bytes>) {
        let outbox = &mut self.session.outbox;
        (std::mem::take(&mut outbox.flushes_scripts), std::mem::take(&mut outbox.scripts))
    }
}
