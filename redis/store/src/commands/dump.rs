//! DUMP and RESTORE, in Redis' serialization format.
//!
//! ```text
//! type u8 | value | version u16 | CRC-64 of all before it u64        (little-endian)
//! ```
//! Type 0 is a string: length-prefixed bytes, an integer, or LZF-compressed data. The other types
//! are collections; see `packed`.

use bytes::{Buf, BufMut, Bytes};
use crc::{CRC_64_REDIS, Crc};
use quorate_protocol::FeatureLevel;

use super::{
    arguments::{integer, is},
    command::{Run, StoreCommand},
    context::{Answer, Reader, Writer},
    errors,
    expiry::{ExpiryTime, live_until},
    packed::{put_collection, put_elements, take_collection},
    packed_hashes,
    packed_streams::{self, StreamLayout},
    rdb::{BAD, put_text, take_text},
};
use crate::{
    Server, Value,
    store::{Collection, Content, Entry, Room, Typed, Unix},
};

static CHECKSUM: Crc<u64, crc::Table<16>> = Crc::<u64, crc::Table<16>>::new(&CRC_64_REDIS);
/// The format version of Redis 7.0. The next constant is the first version with field deadlines.
pub(super) const WRITTEN_VERSION: u16 = 10;
const DEADLINES_VERSION: u16 = 12;
/// The format version of Redis 8.8.
const NEWEST_VERSION: u16 = 14;
/// Valkey's format versions since it diverged from Redis.
const VALKEY_VERSIONS: std::ops::RangeInclusive<u16> = 80..=82;

pub(super) const COMMANDS: &[StoreCommand] = &[
    StoreCommand::new("dump", 2, "generic", Run::Read(dump))
        .flags("readonly")
        .since("2.6.0")
        .says("key", "Serializes a value for RESTORE"),
    StoreCommand::new("restore", -4, "generic", Run::Write(restore))
        .uses(&["OW update"])
        .flags("write denyoom")
        .since("2.6.0")
        .says(
            "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
            "Stores a DUMP payload from Quorate or Redis",
        ),
];

fn dump(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let entry = reader.entry(&args[1]);
    if entry.is_some_and(|entry| entry.weight() > reader.store.loaded_bytes_max()) {
        return Err(super::answers::too_large_to_load());
    }
    super::strings::check_reply(entry.and_then(Entry::text).map_or(0, |text| text.len()))?;
    let dumped = |entry| dumped(entry, reader.unix(), reader.store.level());
    Ok(entry.map_or(Value::Null, |entry| Value::Bulk(dumped(entry))))
}

/// Uses the oldest version that keeps the value, so that most servers take it.
fn dumped(entry: &Entry, unix: Unix, level: FeatureLevel) -> Bytes {
    let Some(collection) = entry.collection() else {
        return encode(entry.taken_for_text().value());
    };
    let needs_newest = level.rules().is_redis_8()
        && matches!(&*collection, Collection::Stream(stream)
            if Server::keeping(stream) > Server::Redis70 || packed_streams::depends_on_padding(stream));
    let layout = match needs_newest {
        true => StreamLayout::of(Server::Redis88),
        false => StreamLayout {
            pads: level.rules().has_corrections(),
            ..StreamLayout::of(Server::Redis70)
        },
    };
    let mut bytes = vec![];
    put_collection(&mut bytes, &collection, unix, layout);
    let version = match bytes[0] {
        _ if needs_newest => NEWEST_VERSION,
        // Valkey uses this type number for something else, and rejects this version.
        packed_hashes::WRITTEN if level.rules().has_corrections() => DEADLINES_VERSION,
        _ => WRITTEN_VERSION,
    };
    sealed(bytes, version)
}

/// The kind of server that an export is for. [`Server`] has more versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flavor {
    /// Redis 7.0. It has no deadlines for hash fields, so the export drops them.
    Redis70,
    /// Redis 7.4.
    Redis74,
    /// Valkey 9.1. It has its own format for field deadlines.
    Valkey9,
}

