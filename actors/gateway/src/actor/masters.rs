//! Notifies Sentinel clients when the master changes.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::client::Clients;
use crate::{
    Channels, ConnectionId, Member, NodeInfo, Publication,
    cmd::{MASTER, push_message},
    resp::Value,
};

const CHANNEL: &[u8] = b"+switch-master";
/// Maximum number of requested master names to remember.
const NAMES_MAX: usize = 100;
/// Maximum length of a remembered name.
const NAME_BYTES_MAX: usize = 256;

/// The master as announced to Sentinel clients.
pub(super) struct Masters {
    /// The master names that clients use. A client ignores announcements for other names.
    names: BTreeSet<Bytes>,
    /// The master announced last.
    current: Option<Member>,
}

impl Default for Masters {
    fn default() -> Masters {
        Masters { names: [Bytes::from_static(MASTER.as_bytes())].into(), current: None }
    }
}

impl Masters {
    pub(super) fn add(&mut self, name: Bytes) {
        if self.names.len() < NAMES_MAX && name.len() <= NAME_BYTES_MAX {
            // Copy the name, because the slice would keep the whole read buffer alive.
            self.names.insert(Bytes::copy_from_slice(&name));
        }
    }

    /// Returns the messages for subscribers if the master has changed.
    pub(super) fn announce(
        &mut self,
        node: &NodeInfo,
        clients: &Clients,
    ) -> Vec<(ConnectionId, Value)> {
        let master = node.topology.master();
        let is_at = |known: &Member| (&known.host, known.port) == (&master.host, master.port);
        if self.current.as_ref().is_some_and(is_at) {
            return vec![];
        }
        let Some(former) = self.current.replace(master.clone()) else { return vec![] };
        self.names
            .iter()
            .flat_map(|name| switch(name, &former, master, &node.channels, clients))
            .collect()
    }
}

fn switch(
    name: &Bytes,
    former: &Member,
    master: &Member,
    channels: &Channels,
    clients: &Clients,
) -> Vec<(ConnectionId, Value)> {
    let mut pushes = vec![];
    let channel = Bytes::from_static(CHANNEL);
    let mut publication = Publication { channel, message: Bytes::new(), is_of_shard: false };
    let listeners = channels.listeners(&publication, false).into_iter();
    let listeners: Vec<(Option<Bytes>, ConnectionId)> = listeners
        .flat_map(|(pattern, ids)| ids.iter().map(move |id| (pattern.cloned(), ConnectionId(*id))))
        .collect();
    for (pattern, id) in listeners {
        let Some(client) = clients.get(&id) else { continue };
        let session = client.connection.session();
        let at = |member| format!(" {} {}", session.host_of(member), member.port);
        let places = [at(former), at(master)].concat();
        publication.message = [name, places.as_bytes()].concat().into();
        pushes.push((id, push_message(&publication, pattern.as_ref())));
    }
    pushes
}
