//! Hears which keys change at a server, with the commands of an ordinary client.

use std::{collections::BTreeSet, io};

use bytes::Bytes;
use quorate_client::Decoder;
use quorate_client::Value;

use super::{
    error::{Interruption, Stop},
    login::TIMEOUT,
};
use crate::remote::{Client, encoded};

/// How a server tells of its changes, from the least to the most complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Way {
    None,
    /// Keyspace events, which the server sends only if it is configured to.
    Events,
    Tracking,
}

impl Way {
    pub(super) fn explanation(self) -> &'static str {
        match self {
            Way::None => {
                "Redis allows neither CLIENT TRACKING nor PSUBSCRIBE, so the switch copies all changes"
            }
            Way::Events => {
                "Changes are followed by keyspace events. Unless `notify-keyspace-events` has EA, the switch copies them"
            }
            Way::Tracking => "Changes are followed by CLIENT TRACKING",
        }
    }
}

/// What has changed.
#[derive(Default)]
pub(super) struct Changed {
    /// Tracking does not name a key's database.
    pub(super) names: BTreeSet<Bytes>,
    pub(super) has_flushed: bool,
}

/// A connection in RESP3, on which notices and replies may mix.
pub(super) struct Notices {
    client: Client,
    decoder: Decoder,
    pub(super) way: Way,
}

impl Notices {
    pub(super) fn start(client: Client) -> Result<Notices, Stop> {
        let mut notices = Notices { client, decoder: Decoder::default(), way: Way::None };
        if !notices.accepts(&[b"HELLO", b"3"])? {
            return Ok(notices);
        }
        if notices.accepts(&[b"CLIENT", b"TRACKING", b"ON", b"BCAST"])? {
            notices.way = Way::Tracking;
        } else if notices.accepts(&[b"PSUBSCRIBE", b"__keyevent@*"])? {
            notices.way = Way::Events;
        }
        Ok(notices)
    }

    /// Notices follow the reply, since they begin with this command.
    fn accepts(&mut self, args: &[&[u8]]) -> Result<bool, Stop> {
        self.client.send_all(&encoded(args))?;
        Ok(!matches!(self.receive()?, Value::Error(_)))
    }

    /// Adds all changes that the server acknowledged before this call.
    pub(super) fn drain(&mut self, changed: &mut Changed) -> Result<(), Stop> {
        self.client.send_all(&encoded(&[b"PING"]))?;
        while let Value::Array(notice) = self.receive()? {
            let keys = match &notice[..] {
                [_, Value::Array(keys)] => keys,
                [_, Value::Null] => {
                    changed.has_flushed = true;
                    continue;
                }
                [_pmessage, _pattern, _channel, key] => std::slice::from_ref(key),
                _ => continue,
            };
            for key in keys {
                if let Value::Bytes(key) = key {
                    changed.names.insert(Bytes::copy_from_slice(key));
                }
            }
        }
        Ok(())
    }

    fn receive(&mut self) -> Result<Value, Stop> {
        let mut receive = || loop {
            if let Some(value) = self.decoder.decode()? {
                return Ok(value);
            }
            let mut part = [0; 16 * 1024];
            let read = self.client.read_bytes(&mut part, TIMEOUT);
            match read.unwrap_or(Err(io::ErrorKind::TimedOut.into()))? {
                0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
                read => self.decoder.buffer().extend_from_slice(&part[..read]),
            }
        };
        receive().map_err(|error| {
            Interruption::Unreachable { address: self.client.address().into(), error }.into()
        })
    }
}
