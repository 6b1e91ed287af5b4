//! Writes the content of a snapshot to the store.

use std::{
    fs::File,
    io::{BufReader, Seek},
};

use quorate_rdb::{Error, Item, Reader};

use super::{
    batch::{Batch, Mode},
    error::{Done, Fatal},
    target::Target,
};
use crate::{clock, progress::Progress};

/// Checking the owner empties the pipeline. Between checks, the session refuses the writes of an import that was replaced.
const CHECK_EVERY_MS: u64 = 1000;

/// Reads an RDB file from its start.
pub(super) fn read(mut file: &File) -> Result<Reader<BufReader<&File>>, Error> {
    file.rewind().map_err(|error| Error { offset: 0, problem: error.into() })?;
    Reader::new(BufReader::with_capacity(1 << 16, file))
}

/// The commands that define the indexes of an RDB file.
pub(super) fn saved_indexes(file: &File) -> Vec<Vec<bytes::Bytes>> {
    let Ok(mut reader) = read(file) else { return vec![] };
    reader.find(|item| !matches!(item, Ok(Item::Unsupported(_, None) | Item::Library(_))));
    reader.take_indexes()
}

pub(super) struct Loader {
    batch: Batch,
    keys: u64,
    start_ms: u64,
    /// When the import last saw that it owns the store.
    checked_ms: u64,
    progress: Progress,
}

impl Loader {
    pub(super) fn begin(target: &mut Target, progress: Progress) -> Result<Loader, Fatal> {
        target.begin()?;
        Ok(Loader {
            batch: Batch::default(),
            keys: 0,
            start_ms: clock::wall_ms(),
            checked_ms: 0,
            progress,
        })
    }

    pub(super) fn push(&mut self, item: &Item, target: &mut Target) -> Done {
        match item {
            // The store drops a key that has expired by its own clock.
            Item::Key(record) => {
                self.batch.put(record, Mode::Cleanup);
                self.keys += u64::from(record.deadline_ms.is_none_or(|ms| ms > self.start_ms));
            }
            Item::Library(source) => {
                _ = target
                    .run(&Batch::of(Mode::Plain, &[b"FUNCTION", b"LOAD", b"REPLACE", source]))?
            }
            Item::Unsupported(..) => {}
        }
        if self.batch.is_full_for_load() {
            if clock::wall_ms().abs_diff(self.checked_ms) >= CHECK_EVERY_MS {
                target.check_owner()?;
                self.checked_ms = clock::wall_ms();
            }
            target.run_ahead(std::mem::take(&mut self.batch))?;
            self.progress.at(self.keys);
        }
        Ok(())
    }

    /// Returns the number of keys that had not expired.
    pub(super) fn finish(self, target: &mut Target) -> Result<u64, Fatal> {
        target.check_owner()?;
        target.run_ahead(self.batch)?;
        target.wait().map(|()| self.keys)
    }
}
