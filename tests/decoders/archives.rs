//! Decoders of an archive's files and their names, and of the archivers' messages.

use quorate_archive::{Key, Sealer, Segment, SegmentName, Timeline};
use quorate_archiver::Report;
use quorate_protocol::log::{Chosen, Index};
use serde_json::json;

use super::nodes::messages;
use crate::damage::{Bound, Target};

/// A file opens only if it is exactly what was sealed.
pub(super) fn files() -> Target {
    let sealers = [None, Key::of(&[7; 32]).ok()].map(|key| Sealer::new("archive", key));
    let content = b"some content, some content".to_vec();
    let samples = sealers.iter().map(|sealer| sealer.seal("name", &content).unwrap()).collect();
    Target::new(samples, &[b"QRAR"], Bound::SERDE, move |input, _| {
        let opened = sealers.iter().find_map(|sealer| sealer.open("name", input.to_vec()).ok());
        opened.inspect(|opened| assert_eq!(*opened, content)).is_some()
    })
}

/// Each name has one spelling.
pub(super) fn names() -> Target {
    let samples = ["1798624970273-0565106885", "0000000000000007-0000000000000005-1798624972833"];
    Target::new(samples.map(Vec::from).into(), &[b"-", b"+", b"9"], Bound::SMALL, |input, _| {
        let text = String::from_utf8_lossy(input);
        let timeline = text.parse::<Timeline>().ok().map(|name| name.to_string());
        let again = timeline.or(SegmentName::of(&text).map(|name| name.to_string()));
        again.inspect(|again| assert_eq!(*again, text)).is_some()
    })
}

pub(super) fn segments() -> Target {
    let entries = super::nodes::entries().into_iter().zip(5..);
    let chosen = |((_, proposal), index)| Chosen { index: Index(index), proposal };
    messages(vec![Segment::default(), Segment::of(entries.map(chosen).collect())])
}

pub(super) fn archivers() -> Target {
    let timeline = json!([1000, 7]);
    let progress = json!([4, 9, 1900, 5000, [[4, 1100, 3, true], 0], 1100, [500, 6]]);
    let run = json!([timeline, 1050, [1], true, { "1": progress }, { "1": [1000, 1900] }, false]);
    let groups = json!({ "1": [true, true, [1, 2], true, false, true, false] });
    let listing = json!([1500, [[timeline, 1100, 1400]]]);
    let report = json!([[900, 1], true, [timeline], run, groups, true, "full", 2000, listing]);
    messages(vec![Report::default(), serde_json::from_value(report).expect("a report")])
}
