//! Makes one backup from the machines of a store that does not run.

use std::{
    io::{self, Read, Write},
    sync::Arc,
};

use bytes::{Buf, Bytes};
use quorate_shardmaster::ShardId;

use super::{
    Capture, Decoder, Encoder, End, Heading, Stream,
    plan::{Plan, rescue},
};

/// The newest complete copy of each shard among some groups.
#[derive(Debug)]
#[non_exhaustive]
pub struct Rescue {
    /// The heading of the backup.
    pub heading: Heading,
    /// The assigned shards that no group has.
    pub missing: Vec<ShardId>,
    /// The shards that come from their former group.
    pub old: Vec<ShardId>,
    plan: Plan,
    decoders: Vec<Decoder<Blocks>>,
}

impl Rescue {
    /// Chooses among the groups' captures. `heading` has what they share.
    ///
    /// # Errors
    /// A capture cannot be encoded.
    pub fn of(
        captures: impl IntoIterator<Item = (u32, Capture)>,
        heading: &Heading,
    ) -> io::Result<Rescue> {
        let open = |(group, capture): (u32, Capture)| {
            let stream = Arc::new(capture).stream(group, heading.clone());
            Decoder::begin(Blocks { stream, rest: Bytes::new() }).map_err(io::Error::other)
        };
        let opened: Vec<_> = captures.into_iter().map(open).collect::<io::Result<_>>()?;
        let (decoders, headings): (Vec<_>, Vec<Heading>) = opened.into_iter().unzip();
        let (plan, missing, old) = rescue(&headings);
        Ok(Rescue { heading: plan.heading(&headings), missing, old, plan, decoders })
    }

    /// Writes the backup. `on_keys` gets the number of keys so far.
    ///
    /// # Errors
    /// Writing fails.
    pub fn write(self, out: &mut impl Write, mut on_keys: impl FnMut(u64)) -> io::Result<End> {
        let mut encoder = Encoder::joining(&self.decoders);
        out.write_all(&encoder.begin(&self.heading))?;
        for mut decoder in self.decoders {
            while let Some(block) = decoder.next_block_for(&self.plan).map_err(io::Error::other)? {
                encoder.write(&block, out)?;
                on_keys(encoder.written().keys);
            }
        }
        let end = encoder.written();
        out.write_all(&encoder.end()).map(|()| end)
    }
}

/// Adapts a stream of blocks to `Read`.
#[derive(Debug)]
struct Blocks {
    stream: Stream,
    rest: Bytes,
}

impl Read for Blocks {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.rest.is_empty() {
            self.rest = self.stream.next().unwrap_or_default();
        }
        let taken = self.rest.len().min(bytes.len());
        self.rest.split_to(taken).copy_to_slice(&mut bytes[..taken]);
        Ok(taken)
    }
}
