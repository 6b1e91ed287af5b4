//! A client's socket, and the tasks that read and write it.

use std::{
    cell::RefCell,
    io,
    net::SocketAddr,
    rc::Rc,
    sync::{
        Arc, OnceLock,
        atomic::{
            AtomicBool, AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, BytesMut};
use quorate_tls::Encryption;
use tokio::{sync::Notify, task::spawn_local, time::timeout};

use crate::{
    encrypted::{FIRST_BYTE, TlsSession},
    http::{self, HttpSink, HttpStream},
    messages::{ConnectionId, Message},
    stream::Stream,
};

/// The size of one socket read.
pub(crate) const READ_BYTES: usize = 64 * 1024;
/// A client that has not read for this long may be sending all its requests before it reads.
const UNREAD_AFTER: Duration = Duration::from_secs(1);
/// How long input is still drained after a connection has ended.
const LINGER: Duration = Duration::from_secs(1);

/// The error for a plaintext client when TLS is required.
const ONLY_TLS: &[u8] =
    b"-ERR this node accepts encrypted connections only: connect with TLS (rediss://, redis-cli --tls)\r\n";

/// The same for a request over HTTP.
const ONLY_HTTPS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n\
    {\"error\": \"this node accepts encrypted connections only: use https://, or the quorate:// URL\"}\n";

/// A read buffer shared by all sockets, so that an idle connection needs none.
pub(crate) type ReadBuffer = Rc<RefCell<BytesMut>>;

/// Sends a message to the gateway.
pub(crate) type ToGateway = Rc<dyn Fn(Message)>;

/// A client's socket, shared by the gateway and the task that reads it.
pub struct Socket {
    stream: Stream,
    /// Set after the handshake, if the client uses TLS.
    encrypted: OnceLock<TlsSession>,
    pub(crate) peer: SocketAddr,
    pub(crate) local: SocketAddr,
    /// The client connected to the sentinel port.
    pub(crate) is_sentinel: bool,
    /// Takes the socket if the client speaks HTTP.
    pub(crate) http: Option<HttpSink>,
    closed: AtomicBool,
    /// The gateway has processed the last input and wants more.
    wanted: AtomicBool,
    /// The reader has more input and waits for `wanted`.
    waits: AtomicBool,
    /// Wakes the reader when it may continue, or when the socket is closed.
    go_on: Notify,
    /// The size of the next read. An encrypted one may add a record.
    read_bytes: AtomicUsize,
    /// The client has made room for output that was waiting.
    has_read: AtomicBool,
}

impl Socket {
    pub(crate) fn new(
        stream: Stream,
        (peer, local): (SocketAddr, SocketAddr),
        is_sentinel: bool,
    ) -> Socket {
        Socket {
            stream,
            encrypted: OnceLock::new(),
            peer,
            local,
            is_sentinel,
            http: None,
            closed: AtomicBool::new(false),
            wanted: AtomicBool::new(true),
            waits: AtomicBool::new(false),
            go_on: Notify::new(),
            read_bytes: READ_BYTES.into(),
            has_read: AtomicBool::new(false),
        }
    }

    /// Limits the further reads. [`READ_BYTES`] ends the limit.
    pub(crate) fn limit_reads(&self, bytes: usize) {
        self.read_bytes.store(bytes, Relaxed);
    }

    fn needs_tls(&self, encryption: &Encryption) -> bool {
        let is_exempt = encryption.trusts_loopback && self.peer.ip().to_canonical().is_loopback();
        encryption.is_required && !is_exempt
    }

    /// Waits for the client's first byte, and performs the handshake if it starts TLS. Returns the
    /// bytes that follow. Fails on timeout.
    async fn begin(
        self: &Arc<Self>,
        encryption: &Encryption,
        deadline: Duration,
    ) -> io::Result<BytesMut> {
        let mut first = [0];
        // If TLS is optional, a client may stay silent.
        let silence = if self.needs_tls(encryption) { deadline } else { Duration::MAX };
        let length = timeout(silence, self.stream.tcp()?.peek(&mut first)).await??;
        if length > 0 && first == [FIRST_BYTE] {
            let handshake = self.clone().shake_hands(TlsSession::new(&encryption.tls)?);
            let handshake = encryption.handshakes.run(handshake);
            let (encrypted, behind) = timeout(deadline, handshake).await??;
            // This is the only place that sets it, so it cannot fail.
            let _ = self.encrypted.set(encrypted);
            return Ok(behind);
        }
        Ok(BytesMut::new())
    }

    async fn shake_hands(
        self: Arc<Self>,
        encrypted: TlsSession,
    ) -> io::Result<(TlsSession, BytesMut)> {
        let mut behind = BytesMut::new();
        while encrypted.is_handshaking() {
            self.stream.readable().await?;
            match encrypted.read(self.stream.tcp()?, &mut behind, READ_BYTES) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
        }
        Ok((encrypted, behind))
    }

    fn try_read(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        let most = Some(self.read_bytes.load(Relaxed))
            .filter(|most| *most < READ_BYTES)
            .unwrap_or(usize::MAX);
        match self.encrypted.get() {
            None => self.stream.try_read(buffer, most),
            Some(encrypted) => encrypted.read(self.stream.tcp()?, buffer, most),
        }
    }

    /// Writes without blocking. Returns the number of bytes accepted.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self.encrypted.get() {
            None => self.stream.try_write(bytes),
            Some(encrypted) => encrypted.write(self.stream.tcp()?, bytes),
        }
    }

    pub(crate) fn poll_read(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut BytesMut,
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.stream.poll_read_ready(cx))?;
            match self.try_read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read),
            }
        }
    }

    pub(crate) fn poll_write(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.stream.poll_write_ready(cx))?;
            match self.try_write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.encrypted.get().is_some()
    }

    /// Tells the client that nothing more is written.
    pub(crate) fn end_output(&self) {
        self.end_encryption();
        self.stream.end_output();
    }

    /// Whether accepted bytes are still buffered. An empty write flushes them.
    pub(crate) fn is_behind(&self) -> bool {
        self.encrypted.get().is_some_and(TlsSession::is_behind)
    }

    /// Sends an error and closes the socket immediately.
    pub(crate) fn refuse(&self, why: &[u8]) {
        // Best effort: do not wait for a client that is not reading.
        let _ =
            if self.is_encrypted() { self.try_write(why) } else { self.stream.write_at_once(why) };
        self.end_encryption();
        self.stream.close();
    }

    fn end_encryption(&self) {
        if let (Some(encrypted), Ok(stream)) = (self.encrypted.get(), self.stream.tcp()) {
            encrypted.end(stream);
        }
    }

    /// Whether the client has read some of a long output since the last call.
    pub(crate) fn take_progress(&self) -> bool {
        self.has_read.swap(false, Relaxed)
    }

    /// Lets the reader continue.
    pub(crate) fn read_on(&self) {
        self.wanted.store(true, SeqCst);
        if self.waits.swap(false, SeqCst) {
            self.go_on.notify_one();
        }
    }

    /// Waits until the gateway wants more input or the socket is closed.
    async fn wanted(&self) {
        while !self.wanted.load(SeqCst) && !self.is_closed() {
            self.waits.store(true, SeqCst);
            // The gateway's thread may have missed the flag.
            if !self.wanted.load(SeqCst) {
                self.go_on.notified().await;
            }
        }
    }

    /// Stops all reads and writes.
    pub(crate) fn close(&self) {
        self.closed.store(true, SeqCst);
        self.go_on.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(SeqCst)
    }
}

