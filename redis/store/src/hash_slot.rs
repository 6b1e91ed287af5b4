//! Maps keys to the 16384 hash slots exactly as Redis Cluster does, so that cluster-aware clients
//! agree with the store.

use derive_more::Display;
use quorate_protocol::families::Families;

/// The number of hash slots of Redis Cluster.
pub const HASH_SLOT_COUNT: u16 = 16384;

/// The number of a hash slot, below [`HASH_SLOT_COUNT`]. (A bare "slot" is a place in the log.)
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("h{_0}")]
pub struct HashSlot(u16);

impl HashSlot {
    /// The slot of a key. When the key holds a `{tag}`, only the tag is hashed, so that keys with
    /// the same tag share a slot.
    pub fn of(key: &[u8]) -> HashSlot {
        HashSlot(crc16(tag(key)) % HASH_SLOT_COUNT)
    }

    /// The slot that holds a key: the home of its family, or else [`HashSlot::of`].
    pub fn among(families: &Families, key: &[u8]) -> HashSlot {
        let name = tag(key);
        HashSlot::numbered(families.place(name, crc16(name) % HASH_SLOT_COUNT))
    }

    /// The part of a key that decides its slot: its `{tag}`, or else all of it.
    pub fn name(key: &[u8]) -> &[u8] {
        tag(key)
    }

    /// Returns the slot with this number, clamped to the last slot.
    pub fn numbered(number: u16) -> HashSlot {
        HashSlot(number.min(HASH_SLOT_COUNT - 1))
    }

    /// The slot's number, from 0.
    pub fn number(self) -> u16 {
        self.0
    }

    /// Returns the index into a per-slot table.
    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// Returns the bytes between the first `{` and the next `}`. Returns the whole key if that tag is
/// missing or empty.
fn tag(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|&b| b == b'{') else { return key };
    let inner = &key[open + 1..];
    match inner.iter().position(|&b| b == b'}') {
        Some(0) | None => key,
        Some(close) => &inner[..close],
    }
}

fn crc16(bytes: &[u8]) -> u16 {
    static XMODEM: crc::Crc<u16, crc::Table<16>> =
        crc::Crc::<u16, crc::Table<16>>::new(&crc::CRC_16_XMODEM);
    XMODEM.checksum(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc16_matches_known_vectors() {
        assert_eq!(crc16(b""), 0);
        assert_eq!(crc16(b"123456789"), 0x31c3, "the check value of CRC-16/XMODEM");
    }

    #[test]
    fn hash_slots_match_redis_cluster() {
        // Expected values from CLUSTER KEYSLOT of redis-server 7.0.15.
        for (key, slot) in [
            (&b""[..], 0),
            (b"a", 15495),
            (b"foo", 12182),
            (b"123456789", 12739),
            (b"{a}b", 15495),
            (b"x{foo}y{bar}", 12182),
            (b"{}foo", 9500),
            (b"foo{", 7673),
            (b"foo}{bar", 7624),
            (b"{{foo}}", 13308),
            (b"\xff\x00\r\n", 7349),
        ] {
            assert_eq!(HashSlot::of(key).number(), slot, "{}", key.escape_ascii());
        }
    }

    #[test]
    fn empty_hash_tag_is_ignored() {
        assert_eq!(tag(b"{user}.name"), b"user");
        assert_eq!(tag(b"{}{user}"), b"{}{user}", "only the first brace counts");
        assert_eq!(tag(b"}{user}"), b"user");
        assert_eq!(tag(b"{user"), b"{user");
    }
}
