//! Reads the keys of a backup.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufReader, Read, Seek},
    path::Path,
};

use quorate_archive::Moment;
use quorate_kvserver::{
    Database, KeyRecord, Object, Pair,
    backup::{Decoder, Heading},
};

use crate::{
    exit::{Done, Failure},
    import::MARKER,
    progress::Progress,
};

/// A backup that can be read more than once.
pub(crate) enum Backup {
    File(File),
    /// A moment of an archive. It is encoded as it is read, so no disk needs room for it, or gets it unencrypted.
    Moment(Box<Moment>),
}

impl Backup {
    /// Reads the heading. `name` is for errors.
    pub(crate) fn decode(
        &self,
        name: &Path,
    ) -> Result<(Decoder<Box<dyn Read + '_>>, Heading), Failure> {
        let unreadable = |error| Failure::of_file(name, error);
        let input: Box<dyn Read> = match self {
            Backup::File(file) => {
                let mut input = BufReader::with_capacity(1 << 20, file);
                input.rewind().map_err(unreadable)?;
                Box::new(input)
            }
            Backup::Moment(moment) => Box::new(moment.backup().map_err(unreadable)?.into_reader()),
        };
        Decoder::begin(input).map_err(|error| Failure::of_file(name, error))
    }
}

/// A collection above this size is not joined in memory.
const JOINED_BYTES_MAX: usize = 16 << 20;

/// What a backup holds.
pub(crate) enum Found<'a> {
    Key(KeyRecord),
    /// The next part of a large collection. The parts of different groups' keys alternate.
    Part(Part<'a>),
}

pub(crate) struct Part<'a> {
    pub(crate) group: u32,
    /// The key, with only the first part of its value.
    pub(crate) head: &'a KeyRecord,
    pub(crate) pair: Pair,
    pub(crate) is_first: bool,
    pub(crate) is_last: bool,
    pub(crate) taken_ms: i64,
}

/// A key of which a group has further parts.
enum Open {
    Small(Vec<Pair>, usize),
    Large(KeyRecord),
}

fn joined(pairs: &[Pair], taken_ms: i64) -> Option<KeyRecord> {
    let (first, last) = (pairs.first()?, pairs.last()?);
    let extend = |object: Object, pair| object.extend(pair, taken_ms);
    let object = pairs[1..].iter().try_fold(Object::begin(first, taken_ms)?, extend)?;
    let deadline_ms = last.extras.deadline.map(|at| at.shifted(taken_ms).ms());
    Some(KeyRecord { database: last.extras.database, key: last.key.clone(), object, deadline_ms })
}

/// Reads a backup from its start, and visits each key that it `takes`. Returns their number too.
/// A large key comes in parts, unless the caller `joins` it.
pub(crate) fn each_record(
    (backup, name): (&Backup, &Path),
    (takes, joins): (impl Fn(Database, &[u8]) -> bool, impl Fn(Database, &[u8]) -> bool),
    mut progress: Progress,
    mut visit: impl FnMut(Found<'_>) -> Done,
) -> Result<(Heading, u64), Failure> {
    let (mut decoder, heading) = backup.decode(name)?;
    let (taken_ms, mut keys) = (heading.taken_ms as i64, 0);
    let invalid = || Failure::of_file(name, "the parts of a collection do not fit together");
    let is_taken = |pair: &Pair| {
        (pair.extras.database, &pair.key[..]) != (Database::FIRST, MARKER)
            && takes(pair.extras.database, &pair.key)
    };
    let is_last = |pair: &Pair| pair.extras.part.is_none_or(|part| part.is_last);
    let mut open: BTreeMap<u32, Open> = BTreeMap::new();
    while let Some(block) = decoder.next_block().map_err(|error| Failure::of_file(name, error))? {
        for pair in block.pairs.into_iter().filter(is_taken) {
            let (group, ends) = (block.group, is_last(&pair));
            let mut pass = |head: &KeyRecord, pair: Pair, is_first| {
                visit(Found::Part(Part {
                    group,
                    head,
                    is_last: is_last(&pair),
                    pair,
                    is_first,
                    taken_ms,
                }))
            };
            let next = match open.remove(&group).unwrap_or(Open::Small(vec![], 0)) {
                Open::Large(head) if head.key != pair.key => return Err(invalid()),
                Open::Large(head) => pass(&head, pair, false).map(|()| Open::Large(head))?,
                Open::Small(mut pairs, bytes) => {
                    let bytes = bytes + pair.value.len();
                    let is_large = !ends
                        && bytes > JOINED_BYTES_MAX
                        && !joins(pair.extras.database, &pair.key);
                    pairs.push(pair);
                    if is_large {
                        let head = joined(&pairs[..1], taken_ms).ok_or_else(invalid)?;
                        pairs
                            .into_iter()
                            .enumerate()
                            .try_for_each(|(at, pair)| pass(&head, pair, at == 0))?;
                        Open::Large(head)
                    } else {
                        if ends {
                            visit(Found::Key(
                                joined(&std::mem::take(&mut pairs), taken_ms)
                                    .ok_or_else(invalid)?,
                            ))?;
                        }
                        Open::Small(pairs, bytes)
                    }
                }
            };
            open.extend((!ends).then_some((group, next)));
            keys += u64::from(ends);
        }
        progress.at(keys);
    }
    if open.is_empty() { Ok((heading, keys)) } else { Err(invalid()) }
}
