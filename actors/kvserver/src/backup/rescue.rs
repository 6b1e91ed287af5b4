//! Makes one backup from the machines of a store that does not run.

use std::{
    collections::VecDeque,
    fmt,
    io::{self, Read, Write},
    sync::Arc,
};

use bytes::{Buf, Bytes};
use quorate_shardmaster::ShardId;

use super::{
    Capture, Decoder, Encoder, End, Heading,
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
            Decoder::begin(Blocks::of(stream.map(Ok))).map_err(io::Error::other)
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
        let mut joined = Joined::of(self);
        while let Some(block) = joined.next() {
            out.write_all(&block?)?;
            on_keys(joined.written.keys);
        }
        Ok(joined.written)
    }

    /// Returns a reader of the backup, which encodes it as it goes.
    pub fn into_reader(self) -> impl Read {
        Blocks::of(Joined::of(self))
    }
}

/// The encoded blocks of the backup.
struct Joined {
    first: Option<Bytes>,
    /// `None` after the end block.
    encoder: Option<Encoder>,
    written: End,
    plan: Plan,
    decoders: VecDeque<Decoder<Blocks>>,
}

impl Joined {
    fn of(Rescue { heading, plan, decoders, .. }: Rescue) -> Joined {
        let mut encoder = Encoder::joining(&decoders);
        let (first, written) = (Some(encoder.begin(&heading)), End::default());
        Joined { first, encoder: Some(encoder), written, plan, decoders: decoders.into() }
    }
}

impl Iterator for Joined {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        if let Some(first) = self.first.take() {
            return Some(Ok(first));
        }
        while let Some((decoder, encoder)) = self.decoders.front_mut().zip(self.encoder.as_mut()) {
            match decoder.next_block_for(&self.plan) {
                Err(error) => return Some(Err(io::Error::other(error))),
                Ok(None) => _ = self.decoders.pop_front(),
                Ok(Some(block)) => {
                    if let Some(bytes) = encoder.encode(&block) {
                        self.written = encoder.written();
                        return Some(Ok(bytes));
                    }
                }
            }
        }
        self.encoder.take().map(|encoder| Ok(encoder.end()))
    }
}

/// Adapts blocks, of which none is empty, to `Read`.
struct Blocks {
    blocks: Box<dyn Iterator<Item = io::Result<Bytes>> + Send>,
    rest: Bytes,
}

impl Blocks {
    fn of(blocks: impl Iterator<Item = io::Result<Bytes>> + Send + 'static) -> Blocks {
        Blocks { blocks: Box::new(blocks), rest: Bytes::new() }
    }
}

impl fmt::Debug for Blocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Blocks")
    }
}

impl Read for Blocks {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.rest.is_empty() {
            self.rest = self.blocks.next().transpose()?.unwrap_or_default();
        }
        let taken = self.rest.len().min(bytes.len());
        self.rest.split_to(taken).copy_to_slice(&mut bytes[..taken]);
        Ok(taken)
    }
}
