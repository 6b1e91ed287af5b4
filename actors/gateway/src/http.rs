//! HTTP on the client port. The gateway only recognizes it, and passes the connection on to the debug endpoints.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf, BytesMut};
use quorate_kvserver::users::Users;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::mpsc,
};

use crate::Socket;

/// The size of one read. Requests are small.
const READ_BYTES: usize = 4096;

/// Receives the connections that speak HTTP. They are closed while it is full.
pub type HttpSink = mpsc::Sender<HttpStream>;

/// The gateway's copy of the users.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KnownUsers {
    /// The users.
    pub users: Arc<Users>,
    /// Whether they include every acknowledged change.
    pub is_fresh: bool,
    /// Whether remote clients need a password even if the default user has none.
    pub is_protected: bool,
}

const STARTS: [&[u8]; 3] = [b"GET /", b"HEAD /", b"POST /"];
/// A longer first line is left to the parser of commands.
const LINE_BYTES_MAX: usize = 16 * 1024;

/// Whether a connection's first bytes may still become the first line of an HTTP request. They hold no whole command.
pub(crate) fn is_undecided(first: &[u8]) -> bool {
    let may_begin = |start: &&[u8]| start.iter().zip(first).all(|(one, other)| one == other);
    STARTS.iter().any(may_begin) && first.len() < LINE_BYTES_MAX && !first.contains(&b'\n')
}

/// Whether a connection's first bytes have the first line of an HTTP request. No valid command looks like one.
pub(crate) fn is_request(first: &[u8]) -> bool {
    STARTS.iter().any(|start| first.starts_with(start)) && {
        let line = first.split(|byte| *byte == b'\n').next().unwrap_or_default();
        line.ends_with(b" HTTP/1.1\r") || line.ends_with(b" HTTP/1.0\r")
    }
}

/// Returns a request for the node's health without its headers, as the only request of its connection. Others get `None`.
pub(crate) fn health_check(first: &[u8]) -> Option<BytesMut> {
    let line = first.split_inclusive(|byte| *byte == b'\n').next()?;
    let path = line.split(|byte| matches!(byte, b' ' | b'?')).nth(1)?;
    (is_request(first) && matches!(path, b"/healthz" | b"/readyz"))
        .then(|| [line, b"Host: localhost\r\nConnection: close\r\n\r\n"].concat()[..].into())
}

/// A connection that speaks HTTP, with or without TLS. Any thread may read and write it.
pub struct HttpStream {
    socket: Arc<Socket>,
    unread: BytesMut,
}

impl HttpStream {
    pub(crate) fn new(socket: Arc<Socket>, first: BytesMut) -> HttpStream {
        HttpStream { socket, unread: first }
    }

    /// The client's address.
    pub fn peer(&self) -> SocketAddr {
        self.socket.peer
    }
}

impl AsyncRead for HttpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let HttpStream { socket, unread } = self.get_mut();
        if unread.is_empty() {
            unread.reserve(READ_BYTES);
            ready!(socket.poll_read(cx, unread))?;
        }
        let length = unread.len().min(into.remaining());
        into.put_slice(&unread[..length]);
        unread.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for HttpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.socket.poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.socket.is_behind() {
            ready!(self.socket.poll_write(cx, &[]))?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        self.socket.end_output();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_request_line_counts_as_http() {
        for http in ["GET / HTTP/1.1\r\nHost: a\r\n", "POST /debug/x?y=1 HTTP/1.0\r\n"] {
            assert!(is_request(http.as_bytes()), "{http}");
        }
        for command in ["GET /key\r\n", "GET /key\r\nSET a HTTP/1.1\r\n", "SET / HTTP/1.1\r\n", ""]
        {
            assert!(!is_request(command.as_bytes()), "{command}");
        }
    }
}
