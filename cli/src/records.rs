//! Reads the whole keys of a backup.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufReader, Read, Seek},
    path::Path,
};

use quorate_archive::Moment;
use quorate_kvserver::{
    Database, KeyRecord, Object,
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

/// Reads a backup from its start, and joins the parts of each key that it `takes`. Returns their number too.
pub(crate) fn each_record(
    (backup, name): (&Backup, &Path),
    takes: impl Fn(Database, &[u8]) -> bool,
    mut progress: Progress,
    mut visit: impl FnMut(KeyRecord) -> Done,
) -> Result<(Heading, u64), Failure> {
    let (mut decoder, heading) = backup.decode(name)?;
    let (taken_ms, mut keys) = (heading.taken_ms as i64, 0);
    let invalid = || Failure::of_file(name, "the parts of a collection do not fit together");
    // Blocks of different groups alternate, and each group may be in the middle of a key.
    let mut open: BTreeMap<u32, Object> = BTreeMap::new();
    while let Some(block) = decoder.next_block().map_err(|error| Failure::of_file(name, error))? {
        for pair in block.pairs.into_iter().filter(|pair| takes(pair.extras.database, &pair.key)) {
            let object = match open.remove(&block.group) {
                Some(object) => object.extend(&pair, taken_ms),
                None => Object::begin(&pair, taken_ms),
            };
            let (object, database) = (object.ok_or_else(invalid)?, pair.extras.database);
            if pair.extras.part.is_some_and(|part| !part.is_last) {
                open.insert(block.group, object);
            } else if (database, &pair.key[..]) != (Database::FIRST, MARKER) {
                let deadline_ms = pair.extras.deadline.map(|at| at.shifted(taken_ms).ms());
                visit(KeyRecord { database, key: pair.key, object, deadline_ms })?;
                keys += 1;
            }
        }
        progress.at(keys);
    }
    if open.is_empty() { Ok((heading, keys)) } else { Err(invalid()) }
}
