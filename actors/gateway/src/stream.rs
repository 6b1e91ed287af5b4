//! What carries a client's bytes: TCP, or a pipe in the simulator.

use std::{
    future::poll_fn,
    io::{self, Read},
    net::Shutdown,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{BufMut, BytesMut};
use socket2::{SockRef, TcpKeepalive};
use tokio::{io::Interest, net::TcpStream};

use crate::pipe::Pipe;

/// The idle time before TCP keepalive probes start. It equals Redis' default.
const KEEPALIVE: Duration = Duration::from_secs(300);

/// Three unanswered probes close the connection, after ten minutes in total.
fn keepalive() -> TcpKeepalive {
    TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 3).with_retries(3)
}

/// Reads up to `room` bytes. A short read has emptied the socket, so it clears the readiness flag.
/// This saves a system call that would return nothing.
pub(crate) fn read_available(
    stream: &TcpStream,
    room: usize,
    read: impl FnOnce() -> io::Result<usize>,
) -> io::Result<usize> {
    let mut taken = None;
    let emptied = stream.try_io(Interest::READABLE, || {
        let length = read()?;
        taken = Some(length);
        if length == 0 || length == room { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
    });
    taken.map_or_else(|| emptied.map(|()| 0), Ok)
}

/// The system would take megabytes of each client's replies, which the ledger does not see. So the node would outrun its readers.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// A connection that never blocks.
pub(crate) enum Stream {
    Tcp(TcpStream),
    Pipe(Pipe),
}

impl From<TcpStream> for Stream {
    fn from(stream: TcpStream) -> Stream {
        // Nagle's algorithm must not delay replies.
        let _ = stream.set_nodelay(true);
        // Keepalive frees the connection of a client whose machine has disappeared.
        let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive());
        #[cfg(target_os = "linux")]
        let _ = SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
        Stream::Tcp(stream)
    }
}

impl Stream {
    /// The socket beneath TLS. The simulator has no TLS, since a handshake is not deterministic.
    pub(crate) fn tcp(&self) -> io::Result<&TcpStream> {
        match self {
            Stream::Tcp(stream) => Ok(stream),
            Stream::Pipe(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    pub(crate) async fn readable(&self) -> io::Result<()> {
        poll_fn(|cx| self.poll_read_ready(cx)).await
    }

    pub(crate) async fn writable(&self) -> io::Result<()> {
        match self {
            Stream::Tcp(stream) => stream.writable().await,
            Stream::Pipe(_) => poll_fn(|cx| self.poll_write_ready(cx)).await,
        }
    }

    pub(crate) fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Stream::Tcp(stream) => stream.poll_read_ready(cx),
            Stream::Pipe(pipe) => pipe.poll_read_ready(cx).map(Ok),
        }
    }

    pub(crate) fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Stream::Tcp(stream) => stream.poll_write_ready(cx),
            Stream::Pipe(pipe) => pipe.poll_write_ready(cx).map(Ok),
        }
    }

    /// Reads at most `most` bytes into the spare capacity of `buffer`.
    pub(crate) fn try_read(&self, buffer: &mut BytesMut, most: usize) -> io::Result<usize> {
        let room = (buffer.capacity() - buffer.len()).min(most);
        match self {
            Stream::Tcp(stream) => {
                read_available(stream, room, || stream.try_read_buf(&mut buffer.limit(most)))
            }
            Stream::Pipe(pipe) => pipe.try_read(&mut buffer.limit(room)),
        }
    }

    pub(crate) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) => stream.try_write(bytes),
            Stream::Pipe(pipe) => pipe.try_write(bytes),
        }
    }

    /// Like [`Stream::try_write`], but bypasses the runtime, which may not know yet that a new socket is ready.
    pub(crate) fn write_at_once(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) => SockRef::from(stream).send(bytes),
            Stream::Pipe(pipe) => pipe.try_write(bytes),
        }
    }

    /// Discards the available input. Returns `true` at the end of the stream.
    pub(crate) fn drain_input(&self) -> bool {
        let mut forgotten = [0; 4096];
        loop {
            let read = match self {
                Stream::Tcp(stream) => stream.try_read(&mut forgotten),
                Stream::Pipe(pipe) => pipe.try_read(&mut &mut forgotten[..]),
            };
            match read {
                Ok(0) => return true,
                Ok(_) => {}
                Err(error) => return error.kind() != io::ErrorKind::WouldBlock,
            }
        }
    }

    pub(crate) fn end_output(&self) {
        match self {
            Stream::Tcp(stream) => _ = SockRef::from(stream).shutdown(Shutdown::Write),
            Stream::Pipe(pipe) => pipe.end_output(),
        }
    }

    pub(crate) fn close(&self) {
        match self {
            Stream::Tcp(stream) => {
                let raw = SockRef::from(stream);
                // Closing with unread input would reset the connection, and the client would miss the last output.
                while (&*raw).read(&mut [0; 4096]).is_ok_and(|length| length > 0) {}
                let _ = raw.shutdown(Shutdown::Both);
            }
            Stream::Pipe(pipe) => pipe.close(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connection_to_a_dead_host_is_dropped_after_ten_minutes() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let stream = Stream::from(TcpStream::connect(address).await.unwrap());
        let set = SockRef::from(stream.tcp().unwrap());
        let probes = set.tcp_keepalive_interval().unwrap() * set.tcp_keepalive_retries().unwrap();
        assert_eq!(set.tcp_keepalive_time().unwrap() + probes, Duration::from_secs(600));
    }
}
