//! Released functions that return their error as text. Each calls its typed successor.

use crate::Program;

impl Program {
    /// Like [`Program::from_source`], with the error as text.
    #[deprecated = "use `Program::from_source`"]
    pub fn compile(source: &[u8], name: &str) -> Result<Program, String> {
        Program::from_source(source, name).map_err(|error| error.to_string())
    }
}
