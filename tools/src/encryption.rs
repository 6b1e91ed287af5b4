//! TLS for connections to nodes. Every subcommand uses it once a CA is set, as a file or in a URL.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::{fs, io};

use rustls::ClientConfig;

use crate::node_url::{NodeUrl, Trust};

/// The environment variable that names the CA file if --ca is absent.
const CA: &str = "QUORATE_CA";

/// Set once, before anything connects.
static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();

/// Why a CA file is unusable.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TrustError {
    /// It cannot be read.
    #[error("--ca {0}: {1}")]
    Unreadable(PathBuf, io::Error),
    /// It holds no usable certificate.
    #[error("--ca {0}: {1}")]
    Invalid(PathBuf, quorate_tls::TlsError),
    /// The URL asks for TLS, and names no CA.
    #[error("rediss:// needs --ca or {CA}; a quorate:// URL needs neither")]
    Missing,
}

/// Enables TLS for all connections, trusting the CA in the given file.
///
/// # Errors
/// The file is unreadable or invalid.
pub fn trust(ca: Option<PathBuf>) -> Result<(), TrustError> {
    let variable = || std::env::var_os(CA).filter(|path| !path.is_empty()).map(PathBuf::from);
    let Some(path) = ca.or_else(variable) else {
        let needs_file = NodeUrl::current().is_some_and(|url| url.trust == Trust::File);
        return if needs_file { Err(TrustError::Missing) } else { Ok(()) };
    };
    let authorities =
        fs::read(&path).map_err(|error| TrustError::Unreadable(path.clone(), error))?;
    let config = quorate_tls::client_config(&authorities)
        .map_err(|error| TrustError::Invalid(path, error))?;
    CONFIG.get_or_init(|| config);
    Ok(())
}

/// Returns the TLS configuration, if TLS is enabled.
pub fn config() -> Option<Arc<ClientConfig>> {
    static PINNED: OnceLock<Arc<ClientConfig>> = OnceLock::new();
    let Some(Trust::Pinned(ca)) = NodeUrl::current().map(|url| url.trust) else {
        return CONFIG.get().cloned();
    };
    Some(
        PINNED
            .get_or_init(|| ca.client_config().expect("rustls supports its own defaults"))
            .clone(),
    )
}
