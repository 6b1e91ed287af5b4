//! Paged iteration over keys.

use std::{collections::VecDeque, fmt};

use crate::{Client, Result, Value, protocol::unexpected};

/// The number of keys to request per page.
const COUNT: &[u8] = b"1000";

/// An iterator over the keys that match a pattern. See [`Client::scan`].
pub struct Scan {
    client: Client,
    pattern: Vec<u8>,
    /// The cursor of the next page; `None` after the last page.
    cursor: Option<Vec<u8>>,
    keys: VecDeque<Vec<u8>>,
}

impl fmt::Debug for Scan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Scan {}", self.pattern.escape_ascii())
    }
}

impl Scan {
    pub(crate) fn new(client: Client, pattern: &[u8]) -> Scan {
        let cursor = Some(b"0".to_vec());
        Scan { client, pattern: pattern.to_vec(), cursor, keys: VecDeque::new() }
    }

    /// Returns the next key, or `None` at the end.
    ///
    /// # Errors
    /// See [`crate::Error`]. The call can be retried.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>> {
        loop {
            if let Some(key) = self.keys.pop_front() {
                return Ok(Some(key));
            }
            let Some(cursor) = &self.cursor else { return Ok(None) };
            let args: [&[u8]; 6] = [b"SCAN", cursor, b"MATCH", &self.pattern, b"COUNT", COUNT];
            let mut parts = self.client.read(&args).await?.array()?.into_iter();
            let (Some(Value::Bytes(next)), Some(keys), None) =
                (parts.next(), parts.next(), parts.next())
            else {
                return Err(unexpected());
            };
            for key in keys.array()? {
                self.keys.extend(key.bytes()?);
            }
            self.cursor = Some(next).filter(|next| next != b"0");
        }
    }
}
