//! Checks a group after all faults are healed and all requests are answered.

use std::{collections::BTreeSet, time::Duration};

use quorate_node::recover::read_checkpoint;
use quorate_protocol::{GroupId, Name, NodeId, Role, log::Index};
use tokio::time::Instant;

use super::{groups, limits::CONVERGE_MAX, schedule::Schedule};
use crate::{checkers::Violation, layout::checkpoints, world::World};

/// Retry interval for replicas whose checkpoint does not cover all applied entries.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Maximum log size after the final checkpoint, as a multiple of the checkpoint threshold (the
/// labs' bound).
const LOG_TIMES_MAX: u64 = 8;
/// The minimum of that bound, before the allowance below is added. It covers the last batches.
const LOG_BYTES_MAX: u64 = 64 * 1024;
/// Extra allowance for the entries that a lagging replica receives at once, with no checkpoint in
/// between.
const LOG_ENTRIES_MAX: u64 = 512;

/// The state in a replica's newest checkpoint, encoded as one file.
fn saved_state(world: &World, node: NodeId, group: GroupId) -> Result<Option<Vec<u8>>, Violation> {
    let Some((index, _)) = world.newest_saved(node, group) else { return Ok(None) };
    let reader = Name::of_node(node, Role::Outside);
    let state = read_checkpoint(&world.disk(node), &checkpoints(group), Index(index), reader)
        .map_err(|error| Violation::new("replicas-are-the-same", format!("{node}: {error}")))?;
    Ok(Some(state.writer().flatten().collect()))
}

/// Checks that replicas at the same index are byte-identical, sessions included, and that their
/// logs are bounded.
pub(super) async fn check_group(
    world: &World,
    schedule: &Schedule,
    (group, members): (GroupId, Vec<NodeId>),
) -> Result<(), Violation> {
    let settled = Instant::now();
    // A replica ignores the request while it writes a checkpoint, so retry.
    let mut asked: Option<(u64, Instant)> = None;
    loop {
        if settled.elapsed() > CONVERGE_MAX {
            let text =
                format!("the replicas of {group} do not reach checkpoints at the same index");
            return Err(Violation::new("all-converge", text));
        }
        let mut statuses = vec![];
        for node in &members {
            statuses.extend(groups::status(world, *node, group).await);
        }
        let applied: BTreeSet<u64> = statuses.iter().map(|status| status.applied).collect();
        let saved: BTreeSet<u64> = statuses.iter().map(|status| status.checkpointed).collect();
        let same = applied.len() == 1 && statuses.len() == members.len();
        if same && applied == saved {
            break;
        }
        if let (true, Some(at)) = (same, applied.first())
            && asked.is_none_or(|(index, when)| index != *at || when.elapsed() > ASK_AGAIN)
        {
            asked = Some((*at, Instant::now()));
            members.iter().for_each(|node| groups::take_checkpoints(world, *node));
        }
        world.sleep_ms(50).await;
    }
    let mut first: Option<(NodeId, Vec<u8>)> = None;
    for node in members {
        // Each replica writes deltas of its own, so only the state in them is comparable.
        let newest = match group != GroupId(0) {
            true => saved_state(world, node, group)?,
            false => world.newest_checkpoint_of(node, group),
        };
        let Some(newest) = newest else { continue };
        match &first {
            Some((other, known)) if *known != newest => {
                let text = format!("the checkpoints of {group} on {node} and {other} differ");
                return Err(Violation::new("replicas-are-the-same", text));
            }
            Some(_) => {}
            None => first = Some((node, newest)),
        }
    }
    let max = Some(world.options.log_bytes_max).filter(|max| *max < u64::MAX);
    if let Some(max) = max.filter(|_| schedule.divided.is_none() && schedule.growth.is_none()) {
        let large = schedule.load.map_or(0, |load| load.large_bytes);
        let at_one_go = LOG_BYTES_MAX + LOG_ENTRIES_MAX * schedule.value_bytes.max(large);
        let (most, size) = ((LOG_TIMES_MAX * max).max(at_one_go), world.log_size().await);
        if size > most {
            let text = format!("the log holds {size} bytes, but a checkpoint is due after {max}");
            return Err(Violation::new("logs-are-bounded", text));
        }
    }
    Ok(())
}
