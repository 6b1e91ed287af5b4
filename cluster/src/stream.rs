//! A connection between two nodes, encrypted if both support it.

use std::{io, net::SocketAddr, time::Duration};

use quorate_protocol::NodeId;
use quorate_tls::{Encryption, is_name_of_node, server_name};
use rustls::{pki_types::CertificateDer, server::Acceptor};
use tokio::{
    io::{AsyncRead, AsyncWrite, BufReader},
    net::TcpStream,
    time::sleep,
};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

use crate::link::tune;

/// Size of one socket read. rustls would read only 4 KiB.
const READ_BYTES: usize = 64 * 1024;

/// The first bytes of a TLS handshake record: content type and major version. A non-zero minor
/// version follows. A frame may start with the same two bytes, but its third byte is 0 because a
/// Hello is short.
const TLS: [u8; 2] = [0x16, 0x03];

/// Poll interval for a connection's third byte, which usually arrives with the first.
const BYTE_PAUSE: Duration = Duration::from_millis(1);

/// A caller has asked for a node by its name, and has refused this node's certificate.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct OtherAuthority(io::Error);

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

/// A connection.
pub(crate) struct Stream {
    pub(crate) io: Box<dyn Duplex>,
    /// The peer's certificate, and those that lead to its CA. There are none without encryption.
    pub(crate) chain: Vec<CertificateDer<'static>>,
}

impl Stream {
    fn plain(stream: TcpStream) -> Stream {
        Stream { io: Box::new(stream), chain: vec![] }
    }
}

async fn begins_with_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut bytes = [0; 3];
    loop {
        let length = stream.peek(&mut bytes).await?;
        if length == 0 || !TLS.starts_with(&bytes[..length.min(TLS.len())]) {
            return Ok(false);
        }
        if length == bytes.len() {
            return Ok(bytes[2] != 0);
        }
        sleep(BYTE_PAUSE).await;
    }
}

/// Accepts a TLS or plaintext connection, depending on its first bytes.
pub(crate) async fn accept(
    encryption: Option<&Encryption>,
    stream: TcpStream,
) -> io::Result<Stream> {
    let Some(encryption) = encryption else { return Ok(Stream::plain(stream)) };
    if !begins_with_tls(&stream).await? {
        return Ok(Stream::plain(stream));
    }
    let stream = BufReader::with_capacity(READ_BYTES, stream);
    let config = encryption.tls.for_nodes();
    let handshake = async move {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let is_node = start.client_hello().server_name().is_some_and(is_name_of_node);
        start.into_stream(config).await.map_err(|error| {
            match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                Some(rustls::Error::AlertReceived(_)) if is_node => {
                    io::Error::new(error.kind(), OtherAuthority(error))
                }
                _ => error,
            }
        })
    };
    let stream = encryption.handshakes.run(handshake).await?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    Ok(Stream { io: Box::new(stream), chain })
}

/// Connects to a node, with TLS if `encryption` is set.
pub(crate) async fn connect(
    encryption: Option<&Encryption>,
    peer: NodeId,
    addresses: &[SocketAddr],
) -> io::Result<Stream> {
    let stream = TcpStream::connect(addresses).await?;
    tune(&stream);
    let Some(encryption) = encryption else { return Ok(Stream::plain(stream)) };
    let stream = BufReader::with_capacity(READ_BYTES, stream);
    let connector = TlsConnector::from(encryption.tls.to_nodes());
    let stream = connector.connect(server_name(peer), stream).await?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    Ok(Stream { io: Box::new(stream), chain })
}