/// Encodes a value for an RDB file. Its field deadlines are Unix times.
pub(crate) fn exported(value: &DumpValue, server: Server) -> Vec<u8> {
    let mut bytes = vec![];
    match value {
        DumpValue::String(text) => {
            bytes.push(0);
            put_text(&mut bytes, text);
        }
        DumpValue::Collection(collection) => match &**collection {
            Collection::Hash(hash) if server.is_valkey() && hash.deadlines_len() > 0 => {
                packed_hashes::put_hash_of_valkey(&mut bytes, hash)
            }
            Collection::Hash(_) if server == Server::Redis70 => {
                put_elements(&mut bytes, collection)
            }
            _ => put_collection(&mut bytes, collection, Unix::default(), StreamLayout::of(server)),
        },
    }
    bytes
}

/// A decoded DUMP payload.
pub(crate) enum DumpValue {
    String(Vec<u8>),
    Collection(triomphe::Arc<Collection>),
}

impl DumpValue {
    fn decode(
        bytes: &[u8],
        unix: Unix,
        level: FeatureLevel,
        room: Room,
    ) -> Result<DumpValue, &'static str> {
        let (value, version) = unsealed(bytes, level)?;
        DumpValue::take(value, version, unix, level, room)
    }

    /// Decodes a payload without its version and checksum. Compression can make it far larger than its bytes, so it gives up
    /// beyond `room`.
    pub(crate) fn take(
        mut value: &[u8],
        version: u16,
        unix: Unix,
        level: FeatureLevel,
        room: Room,
    ) -> Result<DumpValue, &'static str> {
        let restored = match value.try_get_u8().map_err(|_| BAD)? {
            0 => DumpValue::String(take_text(&mut value)?),
            // Valkey's type numbers differ from Redis' starting with this one.
            kind @ packed_hashes::OF_VALKEY.. if VALKEY_VERSIONS.contains(&version) => {
                let hash = packed_hashes::take_hash_of_valkey(kind, &mut value, unix, level, room)?;
                DumpValue::Collection(triomphe::Arc::new(hash.into_collection()))
            }
            kind => {
                let collection = take_collection(kind, &mut value, unix, level, room)?;
                DumpValue::Collection(triomphe::Arc::new(collection))
            }
        };
        if value.is_empty() { Ok(restored) } else { Err(BAD) }
    }

    pub(crate) fn content(&self) -> Content<'_> {
        match self {
            DumpValue::String(value) => Content::String(value),
            DumpValue::Collection(collection) => Content::Collection(collection),
        }
    }
}

fn restore(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (mut replaces, mut is_absolute, mut is_used, mut at) = (false, false, false, 4);
    while at < args.len() {
        let number = |wrong: &str, most: i64| match integer(args, at + 1)? {
            number if (0..=most).contains(&number) => Ok(()),
            _ => Err(Value::error(wrong.to_string())),
        };
        if is(&args[at], "REPLACE") {
            replaces = true;
        } else if is(&args[at], "ABSTTL") {
            is_absolute = true;
        } else if is(&args[at], "IDLETIME") && at + 1 < args.len() && !is_used {
            number("ERR Invalid IDLETIME value, must be >= 0", i64::MAX)?;
            (is_used, at) = (true, at + 1);
        } else if is(&args[at], "FREQ") && at + 1 < args.len() && !is_used {
            number("ERR Invalid FREQ value, must be >= 0 and <= 255", 255)?;
            (is_used, at) = (true, at + 1);
        } else {
            return Err(Value::error(errors::SYNTAX));
        }
        at += 1;
    }
    if !replaces && writer.entry(&args[1]).is_some() {
        return Err(Value::error("BUSYKEY Target key name already exists."));
    }
    let ttl = integer(args, 2)?;
    if ttl < 0 {
        return Err(Value::error("ERR Invalid TTL value, must be >= 0"));
    }
    let room = writer.room_at(&args[1]);
    let restored = DumpValue::decode(&args[3], writer.unix(), writer.store.level(), room);
    let restored = restored.map_err(Value::error)?;
    if ttl == 0 {
        return writer.keep(&args[1], restored.content(), None);
    }
    let since = if is_absolute { 0 } else { writer.unix().of_log(writer.time_ms()) };
    let until = ExpiryTime { unix_ms: ttl.saturating_add(since), is_relative: !is_absolute };
    live_until(writer, &args[1], restored.content(), until)
}

