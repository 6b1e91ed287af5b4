//! Lets the store leave its values in the images of its checkpoints.

use quorate_protocol::cold::MissingBlock;
use quorate_redis::snapshot_parts::units_of;
use quorate_rsm::machine::{ColdValues, Plan, Writer};

use super::{Command, Machine};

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

impl ColdValues<Command> for Machine {
    fn find_missing(&mut self, command: &Command, blocks: &mut Vec<MissingBlock>) {
        if let Command::Op(op) = command {
            op.calls().for_each(|call| self.store.find_missing(call, blocks));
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
}
