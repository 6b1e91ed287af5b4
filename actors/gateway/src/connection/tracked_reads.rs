//! What a caching client reads.

use quorate_kvserver::{Key, Op, RedisCall, Tracker, take_reads};

use super::{Connection, Seq};
use crate::{NodeInfo, attachments::add_tracking, cmd::Action, resp::Value};

/// Keys that a request reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    /// It is about to read these.
    Keys(Vec<Key>),
    /// It is about to run scripts that name these. Its reply tells what they have read.
    Scripts(Vec<Key>),
    /// Its scripts have read these.
    Told(Vec<Key>),
}

impl Connection {
    /// Returns what to track for an action. CLIENT CACHING applies to one command or one
    /// transaction.
    pub(super) fn tracked_reads(&mut self, action: &mut Action, node: &NodeInfo) -> Vec<Read> {
        let Some(tracking) = &mut self.session.tracking else { return vec![] };
        let mut reads = vec![];
        if let Action::Operate { op, .. } = action {
            let (owner, is_counted) =
                (node.owner(), tracking.counts_reads() || tracking.prefixes.is_some());
            // The stored reply to QUORATE.ONCE may go to another connection.
            let tells = is_counted && owner.is_some() && !matches!(op, Op::Once { .. });
            let keys = |are_told: bool| {
                let calls = op
                    .calls()
                    .filter(|call| call.reads_keys() && (tells && call.is_script()) == are_told);
                Vec::from_iter(calls.flat_map(|call| call.keys()).cloned())
            };
            reads.extend(is_counted.then(|| Read::Keys(keys(false))));
            reads.extend(
                (tells && op.calls().any(|call| call.is_script()))
                    .then(|| Read::Scripts(keys(true))),
            );
            let (client, seq) = (self.session.id, self.replies.next_seq().0);
            let owner = owner.filter(|_| tracking.without_own);
            // As in Redis, a client that tracks prefixes hears of what its scripts change.
            let hears = |call: &RedisCall| tracking.prefixes.is_some() && call.is_script();
            add_tracking(
                op,
                &|call| owner.map(|owner| Tracker { owner, client, seq, hears: hears(call) }),
                tells,
            );
        }
        tracking.is_exception &=
            self.session.last_command == "client|caching" || self.session.transaction.is_some();
        reads
    }

    /// Takes from a reply what its scripts have read and published.
    pub(super) fn take_effects(&mut self, seq: Seq, answer: &mut Value) {
        let replies = match &mut *answer {
            Value::Array(replies) => &mut replies[..],
            reply => std::slice::from_mut(reply),
        };
        let told =
            replies.iter_mut().filter_map(take_reads).reduce(|all, more| [all, more].concat());
        self.reads.extend(told.map(|keys| (seq, Read::Told(keys))));
        self.replies.hold_messages(seq, answer.take_published());
    }
}
