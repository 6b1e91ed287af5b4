//! The benchmark workload: options, keys, values, and each client's operations.
//!
//! This module is independent of the measured system: `benches/etcd-load` uses it too.

use std::time::Duration;

use clap::{Args, ValueEnum};

/// The mix of operations to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// Writes of random keys.
    Put,
    /// Linearizable reads of random keys.
    Get,
    /// Reads and writes.
    Mixed,
}

/// One operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// A write.
    Put,
    /// A read.
    Get,
}

/// The load options. Each client waits for its replies before it sends again.
#[derive(Clone, Debug, Args)]
pub struct Load {
    /// The operations to send
    #[arg(long, value_enum, default_value = "put")]
    pub(crate) workload: Workload,
    /// Percentage of reads in the mixed workload
    #[arg(long, value_name = "PERCENT", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u8).range(0..=100))]
    pub(crate) reads: u8,
    /// Number of clients, each with its own connection
    #[arg(long, value_name = "N", default_value_t = 16)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) clients: u16,
    /// Total operations per second across all clients [default: unlimited]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rate: Option<u32>,
    /// Value size in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=16 * 1024 * 1024))]
    pub(crate) value_size: u32,
    /// Number of keys; they are 16 bytes long
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=KEYS_MAX))]
    pub(crate) keys: u64,
    /// Favor some keys: with 1 all are equally likely, and with 10 a tenth of them gets about 80 % of the operations
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) skew: u8,
    /// Runs with the same seed use the same keys in the same order, which a cache remembers
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) seed: u32,
    /// Write every key once before anything is measured
    #[arg(long)]
    pub(crate) fill: bool,
    /// Seconds to measure
    #[arg(long, default_value_t = 10.0, value_parser = seconds)]
    pub(crate) seconds: f64,
    /// Seconds to run the load before measuring
    #[arg(long, value_name = "SECONDS", default_value_t = 1.0, value_parser = seconds_or_none)]
    pub(crate) warmup: f64,
    /// Print the result as one JSON object
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, thiserror::Error)]
enum ExpectedSeconds {
    #[error("a number of seconds, at most a day")]
    InRange,
    #[error("more than 0 seconds")]
    Positive,
}

fn seconds_or_none(text: &str) -> Result<f64, ExpectedSeconds> {
    match text.parse() {
        Ok(seconds) if (0.0..=86_400.0).contains(&seconds) => Ok(seconds),
        _ => Err(ExpectedSeconds::InRange),
    }
}

fn seconds(text: &str) -> Result<f64, ExpectedSeconds> {
    match seconds_or_none(text)? {
        0.0 => Err(ExpectedSeconds::Positive),
        seconds => Ok(seconds),
    }
}

impl Load {
    /// Returns the duration of the measurement.
    pub(crate) fn measured(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    /// Returns the duration of the warm-up.
    pub(crate) fn warmed(&self) -> Duration {
        Duration::from_secs_f64(self.warmup)
    }
}

/// The maximum number of keys in a benchmark.
pub(crate) const KEYS_MAX: u64 = 1_000_000_000_000;

/// A longer value repeats this many random bytes. Hundreds of clients would otherwise take seconds to start.
const NOISE_BYTES: usize = 4096;

/// The length of a key.
const KEY_BYTES: usize = 16;

/// A key: `key` and 13 digits.
pub(crate) fn key(number: u64) -> [u8; KEY_BYTES] {
    let mut key = *b"key0000000000000";
    let mut rest = number;
    for digit in key[3..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    key
}

/// Generates one client's operations. The sequence follows from the seed.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    state: u64,
    workload: Workload,
    reads: u8,
    keys: u64,
    skew: u8,
    value: Vec<u8>,
    /// The number of values generated, used to make them unique.
    count: u64,
}

impl Source {
    /// Creates the generator for `client`.
    pub(crate) fn new(load: &Load, client: u64) -> Source {
        let client = client ^ u64::from(load.seed) << 32;
        let mut source = Source {
            state: client.wrapping_mul(0xd134_2543_de82_ef95).wrapping_add(1),
            workload: load.workload,
            reads: load.reads,
            keys: load.keys,
            skew: load.skew,
            value: Vec::new(),
            count: 0,
        };
        // Values are random to resist compression, and printable for histories.
        let size = load.value_size as usize;
        let noise = (0..size.min(NOISE_BYTES)).map(|_| b'!' + (source.next() % 94) as u8);
        source.value = Vec::from_iter(noise).repeat(size.div_ceil(NOISE_BYTES));
        source.value.truncate(size);
        source
    }

