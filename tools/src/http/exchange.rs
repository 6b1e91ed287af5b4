//! Moves the bytes of one request and its response between a connection and `ureq_proto`.

use std::io::{self, ErrorKind, Read, Write};

use ureq_proto::{
    BodyMode,
    client::{
        Call, RecvResponseResult, SendRequestResult,
        state::{RecvBody, RecvResponse},
    },
    http::Request,
};

/// The size of a read, and the limit of a head.
const BUFFER_BYTES: usize = 256 * 1024;

/// A connection, with or without TLS.
pub(super) trait Connection: Read + Write + Send {}

impl<T: Read + Write + Send> Connection for T {}

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the server does not speak HTTP")]
    NotHttp(Vec<u8>),
}

/// A response body. A truncated body is an error.
pub struct Stream {
    connection: Box<dyn Connection>,
    buffer: Vec<u8>,
    /// The part of the buffer that is not decoded yet.
    unread: std::ops::Range<usize>,
    /// `None` if there is no body.
    call: Option<Call<RecvBody>>,
}

/// Sends a request with a short body. Returns the status and the body of the response.
pub(super) fn exchange(
    connection: Box<dyn Connection>,
    request: Request<&[u8]>,
) -> Result<(u16, Stream), Failure> {
    let mut stream = Stream { connection, buffer: vec![0; BUFFER_BYTES], unread: 0..0, call: None };
    let (length, call) = encode(request, &mut stream.buffer).map_err(io::Error::other)?;
    let mut call = call.ok_or_else(|| io::Error::other("the request is too long"))?;
    stream.connection.write_all(&stream.buffer[..length])?;
    stream.connection.flush()?;
    while stream.fill()?
        && let Ok((used, head)) = call.try_response(&stream.buffer[stream.unread.clone()], false)
    {
        stream.unread.start += used;
        if let Some(head) = head {
            if let Some(RecvResponseResult::RecvBody(call)) = call.proceed() {
                stream.call = Some(call);
            }
            return Ok((head.status().as_u16(), stream));
        }
    }
    Err(Failure::NotHttp(stream.buffer[stream.unread].to_vec()))
}

/// Returns the length of the request, and the call if the request has fitted.
fn encode(
    request: Request<&[u8]>,
    buffer: &mut [u8],
) -> Result<(usize, Option<Call<RecvResponse>>), ureq_proto::Error> {
    let (head, body) = request.into_parts();
    let mut call = Call::new(Request::from_parts(head, ()))?.proceed();
    let length = call.write(buffer)?;
    Ok(match call.proceed()? {
        Some(SendRequestResult::RecvResponse(call)) => (length, Some(call)),
        Some(SendRequestResult::SendBody(mut call)) => {
            let (_, end) = call.write(body, &mut buffer[length..])?;
            (length + end, call.proceed())
        }
        _ => (length, None),
    })
}

impl Stream {
    pub(super) fn is_chunked(&self) -> bool {
        self.call.as_ref().is_some_and(|call| matches!(call.body_mode(), BodyMode::Chunked))
    }

    /// Reads more input. Returns `false` at its end, or if the buffer is full.
    fn fill(&mut self) -> io::Result<bool> {
        self.buffer.copy_within(self.unread.clone(), 0);
        self.unread = 0..self.unread.len();
        let read = loop {
            match self.connection.read(&mut self.buffer[self.unread.end..]) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                read => break read?,
            }
        };
        self.unread.end += read;
        Ok(read > 0)
    }
}

impl Read for Stream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while let Some(call) = self.call.as_mut().filter(|_| !bytes.is_empty()) {
            let decoded = call.read(&self.buffer[self.unread.clone()], bytes);
            let (used, length) =
                decoded.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            self.unread.start += used;
            let ends_by_closing = matches!(call.body_mode(), BodyMode::CloseDelimited);
            if length > 0 || call.can_proceed() && !ends_by_closing {
                return Ok(length);
            }
            if used == 0 && !self.fill()? {
                return if ends_by_closing { Ok(0) } else { Err(ErrorKind::UnexpectedEof.into()) };
            }
        }
        Ok(0)
    }
}
