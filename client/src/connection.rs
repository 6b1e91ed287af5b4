//! A pipelined connection to a node. Callers send concurrently, and replies arrive in request
//! order.

use std::{sync::Arc, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf},
    sync::{mpsc, oneshot},
};

use crate::{decoder::Decoder, protocol::Value};

/// The capacity of the send queue. Callers wait when it is full.
const QUEUE_MAX: usize = 1024;
/// How long a caller waits for space in the queue.
const QUEUE_TIME: Duration = Duration::from_secs(3);
/// The maximum number of commands per write.
const BATCH_MAX: usize = 256;

/// Why a command got no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestError {
    /// The node denied access, so the command was not sent.
    Barred(String),
    /// The command never left this process.
    NotSent(String),
    /// The node may have received the command.
    Lost(String),
}

type Reply = oneshot::Sender<Result<Value, RequestError>>;

struct Request {
    command: Arc<[u8]>,
    reply: Reply,
}

/// A pending reply.
pub(crate) struct PendingReply(oneshot::Receiver<Result<Value, RequestError>>);

impl PendingReply {
    /// Waits up to `limit` for the reply.
    pub(crate) async fn within(self, limit: Duration) -> Result<Value, RequestError> {
        match tokio::time::timeout(limit, self.0).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(RequestError::Lost("the connection has ended".into())),
            Err(_) => Err(RequestError::Lost(format!("no answer within {limit:?}"))),
        }
    }
}

/// A connection shared by its clones. It closes when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Connection(mpsc::Sender<Request>);

impl Connection {
    /// Shares a stream that is ready for commands.
    pub(crate) fn over(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Connection {
        let (input, output) = tokio::io::split(stream);
        let (requests, waiting) = mpsc::channel(QUEUE_MAX);
        // This queue is bounded by the node's read-ahead, since writes block beyond it.
        let (sent, unanswered) = mpsc::unbounded_channel();
        tokio::spawn(write(output, waiting, sent));
        tokio::spawn(read(input, unanswered));
        Connection(requests)
    }

    /// Queues a command after all earlier ones.
    pub(crate) async fn send(&self, command: Arc<[u8]>) -> Result<PendingReply, RequestError> {
        let (reply, awaited) = oneshot::channel();
        let sent = self.0.send_timeout(Request { command, reply }, QUEUE_TIME).await;
        sent.map_err(|_| RequestError::NotSent("the connection has ended, or is stuck".into()))?;
        Ok(PendingReply(awaited))
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.0.is_closed()
    }
}

/// Writes queued commands until all senders are dropped or the reader exits.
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
            // Register with the reader before the reply can arrive.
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
    // The connection is closing, so errors do not matter.
    let _ = output.shutdown().await;
}

fn refuse(reply: Reply) {
    // The caller may be gone.
    let _ = reply.send(Err(RequestError::NotSent("the connection has ended".into())));
}

/// Reads answers, and passes them to their callers.
async fn read<S: AsyncRead>(
    mut input: ReadHalf<S>,
    mut unanswered: mpsc::UnboundedReceiver<Reply>,
) {
    let mut decoder = Decoder::default();
    loop {
        let next = tokio::select! {
            next = unanswered.recv() => next,
            // Detect a closed connection while idle, so that no command is sent to a dead node.
            filled = decoder.fill(&mut input), if decoder.is_empty() => match filled {
                Ok(()) => unanswered.recv().await,
                Err(_) => None,
            },
        };
        let Some(reply) = next else { return };
        let answer = decoder.read(&mut input).await;
        let is_over = answer.is_err();
        // The caller may be gone.
        let _ = reply.send(answer.map_err(|error| RequestError::Lost(error.to_string())));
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

    async fn send(connection: &Connection, command: &str) -> PendingReply {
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
    async fn disconnect_fails_sent_commands_as_lost_and_later_ones_as_not_sent() {
        let (connection, mut node) = connection();
        let (one, two) = (send(&connection, "one").await, send(&connection, "two").await);
        expect(&mut node, "onetwo").await;
        node.write_all(b":1\r\n:").await.unwrap();
        drop(node);
        assert_eq!(one.within(LONG).await, Ok(Value::Integer(1)));
        assert!(matches!(two.within(LONG).await, Err(RequestError::Lost(_))));
        let late = match connection.send((*b"late").into()).await {
            Ok(awaited) => awaited.within(LONG).await,
            Err(trouble) => Err(trouble),
        };
        assert!(matches!(late, Err(RequestError::NotSent(_))), "{late:?}");
    }

    #[tokio::test]
    async fn disconnect_of_an_idle_connection_is_detected() {
        let (connection, node) = connection();
        assert!(connection.is_open());
        drop(node);
        connection.0.closed().await;
        assert!(!connection.is_open());
    }
}
