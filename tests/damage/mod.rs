//! A mutation fuzzer. Decoders must tolerate input from attackers, broken disks and bad copies.
//!
//! Each input is a sample or corpus file with random edits. The same seed always gives the same
//! input. Samples and dictionary words let an input reach the decoder's lengths and tags; pure
//! noise is rejected at the first byte. A failing input is shrunk by removing edits while it still
//! fails.
//!
//! The `fuzz` crate runs the same targets under libFuzzer.

#![allow(dead_code, unreachable_pub, reason = "each of the two users has its own part of this")]

use std::{
    any::Any,
    fmt, fs,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::{Mutex, MutexGuard},
};

use peak_alloc::PeakAlloc;
use rand::{Rng as _, RngExt, SeedableRng, rngs::StdRng};

#[global_allocator]
static HEAP: PeakAlloc = PeakAlloc;

/// Maximum number of edits per input.
const EDITS_MAX: usize = 12;
/// Boundary values for lengths, counts and versions.
const NUMBERS: [u64; 12] = [
    0,
    1,
    0x7f,
    0x80,
    0xff,
    0x7fff,
    0xffff,
    0x7fff_ffff,
    0x8000_0000,
    0xffff_ffff,
    i64::MAX as u64,
    u64::MAX,
];

/// A seeded random number generator.
pub(crate) struct Rng(StdRng);

impl Rng {
    fn new(seed: u64) -> Self {
        Rng(StdRng::seed_from_u64(seed))
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0.random_range(0..bound.max(1))
    }

    fn pick<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[self.below(all.len())]
    }

    /// Splits bytes into random chunks, as a socket might deliver them.
    pub(crate) fn pieces<'a>(&mut self, mut bytes: &'a [u8]) -> Vec<&'a [u8]> {
        let size = *self.pick(&[1, 3, 20, 300, 5000]);
        let mut pieces = vec![];
        while !bytes.is_empty() {
            let (piece, rest) = bytes.split_at((1 + self.below(size)).min(bytes.len()));
            pieces.push(piece);
            bytes = rest;
        }
        pieces
    }
}

/// One change to an input. Offsets are modulo the input's length.
#[derive(Clone, Debug)]
enum Edit {
    Flip { at: usize, bit: u8 },
    Byte { at: usize, to: u8 },
    Number { at: usize, number: u64, bytes: usize, big_endian: bool },
    Digits { at: usize, number: u64 },
    Insert { at: usize, bytes: Vec<u8> },
    Remove { at: usize, count: usize },
    Repeat { at: usize, count: usize, times: usize },
    Splice { at: usize, from: usize, start: usize, count: usize },
    Cut { at: usize },
}

impl Edit {
    fn any(rng: &mut Rng, words: &[&[u8]]) -> Edit {
        let at = rng.0.random::<u32>() as usize;
        let count = *rng.pick(&[1, 1, 2, 4, 16, 100]);
        match rng.below(12) {
            0 | 1 => Edit::Flip { at, bit: rng.below(8) as u8 },
            2 | 3 => Edit::Byte { at, to: rng.0.random() },
            4 => {
                let number = *rng.pick(&NUMBERS);
                let (bytes, big_endian) = (*rng.pick(&[1, 2, 4, 8]), rng.0.random());
                Edit::Number { at, number, bytes, big_endian }
            }
            5 => Edit::Digits { at, number: *rng.pick(&NUMBERS) },
            6 if !words.is_empty() => Edit::Insert { at, bytes: rng.pick(words).to_vec() },
            6 | 7 => {
                let mut bytes = vec![0; 1 + rng.below(8)];
                rng.0.fill_bytes(&mut bytes);
                Edit::Insert { at, bytes }
            }
            8 => Edit::Remove { at, count },
            9 => Edit::Repeat { at, count, times: *rng.pick(&[1, 1, 3, 40]) },
            10 => {
                let (from, start) = (rng.below(1 << 16), rng.below(1 << 16));
                Edit::Splice { at, from, start, count: count * 4 }
            }
            _ => Edit::Cut { at },
        }
    }