/// Encodes a string as a DUMP payload.
pub fn encode(value: &[u8]) -> Bytes {
    let mut bytes = vec![0];
    put_text(&mut bytes, value);
    sealed(bytes, WRITTEN_VERSION)
}

/// Appends the version and the checksum to a payload.
pub(super) fn sealed(mut bytes: Vec<u8>, version: u16) -> Bytes {
    bytes.put_u16_le(version);
    let checksum = CHECKSUM.checksum(&bytes);
    bytes.put_u64_le(checksum);
    bytes.into()
}

const DAMAGED: &str = "ERR DUMP payload version or checksum are wrong";

/// Decodes the DUMP payload of a string.
///
/// # Errors
/// Returns Redis' error text if the payload is invalid.
pub fn decode(bytes: &[u8]) -> Result<Vec<u8>, &'static str> {
    match DumpValue::decode(bytes, Unix::default(), FeatureLevel::NEWEST, Room::UNLIMITED)? {
        DumpValue::String(value) => Ok(value),
        DumpValue::Collection(_) => Err("ERR Bad data format: it is no string"),
    }
}

/// Verifies the version and the checksum. Returns the payload and the version.
pub(super) fn unsealed(bytes: &[u8], level: FeatureLevel) -> Result<(&[u8], u16), &'static str> {
    let (rest, mut checksum) =
        bytes.split_last_chunk::<8>().map(|(rest, sum)| (rest, &sum[..])).ok_or(DAMAGED)?;
    let (value, mut version) = rest
        .split_last_chunk::<2>()
        .map(|(value, version)| (value, &version[..]))
        .ok_or(DAMAGED)?;
    // Redis writes 0 if it computed no checksum.
    let (declared, counted) = (checksum.get_u64_le(), CHECKSUM.checksum(rest));
    let version = version.get_u16_le();
    let newest = if level.rules().is_redis_8() { NEWEST_VERSION } else { DEADLINES_VERSION };
    let is_known =
        version <= newest || level.rules().has_corrections() && VALKEY_VERSIONS.contains(&version);
    if !is_known || declared != 0 && declared != counted {
        return Err(DAMAGED);
    }
    Ok((value, version))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::{super::rdb::COMPRESSED, *};

    #[test]
    fn redis_dump_payloads_are_decoded() {
        for (dumped, value) in [
            (&b"\x00\xc1\xc8\x00\n\x00\xed\xe8\xfdk\"\x12\x8c\x07"[..], "200".to_string()),
            (b"\x00\xc3\x06\x15\x01xx\xe0\n\x00\n\x00\x94\x1a\x83g`\x17\x19/", "x".repeat(21)),
        ] {
            assert_eq!(decode(dumped), Ok(value.into_bytes()));
        }
    }

    #[test]
    fn dump_round_trips_and_corrupt_payloads_never_panic() {
        let mut rng = ChaCha8Rng::seed_from_u64(3);
        for round in 0..3000 {
            let value: Vec<u8> = match round % 3 {
                0 => rng.random::<i64>().wrapping_shr(rng.random_range(0..64)).to_string().into(),
                1 => (0..rng.random_range(0..100)).map(|_| rng.random()).collect(),
                _ => vec![7; rng.random_range(0..20_000)],
            };
            let dumped = encode(&value).to_vec();
            assert_eq!(decode(&dumped), Ok(value));
            // Zero the checksum, so that the corruption reaches the parser.
            let mut damaged = dumped[..dumped.len() - 8].to_vec();
            let at = rng.random_range(0..damaged.len());
            damaged[at] = rng.random();
            damaged.truncate(rng.random_range(0..=damaged.len()));
            damaged.extend([0; 8]);
            let _ = decode(&damaged);
            let mut packed = [&[0, COMPRESSED, 20, 60][..], &rng.random::<[u8; 20]>()].concat();
            packed.extend([10, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
            let _ = decode(&packed);
        }
    }
}
