//! A connection in memory, for the simulator. Like a socket it holds a bounded number of bytes, so a side that does not
//! read slows the other.

use std::{
    future::poll_fn,
    io::{self, ErrorKind},
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use bytes::{BufMut, BytesMut};
use quorate_runtime::lock;

/// The bytes that may be unread in each direction.
const CAPACITY: usize = 256 * 1024;

/// One direction of a connection.
#[derive(Default)]
struct Direction {
    unread: BytesMut,
    is_closed: bool,
    /// The reader if nothing is unread, or the writer if there is no room.
    waiting: Option<Waker>,
}

impl Direction {
    fn wake(&mut self) {
        self.waiting.take().into_iter().for_each(Waker::wake);
    }

    fn close(&mut self) {
        self.is_closed = true;
        self.wake();
    }

    fn poll(&mut self, cx: &Context<'_>, is_ready: fn(usize) -> bool) -> Poll<()> {
        if self.is_closed || is_ready(self.unread.len()) {
            return Poll::Ready(());
        }
        self.waiting = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// One end of a connection in memory. Dropping it closes the connection.
pub struct Pipe {
    input: Arc<Mutex<Direction>>,
    output: Arc<Mutex<Direction>>,
}

impl Pipe {
    pub(crate) fn pair() -> (Pipe, Pipe) {
        let one = Pipe { input: Arc::default(), output: Arc::default() };
        (Pipe { input: one.output.clone(), output: one.input.clone() }, one)
    }

    /// Waits for input, and returns its length. That is 0 once the other end has closed the connection.
    pub async fn read(&self, buffer: &mut impl BufMut) -> usize {
        poll_fn(|cx| self.poll_read_ready(cx)).await;
        self.try_read(buffer).unwrap_or(0)
    }

    /// Writes all bytes.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn write(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            poll_fn(|cx| self.poll_write_ready(cx)).await;
            bytes = &bytes[self.try_write(bytes)?..];
        }
        Ok(())
    }

    pub(crate) fn poll_read_ready(&self, cx: &Context<'_>) -> Poll<()> {
        lock(&self.input).poll(cx, |unread| unread > 0)
    }

    pub(crate) fn poll_write_ready(&self, cx: &Context<'_>) -> Poll<()> {
        lock(&self.output).poll(cx, |unread| unread < CAPACITY)
    }

    pub(crate) fn try_read(&self, into: &mut impl BufMut) -> io::Result<usize> {
        let mut input = lock(&self.input);
        if input.unread.is_empty() && !input.is_closed {
            return Err(ErrorKind::WouldBlock.into());
        }
        let length = input.unread.len().min(into.remaining_mut());
        into.put(input.unread.split_to(length));
        input.wake();
        Ok(length)
    }

    pub(crate) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut output = lock(&self.output);
        let length = match CAPACITY - output.unread.len() {
            _ if output.is_closed => return Err(ErrorKind::BrokenPipe.into()),
            0 => return Err(ErrorKind::WouldBlock.into()),
            room => room.min(bytes.len()),
        };
        output.unread.extend_from_slice(&bytes[..length]);
        output.wake();
        Ok(length)
    }

    pub(crate) fn end_output(&self) {
        lock(&self.output).close();
    }

    pub(crate) fn close(&self) {
        self.end_output();
        lock(&self.input).close();
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn full_pipe_holds_its_writer_back_and_loses_nothing() {
        let (one, other) = Pipe::pair();
        let sent = Vec::from_iter((0..3 * CAPACITY).map(|at| (at % 251) as u8));
        assert_eq!(one.try_write(&sent).unwrap(), CAPACITY);
        assert_eq!(one.try_write(&sent).unwrap_err().kind(), ErrorKind::WouldBlock);
        let (rest, mut received) = (&sent[CAPACITY..], BytesMut::new());
        let write = async move { one.write(rest).await.unwrap() };
        tokio::join!(write, async { while other.read(&mut received).await > 0 {} });
        assert!(received == sent);
        assert_eq!(other.write(b"late").await.unwrap_err().kind(), ErrorKind::BrokenPipe);
    }
}
