//! Per-node settings that CONFIG SET and CLIENT PAUSE change.

/// This node's settings from CONFIG SET. They last until the node stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// SLOWLOG records commands that take at least this many microseconds. A negative value
    /// disables it.
    pub slower_than_us: i64,
    /// Maximum number of SLOWLOG entries.
    pub slow_log_len_max: u64,
    /// LATENCY records each second's slowest command if it takes at least this many milliseconds. 0
    /// disables it.
    pub latency_ms: u64,
    /// The idle timeout for clients, in seconds. 0 disables it.
    pub idle_s_max: u64,
}

impl Default for Settings {
    fn default() -> Settings {
        // A write waits for disks and other nodes, so the threshold is ten times that of Redis.
        Settings { slower_than_us: 100_000, slow_log_len_max: 128, latency_ms: 0, idle_s_max: 0 }
    }
}

/// An active CLIENT PAUSE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    /// The end time, in microseconds since 1970.
    pub until_us: u64,
    /// Whether all commands are paused, not only writes.
    pub is_for_all: bool,
}
