//! The largest keys, values and operations.

/// Longest key that is accepted, in bytes.
pub const KEY_BYTES_MAX: usize = 64 * 1024;

/// Maximum size of a value in a request (16 MiB). Redis allows 512 MiB. The limit is lower here because
/// every replica journals a value in one record.
pub const VALUE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The size to which edits can grow a string (512 MiB), as in Redis.
pub const STRING_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Maximum total size of an operation's keys and values, counting 8 extra bytes per key. An
/// operation must fit one message between nodes.
pub const OPERATION_BYTES_MAX: usize = 63 * 1024 * 1024;

/// The bits of a SCAN cursor that hold its hash slot and key hash. The seven above them count the changes of the families, so a
/// cursor stays below 2^53.
pub const CURSOR_POSITION: u64 = (1 << 46) - 1;

/// Once the families have changed, these bits of a SCAN cursor continue that count instead of holding the end of the hash.
pub const CURSOR_CARRY: u64 = (1 << 10) - 1;