    fn apply(&self, bytes: &mut Vec<u8>, samples: &[Vec<u8>]) {
        let len = bytes.len();
        let place = |at: usize| at % (len + 1);
        let range = |at: usize, count: usize| place(at)..(place(at) + count).min(len);
        match self {
            Edit::Flip { at, bit } => {
                if let Some(byte) = bytes.get_mut(place(*at)) {
                    *byte ^= 1 << bit;
                }
            }
            Edit::Byte { at, to } => {
                if let Some(byte) = bytes.get_mut(place(*at)) {
                    *byte = *to;
                }
            }
            Edit::Number { at, number, bytes: width, big_endian } => {
                let number = match big_endian {
                    true => number.to_be_bytes()[8 - width..].to_vec(),
                    false => number.to_le_bytes()[..*width].to_vec(),
                };
                bytes.splice(range(*at, *width), number);
            }
            Edit::Digits { at, number } => {
                // Replace the next run of digits.
                let from = place(*at);
                let is_digit = |at: &usize| bytes[*at].is_ascii_digit();
                let start = (from..bytes.len()).find(is_digit).unwrap_or(from);
                let end = (start..bytes.len()).find(|at| !is_digit(at)).unwrap_or(bytes.len());
                bytes.splice(start..end, number.to_string().into_bytes());
            }
            Edit::Insert { at, bytes: new } => {
                let at = place(*at);
                bytes.splice(at..at, new.iter().copied());
            }
            Edit::Remove { at, count } => {
                bytes.drain(range(*at, *count));
            }
            Edit::Repeat { at, count, times } => {
                let range = range(*at, *count);
                let again = bytes[range.clone()].repeat(*times);
                bytes.splice(range.end..range.end, again);
            }
            Edit::Splice { at, from, start, count } => {
                let other = &samples[from % samples.len()];
                let start = start % (other.len() + 1);
                let part = other[start..(start + count).min(other.len())].to_vec();
                let at = place(*at);
                bytes.splice(at..at, part);
            }
            Edit::Cut { at } => {
                let end = place(*at);
                bytes.truncate(end);
            }
        }
    }
}

/// The limit on a target's peak heap usage, excluding its input.
#[derive(Clone, Copy)]
pub(crate) struct Bound {
    /// Bytes allowed regardless of the input size.
    pub(crate) base: usize,
    /// Additional bytes allowed per input byte.
    pub(crate) per_byte: usize,
}

impl Bound {
    /// For decoders that build lists of small items: a few words per input byte.
    pub(crate) const SMALL: Bound = Bound { base: 256 << 10, per_byte: 100 };

    /// serde preallocates up to 1 MiB from a list's length prefix, and lists can be nested.
    pub(crate) const SERDE: Bound = Bound { base: 4 << 20, per_byte: 200 };
}

/// Returns whether the decoder accepted an input. Panics if a property is violated.
pub(crate) type Property = dyn Fn(&[u8], &mut Rng) -> bool;

/// A decoder of untrusted input, and the properties that it must satisfy.
pub(crate) struct Target {
    /// Valid inputs.
    pub(crate) samples: Vec<Vec<u8>>,
    /// A dictionary of tokens that the decoder recognizes.
    pub(crate) words: &'static [&'static [u8]],
    pub(crate) bound: Bound,
    pub(crate) property: Box<Property>,
}

impl Target {
    pub(crate) fn new(
        samples: Vec<Vec<u8>>,
        words: &'static [&'static [u8]],
        bound: Bound,
        property: impl Fn(&[u8], &mut Rng) -> bool + 'static,
    ) -> Target {
        Target { samples, words, bound, property: Box::new(property) }
    }

    /// Runs one input. Returns whether it was accepted, or the failure. `seed` drives the
    /// property's random choices, such as where to split the input.
    pub(crate) fn try_input(&self, input: &[u8], seed: u64) -> Result<bool, Failure> {
        let mut rng = Rng::new(seed);
        let before = HEAP.current_usage();
        HEAP.reset_peak_usage();
        let accepted = catch_unwind(AssertUnwindSafe(|| (self.property)(input, &mut rng)));
        let accepted = accepted.map_err(|panic| Failure::Panic(words_of(&*panic)))?;
        let taken = HEAP.peak_usage().saturating_sub(before);
        let allowed = self.bound.base + self.bound.per_byte * input.len();
        match taken <= allowed {
            true => Ok(accepted),
            false => Err(Failure::Memory { input: input.len(), taken, allowed }),
        }
    }
}

