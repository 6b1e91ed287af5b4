//! Compresses a file, and binds it to its archive and its name.
//!
//! ```text
//! file   "QRAR" | length of the file u32 | length of the content u32 | salt 16 | zstd of the content | tag 16
//! ```
//! Numbers are little-endian. With a key, AES-256-GCM encrypts the compressed content and makes the tag. Each file has a key
//! of its own, from HKDF-SHA256 of its random salt. Without a key the salt is zero, and the tag is an XXH3 checksum.

use std::{fmt, path::Path};

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Salt},
};
use quorate_persistence::{Disk, RealDisk};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::Xxh3;

use crate::{
    ArchiveError, Damage,
    limits::{FILE_BYTES_MAX, KEY_TEXT_BYTES_MAX, KEY_TEXT_BYTES_MIN},
};

const MAGIC: &[u8; 4] = b"QRAR";
const SALT_AT: usize = 12;
const HEADER_BYTES: usize = SALT_AT + 16;
const TAG_BYTES: usize = 16;
/// The fastest of zstd's usual levels, since a node compresses while it serves.
const LEVEL: i32 = 1;

/// The key of an encrypted archive.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key([u8; 32]);

impl Key {
    /// Derives the key from the content of a key file. White space around it does not count.
    ///
    /// # Errors
    /// The content is too short to be random.
    pub fn of(text: &[u8]) -> Result<Key, ArchiveError> {
        let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text).trim_ascii();
        let key = (text.len() >= KEY_TEXT_BYTES_MIN).then(|| Key(Sha256::digest(text).into()));
        key.ok_or(ArchiveError::ShortKey)
    }

    /// Reads a key file.
    ///
    /// # Errors
    /// It is unreadable, or too short.
    pub fn read(path: &Path) -> Result<Key, ArchiveError> {
        Key::of(&RealDisk.read_at(path, 0, KEY_TEXT_BYTES_MAX)?)
    }

    /// A value that tells this key from others, and reveals nothing about it.
    pub(crate) fn check(&self, archive: &str) -> String {
        let digest = Sha256::new().chain_update(self.0).chain_update(archive).finalize();
        digest[..8].iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn for_file(&self, salt: &[u8]) -> Option<LessSafeKey> {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let key = secret.expand(&[b"quorate archive file"], &AES_256_GCM).ok()?;
        Some(LessSafeKey::new(UnboundKey::from(key)))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}

/// Seals and opens the files of one archive.
#[derive(Clone, Debug, Default)]
pub struct Sealer {
    archive: String,
    key: Option<Key>,
}

/// A file's key encrypts only that file, so the nonce need not vary.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

fn checksum(context: &[u8], body: &[u8]) -> [u8; TAG_BYTES] {
    let mut sum = Xxh3::new();
    sum.update(context);
    sum.update(body);
    sum.digest128().to_le_bytes()
}

impl Sealer {
    /// The sealer of the archive with this id.
    pub fn new(archive: &str, key: Option<Key>) -> Sealer {
        Sealer { archive: archive.into(), key }
    }

    fn context(&self, header: &[u8], name: &str) -> Vec<u8> {
        [header, self.archive.as_bytes(), b"/", name.as_bytes()].concat()
    }

    /// Returns the file with this name and content.
    ///
    /// # Errors
    /// The content is too long, or a library fails.
    pub fn seal(&self, name: &str, content: &[u8]) -> Result<Vec<u8>, ArchiveError> {
        let seal = || {
            let mut body = zstd::bulk::compress(content, LEVEL).ok()?;
            let mut header = MAGIC.to_vec();
            for length in [HEADER_BYTES + body.len() + TAG_BYTES, content.len()] {
                header.extend(
                    (length as u64 <= FILE_BYTES_MAX).then_some(length as u32)?.to_le_bytes(),
                );
            }
            header.resize(HEADER_BYTES, 0);
            let tag = match &self.key {
                None => checksum(&self.context(&header, name), &body).to_vec(),
                Some(key) => {
                    aws_lc_rs::rand::fill(&mut header[SALT_AT..]).ok()?;
                    let (key, context) =
                        (key.for_file(&header[SALT_AT..])?, self.context(&header, name));
                    let tag =
                        key.seal_in_place_separate_tag(nonce(), Aad::from(context), &mut body);
                    tag.ok()?.as_ref().to_vec()
                }
            };
            Some([header, body, tag].concat())
        };
        seal().ok_or(ArchiveError::Unsealable)
    }

    /// Returns the content of a file.
    ///
    /// # Errors
    /// It is not the file that this sealer has made under this name.
    pub fn open(&self, name: &str, mut file: Vec<u8>) -> Result<Vec<u8>, Damage> {
        if file.len() < HEADER_BYTES + TAG_BYTES {
            return Err(Damage::Cut);
        }
        let length =
            |at: usize| u32::from_le_bytes([0, 1, 2, 3].map(|byte| file[at + byte])) as usize;
        let (file_bytes, content_bytes) = (length(4), length(8));
        if file.starts_with(MAGIC) && file.len() < file_bytes {
            return Err(Damage::Cut);
        }
        let (header, rest) = file.split_at_mut(HEADER_BYTES);
        let context = self.context(header, name);
        let body = match &self.key {
            None => {
                let (body, tag) = rest.split_at(rest.len() - TAG_BYTES);
                (tag == checksum(&context, body)).then_some(body)
            }
            Some(key) => key.for_file(&header[SALT_AT..]).and_then(|key| {
                key.open_in_place(nonce(), Aad::from(context), rest).ok().map(|body| &*body)
            }),
        };
        let body = body.filter(|_| content_bytes as u64 <= FILE_BYTES_MAX);
        body.and_then(|body| zstd::bulk::decompress(body, content_bytes).ok())
            .ok_or(Damage::Changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(letter: u8) -> Option<Key> {
        Key::of(&[letter; 32]).ok()
    }

    #[test]
    fn any_cut_or_changed_byte_of_a_file_is_found() {
        for sealer in [Sealer::new("a", None), Sealer::new("a", key(b'k'))] {
            let file = sealer.seal("name", b"some content").unwrap();
            assert_eq!(sealer.open("name", file.clone()).unwrap(), b"some content");
            for at in 0..file.len() {
                assert_eq!(sealer.open("name", file[..at].to_vec()), Err(Damage::Cut));
                let mut changed = file.clone();
                changed[at] ^= 1;
                assert!(sealer.open("name", changed).is_err(), "byte {at}");
            }
            assert_eq!(sealer.open("name", [&file[..], b"x"].concat()), Err(Damage::Changed));
        }
    }

    #[test]
    fn file_opens_only_with_its_name_archive_and_key() {
        for own in [None, key(b'k')] {
            let sealer = Sealer::new("a", own.clone());
            let file = sealer.seal("name", b"a secret").unwrap();
            assert_eq!(file.windows(6).any(|text| text == b"secret"), own.is_none());
            assert_eq!(sealer.open("other", file.clone()), Err(Damage::Changed));
            for other in [Sealer::new("b", own), Sealer::new("a", key(b'x'))] {
                assert_eq!(other.open("name", file.clone()), Err(Damage::Changed));
            }
        }
    }

    #[test]
    fn key_file_may_have_a_byte_order_mark_and_a_line_end() {
        let saved = [&b"\xef\xbb\xbf"[..], &[b'k'; 32], b"\r\n"].concat();
        assert_eq!(Key::of(&saved).ok(), key(b'k'));
        assert_eq!(Key::of(b"hunter2"), Err(ArchiveError::ShortKey));
    }
}
