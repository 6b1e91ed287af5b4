//! Checks that the documentation is accurate, and that the files and messages of every release stay
//! readable.

mod architecture;
mod formats;
mod manual;
mod released;
mod sampler;
mod source;
