//! The gateway's counters since the node started.

/// The INFO field for each error prefix.
const FIELDS: [&str; 26] = [
    "errorstat_BUSYGROUP",
    "errorstat_BUSYKEY",
    "errorstat_CLUSTERDOWN",
    "errorstat_CROSSSLOT",
    "errorstat_DENIED",
    "errorstat_ERR",
    "errorstat_EXECABORT",
    "errorstat_FORGOTTEN",
    "errorstat_INDETERMINATE",
    "errorstat_INVALIDOBJ",
    "errorstat_LOADING",
    "errorstat_MISCONF",
    "errorstat_MOVED",
    "errorstat_NOAUTH",
    "errorstat_NOGROUP",
    "errorstat_NOKEY",
    "errorstat_NOPERM",
    "errorstat_NOPROTO",
    "errorstat_NOSCRIPT",
    "errorstat_NOTBUSY",
    "errorstat_OOM",
    "errorstat_TRYAGAIN",
    "errorstat_UNBLOCKED",
    "errorstat_VERSION",
    "errorstat_WRONGPASS",
    "errorstat_WRONGTYPE",
];

/// The index of `ERR`, which also counts unlisted prefixes. Scripts can return any prefix.
const OTHER: usize = 5;
const MOVED: usize = 12;

/// Error reply counts, by error prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Errors([u64; FIELDS.len()]);

impl Errors {
    /// The number of prefixes.
    pub(crate) const KINDS: usize = FIELDS.len();

    pub(crate) fn new(counts: [u64; Errors::KINDS]) -> Errors {
        Errors(counts)
    }

    /// Counts an error under its prefix.
    pub(crate) fn add(&mut self, text: &[u8]) {
        let word = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        let is = |field: &&str| field.as_bytes().strip_prefix(b"errorstat_") == Some(word);
        let place = FIELDS.iter().position(is);
        self.0[place.unwrap_or(OTHER)] += 1;
    }

    /// Returns the increase since `earlier`.
    pub(crate) fn since(&self, earlier: &Errors) -> Errors {
        Errors(std::array::from_fn(|kind| self.0[kind] - earlier.0[kind]))
    }

    /// The count for each prefix.
    pub(crate) fn counts(&self) -> [u64; Errors::KINDS] {
        self.0
    }

    /// The non-zero counts, by INFO field name.
    pub fn each(&self) -> impl Iterator<Item = (&'static str, u64)> {
        FIELDS.into_iter().zip(self.0).filter(|(_, count)| *count > 0)
    }

    /// All prefixes with their counts.
    pub fn by_word(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let word = |field: &'static str| field.trim_start_matches("errorstat_");
        FIELDS.into_iter().map(word).zip(self.0)
    }

    /// The number of MOVED redirects.
    pub fn moved(&self) -> u64 {
        self.0[MOVED]
    }

    /// The total number of errors.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }
}

/// The gateway's counters since the node started, or since CONFIG RESETSTAT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Connections that are open now.
    pub clients: u64,
    /// Connections that were accepted.
    pub connections: u64,
    /// Connections that were refused.
    pub rejected: u64,
    /// Commands that were answered.
    pub commands: u64,
    /// Error replies.
    pub errors: Errors,
    /// Bytes read.
    pub input_bytes: u64,
    /// Bytes written.
    pub output_bytes: u64,
    /// The number of socket reads.
    pub socket_reads: u64,
    /// The number of socket writes.
    pub socket_writes: u64,
    /// Reads of existing keys.
    pub hits: u64,
    /// Reads of missing keys.
    pub misses: u64,
    /// Keys that expired.
    pub expired: u64,
    /// Keys evicted to free memory.
    pub evicted: u64,
}

/// The gateway's throughput per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// Commands that are answered.
    pub commands: u64,
    /// Bytes that are read.
    pub input_bytes: u64,
    /// Bytes that are written.
    pub output_bytes: u64,
}

impl Counters {
    /// Returns the increase since `earlier`. A restarted replica counts from 0.
    pub(crate) fn since(&self, earlier: &Counters) -> Counters {
        Counters {
            clients: self.clients,
            connections: self.connections - earlier.connections,
            rejected: self.rejected - earlier.rejected,
            commands: self.commands - earlier.commands,
            errors: self.errors.since(&earlier.errors),
            input_bytes: self.input_bytes - earlier.input_bytes,
            output_bytes: self.output_bytes - earlier.output_bytes,
            socket_reads: self.socket_reads - earlier.socket_reads,
            socket_writes: self.socket_writes - earlier.socket_writes,
            hits: self.hits - earlier.hits,
            misses: self.misses - earlier.misses,
            expired: self.expired.saturating_sub(earlier.expired),
            evicted: self.evicted.saturating_sub(earlier.evicted),
        }
    }
}
