//! Fuzzes every decoder in `tests/decoders`.
//!
//! No input may cause a panic or disproportionate memory use. Chunk boundaries must not affect the
//! result. Accepted input must survive an encoding round trip.
//!
//! `QUORATE_FUZZ=1000000` sets the number of inputs per target, and `QUORATE_FUZZ_SEED=n` replays a
//! failure. `testing/fuzz/` runs the same targets under libFuzzer.

mod damage;
mod decoders;

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
};

use damage::{Bound, Target, alone, fuzz, seeds};
use toml::{Table, Value};

/// Returns a path in the `fuzz` crate.
fn of_libfuzzer(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testing/fuzz").join(path)
}

fn fuzz_decoder(name: &str, inputs: u64) {
    let _alone = alone();
    let target = decoders::target(name).expect("it is in the list");
    fuzz(seeds(inputs), &target, &of_libfuzzer("corpus").join(name));
}

macro_rules! each_decoder {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            fuzz_decoder(stringify!($name), 500);
        })*

        mod at_length {
            $(#[test]
            #[ignore = "long"]
            fn $name() {
                super::fuzz_decoder(stringify!($name), quorate_test_support::size::sized(1_500, 20_000));
            })*
        }
    };
}

decoders::for_all!(each_decoder);

/// A deliberately bad decoder that trusts its length prefix.
fn gullible(input: &[u8]) -> Option<Vec<u8>> {
    let (length, rest) = input.split_first_chunk::<4>()?;
    let length = u32::from_le_bytes(*length) as usize & 0xfff_ffff;
    let mut found = Vec::with_capacity(length);
    found.extend_from_slice(rest.get(..length)?);
    Some(found)
}

fn what_is_found(property: impl Fn(&[u8]) -> bool + 'static) -> String {
    let _alone = alone();
    let sample = b"\x05\0\0\0hello".to_vec();
    let target = Target::new(vec![sample], &[], Bound::SMALL, move |input, _| property(input));
    let fuzzed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        fuzz(0..1000, &target, &of_libfuzzer("corpus/none"));
    }));
    damage::words_of(&*fuzzed.expect_err("the planted error is found"))
}

#[test]
fn fuzzer_detects_a_decoder_that_trusts_a_length_prefix() {
    let found = what_is_found(|input| gullible(input).is_some());
    assert!(found.contains("of memory"), "{found}");
    let found = what_is_found(|input| {
        let length = usize::from(*input.first().unwrap_or(&0));
        input.get(4..).is_some_and(|rest| rest[..length].len() == length)
    });
    assert!(found.starts_with("QUORATE_FUZZ_SEED=") && found.contains("out of range"), "{found}");
}

/// `testing/fuzz/Cargo.toml` has a binary for each decoder, and every corpus belongs to a decoder.
#[test]
fn every_decoder_has_a_libfuzzer_target() {
    let _alone = alone();
    let manifest = fs::read_to_string(of_libfuzzer("Cargo.toml")).expect("it is a crate");
    let manifest: Table = manifest.parse().expect("its manifest can be read");
    let name = |bin: &Value| bin["name"].as_str().expect("a name is text").to_string();
    let bins = manifest["bin"].as_array().expect("it has binaries");
    let bins: BTreeSet<String> = bins.iter().map(name).collect();
    assert_eq!(bins, decoders::NAMES.iter().map(|name| name.to_string()).collect());
    let corpora = fs::read_dir(of_libfuzzer("corpus")).expect("some have a corpus");
    for corpus in corpora {
        let name = corpus.expect("it can be listed").file_name().to_string_lossy().into_owned();
        assert!(bins.contains(&name), "testing/fuzz/corpus/{name} is of no decoder");
    }
}

/// Checks the samples. If `QUORATE_FUZZ_SAMPLES` names a directory, also writes them there as a
/// seed corpus for libFuzzer.
#[test]
fn every_decoder_has_samples() {
    let _alone = alone();
    let to = env::var_os("QUORATE_FUZZ_SAMPLES").map(PathBuf::from);
    for name in decoders::NAMES {
        let target = decoders::target(name).expect("it is in the list");
        assert!(!target.samples.is_empty(), "{name} has no sample");
        let Some(to) = to.as_ref().map(|to| to.join(name)) else { continue };
        fs::create_dir_all(&to).expect("the directory can be made");
        for (place, sample) in target.samples.iter().enumerate() {
            fs::write(to.join(format!("sample-{place}")), sample).expect("it can be written");
        }
    }
}
