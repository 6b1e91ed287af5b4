//! Bounds the pending input of all clients together.

use std::collections::VecDeque;

use super::{
    client::{Client, Clients},
    logins::PendingLogins,
};
use crate::{ConnectionId, socket::READ_BYTES};

/// A client must be disconnected: it sent too much before logging in.
pub(super) struct TooMuchInput;

/// Decides which clients are read.
#[derive(Default)]
pub(super) struct Throttle {
    /// Bytes of all clients' unfinished requests.
    input: usize,
    /// Above this, clients with large inputs are read one at a time.
    pub(super) input_max: usize,
    /// A client with at most this much pending input is never throttled.
    pub(super) free: usize,
    /// Throttled clients with large inputs. Reading resumes when there is room.
    waiting: VecDeque<ConnectionId>,
    /// The one client that is read despite the input limit, and its input size at the last check.
    /// This lets requests complete one at a time and free memory.
    favoured: Option<(ConnectionId, usize)>,
}

impl Throttle {
    /// Resumes reading from a client if its connection wants input and is not throttled.
    pub(super) fn read_on(
        &mut self,
        id: ConnectionId,
        client: &mut Client,
        logins: &PendingLogins,
    ) -> Result<(), TooMuchInput> {
        let input = client.connection.input_bytes();
        self.input = self.input - std::mem::replace(&mut client.input, input) + input;
        let is_favoured = self.favoured.is_some_and(|(favoured, _)| favoured == id);
        if is_favoured && input <= self.free {
            self.favoured = None;
        }
        if input <= self.free {
            client.socket.limit_reads(self.free);
        }
        if !client.paused || client.waits || !client.connection.wants_input() {
            return Ok(());
        }
        if input > self.free && !self.has_room() && !is_favoured {
            if logins.has(id) {
                // Queueing this client would delay authenticated clients.
                return Err(TooMuchInput);
            }
            client.waits = true;
            self.waiting.push_back(id);
        } else {
            self.read(client);
        }
        Ok(())
    }

    /// Whether the clients are so many that one full read from each would not fit.
    fn is_crowded(&self) -> bool {
        self.free < READ_BYTES
    }

    fn has_room(&self) -> bool {
        // What a crowd has sent before it was throttled would otherwise fill the limit for good.
        let unthrottled = if self.is_crowded() { self.waiting.len() * 2 * self.free } else { 0 };
        self.input <= self.input_max + unthrottled
    }

    /// In a crowd, only a large input gets a full read, which counts at once.
    fn read(&mut self, client: &mut Client) {
        let is_full = self.is_crowded() && client.input > self.free;
        if is_full {
            (self.input, client.input) = (self.input + READ_BYTES, client.input + READ_BYTES);
        }
        client.socket.limit_reads(if is_full { READ_BYTES } else { self.free });
        client.read_on();
    }

    pub(super) fn resume(&mut self, clients: &mut Clients) {
        while let Some(id) = self.waiting.front().copied() {
            let has_room = self.has_room();
            if !has_room && self.favoured.is_some() {
                return;
            }
            self.waiting.pop_front();
            let Some(client) = clients.get_mut(&id) else { continue };
            client.waits = false;
            self.read(client);
            if !has_room && client.input > self.free {
                self.favoured = Some((id, client.input));
            }
        }
    }

    /// Revokes the favoured client's priority if it sent nothing, so that it cannot stall the
    /// others.
    pub(super) fn look_at_favoured(&mut self, clients: &mut Clients) {
        let Some((id, before)) = self.favoured else { return };
        let now = clients.get(&id).map_or(before, |client| client.input);
        // It is not its fault if a large request waits in this node.
        let awaits_reply =
            clients.get(&id).is_some_and(|client| client.connection.running_bytes() > self.free);
        self.favoured = (now != before || awaits_reply).then_some((id, now));
        self.resume(clients);
    }

    /// Releases the input of a disconnected client.
    pub(super) fn forget(&mut self, id: ConnectionId, client: &Client) {
        self.input -= client.input;
        self.favoured.take_if(|(favoured, _)| *favoured == id);
    }

    pub(super) fn input_bytes(&self) -> usize {
        self.input
    }
}
