//! Reads the segments at `open`, and makes what was read durable.

use std::path::Path;

use bytes::Bytes;

use super::{
    Journal,
    error::JournalError,
    reuse::is_kept,
    scan::{SegmentScan, scan},
    segment::{is_aligned, segment_name, sequence_of},
};

impl Journal {
    pub(super) fn recover(&mut self) -> Result<Vec<Bytes>, JournalError> {
        let names = match self.disk.list(&self.dir) {
            Err(error) if error.is_not_found() => return Ok(Vec::new()),
            names => names?,
        };
        // The names are sorted and zero-padded, so they are in sequence order.
        let firsts: Vec<u64> = names.iter().filter_map(|name| sequence_of(name)).collect();
        let mut records = Vec::new();
        for (index, first) in firsts.iter().enumerate() {
            let file = self.dir.join(segment_name(*first));
            if index > 0 && *first != self.sequence_next {
                let what = "blocks are missing before this segment";
                return Err(JournalError::Corrupt { file, offset: 0, what });
            }
            let below = firsts.get(index + 1).copied();
            let mut content = self.disk.read(&file)?;
            if below.is_none() && is_aligned(&content) {
                content = self.read_durable(&file)?;
            }
            let scanned = scan(&file, &content, *first, below, Some(&mut records))?;
            if below.is_none() {
                self.settle(&file, &scanned, &content)?;
            }
            self.sequence_next = scanned.sequence_next;
            self.bytes_since_trim += scanned.segment.live;
            self.segments.push_back(scanned.segment);
            if scanned.torn
                && let Some(last) = self.segments.back_mut()
            {
                last.len = scanned.end;
            }
        }
        for name in names.iter().filter(|name| is_kept(name)) {
            self.disk.remove(&self.dir.join(name))?;
        }
        self.disk.sync_dir(&self.dir)?;
        self.counts.syncs += 1;
        Ok(records)
    }

    /// Data that a previous process failed to sync may be readable but not on disk, and another sync would skip it (DISK-4).
    fn read_durable(&mut self, file: &Path) -> Result<Vec<u8>, JournalError> {
        let mut handle = self.disk.open_existing(file)?;
        handle.sync_data()?;
        self.counts.syncs += 1;
        handle.drop_cache()?;
        Ok(self.disk.read(file)?)
    }

    /// Makes the last segment durable as it was read, without its torn tail. One of an older format was read from the cache,
    /// and so is written again.
    fn settle(
        &mut self,
        file: &Path,
        scanned: &SegmentScan,
        read: &[u8],
    ) -> Result<(), JournalError> {
        let mut handle = self.disk.open_existing(file)?;
        if scanned.torn {
            tracing::warn!(
                file = %file.display(),
                offset = scanned.end,
                "cutting a torn tail: a block that was being written when the node went down"
            );
            handle.truncate(scanned.end)?;
        }
        if !is_aligned(read) {
            handle.write_at(0, &read[..scanned.end as usize])?;
        }
        handle.sync_data()?;
        self.counts.syncs += 1;
        Ok(())
    }
}
