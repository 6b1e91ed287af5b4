//! Released names that have successors.

use crate::record::MembershipRecord;

impl MembershipRecord {
    /// Like [`MembershipRecord::from_bytes`], with the error as text.
    #[deprecated(note = "use `MembershipRecord::from_bytes`")]
    pub fn decode(bytes: &[u8]) -> Result<MembershipRecord, String> {
        MembershipRecord::from_bytes(bytes).map_err(|error| error.to_string())
    }
}
