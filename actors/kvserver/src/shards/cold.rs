//! Lets the store leave its values in the images of its checkpoints.

use std::sync::Arc;

use quorate_protocol::{
    FeatureLevel, NodeId,
    cold::{MissingBlock, Pager},
};
use quorate_redis::snapshot_parts::units_of;
use quorate_rsm::machine::{ColdValues, Plan, Writer};

use super::{Chunk, Command, Cursor, Machine};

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
        Cursor::Items { place, from, .. } => Some((*place, *from as usize)),
        _ => Some(((0, 0), 0)),
    }
}

impl ColdValues<Command> for Machine {
    fn find_missing(&mut self, command: &Command, blocks: &mut Vec<MissingBlock>) {
        match command {
            Command::Op(op) => op.calls().for_each(|call| self.store.find_missing(call, blocks)),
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
        is_on_disk: bool,
        members: &dyn Fn() -> Vec<NodeId>,
    ) -> Option<Command> {
        let may_enter = self.store.level() >= FeatureLevel::ONE_STORE;
        let gone =
            may_enter.then(|| self.loans.sharing.storage.news(node, is_on_disk, members))??;
        Some(Command::Storage { node, is_on_disk, gone })
    }
}
