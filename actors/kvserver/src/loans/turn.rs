//! The context that the roles of a group share while one log entry is applied.

use std::collections::VecDeque;

use quorate_rsm::{Caller, Scopes};
use quorate_shardmaster::ShardId;

use super::{
    consistent_snapshots::ConsistentSnapshots,
    messages::{Envelope, Peer, Step},
    shared::Sharing,
};
use crate::{
    KvError, Op, Reply, Store, long_replies, once::Sessions, shards::table::Table, waiters::Waiters,
};

/// The outputs of applying entries. They are not part of the replicated state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outputs {
    /// Messages for the relay. An empty `Some` only wakes the relay.
    pub(crate) outbox: Option<Vec<Envelope>>,
    /// The deferred requests that have their replies now.
    pub(crate) completed: Vec<(Caller, Reply)>,
    /// Whether the relay would drop the messages, because this replica does not lead.
    pub(crate) is_muted: bool,
    /// On a small node, the size of the copies that were made for `outbox`.
    pub(crate) lent_bytes: usize,
    /// Whether the present entry says that the group's disks are full. Every replica has the same.
    pub(crate) is_disk_full: bool,
}

/// The rest of the machine, and the messages that an entry causes.
pub(super) struct Turn<'a> {
    pub(super) store: &'a mut Store,
    pub(super) table: &'a Table,
    pub(super) scopes: &'a mut Scopes<Reply>,
    pub(super) consistent_snapshots: &'a mut ConsistentSnapshots,
    pub(super) sharing: &'a mut Sharing,
    pub(super) waiters: &'a mut Waiters,
    pub(super) outputs: &'a mut Outputs,
    /// Messages from the group to itself. They are handled within the same entry.
    pub(super) local: VecDeque<Step>,
}

impl Turn<'_> {
    pub(super) fn send(&mut self, to: &Peer, step: Step) {
        self.answer(to, step, false);
    }

    /// Sends an answer. `is_repeated` is true if the request was a repetition.
    pub(super) fn answer(&mut self, to: &Peer, step: Step, is_repeated: bool) {
        match to.group == self.table.group {
            true => self.local.push_back(step),
            false => self.post(Envelope { is_repeated, ..Envelope::new(to, step) }),
        }
    }

    /// Gives a deferred request its reply.
    pub(super) fn complete(&mut self, caller: Caller, op: Option<&Op>, reply: Reply) {
        self.sharing.clock.forget(caller);
        self.scopes.complete(caller, &reply);
        if let Some(op) = op
            && self.sharing.is_enabled
            && self.table.serves(ShardId(caller.scope)).is_ok()
        {
            let group = (&self.sharing.storage, Some(self.table), self.store.level());
            long_replies::note(self.scopes, caller, op, &reply, group);
        }
        self.outputs.completed.push((caller, reply));
    }

    /// Gives a deferred read its reply. The read can run again, and the reply would burden the session, which moves in one piece.
    pub(super) fn complete_read(&mut self, caller: Caller, reply: Reply) {
        self.sharing.clock.forget(caller);
        self.scopes.retract(caller);
        self.outputs.completed.push((caller, reply));
    }

    /// Sends a deferred request back to its clerk, as if it had never come.
    pub(super) fn withdraw(&mut self, caller: Caller) {
        self.complete_read(caller, Reply::Error(KvError::withdrawn_by(self.table.group)));
    }

    /// The sessions of clients.
    pub(super) fn sessions(&mut self) -> Sessions<'_> {
        Sessions { scopes: self.scopes, store: self.store, bytes: &mut self.sharing.once_bytes }
    }

    /// Hands a message to the relay, even one for this group.
    pub(super) fn post(&mut self, envelope: Envelope) {
        // Any replica may hold operations back for the report to a dispatch.
        let is_sent = !self.outputs.is_muted || matches!(envelope.message.0, Step::Dispatch(_));
        self.outputs.outbox.get_or_insert_default().extend(is_sent.then_some(envelope));
    }
}
