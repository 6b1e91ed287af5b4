//! Tests that durations are counted in the right histogram buckets.

use std::time::Duration;

use quorate_runtime::Timings;

#[test]
fn duration_falls_into_the_smallest_bucket_that_covers_it() {
    for (ns, end) in [
        (0, 0.000_016),
        (16_000, 0.000_016),
        (16_001, 0.000_032),
        (1_000_000, 0.001_024),
        (16_777_216_000, 16.777_216),
        (16_777_216_001, f64::MAX),
        (u64::MAX, f64::MAX),
    ] {
        let timings = Timings::default();
        timings.observe(Duration::from_nanos(ns));
        let view = timings.view();
        let found = view.buckets.iter().find(|(_, count)| *count > 0);
        assert_eq!((found, view.count()), (Some(&(end, 1)), 1), "{ns} ns");
    }
}

#[test]
fn histogram_tracks_the_sum_and_count_of_durations() {
    let timings = Timings::default();
    (1..=4).for_each(|s| timings.observe(Duration::from_secs(s)));
    assert_eq!((timings.view().sum, timings.view().count()), (10.0, 4));
}
