//! Why credentials cannot be used.

use quorate_protocol::NodeId;
use rustls::{client::VerifierBuilderError, pki_types::pem};

use crate::name_of;

/// Why credentials cannot be used. A `&str` names the file by its key in the configuration.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("the {0} cannot be read: {1}")]
    Unreadable(&'static str, pem::Error),
    #[error("the {0} file holds no certificate in the PEM format")]
    Empty(&'static str),
    #[error("the {0} cannot be used: {1}")]
    Unusable(&'static str, rustls::Error),
    #[error("the authorities cannot be used: {0}")]
    Authorities(VerifierBuilderError),
    #[error("there is no certificate")]
    NoCertificate,
    #[error(
        "other nodes will reject the certificate ({error}): the ca must have signed it, and it must have the \
         name {name} beside the node's addresses, as `quorate certs` makes it",
        name = name_of(*.node)
    )]
    Rejected { node: NodeId, error: rustls::Error },
}

/// The public functions were released with text as their error.
impl From<TlsError> for String {
    fn from(error: TlsError) -> String {
        error.to_string()
    }
}
