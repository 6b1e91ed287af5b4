//! Encryption for clients and between nodes: certificates and trust.
//!
//! ```text
//!   ca.crt    the authority that has signed the certificates of all nodes
//!   n2.crt    the certificate of node 2: its addresses, and `n2.quorate`, the name by which other nodes know it
//!   n2.key    its secret
//! ```
//! Nodes show their certificates to each other, and each is taken only for the node that it names. A client sees the
//! certificate of its node and shows none.
//!
//! There are no sockets and no files here: the callers have them. Handshakes have a thread for each port, since strangers
//! may ask for as many as they like.

mod authority;
mod credentials;
mod handshakes;

pub use self::{
    authority::{Authority, KeyPair},
    credentials::{
        Credentials, Encryption, Tls, holds_until, is_for, name_of, names_host, of_client,
        server_name,
    },
    handshakes::Handshakes,
};
