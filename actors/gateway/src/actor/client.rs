//! A connected client: its connection, its socket, and the bytes between them.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::BytesMut;
use quorate_clerk::{CallOutcomes, Outcomes};
use quorate_runtime::{Actor, Context, Mailbox, Sender};
use tokio::time::Instant;

use super::{counts::Totals, users::WaitCondition};
use crate::{Connection, ConnectionId, Message, Session, Socket, socket_threads::SocketIo};

pub(super) type Clients = BTreeMap<ConnectionId, Client>;

/// A connected client. Dropping it closes the socket, so the client does not wait for an answer that will never come.
pub(super) struct Client {
    pub(super) connection: Connection,
    pub(super) socket: Arc<Socket>,
    pub(super) io: SocketIo,
    pub(super) administered: Sender<CallOutcomes>,
    /// Since when it waits for admission.
    pub(super) waits_since: Option<Duration>,
    /// Bytes that a task or another thread is writing.
    pub(super) writing: usize,
    /// `writing` plus the bytes of the replies queued after it.
    pub(super) unread: usize,
    /// The client has not read for a while. It may be sending all its requests before it reads any
    /// reply.
    pub(super) only_writes: bool,
    /// The reader task is paused.
    pub(super) paused: bool,
    /// The client is in the gateway's queue of throttled clients.
    pub(super) waits: bool,
    /// Bytes of its unfinished requests, beyond what each client may have.
    pub(super) excess: usize,
    /// The update of the users that the client is waiting for.
    pub(super) awaited_users: Option<WaitCondition>,
    pub(super) tally: crate::Tally,
    /// The time of the last read or write.
    pub(super) active: Instant,
    /// Since when a stopping node has held back its replies.
    pub(super) held_since: Option<Instant>,
    /// Whether a stopping node has no time left for its operations.
    pub(super) is_refused: bool,
    /// Whether the client has push messages, which are written at the end of the turn.
    pub(super) has_pushed: bool,
}

impl Client {
    pub(super) fn new(
        session: Session,
        socket: Arc<Socket>,
        io: SocketIo,
        mailbox: &Mailbox<Message>,
        now: Instant,
    ) -> Client {
        let id = ConnectionId(session.id);
        let administered = {
            let mailbox = mailbox.clone();
            Sender::from_fn(move |from, outcomes| {
                mailbox.send(from, Message::Administered(id, outcomes));
            })
        };
        Client {
            connection: Connection::new(session),
            socket,
            io,
            administered,
            waits_since: None,
            writing: 0,
            unread: 0,
            only_writes: false,
            paused: false,
            waits: false,
            excess: 0,
            awaited_users: None,
            tally: crate::Tally::default(),
            active: now,
            held_since: None,
            is_refused: false,
            has_pushed: false,
        }
    }

    /// Writes pending output. A task writes what does not fit the socket.
    pub(super) fn write(
        &mut self,
        totals: &Totals,
        ctx: &Context<impl Actor<Message = Message>>,
    ) -> io::Result<()> {
        let id = ConnectionId(self.connection.session().id);
        while self.writing == 0 && self.connection.has_output() {
            let mut out = BytesMut::new();
            self.connection.drain_output(&mut out);
            self.active = ctx.now();
            totals.output_bytes.fetch_add(out.len() as u64, Relaxed);
            totals.socket_writes.fetch_add(1, Relaxed);
            // The whole buffer stays in memory until its last byte is written.
            let bytes = out.len();
            self.writing = if self.io.write(id, &self.socket, out)? > 0 { bytes } else { 0 };
        }
        Ok(())
    }

    /// Whether it was idle for longer than `most`.
    pub(super) fn is_idle(&self, now: Instant, most: Duration) -> bool {
        now - self.active > most && self.may_idle_out()
    }

    /// Whether the idle timeout applies. Waiting, subscribed and monitoring clients are exempt.
    fn may_idle_out(&self) -> bool {
        let session = self.connection.session();
        let waits =
            self.connection.outstanding() > 0 || self.writing > 0 || self.waits_since.is_some();
        !waits && session.subscriptions.is_empty() && !session.monitors
    }

    pub(super) fn read_on(&mut self) {
        if self.connection.wants_input() && std::mem::take(&mut self.paused) {
            self.socket.read_on();
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.io.close(&self.socket);
    }
}

/// The address to which the clerk sends the outcomes for this id.
pub(super) fn outcomes_to(id: ConnectionId, mailbox: &Mailbox<Message>) -> Sender<Outcomes> {
    let mailbox = mailbox.clone();
    Sender::from_fn(move |from, outcomes| mailbox.send(from, Message::Outcomes(id, outcomes)))
}
