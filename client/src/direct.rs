//! A connection to one node, for tools that choose the node and interpret the replies themselves.

use std::{io, sync::Arc, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, lookup_host},
    time::timeout,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, pki_types::ServerName},
};

use crate::{
    decoder::Decoder,
    protocol::{Value, encode},
};

/// A byte stream, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A connection to one node, or to any Redis server.
///
/// It sends only what the caller asks for, and never retries or follows a redirect. An error reply
/// is a [`Value::Error`]. Drop the connection after a call fails or is cancelled: the commands
/// without a reply may have taken effect.
pub struct DirectConnection {
    address: String,
    stream: Box<dyn Stream>,
    decoder: Decoder,
}

impl DirectConnection {
    /// Connects to the first address of `host:port` that accepts within `limit`.
    ///
    /// # Errors
    /// No address is reachable.
    pub async fn open(address: &str, limit: Duration) -> io::Result<DirectConnection> {
        let mut last = io::Error::other("the name has no address");
        for resolved in lookup_host(address).await? {
            match timeout(limit, TcpStream::connect(resolved)).await {
                Ok(Ok(stream)) => {
                    stream.set_nodelay(true)?;
                    let (address, stream) = (address.to_string(), Box::new(stream));
                    return Ok(DirectConnection { address, stream, decoder: Decoder::default() });
                }
                Ok(Err(error)) => last = error,
                Err(_) => last = io::Error::new(io::ErrorKind::TimedOut, "connection timed out"),
            }
        }
        Err(last)
    }

    /// Starts TLS on a new connection.
    ///
    /// # Errors
    /// The node does not support TLS, or its certificate is untrusted. `InvalidInput` means that
    /// the host is not a valid server name.
    pub async fn encrypt(self, config: Arc<ClientConfig>) -> io::Result<DirectConnection> {
        let host = self.address.rsplit_once(':').map_or(&*self.address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_string());
        let name = name.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let stream = TlsConnector::from(config).connect(name, self.stream).await?;
        Ok(DirectConnection { stream: Box::new(stream), ..self })
    }

    /// Sends AUTH and returns the reply.
    ///
    /// # Errors
    /// See [`DirectConnection::receive`].
    pub async fn log_in(&mut self, user: Option<&[u8]>, password: &[u8]) -> io::Result<Value> {
        match user {
            Some(user) => self.command(&[b"AUTH", user, password]).await,
            None => self.command(&[b"AUTH", password]).await,
        }
    }

    /// Sends one command and returns the next reply.
    ///
    /// # Errors
    /// See [`DirectConnection::receive`].
    pub async fn command(&mut self, args: &[&[u8]]) -> io::Result<Value> {
        let mut command = vec![];
        encode(args, &mut command);
        self.send(&command).await?;
        self.receive().await
    }

    /// Sends the output of [`encode`] without waiting for replies.
    ///
    /// # Errors
    /// The connection is lost.
    pub async fn send(&mut self, commands: &[u8]) -> io::Result<()> {
        self.stream.write_all(commands).await?;
        self.stream.flush().await
    }

    /// Waits for the next reply.
    ///
    /// # Errors
    /// The connection is lost, or the reply is malformed (`InvalidData`).
    pub async fn receive(&mut self) -> io::Result<Value> {
        self.decoder.read(&mut self.stream).await
    }

    /// Returns the next reply if it arrived together with an earlier one.
    ///
    /// # Errors
    /// The reply is malformed.
    pub fn receive_buffered(&mut self) -> io::Result<Option<Value>> {
        self.decoder.decode()
    }

    /// Reads undecoded bytes, for a command such as PSYNC. Receive all earlier replies before
    /// sending that command.
    ///
    /// # Errors
    /// The connection is broken.
    pub async fn read_bytes(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer).await
    }

    /// Returns the stream. No reply may be pending.
    pub(crate) fn into_stream(self) -> Box<dyn Stream> {
        self.stream
    }
}
