//! One connection to a node. Its users send without waiting for each other, and the answers come in that order.

use std::{io, sync::Arc, time::Duration};

use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, ReadHalf, WriteHalf},
    net::TcpStream,
    sync::{mpsc, oneshot},
};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};

use crate::protocol::{self, Value};

/// Commands that wait to be written. Beyond, their users wait.
const QUEUE_MAX: usize = 1024;
/// How long they wait.
const QUEUE_TIME: Duration = Duration::from_secs(3);
/// Commands that are written together.
const BATCH_MAX: usize = 256;

/// Why a command has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// The node does not let this user in: nothing was sent.
    Barred(String),
    /// It has not left this process.
    NotSent(String),
    /// It may have been read.
    Lost(String),
}

type Reply = oneshot::Sender<Result<Value, Trouble>>;

struct Request {
    command: Arc<[u8]>,
    reply: Reply,
}

/// An answer that is to come.
pub(crate) struct Awaited(oneshot::Receiver<Result<Value, Trouble>>);

impl Awaited {
    /// The answer, if it comes within a time.
    pub(crate) async fn within(self, limit: Duration) -> Result<Value, Trouble> {
        match tokio::time::timeout(limit, self.0).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(Trouble::Lost("the connection has ended".into())),
            Err(_) => Err(Trouble::Lost(format!("no answer within {limit:?}"))),
        }
    }
}

/// A connection; clones share it. It ends when the last one is dropped.
#[derive(Clone)]
pub(crate) struct Connection(mpsc::Sender<Request>);

impl Connection {
    /// Connects to `host:port`, encrypted if there is a way to.
    pub(crate) async fn open(address: &str, tls: Option<&TlsConnector>) -> io::Result<Connection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = tls else { return Ok(Connection::over(stream)) };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_string());
        let name = name.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        Ok(Connection::over(tls.connect(name, stream).await?))
    }

    fn over(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Connection {
        let (input, output) = tokio::io::split(stream);
        let (requests, waiting) = mpsc::channel(QUEUE_MAX);
        // Bounded by what a node reads ahead: then nothing more is written.
        let (sent, unanswered) = mpsc::unbounded_channel();
        tokio::spawn(write(output, waiting, sent));
        tokio::spawn(read(BufReader::new(input), unanswered));
        Connection(requests)
    }

    /// Sends a command, behind those that were sent before.
    pub(crate) async fn send(&self, command: Arc<[u8]>) -> Result<Awaited, Trouble> {
        let (reply, awaited) = oneshot::channel();
        let sent = self.0.send_timeout(Request { command, reply }, QUEUE_TIME).await;
        sent.map_err(|_| Trouble::NotSent("the connection has ended, or is stuck".into()))?;
        Ok(Awaited(awaited))
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.0.is_closed()
    }
}

/// Writes what is sent, until nobody can send any more, or nobody reads the answers.
async fn write<S: AsyncWrite>(
    mut output: WriteHalf<S>,
    mut waiting: mpsc::Receiver<Request>,
    sent: mpsc::UnboundedSender<Reply>,
) {
    let (mut batch, mut bytes) = (vec![], vec![]);
    loop {
        let count = tokio::select! {
            count = waiting.recv_many(&mut batch, BATCH_MAX) => count,
            () = sent.closed() => 0,
        };
        if count == 0 {
            break;
        }
        for Request { command, reply } in batch.drain(..) {
            // The reader has to know of it before the answer can come.
            match sent.send(reply) {
                Ok(()) => bytes.extend_from_slice(&command),
                Err(mpsc::error::SendError(reply)) => refuse(reply),
            }
        }
        if output.write_all(&bytes).await.is_err() || output.flush().await.is_err() {
            break;
        }
        bytes.clear();
        bytes.shrink_to(64 * 1024);
    }
    waiting.close();
    while let Some(Request { reply, .. }) = waiting.recv().await {
        refuse(reply);
    }
    // Whatever comes of it: the connection is over.
    let _ = output.shutdown().await;
}

fn refuse(reply: Reply) {
    // The caller may be gone.
    let _ = reply.send(Err(Trouble::NotSent("the connection has ended".into())));
}

/// Reads answers, and passes them to their callers.
async fn read<S: AsyncRead>(
    mut input: BufReader<ReadHalf<S>>,
    mut unanswered: mpsc::UnboundedReceiver<Reply>,
) {
    loop {
        let next = tokio::select! {
            next = unanswered.recv() => next,
            // Before anything is asked, so that nothing is sent to a node that has gone.
            bytes = input.fill_buf() => match bytes {
                Ok([_, ..]) => unanswered.recv().await,
                _ => None,
            },
        };
        let Some(reply) = next else { return };
        let answer = protocol::read(&mut input).await;
        let is_over = answer.is_err();
        // The caller may be gone.
        let _ = reply.send(answer.map_err(|error| Trouble::Lost(error.to_string())));
        if is_over {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, DuplexStream, duplex};

    use super::*;

    fn connection() -> (Connection, DuplexStream) {
        let (ours, theirs) = duplex(64);
        (Connection::over(ours), theirs)
    }

    async fn send(connection: &Connection, command: &str) -> Awaited {
        connection.send(command.as_bytes().into()).await.unwrap()
    }

    const LONG: Duration = Duration::from_secs(60);

    async fn expect(node: &mut DuplexStream, bytes: &str) {
        let mut read = vec![0; bytes.len()];
        node.read_exact(&mut read).await.unwrap();
        assert_eq!(read, bytes.as_bytes());
    }

    #[tokio::test]
    async fn answers_come_in_the_order_of_the_commands() {
        let (connection, mut node) = connection();
        let (one, two) = (send(&connection, "one").await, send(&connection, "two").await);
        expect(&mut node, "onetwo").await;
        node.write_all(b":1\r\n:2\r\n").await.unwrap();
        assert_eq!(two.within(LONG).await, Ok(Value::Integer(2)));
        assert_eq!(one.within(LONG).await, Ok(Value::Integer(1)));
    }

    #[tokio::test]
    async fn what_was_written_may_have_been_read_and_what_comes_later_is_not_sent() {
        let (connection, mut node) = connection();
        let (one, two) = (send(&connection, "one").await, send(&connection, "two").await);
        expect(&mut node, "onetwo").await;
        node.write_all(b":1\r\n:").await.unwrap();
        drop(node);
        assert_eq!(one.within(LONG).await, Ok(Value::Integer(1)));
        assert!(matches!(two.within(LONG).await, Err(Trouble::Lost(_))));
        let late = match connection.send((*b"late").into()).await {
            Ok(awaited) => awaited.within(LONG).await,
            Err(trouble) => Err(trouble),
        };
        assert!(matches!(late, Err(Trouble::NotSent(_))), "{late:?}");
    }

    #[tokio::test]
    async fn a_connection_that_ends_while_nothing_is_asked_is_noticed() {
        let (connection, node) = connection();
        assert!(connection.is_open());
        drop(node);
        connection.0.closed().await;
        assert!(!connection.is_open());
    }
}
