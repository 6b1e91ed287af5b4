//! Splits a store into parts for checkpoints.
//!
//! The hash slots form 256 units of 64 slots. A part is a node of the binary tree over the units:
//! part 1 is the root, and part n has the halves 2n and 2n + 1. A part that is too large is halved,
//! down to single units. A small store is thus one part, a large one has up to 256, and regions
//! with a popular hash tag are split more finely.
//!
//! The store tracks the last log index that changed each unit, even an empty one. A part's last
//! change is the latest among its units.
//!
//! The units also form 32 regions. A [`Delta`](crate::Delta) holds the changes to one region.

use std::ops::Range;

use quorate_protocol::log::{Index, Part};

use crate::{HASH_SLOT_COUNT, snapshot_layout::encoded_len, store::Totals};

/// Number of units.
pub const UNITS: usize = 256;
/// Hash slots per unit.
const UNIT_SLOTS: usize = HASH_SLOT_COUNT as usize / UNITS;

/// Number of regions.
pub const REGIONS: usize = 32;
const REGION_UNITS: usize = UNITS / REGIONS;

/// The region of a hash slot.
pub(crate) fn region_of(slot: usize) -> usize {
    unit_of(slot) / REGION_UNITS
}

/// The units of a region.
pub fn units_of_region(region: usize) -> Range<usize> {
    region * REGION_UNITS..(region + 1) * REGION_UNITS
}

/// The regions that a part overlaps; none if there is no such part.
pub fn regions_of(part: u32) -> Range<usize> {
    units_of(part)
        .map_or(0..0, |units| units.start / REGION_UNITS..units.end.div_ceil(REGION_UNITS))
}

/// The unit of a hash slot.
pub(crate) fn unit_of(slot: usize) -> usize {
    slot / UNIT_SLOTS
}

/// The hash slots of some units.
pub fn slots_of(units: Range<usize>) -> Range<usize> {
    units.start * UNIT_SLOTS..units.end * UNIT_SLOTS
}

/// The units of a part; `None` if there is no such part.
pub fn units_of(part: u32) -> Option<Range<usize>> {
    let depth = part.checked_ilog2()?;
    let units = UNITS.checked_shr(depth).filter(|units| *units > 0)?;
    let place = part as usize - (1 << depth);
    Some(place * units..(place + 1) * units)
}

/// A unit's totals and the index of its last change.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Unit {
    /// The totals of the unit's hash slots.
    pub totals: Totals,
    pub(crate) changed: Index,
}

/// Splits the units into parts of at most `bytes_max` bytes where possible. Omits empty parts.
pub fn cut(units: &[Unit], bytes_max: u64) -> Vec<Part> {
    let mut parts = vec![];
    cut_node(1, units, bytes_max, &mut parts);
    parts
}

fn cut_node(number: u32, units: &[Unit], bytes_max: u64, parts: &mut Vec<Part>) {
    let mut totals = Totals::default();
    units.iter().for_each(|unit| totals.add(&unit.totals));
    let bytes = encoded_len(&totals);
    if totals == Totals::default() {
        return;
    }
    if bytes <= bytes_max || units.len() == 1 {
        let changed = units.iter().map(|unit| unit.changed).max().unwrap_or_default();
        return parts.push(Part { number, changed, bytes });
    }
    let (left, right) = units.split_at(units.len() / 2);
    cut_node(2 * number, left, bytes_max, parts);
    cut_node(2 * number + 1, right, bytes_max, parts);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_parts_cover_each_non_empty_unit_exactly_once() {
        let unit = |place: u64| {
            let (keys, bytes) = (place % 3, place % 3 * place * place);
            let totals = Totals { keys, bytes, ..Totals::default() };
            Unit { totals, changed: Index(place + 7) }
        };
        let units: Vec<Unit> = (0..UNITS as u64).map(unit).collect();
        for bytes_max in [0, 100, 10_000, 1_000_000, u64::MAX] {
            let parts = cut(&units, bytes_max);
            let mut seen = vec![0; UNITS];
            for part in &parts {
                let range = units_of(part.number).unwrap();
                let latest = units[range.clone()].iter().map(|unit| unit.changed).max().unwrap();
                assert_eq!(part.changed, latest);
                assert!(part.bytes <= bytes_max || range.len() == 1, "{part:?} is too large");
                seen[range].iter_mut().for_each(|times| *times += 1);
            }
            for (unit, times) in units.iter().zip(seen) {
                assert!(times == 1 || (times == 0 && unit.totals.keys == 0));
            }
            assert_eq!(parts.len() == 1, bytes_max > 3_000_000, "{} parts", parts.len());
        }
        assert!(cut(&vec![Unit::default(); UNITS], 0).is_empty());
    }

    #[test]
    fn part_number_maps_to_at_most_one_range_of_units() {
        assert_eq!(units_of(1), Some(0..256));
        assert_eq!((units_of(2), units_of(3)), (Some(0..128), Some(128..256)));
        assert_eq!((units_of(256), units_of(511)), (Some(0..1), Some(255..256)));
        for none in [0, 512, u32::MAX] {
            assert_eq!(units_of(none), None);
        }
        assert_eq!((unit_of(63), unit_of(64), slots_of(1..3)), (0, 1, 64..192));
    }
}
