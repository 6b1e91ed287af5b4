//! HyperLogLog cardinality estimation, with the same encoding and estimates as Redis.
//!
//! ```text
//! "HYLL" | 0 dense, 1 sparse | 0 0 0 | cardinality u64, of which the highest bit says that it is not known | registers
//! dense    16,384 numbers of 6 bits, the lowest bits first
//! sparse   00nnnnnn: n + 1 registers hold 0 | 01nnnnnn nnnnnnnn: the same | 1vvvvvnn: n + 1 registers hold v + 1
//! ```
//! Redis caches the result of PFCOUNT in the value. Here PFCOUNT is read-only and always recomputes
//! it.

use bytes::Bytes;

use super::{
    command::{Run, StoreCommand},
    context::{Answer, Reader, Writer},
};
use crate::{Value, store::Entry};

pub(super) const COMMANDS: &[StoreCommand] = &[
    write("pfadd", -2, pfadd)
        .uses(&["RW insert"])
        .flags("write denyoom fast")
        .says("key [element...]", "Adds elements to a HyperLogLog"),
    StoreCommand::new("pfcount", -2, "hyperloglog", Run::Read(pfcount))
        .uses(&["RW access"])
        .keys(1, -1, 1)
        .flags("readonly")
        .since("2.8.9")
        .says("key...", "Estimates the distinct elements across HyperLogLogs"),
    write("pfmerge", -2, pfmerge)
        .uses(&["RW access insert", "RO access"])
        .keys(1, -1, 1)
        .says("destkey [sourcekey...]", "Stores all elements of several HyperLogLogs in one"),
];

const fn write(
    name: &'static str,
    arity: i32,
    run: fn(&mut Writer<'_>, &[Bytes]) -> Answer,
) -> StoreCommand {
    StoreCommand::new(name, arity, "hyperloglog", Run::Write(run))
        .flags("write denyoom")
        .since("2.8.9")
}

const NOT_ONE: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const DAMAGED: &str = "INVALIDOBJ Corrupted HLL object detected";

const MAGIC: &[u8] = b"HYLL";
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const HEAD_BYTES: usize = 16;
/// The flag in the cardinality's last byte that marks it as unknown.
const UNKNOWN: u8 = 0x80;

/// Hash bits that select the register. Trailing zeros are counted in the remaining bits.
const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
const COUNTED_BITS: usize = 64 - INDEX_BITS as usize;
const DENSE_BYTES: usize = HEAD_BYTES + REGISTERS * 6 / 8;

/// Maximum size of the sparse encoding (Redis' default). The next constant is the largest register
/// value that it can hold.
const SPARSE_BYTES_MAX: usize = HEAD_BYTES + 3000;
const SPARSE_NUMBER_MAX: u8 = 32;

/// The registers of a HyperLogLog.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Registers {
    /// The register values. Each is the highest position of a lowest set bit among the hashes that
    /// select the register.
    numbers: Vec<u8>,
    /// A dense encoding never becomes sparse again.
    is_dense: bool,
}

impl Registers {
    fn new() -> Registers {
        Registers { numbers: vec![0; REGISTERS], is_dense: false }
    }

    /// Decodes a key's registers. Returns `None` if the key is absent.
    fn of(entry: Option<&Entry>) -> Result<Option<Registers>, Value> {
        let Some(entry) = super::context::string(entry)? else { return Ok(None) };
        let value = entry.value();
        if value.len() < HEAD_BYTES || !value.starts_with(MAGIC) || value[4] > SPARSE {
            return Err(Value::error(NOT_ONE));
        }
        let is_dense = value[4] == DENSE;
        if is_dense && value.len() != DENSE_BYTES {
            return Err(Value::error(NOT_ONE));
        }
        let packed = &value[HEAD_BYTES..];
        let numbers = if is_dense { Some(unpack(packed)) } else { expand(packed) };
        let numbers = numbers.ok_or_else(|| Value::error(DAMAGED))?;
        Ok(Some(Registers { numbers, is_dense }))
    }

