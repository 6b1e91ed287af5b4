//! HyperLogLog cardinality estimation, with the same encoding and estimates as Redis.
//!
//! ```text
//! "HYLL" | 0 dense, 1 sparse | 0 0 0 | cardinality u64, of which the highest bit says that it is not known | registers
//! dense    16,384 numbers of 6 bits, the lowest bits first
//! sparse   00nnnnnn: n + 1 registers hold 0 | 01nnnnnn nnnnnnnn: the same | 1vvvvvnn: n + 1 registers hold v + 1
//! ```
//! Redis caches the result of PFCOUNT in the value. Here PFCOUNT is read-only, so each thread remembers
//! its latest results.

use std::{
    cell::RefCell,
    iter::{from_fn, repeat_n, zip},
};

use bytes::Bytes;

use super::context::string;
use super::{
    command::{Run, StoreCommand, WriteFn},
    context::{Answer, Reader, Writer},
};
use crate::store::Text;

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

const fn write(name: &'static str, arity: i32, run: WriteFn) -> StoreCommand {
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

/// PFADD looks up this many elements one by one. For more, it decodes all registers.
const FEW_ELEMENTS: usize = 16;
/// The number of results of PFCOUNT that a thread remembers.
const REMEMBERED: usize = 256;

thread_local! {
    /// An entry that is held here cannot change in place.
    static COUNTS: RefCell<Vec<Option<(Entry, u64)>>> = RefCell::new(vec![None; REMEMBERED]);
}

/// A register value, and how many registers in a row have it. Each value is the highest position of a lowest set bit among the
/// hashes that select the register.
type Stretch = (u8, usize);

/// The registers of a stored value.
enum Encoded<'a> {
    Dense(&'a [u8]),
    Sparse(&'a [u8]),
}

impl<'a> Encoded<'a> {
    fn of(text: &'a Text) -> Result<Encoded<'a>, Value> {
        // No opcode has more than two bytes, so the head of a longer string tells what is wrong with it.
        if text.len() > HEAD_BYTES + 2 * REGISTERS {
            let is_sparse = text.copy(0..MAGIC.len() + 1).strip_prefix(MAGIC) == Some(&[SPARSE]);
            return Err(Value::error(if is_sparse { DAMAGED } else { NOT_ONE }));
        }
        Encoded::read(text.value())
    }

    fn read(value: &'a [u8]) -> Result<Encoded<'a>, Value> {
        match value.strip_prefix(MAGIC).filter(|_| value.len() >= HEAD_BYTES) {
            Some([DENSE, ..]) if value.len() == DENSE_BYTES => {
                Ok(Encoded::Dense(&value[HEAD_BYTES..]))
            }
            Some([SPARSE, ..]) => {
                let packed = &value[HEAD_BYTES..];
                let is_whole =
                    stretches(packed).map(|(_, times)| times).sum::<usize>() == REGISTERS;
                is_whole.then_some(Encoded::Sparse(packed)).ok_or_else(|| Value::error(DAMAGED))
            }
            _ => Err(Value::error(NOT_ONE)),
        }
    }

    fn get(&self, register: usize) -> u8 {
        match self {
            Encoded::Dense(packed) => unpack(packed.as_chunks().0[register / 4])[register % 4],
            Encoded::Sparse(packed) => {
                let mut end = 0;
                let found = stretches(packed).find(|(_, times)| {
                    end += times;
                    end > register
                });
                found.map_or(0, |(number, _)| number)
            }
        }
    }

    /// Returns the value with some registers raised. They must be sorted.
    fn raised(&self, raised: &[(usize, u8)]) -> Vec<u8> {
        let packed = match self {
            Encoded::Sparse(packed) => packed,
            Encoded::Dense(packed) => {
                let mut value = value_of(DENSE, packed);
                for (register, number) in raised {
                    let bytes = &mut value[HEAD_BYTES..].as_chunks_mut().0[register / 4];
                    let mut numbers = unpack(*bytes);
                    numbers[register % 4] = numbers[register % 4].max(*number);
                    *bytes = pack(numbers);
                }
                return value;
            }
        };
        let (mut all, mut start, mut rest) =
            (Vec::with_capacity(packed.len() + 2 * raised.len()), 0, raised);
        for (number, times) in stretches(packed) {
            let end = start + times;
            while let [(register, higher), later @ ..] = rest
                && *register < end
            {
                // The highest value of a register comes last.
                if later.first().is_none_or(|(next, _)| next != register) {
                    all.extend([(number, register - start), (*higher, 1)]);
                    start = register + 1;
                }
                rest = later;
            }
            all.push((number, end - start));
            start = end;
        }
        sparse_value(all.iter().copied()).unwrap_or_else(|| {
            dense_value(&Vec::from_iter(
                all.iter().flat_map(|(number, times)| repeat_n(*number, *times)),
            ))
        })
    }
}

/// All registers of a HyperLogLog.
struct Registers {
    numbers: Vec<u8>,
    /// A dense encoding never becomes sparse again.
    is_dense: bool,
}

impl Registers {
    /// The union of some keys. An absent one is empty.
    fn of<'a>(entries: impl Iterator<Item = Option<&'a Entry>>) -> Result<Registers, Value> {
        let mut all = Registers { numbers: vec![0; REGISTERS], is_dense: false };
        for entry in entries {
            match string(entry)?.as_ref().map(Encoded::of).transpose()? {
                Some(Encoded::Dense(packed)) => {
                    all.is_dense = true;
                    let other = unpack_all(packed);
                    zip(&mut all.numbers, other.as_flattened())
                        .for_each(|(own, other)| *own = (*own).max(*other));
                }
                Some(Encoded::Sparse(packed)) => {
                    let mut end = 0;
                    for (number, times) in stretches(packed) {
                        end += times;
                        if number > 0 {
                            all.numbers[end - times..end]
                                .iter_mut()
                                .for_each(|own| *own = (*own).max(number));
                        }
                    }
                }
                None => {}
            }
        }
        Ok(all)
    }

    fn stretches(&self) -> impl Iterator<Item = Stretch> {
        let blocks = self.numbers.as_chunks::<32>().0.iter();
        blocks.flat_map(|block| {
            let (numbers, times) =
                if *block == [0; 32] { (&block[..1], 32) } else { (&block[..], 1) };
            numbers.iter().map(move |number| (*number, times))
        })
    }

    fn estimate(&self) -> u64 {
        if !self.is_dense {
            return estimate(self.stretches());
        }
        // Few numbers occur, and vector instructions count one sooner than a loop counts all.
        let count = |number: u8| {
            let of = |block: &[u8; 128]| {
                block.iter().fold(0_u8, |sum, it| sum.wrapping_add(u8::from(*it == number)))
            };
            self.numbers.as_chunks().0.iter().map(|block| usize::from(of(block))).sum()
        };
        let highest = self.numbers.iter().copied().fold(0, u8::max);
        estimate((0..=highest).map(|number| (number, count(number))))
    }

    /// Encodes the registers as a string value.
    fn value(&self) -> Vec<u8> {
        let sparse = if self.is_dense { None } else { sparse_value(self.stretches()) };
        sparse.unwrap_or_else(|| dense_value(&self.numbers))
    }
}

/// The register that an element selects, and the value that it gives.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur64a(element);
    let rest = hash >> INDEX_BITS | 1 << COUNTED_BITS;
    (hash as usize % REGISTERS, rest.trailing_zeros() as u8 + 1)
}

/// Estimates the cardinality (Ertl, *New cardinality estimation algorithms for HyperLogLog
/// sketches*, 2017, algorithm 6).
fn estimate(stretches: impl Iterator<Item = Stretch>) -> u64 {
    /// Half of 1 / ln 2.
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    let mut counts = [0_u32; COUNTED_BITS + 2];
    stretches.for_each(|(number, times)| {
        counts[usize::from(number).min(COUNTED_BITS + 1)] += times as u32
    });
    let all = REGISTERS as f64;
    let mut z = all * tau((all - f64::from(counts[COUNTED_BITS + 1])) / all);
    for count in counts[1..=COUNTED_BITS].iter().rev() {
        z = (z + f64::from(*count)) * 0.5;
    }
    z += all * sigma(f64::from(counts[0]) / all);
    (ALPHA * all * all / z).round() as u64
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

/// The dense encoding packs four registers into three bytes.
#[inline]
fn unpack([one, two, three]: [u8; 3]) -> [u8; 4] {
    spread(u32::from_le_bytes([one, two, three, 0]))
}

#[inline]
fn pack(numbers: [u8; 4]) -> [u8; 3] {
    let all = u32::from_le_bytes(numbers);
    let [one, two, three, _] =
        (all & 0x3f | all >> 2 & 0xfc0 | all >> 4 & 0x3_f000 | all >> 6 & 0xfc_0000).to_le_bytes();
    [one, two, three]
}

/// Decodes the sparse encoding. A byte that lacks its second one counts as too many registers.
fn stretches(packed: &[u8]) -> impl Iterator<Item = Stretch> {
    let mut bytes = packed.iter().map(|byte| usize::from(*byte));
    from_fn(move || {
        let byte = bytes.next()?;
        Some(match byte >> 6 {
            0 => (0, byte + 1),
            1 => (0, bytes.next().map_or(REGISTERS, |low| (byte & 63) << 8 | low) + 1),
            _ => ((byte >> 2 & 31) as u8 + 1, (byte & 3) + 1),
        })
    })
}

fn value_of(encoding: u8, packed: &[u8]) -> Vec<u8> {
    [MAGIC, &[encoding, 0, 0, 0], &[0, 0, 0, 0, 0, 0, 0, UNKNOWN], packed].concat()
}

fn dense_value(numbers: &[u8]) -> Vec<u8> {
    value_of(
        DENSE,
        Vec::from_iter(numbers.as_chunks().0.iter().map(|four| pack(*four))).as_flattened(),
    )
}

/// Returns the sparse encoding, or `None` if a register or the whole is too large for it.
fn sparse_value(stretches: impl Iterator<Item = Stretch>) -> Option<Vec<u8>> {
    let (mut value, mut stretches) =
        (value_of(SPARSE, &[]), stretches.filter(|(_, times)| *times > 0).peekable());
    while let Some((number, mut times)) = stretches.next() {
        while let Some((_, more)) = stretches.next_if(|(next, _)| *next == number) {
            times += more;
        }
        match number {
            0 if times <= 64 => value.push(times as u8 - 1),
            0 => value.extend((0x4000 | (times as u16 - 1)).to_be_bytes()),
            _ if number > SPARSE_NUMBER_MAX => return None,
            _ => value.extend(
                (0..times)
                    .step_by(4)
                    .map(|done| 0x80 | (number - 1) << 2 | ((times - done).min(4) as u8 - 1)),
            ),
        }
    }
    (value.len() <= SPARSE_BYTES_MAX).then_some(value)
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

fn keep(writer: &mut Writer<'_>, key: &[u8], value: &[u8]) -> Answer {
    let deadline = writer.entry(key).and_then(Entry::deadline);
    writer.put(key, value, deadline)
}

fn pfadd(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let stored = writer.string(&args[1])?;
    let empty = Encoded::Sparse(&[0x7f, 0xff]);
    let encoded = stored.as_ref().map_or(Ok(empty), Encoded::of)?;
    let mut raised = Vec::from_iter(args[2..].iter().map(|element| register_of(element)));
    if raised.len() > FEW_ELEMENTS && matches!(encoded, Encoded::Sparse(_)) {
        let all = Registers::of([writer.entry(&args[1])].into_iter())?;
        raised.retain(|(register, number)| *number > all.numbers[*register]);
    } else {
        raised.retain(|(register, number)| *number > encoded.get(*register));
    }
    if raised.is_empty() && stored.is_some() {
        return Ok(Value::Integer(0));
    }
    raised.sort_unstable();
    keep(writer, &args[1], &encoded.raised(&raised))?;
    Ok(Value::Integer(1))
}

fn pfcount(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let of_all = || Ok(Registers::of(args[1..].iter().map(|key| reader.entry(key)))?.estimate());
    let Some(entry) =
        reader.entry(&args[1]).filter(|entry| args.len() == 2 && !entry.is_collection())
    else {
        return of_all().map(Value::count);
    };
    let place = crate::hash(&args[1]) as usize % REMEMBERED;
    COUNTS.with_borrow_mut(|counts| match &counts[place] {
        Some((known, count)) if known.is(entry) => Ok(Value::count(*count)),
        _ => {
            let count = match Encoded::of(&entry.taken_for_text())? {
                Encoded::Sparse(packed) => estimate(stretches(packed)),
                Encoded::Dense(_) => of_all()?,
            };
            // A cold entry would keep its file.
            counts[place] = entry.flat().map(|_| (entry.clone(), count));
            Ok(Value::count(count))
        }
    })
}

fn pfmerge(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let entries = || args[1..].iter().map(|key| writer.entry(key));
    let value = match dense_union(entries()) {
        Some(value) => value,
        None => Registers::of(entries())?.value(),
    };
    keep(writer, &args[1], &value)
}

/// Merges values without unpacking them, if all are dense.
fn dense_union<'a>(entries: impl Iterator<Item = Option<&'a Entry>>) -> Option<Vec<u8>> {
    /// The highest bit of each of eight registers.
    const HIGH: u64 = 0x8208_2082_0820;
    let word = |[a, b, c, d, e, f]: [u8; 6]| u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
    let mut union: Option<Vec<u8>> = None;
    for entry in entries.flatten() {
        let text = string(Some(entry)).ok()??;
        let Ok(Encoded::Dense(packed)) = Encoded::of(&text) else { return None };
        let Some(value) = &mut union else {
            union = Some(value_of(DENSE, packed));
            continue;
        };
        for (bytes, more) in zip(value[HEAD_BYTES..].as_chunks_mut().0, packed.as_chunks().0) {
            let (own, other) = (word(*bytes), word(*more));
            let stays = (own & !other | !(own ^ other) & ((own | HIGH) - (other & !HIGH))) & HIGH;
            let higher = other ^ (own ^ other) & ((stays << 1) - (stays >> 5));
            bytes.copy_from_slice(&higher.to_le_bytes()[..6]);
        }
    }
    union
}

/// Like [`unpack`], for all registers. It takes two passes, so that the compiler gives the second to vector instructions.
fn unpack_all(packed: &[u8]) -> [[u8; 4]; REGISTERS / 4] {
    let mut all = [[0; 4]; REGISTERS / 4];
    for (words, bytes) in zip(all.as_chunks_mut::<4>().0, packed.as_chunks::<12>().0) {
        let [a, b, c, d, e, f, g, h, i, j, k, l] = *bytes;
        *words = [
            [a, b, c, d],
            [d, e, f, g],
            [g, h, i, j],
            (u32::from_le_bytes([i, j, k, l]) >> 8).to_le_bytes(),
        ];
    }
    all.iter_mut().for_each(|word| *word = spread(u32::from_le_bytes(*word)));
    all
}

/// Gives each of the four lowest registers a byte.
#[inline]
fn spread(all: u32) -> [u8; 4] {
    (all & 0x3f | all << 2 & 0x3f00 | all << 4 & 0x3f_0000 | all << 6 & 0x3f00_0000).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The value after these elements were added a hundred at a time, and its registers.
    fn of(elements: std::ops::Range<u32>) -> (Vec<u8>, Registers) {
        let mut registers = Registers::of(std::iter::empty()).unwrap();
        let mut value = registers.value();
        for some in Vec::from_iter(elements).chunks(100) {
            let encoded = Encoded::read(&value).unwrap();
            let raised = some.iter().map(|element| register_of(element.to_string().as_bytes()));
            let mut raised =
                Vec::from_iter(raised.filter(|(at, number)| *number > registers.numbers[*at]));
            raised.sort_unstable();
            raised.iter().for_each(|(at, number)| registers.numbers[*at] = *number);
            value = encoded.raised(&raised);
        }
        (value, registers)
    }

    #[test]
    fn hyperloglog_estimates_are_within_four_standard_errors() {
        assert_eq!(estimate(of(0..0).1.stretches()), 0);
        for count in [1, 10, 1000, 100_000, 1_000_000] {
            let found = estimate(of(0..count).1.stretches()) as f64;
            // Four times the standard error, 0.81 %.
            let error = (found / f64::from(count) - 1.0).abs();
            assert!(error < 0.0325, "{found} for {count}");
        }
    }

    #[test]
    fn sparse_and_dense_encodings_hold_the_same_registers() {
        for count in [0, 1, 300, 2000, 50_000] {
            let (value, registers) = of(0..count);
            assert_eq!(value, registers.value());
            let dense = Registers {
                numbers: unpack_all(&dense_value(&registers.numbers)[HEAD_BYTES..]).concat(),
                is_dense: true,
            };
            assert_eq!(
                (&dense.numbers, dense.estimate()),
                (&registers.numbers, registers.estimate())
            );
            let encoded = Encoded::read(&value).unwrap();
            assert_eq!(Vec::from_iter((0..REGISTERS).map(|at| encoded.get(at))), registers.numbers);
            assert_eq!(matches!(encoded, Encoded::Dense(_)), count > 1000, "{count}");
        }
    }

    #[test]
    fn corrupt_sparse_encoding_is_rejected() {
        let packed = of(0..300).0[HEAD_BYTES..].to_vec();
        for damaged in [&packed[1..], &[&packed[..], &[0]].concat(), &[0x7f]] {
            let refusal = Encoded::read(&value_of(SPARSE, damaged)).err();
            assert_eq!(refusal, Some(Value::error(DAMAGED)));
        }
    }
}
