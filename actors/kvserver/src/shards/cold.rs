//! Lets the store leave its values in the images of its checkpoints.

use std::sync::Arc;

use quorate_protocol::{
    NodeId,
    cold::{MissingBlock, Pager},
};
use quorate_redis::{Address, snapshot_parts::units_of};
use quorate_rsm::machine::{
    At, Caller, ColdValues, DetachedRead, NodeCapacity, NodeMemory, Plan, Writer,
};

use super::{Chunk, Command, Cursor, Machine, arrivals::has_edits, fragments::Offset};
use crate::{
    Form, Need, OPERATION_BYTES_MAX, Op, Reply, Store, commands,
    glance::is_glance,
    loans::{Divided, undivided},
};

/// The number of values that are dropped in one step, which takes about a millisecond.
const UNLOADED_MAX: usize = 2048;

impl Machine {
    /// Plans the images of the remaining parts so that their values can become cold.
    pub(super) fn plan_cold_parts(&mut self, plan: &mut Plan) {
        let Some(open) = plan.open.clone() else { return };
        let (saved, fresh) = std::mem::take(&mut plan.parts)
            .into_iter()
            .partition(|part| plan.saved(part).is_some());
        plan.parts = saved;
        for part in fresh {
            let chunks = self.store.part(units_of(part.number).unwrap_or(0..0)).encode_chunks();
            let chunks = chunks.placing(self.store.placer(open(part.number, part.changed.0)));
            plan.fresh.push((part.number, part.changed.0, Writer::new(chunks)));
        }
    }
}

/// Returns the place and the item at which a chunk begins. Later rounds have changed keys, most of which are in memory.
fn start_of_copy(cursor: &Cursor) -> Option<((u16, u32), usize)> {
    match cursor {
        Cursor::Round { is_whole, within, .. } => start_of_copy(within).filter(|_| *is_whole),
        Cursor::Hash(slot, hash) => Some(((*slot, hash.saturating_add(1)), 0)),
        Cursor::Items { place, .. } => Some((*place, Offset::of(cursor).items)),
        _ => Some(((0, 0), 0)),
    }
}

impl ColdValues<Command, Reply> for Machine {
    fn find_missing(&mut self, command: &Command, blocks: &mut Vec<MissingBlock>) -> bool {
        let mut is_long = false;
        match command {
            Command::Op(op @ Op::Fetch { call, need }) => {
                // A glance shows only small values.
                let most = if is_glance(op) { Need::Small } else { Need::Whole };
                self.store.find_missing_for_copies(call, most.min(*need), blocks)
            }
            Command::Op(op) if Divided::of(op).is_some() => {
                let whole = undivided(op.clone(), self.store.level());
                whole.calls().for_each(|call| is_long |= self.store.find_missing(call, blocks))
            }
            Command::Op(op) => {
                op.calls().for_each(|call| is_long |= self.store.find_missing(call, blocks))
            }
            Command::Loan { message, .. } => {
                message.find_missing(&mut self.store, self.outputs.is_muted, blocks)
            }
            Command::Receive { piece, .. } => {
                // Only a chunk's first pair can continue a collection.
                let first = Chunk::parse(piece)
                    .ok()
                    .filter(|chunk| !chunk.begins_within_value())
                    .and_then(|chunk| chunk.pairs.into_iter().next());
                if let Some(pair) = first.filter(|it| it.extras.part.is_some() && !has_edits(it)) {
                    let address = Address::new(pair.extras.database, &pair.key);
                    self.store.find_missing_for_part(address, &pair.value, blocks);
                }
            }
            Command::Piece { shard, after, bytes_max, .. } if self.rounds.contains_key(shard) => {
                if let Some(from) = start_of_copy(after) {
                    self.store.find_missing_from(
                        self.slots(*shard),
                        from,
                        (*bytes_max).into(),
                        blocks,
                    );
                }
            }
            _ => {}
        }
        is_long
    }

    /// The reply is wrapped in a [`Reply::Each`] (CLERK-9).
    fn detach(&self, at: At, read: &Command) -> Option<DetachedRead<Reply>> {
        let Command::Op(op @ Op::Redis(call)) = read else { return None };
        // A blocking read may have to be parked.
        let is_plain = call.form != Form::Old && commands::waits_us(&call.args).is_none();
        let is_decided = self.refuse(op).is_none()
            && !self.awaits_keys(op)
            && !self.store.may_have_expired(call, at.time_ms);
        if !is_plain || !is_decided {
            return None;
        }
        let (store, op) = (Store(self.store.excerpt(call)?), op.clone());
        Some(Box::new(move || Reply::Each(vec![store.query_at(&op, at.time_ms)])))
    }

    fn set_leading(&mut self, is_leader: bool) {
        self.outputs.is_muted = !is_leader;
    }

    fn long_requests(&self) -> Vec<Caller> {
        self.loans.long_requests()
    }

    fn progress_notice(&self) -> Reply {
        Reply::UnderWay
    }

    /// A read of several groups is refused if its values are too large together. No group knows that alone.
    fn size_notice(&self, command: &Command) -> Option<Reply> {
        let Command::Op(Op::Fetch { call, need }) = command else { return None };
        let bytes = self.store.fetched_bytes(call, *need);
        let notice = || Reply::Size(bytes.try_into().unwrap_or(u32::MAX));
        (bytes > self.store.transit().large_bytes).then(notice)
    }

    fn unload(&mut self) -> bool {
        self.store.unload(UNLOADED_MAX)
    }

    fn abandon_unloading(&mut self) {
        self.store.forget_placed();
    }

    fn resident_bytes(&self) -> u64 {
        self.store.resident_bytes()
    }

    fn fixed_bytes(&self) -> u64 {
        self.store.fixed_bytes()
    }

    fn unpaged_bytes(&self) -> u64 {
        self.store.unpaged_bytes()
    }

    fn limit_bytes(&self) -> u64 {
        self.store.limit().bytes
    }

    /// A moving shard is served until its last round.
    fn can_wait(&self, command: &Command) -> bool {
        let Command::Receive { piece, .. } = command else { return false };
        Chunk::parse(piece).is_ok_and(|chunk| chunk.round.is_some_and(|round| !round.is_last))
    }

    fn use_pager(&mut self, pager: Arc<dyn Pager>) {
        self.store.use_pager(pager);
    }

    fn announcement(
        &self,
        node: NodeId,
        NodeMemory { is_on_disk, capacity }: NodeMemory,
        members: &dyn Fn() -> Vec<NodeId>,
    ) -> Option<Command> {
        let sharing = &self.loans.sharing;
        let limit = Some(self.store.transit().logged_bytes_max)
            .filter(|it| *it < OPERATION_BYTES_MAX as u64);
        let storage = sharing.storage.news((node, is_on_disk, limit), members);
        let capacity = || {
            let index_bytes = self.store.index_bytes();
            let key_bytes = if is_on_disk { self.store.fixed_bytes() - index_bytes } else { 0 };
            let memory = |NodeCapacity { bytes, groups }| crate::Memory {
                bytes: bytes.saturating_sub(key_bytes),
                index_bytes,
                groups: groups + u64::from(is_on_disk),
                is_on_disk,
            };
            let own = (node, capacity.map(memory));
            sharing.capacities.announcement(own, self.store.needs_new_capacity(), members)
        };
        storage.or_else(|| self.store.rules().has_capacity().then(capacity)?)
    }
}
