//! The encoding of all messages, records and log entries: MessagePack, with structs as arrays.

use std::io::{self, Write};

use bytes::Bytes;
use rmp_serde::encode::write;
use serde::Serialize;

/// A writer that only counts bytes.
struct Length(usize);

impl Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Encodes plain data as MessagePack.
///
/// # Panics
/// If `what` is not plain data and cannot be encoded.
pub fn encode(what: &impl Serialize) -> Bytes {
    const PLAIN: &str = "plain data always encodes into memory";
    // Measure first. A growing buffer is copied repeatedly, and the log would retain up to twice
    // the needed capacity.
    let mut length = Length(0);
    write(&mut length, what).expect(PLAIN);
    let mut bytes = Vec::with_capacity(length.0);
    write(&mut bytes, what).expect(PLAIN);
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_buffer_has_no_spare_capacity() {
        for length in [0, 1, 31, 32, 255, 256, 5000, 65_535, 65_536, 1_000_000] {
            let text = "x".repeat(length);
            let encoded = encode(&(7, &text, vec![text.as_bytes()]));
            assert_eq!(encoded, rmp_serde::to_vec(&(7, &text, vec![text.as_bytes()])).unwrap());
            let bytes = Vec::from(encoded);
            assert_eq!(bytes.capacity(), bytes.len(), "of {length}");
        }
    }
}
