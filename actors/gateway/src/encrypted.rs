//! TLS on a client's non-blocking socket.

use std::{
    io::{self, ErrorKind, IoSlice, Read, Write},
    sync::Mutex,
};

use bytes::BytesMut;
use quorate_runtime::lock;
use quorate_tls::Tls;
use rustls::ServerConnection;
use tokio::net::TcpStream;

use crate::stream::read_available;

/// The first byte of a TLS handshake. No request starts with it.
pub(crate) const FIRST_BYTE: u8 = 0x16;

/// The size of rustls' socket reads. A shorter read means that the socket is empty.
const PIECE_BYTES: usize = 4096;
/// The approximate maximum to read before the gateway processes the input.
const READ_BYTES: usize = 64 * 1024;

/// The TLS state of one client. Its reader and writer share it after the handshake.
pub(crate) struct TlsSession(Mutex<ServerConnection>);

/// Adapts a socket to the I/O traits that rustls needs.
struct Raw<'a>(&'a TcpStream);

impl Read for Raw<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        read_available(self.0, bytes.len(), || self.0.try_read(bytes))
    }
}

impl Write for Raw<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes rustls' pending output. Returns `WouldBlock` if the socket is full.
fn flush(connection: &mut ServerConnection, stream: &TcpStream) -> io::Result<()> {
    while connection.wants_write() {
        connection.write_tls(&mut Raw(stream))?;
    }
    Ok(())
}

/// Like `flush`, but a full socket is not an error.
fn flush_some(connection: &mut ServerConnection, stream: &TcpStream) -> io::Result<()> {
    match flush(connection, stream) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
        done => done,
    }
}

impl TlsSession {
    pub(crate) fn new(tls: &Tls) -> io::Result<TlsSession> {
        let connection = ServerConnection::new(tls.for_clients()).map_err(io::Error::other)?;
        Ok(TlsSession(Mutex::new(connection)))
    }

    /// Whether the handshake is still running, so that replies cannot be written yet.
    pub(crate) fn is_handshaking(&self) -> bool {
        lock(&self.0).is_handshaking()
    }

    /// Appends the received plaintext and returns its length. 0 means end of stream.
    pub(crate) fn read(
        &self,
        stream: &TcpStream,
        into: &mut BytesMut,
        enough: usize,
    ) -> io::Result<usize> {
        let (mut connection, before) = (lock(&self.0), into.len());
        loop {
            let came = match connection.read_tls(&mut Raw(stream)) {
                Err(error) if error.kind() == ErrorKind::WouldBlock && into.len() > before => break,
                came => came?,
            };
            let shakes_hands = connection.is_handshaking();
            let state = match connection.process_new_packets() {
                Ok(state) => state,
                Err(error) => {
                    // Try to send the TLS alert.
                    let _ = flush(&mut connection, stream);
                    return Err(io::Error::new(ErrorKind::InvalidData, error));
                }
            };
            let from = into.len();
            into.resize(from + state.plaintext_bytes_to_read(), 0);
            connection.reader().read_exact(&mut into[from..])?;
            match shakes_hands {
                // The client waits for the handshake data, and a new socket has room for it.
                true => flush(&mut connection, stream).map_err(io::Error::other)?,
                false => flush_some(&mut connection, stream)?,
            }
            let has_enough = came < PIECE_BYTES || into.len() - before >= READ_BYTES.min(enough);
            if came == 0 || state.peer_has_closed() || into.len() > before && has_enough {
                break;
            }
        }
        Ok(into.len() - before)
    }

    /// Returns the number of bytes accepted for writing. Some may stay buffered; see
    /// [`TlsSession::is_behind`].
    pub(crate) fn write(&self, stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
        let mut connection = lock(&self.0);
        flush(&mut connection, stream)?;
        let taken = connection.writer().write(bytes)?;
        flush_some(&mut connection, stream)?;
        Ok(taken)
    }

    /// Whether buffered output is waiting for the socket.
    pub(crate) fn is_behind(&self) -> bool {
        lock(&self.0).wants_write()
    }

    /// Sends `close_notify`.
    pub(crate) fn end(&self, stream: &TcpStream) {
        let mut connection = lock(&self.0);
        connection.send_close_notify();
        // The socket is closed in any case.
        let _ = flush(&mut connection, stream);
    }
}
