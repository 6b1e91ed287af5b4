//! The node's operating system resources: directory, sockets, certificates and threads.

pub(crate) mod authority;
pub(crate) mod busy_poll;
pub(crate) mod cold;
pub(crate) mod consensus;
pub(crate) mod copies;
pub(crate) mod damage;
pub(crate) mod descriptors;
pub(crate) mod encryption;
pub(crate) mod halt;
pub(crate) mod links;
pub(crate) mod protection;
pub(crate) mod resources;
pub(crate) mod threads;
pub(crate) mod usage;
