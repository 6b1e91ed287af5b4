//! Released functions that return their error as text. Each calls its typed successor.

use std::sync::Arc;

use quorate_protocol::NodeId;
use rustls::ClientConfig;

use crate::{
    authority::{Authority, KeyPair},
    credentials::{Credentials, Tls, client_config, covers_host, expiry_of},
};

impl Authority {
    /// Like [`Authority::generate`], with the error as text.
    #[deprecated = "use `Authority::generate`"]
    pub fn new() -> Result<(Authority, KeyPair), String> {
        Authority::generate().map_err(|error| error.to_string())
    }

    /// Like [`Authority::from_key`], with the error as text.
    #[deprecated = "use `Authority::from_key`"]
    pub fn of_key(key: &str) -> Result<Authority, String> {
        Authority::from_key(key).map_err(|error| error.to_string())
    }

    /// Like [`Authority::issue`], with the error as text.
    #[deprecated = "use `Authority::issue`"]
    pub fn sign(&self, node: NodeId, hosts: &[String], days: u32) -> Result<KeyPair, String> {
        self.issue(node, hosts, days).map_err(|error| error.to_string())
    }
}

impl Tls {
    /// Like [`Tls::from_credentials`], with the error as text.
    #[deprecated = "use `Tls::from_credentials`"]
    pub fn new(node: NodeId, credentials: Credentials) -> Result<Tls, String> {
        Tls::from_credentials(node, credentials).map_err(|error| error.to_string())
    }

    /// Like [`Tls::replace_credentials`], with the error as text.
    #[deprecated = "use `Tls::replace_credentials`"]
    pub fn renew(&self, credentials: Credentials) -> Result<bool, String> {
        self.replace_credentials(credentials).map_err(|error| error.to_string())
    }
}

/// Like [`covers_host`], with the error as text.
#[deprecated = "use `covers_host`"]
pub fn names_host(certificate: &[u8], host: &str) -> Result<bool, String> {
    covers_host(certificate, host).map_err(|error| error.to_string())
}

/// Like [`expiry_of`], with the error as text.
#[deprecated = "use `expiry_of`"]
pub fn holds_until(node: NodeId, credentials: &Credentials) -> Result<u64, String> {
    expiry_of(node, credentials).map_err(|error| error.to_string())
}

/// Like [`client_config`], with the error as text.
#[deprecated = "use `client_config`"]
pub fn of_client(authorities: &[u8]) -> Result<Arc<ClientConfig>, String> {
    client_config(authorities).map_err(|error| error.to_string())
}
