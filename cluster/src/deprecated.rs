//! Released functions that return their error as text. Each calls its typed successor.

use crate::lineage::Lineage;

impl Lineage {
    /// Like [`Lineage::from_bytes`], with the error as text.
    #[deprecated = "use `Lineage::from_bytes`"]
    pub fn decode(bytes: &[u8]) -> Result<Lineage, String> {
        Lineage::from_bytes(bytes).map_err(|error| error.to_string())
    }
}
