//! Why credentials cannot be made or used.

use quorate_protocol::NodeId;
use rustls::{client::VerifierBuilderError, pki_types::pem};

use crate::name_of;

/// An error from generating or loading credentials. Each `&str` field is the configuration key of
/// the affected file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file is not in the PEM format.
    #[error(
        "the {0} cannot be read: the file is incomplete, or not in the PEM format; copy it again"
    )]
    Unreadable(&'static str, pem::Error),
    /// A file holds no certificate.
    #[error("the {0} file holds no certificate in the PEM format")]
    Empty(&'static str),
    /// rustls rejects the content of a file.
    #[error("the {0} cannot be used: {1}")]
    Unusable(&'static str, rustls::Error),
    /// The authorities cannot verify certificates.
    #[error("the authorities cannot be used: {0}")]
    Authorities(VerifierBuilderError),
    /// The chain of certificates is empty.
    #[error("there is no certificate")]
    NoCertificate,
    /// The certificate does not identify the node to its peers.
    #[error(
        "other nodes will reject the certificate ({error}): the ca must have signed it, and it must have the \
         name {name} beside the node's addresses, as `quorate certs` makes it",
        name = name_of(*.node)
    )]
    Rejected {
        /// The node that presents the certificate.
        node: NodeId,
        /// The error that its peers would get.
        error: rustls::Error,
    },
    /// The cryptography library supports no safe version of TLS.
    #[error(transparent)]
    Protocols(rustls::Error),
    /// A key cannot be generated or read, or cannot sign.
    #[error(transparent)]
    Signing(rcgen::Error),
    /// The name of a CA has an attribute twice.
    #[error(
        "the name of the CA ({0}) repeats an attribute, so nodes cannot issue with it: use an intermediate CA \
         with a simpler name, or give each node its own pair and no ca.key"
    )]
    RepeatedAttribute(String),
    /// A fingerprint is malformed.
    #[error("the fingerprint of the CA must have 64 hexadecimal digits")]
    InvalidFingerprint,
    /// This host is invalid.
    #[error("`{0}` is neither a host name nor an IP address")]
    InvalidHost(String),
    /// A certificate cannot name these hosts.
    #[error("`{hosts}` has no name for a certificate: {1}", hosts = .0.join(" "))]
    InvalidNames(Vec<String>, rcgen::Error),
}
