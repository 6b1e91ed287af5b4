//! A deterministic implementation of Redis' Lua 5.1. Every replica runs a script independently and
//! must get the same result.
//!
//! A script sees only its inputs: no clock, files, memory addresses or platform math library. Step
//! and memory limits bound its execution, including the work of library functions. Tables keep the
//! key order of reference Lua, because scripts can observe it.
//!
//! A script's results and its resource accounting are part of the log's semantics. If two versions
//! differed, one replica could roll back a script that another commits. Changing either therefore
//! requires a feature level.
//!
//! ```text
//! text -- compiler --> Program -- Machine --> values, or an error
//!                                  |    ^
//!                                  v    |
//!                                   Host      what the functions of the program around it do
//! ```

mod code;
mod compiler;
mod json_settings;
mod lexer;
mod library;
mod machine;
mod number;
mod random;
mod table;
mod value;

use std::sync::Arc;

pub use crate::{
    machine::{
        Args, Failure, Host, Image, Libraries, Limits, Machine, Prepared, Stop, Thrown, Values,
    },
    value::{FunctionId, Str, TableId, ThreadId, Value},
};

/// Formats a number with enough digits to round-trip.
pub fn digits(value: f64) -> String {
    number::general(value, 17, false)
}

/// Why a script does not compile, in the words of reference Lua.
#[derive(Debug, thiserror::Error)]
#[error("{name}:{error}")]
#[non_exhaustive]
pub struct CompileError {
    name: String,
    error: Box<lexer::SyntaxError>,
}

/// A script that has been compiled.
#[derive(Clone, Debug)]
pub struct Program(Arc<code::Prototype>);

impl Program {
    /// Compiles a script. `name` appears in error messages.
    ///
    /// # Errors
    /// The script has a syntax error, or exceeds a limit of the compiler.
    pub fn from_source(source: &[u8], name: &str) -> Result<Program, CompileError> {
        let made = compiler::compile(source, name)
            .map_err(|error| CompileError { name: name.into(), error })?;
        Ok(Program(Arc::new(made)))
    }
}
