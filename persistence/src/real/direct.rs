//! Writes whole sectors past the page cache, where the file system allows it.
//!
//! The cache writes whole pages, so each small commit would write its last page again. It also takes more CPU.

use std::{fs::File, io, os::unix::fs::FileExt};

/// Direct I/O needs aligned memory. It also keeps a write through the cache from ending within a sector (DISK-7), since the
/// kernel copies whole pages of it.
const ALIGNMENT: usize = 4096;

/// The state of direct I/O for one open file.
#[derive(Default)]
pub(super) struct Direct {
    is_on: bool,
    /// The file system has no direct I/O, or the device has larger sectors.
    is_refused: bool,
}

impl Direct {
    /// Writes whole sectors: directly if possible, and otherwise through the cache.
    pub(super) fn write(&mut self, file: &File, offset: u64, sectors: &[u8]) -> io::Result<()> {
        if !self.is_on && !self.is_refused {
            self.is_on = switch(file, true).is_ok();
            self.is_refused = !self.is_on;
        }
        let mut buffer = Vec::<u8>::with_capacity(ALIGNMENT + sectors.len());
        let begin = buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        buffer.resize(begin, 0);
        buffer.extend_from_slice(sectors);
        let address = buffer[begin..].as_ptr().addr();
        debug_assert!(address.is_multiple_of(ALIGNMENT), "DISK-7: a page ends within a sector");
        match file.write_all_at(&buffer[begin..], offset) {
            Err(error) if self.is_on && error.kind() == io::ErrorKind::InvalidInput => {
                self.is_refused = true;
                self.switch_off(file)?;
                file.write_all_at(&buffer[begin..], offset)
            }
            written => written,
        }
    }

    /// Prepares the file for a write of any size.
    pub(super) fn switch_off(&mut self, file: &File) -> io::Result<()> {
        if self.is_on {
            switch(file, false)?;
            self.is_on = false;
        }
        Ok(())
    }
}

#[cfg(target_os = "linux")]
fn switch(file: &File, is_on: bool) -> io::Result<()> {
    use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
    let mut flags = fcntl_getfl(file)?;
    flags.set(OFlags::DIRECT, is_on);
    Ok(fcntl_setfl(file, flags)?)
}

#[cfg(not(target_os = "linux"))]
fn switch(_: &File, _: bool) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_that_the_device_refuses_goes_through_the_cache() {
        let file = tempfile::tempfile().unwrap();
        let (mut direct, mut read) = (Direct::default(), [0; 700]);
        direct.write(&file, 0, &[1; 512]).unwrap();
        // No device has sectors as small as this write.
        direct.write(&file, 512, &[2; 188]).unwrap();
        assert!(!direct.is_on);
        file.read_exact_at(&mut read, 0).unwrap();
        assert_eq!(read[..], [&[1; 512][..], &[2; 188]].concat());
    }
}
