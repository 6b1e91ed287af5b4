//! Decides for each region of the store whether a checkpoint adds a delta, or merges its deltas into new images.
//!
//! Two bytes of a delta pay for one byte of merging. So checkpoints write about 1.5 times the changes, whatever the size of
//! the store. The region with the most deltas goes first, which keeps all deltas at about the size of the store.
//!
//! On a tight disk, a checkpoint merges the regions that free the most space for their cost, as far as they fit.
//!
//! A delta is stored like an image. Its part number is `1 << 31 | tag << 5 | region`, and its index is that of the
//! region's last change. Replicas take their checkpoints at different indexes, so a random tag keeps their deltas apart.

use std::{cmp::Reverse, ops::Range};

use quorate_redis::{
    Unsaved,
    snapshot_parts::{REGIONS, regions_of, units_of_region},
};
use quorate_rsm::machine::{Image, Plan, Writer};

use super::Machine;

const IS_DELTA: u32 = 1 << 31;
/// A delta counts as at least this part of an image, which bounds the number of files.
const SMALLEST_PART: u64 = 4;
/// The bytes that may be merged, in percent of the new deltas.
const MERGED_PERCENT: u64 = 50;
/// A region is merged early only if its deltas have this size, in percent of the cost of merging.
const WORTHWHILE_PERCENT: u64 = 25;
/// A region is always merged if its files have this size, in percent of its data.
const STORED_PERCENT_MAX: u64 = 350;
/// On a tight disk, a region is merged if that frees this part of its cost.
const FREED_PART_MIN: u64 = 16;
/// A flush or a move has several regions rewritten, so a node keeps room for this part of its data.
const STEP_PART: u64 = 8;
/// Tests have too little data for deltas to pay. With an image size of 0, only one of this many checkpoints merges a region.
const TESTED_CHAIN: usize = 8;

/// Returns the region of a delta, or `None` for the number of a part.
pub(super) fn region_of_delta(part: u32) -> Option<usize> {
    (part & IS_DELTA != 0).then_some(part as usize % REGIONS)
}

fn regions(part: u32) -> Range<usize> {
    region_of_delta(part).map_or_else(|| regions_of(part), |region| region..region + 1)
}

/// Sorts images for a restore: each region's deltas follow its parts, the oldest first.
pub(super) fn sort_for_restore(images: &mut [Image]) {
    images.sort_by_key(|one| (regions(one.part).start, one.part & IS_DELTA, one.index));
}

/// A region that can keep its files.
struct Region {
    number: usize,
    files: Vec<Image>,
    changes: Unsaved,
    delta_bytes: u64,
    /// The bytes that merging would write.
    cost: u64,
    /// The bytes that it would free.
    obsolete_bytes: u64,
    /// Whether merging is about as cheap as a delta, or the files are far too large.
    is_due: bool,
}

impl Region {
    /// Returns `None` if the region has to be rewritten.
    fn new(number: usize, changes: Unsaved, plan: &Plan) -> Option<Region> {
        let files = plan.previous.iter().filter(|file| regions(file.part).contains(&number));
        let files: Vec<Image> = files.copied().collect();
        let parts = || plan.parts.iter().filter(|part| regions(part.number).contains(&number));
        let mut numbers = files.iter().map(|file| file.part).chain(parts().map(|part| part.number));
        // A small part may span regions, and a small state is in its manifest.
        if files.is_empty() || numbers.any(|number| regions(number).len() > 1) {
            return None;
        }
        let (delta_bytes, smallest) = (delta_bytes(&files, plan), plan.bytes_max / SMALLEST_PART);
        let images = files.iter().filter(|file| file.part & IS_DELTA == 0);
        let stored = delta_bytes + images.map(|image| image.bytes).sum::<u64>();
        let live: u64 = parts().map(|part| part.bytes).sum();
        let cost: u64 =
            parts().filter(|part| plan.saved(part).is_none()).map(|part| part.bytes).sum();
        let is_cheap = cost.min(stored) / 2 <= changes.obsolete_bytes().max(smallest);
        let is_bloated = 100 * stored > STORED_PERCENT_MAX * live;
        let is_due = match plan.bytes_max {
            0 => cost == 0 || (plan.tag as usize ^ number).is_multiple_of(TESTED_CHAIN),
            _ => is_cheap || is_bloated,
        };
        let file_bytes: u64 = files.iter().map(|file| file.bytes).sum();
        let is_fresh = delta_bytes == 0 && !changes.is_changed();
        let obsolete_bytes = if is_fresh { 0 } else { file_bytes.saturating_sub(live) };
        (cost > 0).then_some(Region {
            number,
            files,
            changes,
            delta_bytes,
            cost,
            obsolete_bytes,
            is_due,
        })
    }

