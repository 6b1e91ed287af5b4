//! The largest keys, values and operations.

/// Longest key that is accepted, in bytes.
pub const KEY_BYTES_MAX: usize = 64 * 1024;

/// Maximum size of a stored value (16 MiB). Redis allows 512 MiB. The limit is lower here because
/// every replica journals a value in one record.
pub const VALUE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Maximum total size of an operation's keys and values, counting 8 extra bytes per key. An
/// operation must fit one message between nodes.
pub const OPERATION_BYTES_MAX: usize = 63 * 1024 * 1024;
