//! The limits of definitions, queries and results. The manual states them.

/// The fields of an index.
pub(crate) const FIELDS_MAX: usize = 1024;
/// The numbers in a vector.
pub(crate) const DIMENSIONS_MAX: usize = 32_768;
/// The nesting of a query or an expression.
pub(crate) const DEPTH_MAX: usize = 128;
/// The words, tags and ranges of a query, and the operands of an expression.
pub(crate) const CLAUSES_MAX: usize = 65_536;
/// Its words, counted once for each field in which they are sought.
pub(crate) const LOOKUPS_MAX: usize = 16 * CLAUSES_MAX;
/// The clauses of a query that may read all words of a field, all vectors, or all documents.
pub(crate) const SCANS_MAX: usize = 64;
/// In a small index, more clauses may match all documents, up to this sum.
pub(crate) const MATCHES_MAX: usize = 8 << 20;
/// The bytes of a pattern, or of a word with typing errors.
pub(crate) const PATTERN_BYTES_MAX: usize = 1024;
/// The returned fields, the steps of an aggregation, and the properties of one step.
pub(crate) const PROPERTIES_MAX: usize = 1024;
/// The results of a search, and the rows of an aggregation in one group.
pub const RESULTS_MAX: usize = 1_000_000;
/// The size of those. They must fit a message.
pub(crate) const RESULT_BYTES_MAX: usize = 60 << 20;
/// An index remembers this many replaced documents, and this many bytes of them, to tell whether a search has missed a change.
pub(crate) const RECENT_MAX: usize = 2048;
pub(crate) const RECENT_BYTES_MAX: u64 = 4 << 20;
