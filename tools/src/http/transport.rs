//! Lets `ureq` speak on a connection that is open already, with the TLS of this process.

use std::{
    fmt,
    io::{self, Read, Write},
    sync::Mutex,
};

use ureq::{
    Agent,
    config::Config,
    http::Uri,
    unversioned::{
        resolver::{ResolvedSocketAddrs, Resolver},
        transport::{Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport},
    },
};

/// The size of a read, and the limit of a head.
const BUFFER_BYTES: usize = 256 * 1024;

/// A connection, with or without TLS. It has its own timeouts.
pub(super) trait Connection: Read + Write + Send + Sync {}

impl<T: Read + Write + Send + Sync> Connection for T {}

/// The error with which a client port has answered instead of HTTP, for example since it requires TLS.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct RedisError(String);

/// Returns an agent for one request.
pub(super) fn agent(connection: Box<dyn Connection>) -> Agent {
    let config = Agent::config_builder().http_status_as_error(false).max_redirects(0).proxy(None);
    let buffers = LazyBuffers::new(BUFFER_BYTES, BUFFER_BYTES);
    let open = Open { connection, buffers, has_answered: false };
    Agent::with_parts(config.build(), Once(Mutex::new(Some(open))), Resolved)
}

struct Open {
    connection: Box<dyn Connection>,
    buffers: LazyBuffers,
    has_answered: bool,
}

impl fmt::Debug for Open {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Open")
    }
}

impl Transport for Open {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> Result<(), ureq::Error> {
        self.connection.write_all(&self.buffers.output()[..amount])?;
        Ok(self.connection.flush()?)
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, ureq::Error> {
        let read = loop {
            match self.connection.read(self.buffers.input_append_buf()) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read?,
            }
        };
        self.buffers.input_appended(read);
        let is_first = !std::mem::replace(&mut self.has_answered, true);
        match self.buffers.input().strip_prefix(b"-ERR ") {
            Some(text) if is_first && text.starts_with(b"this node") => {
                Err(io::Error::other(RedisError(String::from_utf8_lossy(text).trim_end().into()))
                    .into())
            }
            _ => Ok(read > 0),
        }
    }

    fn is_open(&mut self) -> bool {
        false
    }
}

#[derive(Debug)]
struct Once(Mutex<Option<Open>>);

impl Connector for Once {
    type Out = Open;

    fn connect(
        &self,
        _: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<Open>, ureq::Error> {
        Ok(self.0.lock().ok().and_then(|mut open| open.take()))
    }
}

#[derive(Debug)]
struct Resolved;

impl Resolver for Resolved {
    fn resolve(
        &self,
        _: &Uri,
        _: &Config,
        _: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        Ok(self.empty())
    }
}
