//! TLS for connections to nodes. Every subcommand uses it once a CA is set, as a file or in a URL.

use std::net::ToSocketAddrs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::{fs, io};

use rustls::ClientConfig;

use crate::node_url::{NodeUrl, Trust};

/// The environment variable that names the CA file if --ca is absent.
const CA: &str = "QUORATE_CA";

/// Set once, before anything connects.
static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();

/// The environment variable that stands for --allow-plaintext.
const ALLOW_PLAINTEXT: &str = "QUORATE_ALLOW_PLAINTEXT";

/// Whether --allow-plaintext was given.
static ALLOWS_PLAINTEXT: AtomicBool = AtomicBool::new(false);

/// A secret would cross the network unencrypted. The field is the address.
#[derive(Debug, thiserror::Error)]
#[error(
    "a password or key would travel to {0} unencrypted, so nothing was sent. Use the cluster's quorate:// URL, or --ca. On a private \
     network, add --allow-plaintext, or set {ALLOW_PLAINTEXT}=1"
)]
pub struct NotPrivate(String);

/// Lets this process send secrets to other machines without TLS.
pub fn allow_plaintext() {
    ALLOWS_PLAINTEXT.store(true, Relaxed);
}

/// Whether the flag or its variable was given.
pub fn is_plaintext_allowed() -> bool {
    ALLOWS_PLAINTEXT.load(Relaxed)
        || std::env::var_os(ALLOW_PLAINTEXT)
            .is_some_and(|it| it == "1" || it.eq_ignore_ascii_case("true"))
}

/// Checks that secrets may go to the client port at `address`.
///
/// # Errors
/// It is on another machine, the connection has no TLS, and the user has not allowed that.
pub fn check_private(address: &str) -> Result<(), NotPrivate> {
    let has_plain_url =
        NodeUrl::current().is_some_and(|url| url.trust == Trust::Plain && url.login.is_some());
    if config().is_some() || has_plain_url { Ok(()) } else { check_plaintext(address) }
}

/// Like [`check_private`], for a port that never has TLS.
pub(crate) fn check_plaintext(address: &str) -> Result<(), NotPrivate> {
    // A name without an address gets no connection either.
    let is_local = || {
        address
            .to_socket_addrs()
            .into_iter()
            .flatten()
            .all(|it| it.ip().to_canonical().is_loopback() || it.ip().is_unspecified())
    };
    (is_plaintext_allowed() || is_local()).then_some(()).ok_or_else(|| NotPrivate(address.into()))
}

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
