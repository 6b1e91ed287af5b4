//! Encryption for clients and between nodes: certificates and trust.
//!
//! ```text
//!   ca.crt    the authority that signed the certificates of all nodes
//!   n2.crt    the certificate of node 2: its addresses, and `n2.quorate`, the name that peers verify
//!   n2.key    its private key
//! ```
//! Nodes authenticate each other, and a certificate is valid only for the node that it names. A
//! client sees the node's certificate and presents none.
//!
//! The callers own all sockets and files. Each port has its own handshake thread, because
//! unauthenticated clients can start any number of handshakes.

mod authority;
mod credentials;
mod error;
mod fingerprint;
mod handshakes;
mod renaming;
mod trust;

pub use self::{
    authority::{Authority, KeyPair, LOCAL_HOSTS},
    credentials::{
        Credentials, Encryption, Tls, client_config, covers_host, expiry_of, is_for,
        is_name_of_node, name_of, server_name,
    },
    error::TlsError,
    fingerprint::Fingerprint,
    handshakes::Handshakes,
    trust::client_config_with_self_signed,
};
