//! The JSON settings that a script can change.

/// The `cjson` settings of a script.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) encode_depth: i64,
    pub(crate) decode_depth: i64,
    pub(crate) precision: i64,
    /// Whether arrays with many holes become objects.
    pub(crate) converts_sparse: bool,
    pub(crate) sparse_ratio: i64,
    pub(crate) sparse_from: i64,
    pub(crate) reads_any_number: bool,
    pub(crate) writes_any_number: bool,
    pub(crate) keeps_buffer: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            encode_depth: 1000,
            decode_depth: 1000,
            precision: 14,
            converts_sparse: false,
            sparse_ratio: 2,
            sparse_from: 10,
            reads_any_number: true,
            writes_any_number: false,
            keeps_buffer: true,
        }
    }
}