/// How a decoder failed on an input.
#[derive(Debug, PartialEq)]
pub(crate) enum Failure {
    Panic(String),
    Memory { input: usize, taken: usize, allowed: usize },
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Panic(message) => f.write_str(message),
            Failure::Memory { input, taken, allowed } => {
                write!(f, "{input} bytes take {taken} of memory, not {allowed}")
            }
        }
    }
}

/// Serializes targets, because the allocator counts all threads. Lock before building samples.
pub(crate) fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

pub(crate) fn words_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or(panic.downcast_ref::<&str>().map(|text| (*text).to_string())).unwrap_or_default()
}

/// Returns the name and content of each file, sorted. A missing directory counts as empty.
fn files(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let Ok(entries) = fs::read_dir(dir) else { return vec![] };
    let read = |entry: std::io::Result<fs::DirEntry>| {
        let path = entry.expect("a directory can be listed").path();
        let bytes = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        (path.display().to_string(), bytes)
    };
    let mut files: Vec<_> = entries.map(read).collect();
    files.sort();
    files
}

/// Returns the seeds that the environment selects, or else those of `inputs` inputs.
pub(crate) fn seeds(inputs: u64) -> Range<u64> {
    let inputs = number("QUORATE_FUZZ").unwrap_or(inputs);
    number("QUORATE_FUZZ_SEED").map_or(0..inputs, |seed| seed..seed + 1)
}

/// Tests a decoder on its samples and corpus, intact and mutated. The caller must hold `alone()`.
pub(crate) fn fuzz(seeds: Range<u64>, target: &Target, corpus: &Path) {
    for (place, sample) in target.samples.iter().enumerate() {
        let whole = target.try_input(sample, 0);
        assert_eq!(whole, Ok(true), "sample {place} is not accepted: {}", sample.escape_ascii());
    }
    let mut whole = target.samples.clone();
    for (name, input) in files(corpus) {
        if let Err(wrong) = target.try_input(&input, 0) {
            panic!("{name}: {wrong}\n{} bytes: {}", input.len(), input.escape_ascii());
        }
        whole.push(input);
    }
    let (mut accepted, all) = (0, seeds.end - seeds.start);
    for seed in seeds {
        let mut rng = Rng::new(seed);
        let sample = rng.pick(&whole).clone();
        let count = 1 + rng.below(EDITS_MAX);
        let words = target.words;
        let mut edits: Vec<Edit> = (0..count).map(|_| Edit::any(&mut rng, words)).collect();
        let attempt = |edits: &[Edit]| {
            let mut input = sample.clone();
            edits.iter().for_each(|edit| edit.apply(&mut input, &whole));
            (target.try_input(&input, seed), input)
        };
        match attempt(&edits).0 {
            Ok(true) => accepted += 1,
            Ok(false) => {}
            Err(_) => {
                for place in (0..edits.len()).rev() {
                    let mut fewer = edits.clone();
                    fewer.remove(place);
                    if attempt(&fewer).0.is_err() {
                        edits = fewer;
                    }
                }
                let (wrong, input) = attempt(&edits);
                panic!(
                    "QUORATE_FUZZ_SEED={seed}: {}\nafter {edits:?}\nof {}\n{} bytes: {}",
                    wrong.err().map(|wrong| wrong.to_string()).unwrap_or_default(),
                    sample.escape_ascii(),
                    input.len(),
                    input.escape_ascii(),
                );
            }
        }
    }
    println!("{all} inputs, {accepted} of them accepted");
}
