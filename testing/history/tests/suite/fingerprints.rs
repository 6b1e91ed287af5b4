//! Fingerprints of concatenated strings.

#[expect(dead_code, reason = "the search needs more of it")]
#[path = "../../src/fingerprint.rs"]
mod fingerprint;

use fingerprint::{Prefixes, Print, Suffix};
use quorate_history::{Reason, Verdict, check};

use crate::notation::history;

#[test]
fn fingerprint_of_a_concatenation_is_computed_from_its_parts() {
    let text: Vec<u8> = (0..300u32).map(|i| (i * 7 % 256) as u8).collect();
    let table = Prefixes::of(&text);
    for cut in 0..text.len() {
        let (head, tail) = text.split_at(cut);
        assert_eq!(Suffix::of(tail).after(Print::of(head)), Print::of(&text));
        assert_eq!(Print::of(head).then(tail), Print::of(&text));
        let part = Suffix::of(tail).part(Print::of(head), Print::of(&text));
        assert_eq!(part, Print::of(tail));
        assert_eq!(Print::of_prefixes(&text)[cut], Print::of(head));
        assert!(table.begins_with(&text, Print::of(head)), "prefix of {cut}");
        assert!(cut == 0 || !table.begins_with(&text, Print::of(&text[1..=cut])));
    }
}

#[test]
fn equal_fingerprints_of_different_values_make_no_history_linearizable() {
    // Lattice reduction has found this pair. Another base or modulus needs a new one.
    let (written, read) = ("mmmmmmmmmmmmmmmm", "mvlsdgmhimpmlllm");
    assert_eq!(Print::of(written.as_bytes()), Print::of(read.as_bytes()));
    let verdict = check(&history(&format!("1: [put {written}] [get {read}]")));
    assert!(matches!(verdict, Verdict::Unknown { reason: Reason::Collision, .. }), "{verdict}");
}
