//! Released functions that have typed successors.

use crate::Chunk;

impl Chunk {
    /// Like [`Chunk::parse`], with the error as text.
    #[deprecated(note = "use `parse`")]
    pub fn decode(bytes: &[u8]) -> Result<Chunk, String> {
        Chunk::parse(bytes).map_err(|error| error.to_string())
    }
}
