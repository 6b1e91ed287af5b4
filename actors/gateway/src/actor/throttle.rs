//! Bounds the pending input of all clients together.

use std::collections::VecDeque;

use super::client::{Client, Clients};
use crate::{ConnectionId, client_memory::ClientMemory, socket::READ_BYTES};

/// Decides which clients are read.
#[derive(Default)]
pub(super) struct Throttle {
    /// The sum of the clients' [`Client::excess`].
    excess: usize,
    pub(super) memory: ClientMemory,
    /// The clients with large inputs that wait to be read.
    waiting: VecDeque<ConnectionId>,
    /// The one client that is read beyond the limit, so that its request ends and frees memory. With its excess at the last look.
    favoured: Option<(ConnectionId, usize)>,
}

impl Throttle {
    /// Reads on from a client that wants input, or queues it for [`Throttle::resume`].
    pub(super) fn read_on(&mut self, id: ConnectionId, client: &mut Client) {
        let (input, free) = (client.connection.input_bytes(), self.memory.free_input);
        // Each client may send one more read before it waits. That of a crowd would else fill the limit for good.
        let excess = input.saturating_sub(2 * free);
        self.excess = self.excess - std::mem::replace(&mut client.excess, excess) + excess;
        if input <= free {
            self.favoured.take_if(|(favoured, _)| *favoured == id);
            client.socket.limit_reads(free);
        }
        if !client.paused || client.waits || !client.connection.wants_input() {
            return;
        }
        if input <= free || self.favoured.is_some_and(|(favoured, _)| favoured == id) {
            client.read_on();
        } else {
            client.waits = true;
            self.waiting.push_back(id);
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.excess <= self.memory.input
    }

    /// Gives each waiting client a full read, which counts at once.
    pub(super) fn resume(&mut self, clients: &mut Clients) {
        while (self.has_room() || self.favoured.is_none())
            && let Some(id) = self.waiting.pop_front()
        {
            let Some(client) = clients.get_mut(&id) else { continue };
            if client.connection.input_bytes() > self.memory.free_input {
                (self.excess, client.excess) =
                    (self.excess + READ_BYTES, client.excess + READ_BYTES);
                self.favoured = self.favoured.or((!self.has_room()).then_some((id, client.excess)));
                client.socket.limit_reads(READ_BYTES);
            }
            client.waits = false;
            client.read_on();
        }
    }

    /// Ends the favour of a client that has sent nothing, so that it cannot stall the others.
    pub(super) fn look_at_favoured(&mut self, clients: &mut Clients) {
        self.favoured = self.favoured.and_then(|(id, before)| {
            let client = clients.get(&id)?;
            // It is not its fault if a large request waits in this node.
            let awaits_reply = client.connection.running_bytes() > self.memory.free_input;
            (client.excess != before || awaits_reply).then_some((id, client.excess))
        });
        self.resume(clients);
    }

    /// Releases the input of a disconnected client.
    pub(super) fn forget(&mut self, id: ConnectionId, client: &Client) {
        self.excess -= client.excess;
        self.favoured.take_if(|(favoured, _)| *favoured == id);
    }
}
