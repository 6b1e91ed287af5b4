//! Incremental search for the end of a line.

use bytes::BytesMut;

/// The search state for the line at the front of a buffer. No byte is scanned twice.
#[derive(Clone, Debug, Default)]
pub(super) struct Line {
    searched: usize,
}

/// Whether a line is complete.
pub(super) enum LineScan {
    /// The line is incomplete.
    No,
    /// The terminator is at this offset.
    At(usize),
    /// The line exceeds the length limit.
    TooLong,
}

impl Line {
    /// Searches for the terminator `end`, after at most `max` bytes. The result does not depend on
    /// how the input was fragmented.
    pub(super) fn find(&mut self, end: u8, max: usize, buffer: &BytesMut) -> LineScan {
        let window = &buffer[self.searched..buffer.len().min(max + 1)];
        match window.iter().position(|&byte| byte == end) {
            Some(at) => {
                let at = self.searched + at;
                self.searched = 0;
                LineScan::At(at)
            }
            None if buffer.len() > max => LineScan::TooLong,
            None => {
                self.searched = buffer.len();
                LineScan::No
            }
        }
    }
}
