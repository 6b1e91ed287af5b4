//! Changes the families of a growing store while its clients work.

use std::time::Duration;

use quorate_protocol::{
    NodeId,
    families::{Choice, Pattern},
};
use tokio::time::timeout;

use crate::{clients::Client, world::World};

/// They overlap, so families also merge and widen.
const FAMILIES: [&[&str]; 6] = [
    &["k*"],
    &["k0", "k1"],
    &["account*"],
    &["account1", "account3", "k2"],
    &["q*", "w*"],
    &["p*", "z*"],
];
/// One in this many operations comes with a choice.
const OPERATIONS_PER_CHOICE: u64 = 12;
const PATIENCE: Duration = Duration::from_secs(5);

impl World {
    /// Whether the run changes families. Every second growing one does.
    pub(crate) fn has_families(&self) -> bool {
        self.options.growth.is_some() && !self.seed.is_multiple_of(2)
    }
}

/// Runs before the operation with this number. A clerk hears of the families only now and then,
/// and from any server, so it is often wrong.
pub(super) fn stir(world: &World, client: &Client, number: u64) {
    if !world.has_families() {
        return;
    }
    let mut chance = (number ^ world.seed).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24;
    let mut below = |bound: u64| {
        let drawn = chance % bound;
        chance /= bound;
        drawn
    };
    let node = NodeId(1 + below(world.servers().len() as u64) as u32);
    let Some(hosted) = world.runs(node).then(|| world.node(node).hosted.clone()).flatten() else {
        return;
    };
    if below(3) == 0 {
        client.learn(hosted.replicas.families());
    }
    if below(OPERATIONS_PER_CHOICE) == 0 {
        let choice = [Choice::Add, Choice::Add, Choice::Add, Choice::Forbid, Choice::Forget]
            [below(5) as usize];
        let texts = FAMILIES[below(FAMILIES.len() as u64) as usize];
        let patterns =
            Vec::from_iter(texts.iter().filter_map(|text| Pattern::parse(text.as_bytes())));
        world.trace.note(format_args!("{choice:?} the family {texts:?} at {node}"));
        let (unix_ms, me) = (world.elapsed().as_millis() as u64, hosted.placement.name());
        world.spawn(async move {
            // The choice may have no effect, which is not a failure.
            let _ =
                timeout(PATIENCE, hosted.replicas.choose((choice, &patterns), unix_ms, me)).await;
        });
    }
}
