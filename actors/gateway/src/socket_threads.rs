//! Threads that read, write, encrypt and decrypt for the gateway.
//!
//! A connection stays on one thread, and both directions are queues, so its bytes keep their order (GATEWAY-1, GATEWAY-2).
//! Each side hands over all that one turn has produced, because waking a thread costs more than a command.

use std::{
    io,
    rc::Rc,
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use bytes::BytesMut;
use quorate_runtime::Mailbox;
use quorate_tls::Encryption;
use tokio::{
    net::TcpStream,
    runtime::{Builder, Handle},
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    task::{LocalSet, spawn_local},
};

use crate::{
    ConnectionId, Message, Socket,
    socket::{self, ReadBuffer, ToGateway},
};

/// The TLS settings and the deadline of the handshake.
type Handshake = Option<(Encryption, Duration)>;

/// An order of the gateway for a socket thread.
pub(crate) enum Job {
    Read(ConnectionId, Arc<Socket>, Handshake),
    Write(ConnectionId, Arc<Socket>, BytesMut),
    Refuse(Arc<Socket>, &'static [u8]),
    Close(Arc<Socket>),
    Stop,
}

/// Reads and writes a client's socket.
#[derive(Clone)]
pub(crate) enum SocketIo {
    /// On the calling thread.
    Here(ReadBuffer, ToGateway),
    /// On a socket thread. Sending to it fails only when the node stops.
    There(UnboundedSender<Job>),
}

impl SocketIo {
    /// Starts to read.
    pub(crate) fn read(&self, id: ConnectionId, socket: Arc<Socket>, handshake: Handshake) {
        match self {
            SocketIo::Here(buffer, gateway) => {
                spawn_local(socket::read(id, socket, buffer.clone(), gateway.clone(), handshake));
            }
            SocketIo::There(jobs) => _ = jobs.send(Job::Read(id, socket, handshake)),
        }
    }

    /// Returns the bytes that are not written yet. Unless that is 0, [`Message::Written`] follows.
    pub(crate) fn write(
        &self,
        id: ConnectionId,
        socket: &Arc<Socket>,
        out: BytesMut,
    ) -> io::Result<usize> {
        match self {
            SocketIo::Here(_, gateway) => socket::write(id, socket, out, gateway),
            SocketIo::There(jobs) => {
                let bytes = out.len().max(1);
                let sent = jobs.send(Job::Write(id, socket.clone(), out));
                sent.map(|()| bytes).map_err(|_| io::ErrorKind::BrokenPipe.into())
            }
        }
    }

    /// Sends an error after the earlier writes, and closes the socket.
    pub(crate) fn refuse(&self, socket: &Arc<Socket>, why: &'static [u8]) {
        match self {
            SocketIo::Here(..) => socket.refuse(why),
            SocketIo::There(jobs) => _ = jobs.send(Job::Refuse(socket.clone(), why)),
        }
    }

    /// Closes the socket after the earlier writes.
    pub(crate) fn close(&self, socket: &Arc<Socket>) {
        match self {
            SocketIo::Here(..) => socket.close(),
            SocketIo::There(jobs) => _ = jobs.send(Job::Close(socket.clone())),
        }
    }
}

/// Returns a queue that a task of this thread empties, after the tasks that are ready before it.
fn batching<T: 'static>(mut deliver: impl FnMut(Vec<T>) + 'static) -> UnboundedSender<T> {
    let (queue, mut queued) = unbounded_channel();
    spawn_local(async move {
        let mut batch = vec![];
        while queued.recv_many(&mut batch, usize::MAX).await > 0 {
            deliver(std::mem::take(&mut batch));
        }
    });
    queue
}

async fn serve(mut batches: UnboundedReceiver<Vec<Job>>, mailbox: Mailbox<Message>) {
    let queue =
        batching(move |all| all.into_iter().for_each(|one| mailbox.send(mailbox.name(), one)));
    let gateway: ToGateway = Rc::new(move |message| _ = queue.send(message));
    let io = SocketIo::Here(ReadBuffer::default(), gateway.clone());
    while let Some(batch) = batches.recv().await {
        for job in batch {
            match job {
                Job::Read(id, socket, handshake) => io.read(id, socket, handshake),
                Job::Write(id, socket, out) => {
                    if io.write(id, &socket, out).inspect_err(|_| socket.close()).unwrap_or(0) == 0
                    {
                        gateway(Message::Written(id));
                    }
                }
                Job::Refuse(socket, why) => io.refuse(&socket, why),
                Job::Close(socket) => io.close(&socket),
                Job::Stop => return,
            }
        }
    }
}

struct SocketThread {
    jobs: UnboundedSender<Job>,
    batches: UnboundedSender<Vec<Job>>,
    runtime: Handle,
    thread: JoinHandle<()>,
}

/// The threads for a gateway's sockets. They outlive its restarts, and end when this is dropped. By default there are none,
/// and the gateway's own thread does their work.
#[derive(Default)]
pub struct SocketThreads {
    threads: Vec<SocketThread>,
    buffer: ReadBuffer,
}

impl SocketThreads {
    /// Starts threads for a gateway that runs on the calling thread.
    ///
    /// # Errors
    /// The system refuses a thread or a file descriptor.
    pub fn start(count: usize, gateway: &Mailbox<Message>) -> io::Result<SocketThreads> {
        let mut all = SocketThreads::default();
        for number in 1..=count {
            let own = Builder::new_current_thread().enable_all().build()?;
            let ((batches, received), gateway) = (unbounded_channel(), gateway.clone());
            let (runtime, queue) = (own.handle().clone(), batches.clone());
            let run = move || LocalSet::new().block_on(&own, serve(received, gateway));
            let thread = thread::Builder::new().name(format!("sockets-{number}")).spawn(run)?;
            let jobs = batching(move |batch| _ = queue.send(batch));
            all.threads.push(SocketThread { jobs, batches, runtime, thread });
        }
        Ok(all)
    }

    fn of(&self, id: ConnectionId) -> Option<&SocketThread> {
        self.threads.get((id.0 as usize).checked_rem(self.threads.len())?)
    }

    /// Makes a new connection wake its own thread.
    pub(crate) fn adopt(&self, id: ConnectionId, stream: TcpStream) -> io::Result<TcpStream> {
        let Some(thread) = self.of(id) else { return Ok(stream) };
        let (stream, _entered) = (stream.into_std()?, thread.runtime.enter());
        TcpStream::from_std(stream)
    }

    pub(crate) fn io(&self, id: ConnectionId, gateway: &Mailbox<Message>) -> SocketIo {
        if let Some(thread) = self.of(id) {
            return SocketIo::There(thread.jobs.clone());
        }
        let gateway = gateway.clone();
        SocketIo::Here(
            self.buffer.clone(),
            Rc::new(move |message| gateway.send(gateway.name(), message)),
        )
    }
}

impl Drop for SocketThreads {
    fn drop(&mut self) {
        // A thread that has panicked has ended too.
        for SocketThread { batches, thread, .. } in self.threads.drain(..) {
            let _ = batches.send(vec![Job::Stop]);
            let _ = thread.join();
        }
    }
}