    /// Adds an element. Returns whether a register changed.
    fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur64a(element);
        let register = &mut self.numbers[hash as usize % REGISTERS];
        let rest = hash >> INDEX_BITS | 1 << COUNTED_BITS;
        let number = rest.trailing_zeros() as u8 + 1;
        let is_more = number > *register;
        *register = number.max(*register);
        is_more
    }

    fn merge(&mut self, other: &Registers) {
        self.is_dense |= other.is_dense;
        for (one, other) in self.numbers.iter_mut().zip(&other.numbers) {
            *one = (*one).max(*other);
        }
    }

    /// Encodes the registers as a string value.
    fn value(&self) -> Vec<u8> {
        let shrunk = if self.is_dense { None } else { shrink(&self.numbers) };
        let shrunk = shrunk.filter(|packed| HEAD_BYTES + packed.len() <= SPARSE_BYTES_MAX);
        let form = if shrunk.is_some() { SPARSE } else { DENSE };
        let packed = shrunk.unwrap_or_else(|| pack(&self.numbers));
        [MAGIC, &[form, 0, 0, 0], &[0, 0, 0, 0, 0, 0, 0, UNKNOWN], &packed].concat()
    }

    /// Estimates the cardinality (Ertl, *New cardinality estimation algorithms for HyperLogLog
    /// sketches*, 2017, algorithm 6).
    fn estimate(&self) -> u64 {
        /// Half of 1 / ln 2.
        const ALPHA: f64 = 0.721_347_520_444_481_7;
        let mut counts = [0_u32; COUNTED_BITS + 2];
        for number in &self.numbers {
            counts[usize::from(*number).min(COUNTED_BITS + 1)] += 1;
        }
        let all = REGISTERS as f64;
        let mut z = all * tau((all - f64::from(counts[COUNTED_BITS + 1])) / all);
        for count in counts[1..=COUNTED_BITS].iter().rev() {
            z = (z + f64::from(*count)) * 0.5;
        }
        z += all * sigma(f64::from(counts[0]) / all);
        (ALPHA * all * all / z).round() as u64
    }
}

fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut z) = (1.0, x);
    loop {
        x *= x;
        let former = z;
        z += x * y;
        y += y;
        if z == former {
            return z;
        }
    }
}

fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut y, mut z) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let former = z;
        y *= 0.5;
        z -= (1.0 - x) * (1.0 - x) * y;
        if z == former {
            return z / 3.0;
        }
    }
}

/// Decodes the dense encoding, which packs four registers into three bytes.
fn unpack(packed: &[u8]) -> Vec<u8> {
    let numbers = packed.chunks_exact(3).flat_map(|bytes| {
        let all = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
        [0, 6, 12, 18].map(|at| (all >> at & 63) as u8)
    });
    numbers.collect()
}

fn pack(numbers: &[u8]) -> Vec<u8> {
    let bytes = numbers.chunks_exact(4).flat_map(|four| {
        let all = four.iter().rev().fold(0_u32, |all, number| all << 6 | u32::from(*number));
        let [one, two, three, _] = all.to_le_bytes();
        [one, two, three]
    });
    bytes.collect()
}

/// Decodes the sparse encoding. Returns `None` if the register count is wrong.
fn expand(mut packed: &[u8]) -> Option<Vec<u8>> {
    let mut numbers = Vec::with_capacity(REGISTERS);
    while let Some((byte, rest)) = packed.split_first() {
        packed = rest;
        let (number, times) = match byte >> 6 {
            0 => (0, usize::from(byte & 63) + 1),
            1 => {
                let (low, rest) = packed.split_first()?;
                packed = rest;
                (0, (usize::from(byte & 63) << 8 | usize::from(*low)) + 1)
            }
            _ => ((byte >> 2 & 31) + 1, usize::from(byte & 3) + 1),
        };
        if numbers.len() + times > REGISTERS {
            return None;
        }
        numbers.resize(numbers.len() + times, number);
    }
    (numbers.len() == REGISTERS).then_some(numbers)
}

