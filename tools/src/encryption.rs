//! TLS for connections to nodes. Every subcommand uses it once a CA is set.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rustls::ClientConfig;

use crate::exit::Failure;

/// The environment variable that names the CA file if --ca is absent.
const CA: &str = "QUORATE_CA";

/// Set once, before anything connects.
static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();

/// Enables TLS for all connections, trusting the CA in the given file.
///
/// # Errors
/// The file is unreadable or invalid.
pub fn trust(ca: Option<PathBuf>) -> Result<(), Failure> {
    let variable = || std::env::var_os(CA).filter(|path| !path.is_empty()).map(PathBuf::from);
    let Some(path) = ca.or_else(variable) else { return Ok(()) };
    let usage = |error: String| Failure::usage(format!("--ca {}: {error}", path.display()));
    let authorities = fs::read(&path).map_err(|error| usage(error.to_string()))?;
    let config = quorate_tls::of_client(&authorities).map_err(usage)?;
    CONFIG.get_or_init(|| config);
    Ok(())
}

/// Returns the TLS configuration, if TLS is enabled.
pub(crate) fn config() -> Option<Arc<ClientConfig>> {
    CONFIG.get().cloned()
}