/// Reads a socket until it closes. After each read, waits until the gateway wants more. `begin`
/// holds the TLS settings and the handshake timeout.
pub(crate) async fn read(
    id: ConnectionId,
    socket: Arc<Socket>,
    buffer: ReadBuffer,
    gateway: ToGateway,
    begin: Option<(Encryption, Duration)>,
) {
    let (mut bytes, mut lacks_tls) = (BytesMut::new(), false);
    if let Some((encryption, deadline)) = begin {
        let begun = tokio::select! {
            biased;
            () = socket.go_on.notified() => Ok(BytesMut::new()),
            // Boxed, so that the handshake's memory is freed before the connection idles.
            begun = Box::pin(socket.begin(&encryption, deadline)) => begun,
        };
        let Ok(behind) = begun else {
            linger(&socket).await;
            return gateway(Message::Closed(id));
        };
        (bytes, lacks_tls) = (behind, socket.needs_tls(&encryption) && !socket.is_encrypted());
    }
    let mut http = socket.http.as_ref();
    loop {
        let is_undecided = http.is_some() && http::is_undecided(&bytes);
        if !bytes.is_empty() && !is_undecided {
            if lacks_tls {
                // Load balancers check the health without TLS.
                let Some(check) = http.and(http::health_check(&bytes)) else {
                    let _ = socket.try_write(if http::is_request(&bytes) {
                        ONLY_HTTPS
                    } else {
                        ONLY_TLS
                    });
                    linger(&socket).await;
                    break;
                };
                bytes = check;
            }
            if let Some(sink) = http.take().filter(|_| http::is_request(&bytes)) {
                // A copy, so that the connection does not keep the shared buffer.
                let _ = sink.try_send(HttpStream::new(socket.clone(), BytesMut::from(&bytes[..])));
                break;
            }
            socket.wanted.store(false, SeqCst);
            gateway(Message::Input(id, std::mem::take(&mut bytes)));
        }
        let ready = tokio::select! {
            biased;
            () = socket.go_on.notified() => Ok(()),
            ready = socket.stream.readable() => ready,
        };
        socket.wanted().await;
        if socket.is_closed() {
            return linger(&socket).await;
        }
        if ready.is_err() {
            break;
        }
        match read_some(&socket, &buffer) {
            Ok(read) if read.is_empty() => break,
            Ok(read) if bytes.is_empty() => bytes = read,
            Ok(read) => bytes.extend_from_slice(&read),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => break,
        }
    }
    gateway(Message::Closed(id));
}