/// Returns the sparse encoding, or `None` if a register is too large for it.
fn shrink(numbers: &[u8]) -> Option<Vec<u8>> {
    let mut packed = vec![];
    for run in numbers.chunk_by(|one, next| one == next) {
        match run[0] {
            0 if run.len() <= 64 => packed.push(run.len() as u8 - 1),
            0 => packed.extend((0x4000 | (run.len() as u16 - 1)).to_be_bytes()),
            number if number > SPARSE_NUMBER_MAX => return None,
            number => {
                let times = run.chunks(4).map(<[u8]>::len);
                packed.extend(times.map(|times| 0x80 | (number - 1) << 2 | (times as u8 - 1)));
            }
        }
    }
    Some(packed)
}

/// MurmurHash64A (Appleby), with Redis' seed.
fn murmur64a(bytes: &[u8]) -> u64 {
    const M: u64 = 0xc6a4_a793_5bd1_e995;
    const SEED: u64 = 0xadc8_3b19;
    let mix = |hash: u64| hash ^ hash >> 47;
    let (words, rest) = bytes.as_chunks::<8>();
    let mut hash = words.iter().fold(SEED ^ (bytes.len() as u64).wrapping_mul(M), |hash, word| {
        let word = mix(u64::from_le_bytes(*word).wrapping_mul(M)).wrapping_mul(M);
        (hash ^ word).wrapping_mul(M)
    });
    if !rest.is_empty() {
        let last = rest.iter().rev().fold(0, |all, byte| all << 8 | u64::from(*byte));
        hash = (hash ^ last).wrapping_mul(M);
    }
    mix(mix(hash).wrapping_mul(M))
}

fn keep(writer: &mut Writer<'_>, key: &[u8], registers: &Registers) -> Answer {
    let deadline = writer.entry(key).and_then(Entry::deadline);
    writer.put(key, &registers.value(), deadline)
}

fn pfadd(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let found = Registers::of(writer.entry(&args[1]))?;
    let mut changes = found.is_none();
    let mut registers = found.unwrap_or_else(Registers::new);
    for element in &args[2..] {
        changes |= registers.add(element);
    }
    if changes {
        keep(writer, &args[1], &registers)?;
    }
    Ok(Value::Integer(changes.into()))
}

fn pfcount(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let mut all = Registers::new();
    for key in &args[1..] {
        if let Some(registers) = Registers::of(reader.entry(key))? {
            all.merge(&registers);
        }
    }
    Ok(Value::count(all.estimate()))
}

fn pfmerge(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let mut all = Registers::new();
    for key in &args[1..] {
        if let Some(registers) = Registers::of(writer.entry(key))? {
            all.merge(&registers);
        }
    }
    keep(writer, &args[1], &all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(elements: std::ops::Range<u32>) -> Registers {
        let mut registers = Registers::new();
        elements.for_each(|element| _ = registers.add(element.to_string().as_bytes()));
        registers
    }

    #[test]
    fn hyperloglog_estimates_are_within_four_standard_errors() {
        assert_eq!(Registers::new().estimate(), 0);
        for count in [1, 10, 1000, 100_000, 1_000_000] {
            let found = of(0..count).estimate() as f64;
            // Four times the standard error, 0.81 %.
            let error = (found / f64::from(count) - 1.0).abs();
            assert!(error < 0.0325, "{found} for {count}");
        }
    }

    #[test]
    fn sparse_and_dense_encodings_hold_the_same_registers() {
        for count in [0, 1, 300, 2000, 50_000] {
            let registers = of(0..count);
            assert_eq!(unpack(&pack(&registers.numbers)), registers.numbers);
            if let Some(packed) = shrink(&registers.numbers) {
                assert_eq!(expand(&packed), Some(registers.numbers.clone()));
            }
            let value = registers.value();
            let is_dense = value[4] == DENSE;
            assert_eq!(value.len() == DENSE_BYTES, is_dense);
            assert_eq!(is_dense, count > 1000, "{count}");
        }
    }

    #[test]
    fn corrupt_sparse_encoding_is_rejected() {
        let packed = shrink(&of(0..300).numbers).unwrap();
        assert_eq!(expand(&packed[1..]), None);
        assert_eq!(expand(&[&packed[..], &[0]].concat()), None);
        assert_eq!(expand(&[0x7f]), None);
    }
}
