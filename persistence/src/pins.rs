//! The pins file, which stores the accepted incarnation of each peer. See `quorate-cluster`.
//!
//! The atomic file holds an rmp-serde map of the format and the members. Format 0, which held only
//! the members, is also readable.

use std::path::Path;

use quorate_protocol::Member;
use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::files::{FileError, read_atomic};

/// The format of the pins that this version writes, and the newest that it reads.
pub const PINS_FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Pins {
    format: u32,
    members: Vec<Member>,
}

/// Encodes the pins file.
pub fn encode_pins(members: Vec<Member>) -> Vec<u8> {
    let pins = Pins { format: PINS_FORMAT, members };
    rmp_serde::to_vec_named(&pins).expect("numbers can be encoded")
}

/// Reads the pins from `path`. Returns an empty list if the file does not exist.
///
/// # Errors
/// [`FileError::NewerFormat`], [`FileError::Corrupt`], or a disk error.
pub fn read_pins(disk: &dyn Disk, path: &Path) -> Result<Vec<Member>, FileError> {
    /// The prefix common to all formats except the first.
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let Some(bytes) = read_atomic(disk, path)? else { return Ok(vec![]) };
    let unreadable = |_| FileError::Corrupt {
        file: path.to_path_buf(),
        offset: 0,
        what: "cannot parse the pins",
    };
    if let Ok(members) = rmp_serde::from_slice::<Vec<Member>>(&bytes) {
        return Ok(members);
    }
    let Format { format: found } = rmp_serde::from_slice(&bytes).map_err(unreadable)?;
    if found > PINS_FORMAT {
        let (file, known) = (path.to_path_buf(), PINS_FORMAT);
        return Err(FileError::NewerFormat { file, found, known });
    }
    let pins: Pins = rmp_serde::from_slice(&bytes).map_err(unreadable)?;
    Ok(pins.members)
}
