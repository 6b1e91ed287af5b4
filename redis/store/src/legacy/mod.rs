//! What only replays old entries.

pub(crate) mod flat_json;
pub(crate) mod script_rights;