    /// The next operation and the number of its key.
    pub(crate) fn operation(&mut self) -> (Kind, u64) {
        let kind = match self.workload {
            Workload::Put => Kind::Put,
            Workload::Get => Kind::Get,
            Workload::Mixed => {
                if self.next() % 100 < u64::from(self.reads) {
                    Kind::Get
                } else {
                    Kind::Put
                }
            }
        };
        (kind, self.key())
    }

    /// The number of the next key.
    pub(crate) fn key(&mut self) -> u64 {
        if self.skew == 1 {
            return self.next() % self.keys;
        }
        let rank = (self.next() as f64 / u64::MAX as f64).powi(self.skew.into()) * self.keys as f64;
        // A prime above all key numbers scatters the favored keys.
        (rank as u128 * ((1 << 61) - 1) % u128::from(self.keys)) as u64
    }

    /// Returns the next value. It is unique for this client if the value size allows.
    pub(crate) fn value(&mut self) -> &[u8] {
        self.count += 1;
        let mut rest = self.count;
        for byte in self.value.iter_mut().take(8) {
            *byte = b'!' + (rest % 94) as u8;
            rest /= 94;
        }
        &self.value
    }

    /// Splitmix64 (Steele, Lea, Flood, 2014): fast, and uniform enough for keys.
    fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;

    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        load: Load,
    }

    #[test]
    fn seed_decides_the_keys() {
        let [none, zero, one] = ["bench", "bench --seed 0", "bench --seed 1"].map(|line| {
            let mut source = Source::new(&load(line).unwrap(), 0);
            [(); 8].map(|()| source.key())
        });
        assert!(none == zero && zero != one);
    }

    #[test]
    fn skew_gives_a_tenth_of_the_keys_most_operations() {
        let (mut source, mut uses) =
            (Source::new(&load("bench --keys 1000 --skew 10").unwrap(), 0), [0; 1000]);
        (0..100_000).for_each(|_| uses[source.operation().1 as usize] += 1);
        uses.sort_unstable();
        assert!((78_000..82_000).contains(&uses[900..].iter().sum::<u32>()) && uses[10] > 0);
    }

    pub(crate) fn load(line: &str) -> Result<Load, clap::Error> {
        Line::try_parse_from(line.split(' ')).map(|line| line.load)
    }

    #[test]
    fn benchmark_keys_are_16_bytes_long() {
        assert_eq!(&key(0), b"key0000000000000");
        assert_eq!(&key(1_234_567), b"key0000001234567");
    }

    #[test]
    fn benchmark_workload_is_deterministic() {
        let load = load("bench --workload mixed --reads 90 --keys 7").unwrap();
        let run = |client| {
            let mut source = Source::new(&load, client);
            (0..1000).map(|_| source.operation()).collect::<Vec<_>>()
        };
        assert_eq!(run(1), run(1));
        assert_ne!(run(1), run(2));
        let reads = run(1).iter().filter(|(kind, _)| *kind == Kind::Get).count();
        assert!((850..950).contains(&reads), "{reads}");
        let keys: BTreeSet<u64> = run(1).iter().map(|(_, key)| *key).collect();
        assert_eq!(keys.len(), 7);
    }

    #[test]
    fn generated_values_are_distinct() {
        let mut source = Source::new(&load("bench --value-size 20").unwrap(), 1);
        let values: BTreeSet<Vec<u8>> = (0..10_000).map(|_| source.value().to_vec()).collect();
        assert_eq!(values.len(), 10_000);
        assert!(values.iter().all(|value| value.len() == 20));
        assert_eq!(Source::new(&load("bench --value-size 0").unwrap(), 1).value(), b"");
    }

    #[test]
    fn invalid_benchmark_options_are_rejected() {
        for line in [
            "bench --clients 0",
            "bench --reads 101",
            "bench --seconds 0",
            "bench --seconds NaN",
            "bench --keys 0",
            "bench --rate 0",
            "bench --workload fast",
        ] {
            assert!(load(line).is_err(), "{line}");
        }
    }
}
