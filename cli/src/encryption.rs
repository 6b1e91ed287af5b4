//! TLS for connections to nodes. Every subcommand uses it once a CA is set.

use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::exit::Failure;

/// The environment variable that names the CA file if --ca is absent.
const CA: &str = "QUORATE_CA";

/// Set once, before anything connects.
static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();

/// Enables TLS for all connections, trusting the CA in the given file.
///
/// # Errors
/// The file is unreadable or invalid.
pub(crate) fn trust(ca: Option<PathBuf>) -> Result<(), Failure> {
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

/// Returns the name that the certificate of `host:port` must contain.
///
/// # Errors
/// The host is not a valid server name.
pub(crate) fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_string());
    name.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
}

/// A bidirectional byte stream.
pub(crate) trait Duplex: Read + Write + Send {}

impl<T: Read + Write + Send> Duplex for T {}

/// Wraps a connection to `host:port` in TLS, if enabled. The socket's timeouts apply to the
/// handshake.
///
/// # Errors
/// The node does not support TLS, or its certificate is untrusted.
pub(crate) fn wrap(address: &str, mut socket: TcpStream) -> io::Result<Box<dyn Duplex>> {
    let Some(config) = config() else { return Ok(Box::new(socket)) };
    let connection = ClientConnection::new(config, server_name(address)?);
    let mut connection = connection.map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket)?;
    }
    Ok(Box::new(StreamOwned::new(connection, socket)))
}
