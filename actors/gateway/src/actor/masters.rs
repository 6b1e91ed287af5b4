//! Notifies Sentinel clients when the master changes.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_runtime::Context;

use super::Gateway;
use crate::{Member, Publication, cmd::MASTER, messages::ConnectionId};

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
}

impl Gateway {
    /// Notifies subscribers if the master has changed. Call it whenever it may have.
    pub(super) fn announce_master(&mut self, ctx: &mut Context<Self>) {
        let master = self.info.master();
        let is_at = |known: &Member| (&known.host, known.port) == (&master.host, master.port);
        if self.masters.current.as_ref().is_some_and(is_at) {
            return;
        }
        let master = master.clone();
        let Some(former) = self.masters.current.replace(master.clone()) else { return };
        for name in self.masters.names.clone() {
            self.announce_switch(&name, &former, &master, ctx);
        }
    }

    fn announce_switch(
        &mut self,
        name: &Bytes,
        former: &Member,
        master: &Member,
        ctx: &mut Context<Self>,
    ) {
        let channel = Bytes::from_static(CHANNEL);
        let mut publication = Publication { channel, message: Bytes::new(), is_of_shard: false };
        let listeners = self.info.channels.listeners(&publication, false).into_iter();
        let listeners: Vec<(Option<Bytes>, ConnectionId)> = listeners
            .flat_map(|(pattern, ids)| {
                ids.iter().map(move |id| (pattern.cloned(), ConnectionId(*id)))
            })
            .collect();
        for (pattern, id) in listeners {
            let Some(client) = self.clients.get(&id) else { continue };
            let session = client.connection.session();
            let at = |member| format!(" {} {}", session.host_of(member), member.port);
            let places = [at(former), at(master)].concat();
            publication.message = [name, places.as_bytes()].concat().into();
            self.push_value(id, &crate::cmd::push_message(&publication, pattern.as_ref()), ctx);
        }
    }
}
