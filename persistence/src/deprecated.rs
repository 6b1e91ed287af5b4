//! Released functions that have typed successors.

use crate::Head;

impl Head {
    /// Like [`Head::parse`], with the error as text.
    #[deprecated(note = "use `parse`")]
    pub fn read(bytes: &[u8]) -> Result<Head, String> {
        Head::parse(bytes).map_err(|error| error.to_string())
    }
}
