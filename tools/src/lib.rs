//! The tools of the `quorate` command: [`import`], [`doctor`] and [`bench`](mod@bench).
//!
//! The other modules are helpers that these tools share with the other subcommands: requests to
//! nodes, the clock, pipes and terminal output. The tools are clients of a node and run no actor.

pub mod bench;
pub mod clock;
pub mod doctor;
pub mod encryption;
pub mod formed_marker;
pub mod http;
pub mod import;
pub mod kubernetes;
pub mod log_filter;
pub mod login;
pub mod members;
pub mod node_url;
pub mod output;
pub mod pipe;
pub mod placement;
pub mod progress;
pub mod records;
pub mod remote;
pub mod status;
pub mod tcp;
