//! Encrypted connections to nodes: those of every subcommand, once an authority is named.

use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::exit::Failure;

/// The variable that names the authority where --ca does not.
const CA: &str = "QUORATE_CA";

/// Set once, before anything connects.
static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();

/// Has all connections encrypted, to nodes whose certificates this file's authority has signed.
///
/// # Errors
/// The file cannot be used.
pub(crate) fn trust(ca: Option<PathBuf>) -> Result<(), Failure> {
    let variable = || std::env::var_os(CA).filter(|path| !path.is_empty()).map(PathBuf::from);
    let Some(path) = ca.or_else(variable) else { return Ok(()) };
    let usage = |error: String| Failure::usage(format!("--ca {}: {error}", path.display()));
    let authorities = fs::read(&path).map_err(|error| usage(error.to_string()))?;
    let config = quorate_tls::of_client(&authorities).map_err(usage)?;
    CONFIG.get_or_init(|| config);
    Ok(())
}

/// How to encrypt, if that is wanted.
pub(crate) fn config() -> Option<Arc<ClientConfig>> {
    CONFIG.get().cloned()
}

/// The name that the certificate of `host:port` must have.
///
/// # Errors
/// The host is no name.
pub(crate) fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_string());
    name.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
}

/// What can be read and written.
pub(crate) trait Duplex: Read + Write + Send {}

impl<T: Read + Write + Send> Duplex for T {}

/// A connection to `host:port`, encrypted if that is wanted. The socket's time limits apply to the handshake.
///
/// # Errors
/// The node does not encrypt, or its certificate is not to be trusted.
pub(crate) fn wrap(address: &str, mut socket: TcpStream) -> io::Result<Box<dyn Duplex>> {
    let Some(config) = config() else { return Ok(Box::new(socket)) };
    let connection = ClientConnection::new(config, server_name(address)?);
    let mut connection = connection.map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket)?;
    }
    Ok(Box::new(StreamOwned::new(connection, socket)))
}