    fn delta_percent(&self) -> u64 {
        100 * self.delta_bytes / self.cost
    }
}

fn delta_bytes(files: &[Image], plan: &Plan) -> u64 {
    let deltas = files.iter().filter(|file| file.part & IS_DELTA != 0);
    deltas.map(|delta| delta.bytes.max(plan.bytes_max / SMALLEST_PART)).sum()
}

/// The bytes that checkpoints may spend on merging. It belongs to one replica.
#[derive(Clone, Debug, Default)]
pub(super) struct MergeBudget {
    bytes: u64,
    /// The size of the deltas that the last checkpoint kept. Those beyond it are new.
    kept_bytes: Option<u64>,
}

impl MergeBudget {
    /// Marks further regions as due.
    fn spend(&mut self, regions: &mut [Region], plan: &Plan) {
        let all = delta_bytes(&plan.previous, plan);
        self.bytes += all.saturating_sub(self.kept_bytes.unwrap_or(all)) * MERGED_PERCENT / 100;
        regions.sort_by_key(|region| (region.delta_percent(), Reverse(region.number)));
        for next in regions.iter_mut().rev().filter(|region| !region.is_due) {
            if next.delta_percent() < WORTHWHILE_PERCENT || next.cost > self.bytes {
                // Saving up for more would end in a burst of writes.
                self.bytes = self.bytes.min(next.cost);
                break;
            }
            self.bytes -= next.cost;
            next.is_due = true;
        }
    }
}

/// Removes the regions to merge now: those that are due or free space on a tight disk, as far as there is room.
fn merge(regions: &mut Vec<Region>, plan: &mut Plan) {
    let unsaved = plan.parts.iter().filter(|part| plan.saved(part).is_none());
    let optional: u64 = regions.iter().map(|region| region.cost).sum();
    let space = plan.space;
    let mut bytes = unsaved.map(|part| part.bytes).sum::<u64>() - optional;
    regions
        .sort_by_key(|region| (Reverse(100 * region.obsolete_bytes / region.cost), region.number));
    regions.retain(|region| {
        let frees = region.obsolete_bytes > region.cost / FREED_PART_MIN;
        let fits = space.room_bytes.is_none_or(|room| bytes + region.cost <= room);
        let is_merged = fits && (region.is_due || frees && space.is_tight);
        if is_merged {
            bytes += region.cost;
        } else if frees {
            let least = plan.space.lacking_bytes.get_or_insert(region.cost);
            *least = region.cost.min(*least);
        }
        !is_merged
    });
    plan.space.merging_bytes = bytes;
}

/// The most that one checkpoint has to rewrite.
fn step_bytes(plan: &Plan) -> u64 {
    let mut live = [0; REGIONS];
    plan.parts.iter().for_each(|part| live[regions(part.number).start] += part.bytes);
    live.into_iter().fold(live.iter().sum::<u64>() / STEP_PART, u64::max)
}

impl Machine {
    /// Replaces parts of the plan with earlier files and deltas.
    pub(super) fn plan_deltas(&mut self, plan: &mut Plan) {
        // Older versions cannot read a delta.
        let has_deltas = self.store.rules().writes_deltas();
        let is_allowed = plan.allows_deltas && has_deltas;
        plan.space.step_bytes = (has_deltas && !plan.parts.is_empty()).then(|| step_bytes(plan));
        if plan.is_repeated {
            self.store.put_back_unsaved();
        }
        let changes = self.store.take_unsaved().into_iter().enumerate();
        let region = |(number, changes): (usize, Option<Unsaved>)| {
            Region::new(number, changes.filter(|_| is_allowed)?, plan)
        };
        let mut kept: Vec<Region> = changes.filter_map(region).collect();
        if plan.bytes_max > 0 {
            self.merge_budget.spend(&mut kept, plan);
        }
        merge(&mut kept, plan);
        self.merge_budget.kept_bytes = Some(kept.iter().map(|region| region.delta_bytes).sum());
        for Region { number, files, changes, .. } in kept {
            plan.parts.retain(|part| !regions(part.number).contains(&number));
            plan.kept.extend(files);
            if changes.is_changed() {
                let part = IS_DELTA | plan.tag.wrapping_mul(REGIONS as u32) | number as u32;
                let marks = self.store.changed()[units_of_region(number)].iter();
                let index = marks.max().map_or(0, |index| index.0);
                let mut delta = self.store.delta(number, changes);
                if let Some(open) = &plan.open {
                    delta = delta.placing(self.store.placer(open(part, index)));
                }
                plan.fresh.push((part, index, Writer::new(delta)));
            }
        }
    }
}