fn read_some(socket: &Socket, buffer: &ReadBuffer) -> io::Result<BytesMut> {
    let mut buffer = buffer.borrow_mut();
    if buffer.capacity() < READ_BYTES / 2 {
        buffer.reserve(READ_BYTES);
    }
    socket.try_read(&mut buffer)?;
    Ok(buffer.split())
}

/// Lets a client read its last replies. Closing a socket with unread input resets it, and the
/// client would get an error instead.
async fn linger(socket: &Socket) {
    socket.end_output();
    let rest =
        async { while socket.stream.readable().await.is_ok() && !socket.stream.drain_input() {} };
    // A client that keeps writing is reset after the timeout.
    let _ = timeout(LINGER, rest).await;
}

/// Writes output. Returns the size of what did not fit into the socket, which a task writes and reports.
pub(crate) fn write(
    id: ConnectionId,
    socket: &Arc<Socket>,
    mut out: BytesMut,
    gateway: &ToGateway,
) -> io::Result<usize> {
    while !out.is_empty() || socket.is_behind() {
        match socket.try_write(&out) {
            Ok(written) => out.advance(written),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let rest = out.len().max(1);
                spawn_local(write_rest(id, socket.clone(), out, gateway.clone()));
                return Ok(rest);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(0)
}

async fn write_rest(id: ConnectionId, socket: Arc<Socket>, mut rest: BytesMut, gateway: ToGateway) {
    while (!rest.is_empty() || socket.is_behind()) && !socket.is_closed() {
        let writable = match timeout(UNREAD_AFTER, socket.stream.writable()).await {
            Ok(writable) => writable,
            Err(_) => {
                gateway(Message::Unread(id));
                socket.stream.writable().await
            }
        };
        if writable.is_err() {
            break;
        }
        match socket.try_write(&rest) {
            Ok(written) => {
                socket.has_read.store(true, Relaxed);
                rest.advance(written);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => {
                gateway(Message::Closed(id));
                break;
            }
        }
    }
    gateway(Message::Written(id));
}
