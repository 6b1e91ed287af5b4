//! Wire and storage encodings stay compatible with every release, in both directions.
//!
//! `tests/released/<commit>/messages` holds that release's encoding of every variant of every peer
//! message, record, command and reply. If a variant is renamed or a field is moved, the test names
//! it.
//!
//! To freeze another release, run this in its checkout: `QUORATE_RELEASE=<commit> cargo test --workspace --test
//! promises released`.

use std::{
    env,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use crate::sampler::samples;
use quorate_protocol::Unreadable;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// A type that is sent or stored.
struct Form {
    name: &'static str,
    /// Encodes samples, one per line.
    written: fn(&'static str) -> String,
    /// Decodes and re-encodes a sample.
    again: fn(&[u8]) -> Result<Vec<u8>, Unreadable>,
}

fn written<T: Serialize + DeserializeOwned>(name: &'static str) -> String {
    let mut lines = String::new();
    for sample in samples::<T>() {
        let bytes = rmp_serde::to_vec(&sample.value).expect("plain data always encodes");
        let hex = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        writeln!(lines, "{name} {} {hex}", sample.variant).expect("a text takes any text");
    }
    lines
}

fn again<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<Vec<u8>, Unreadable> {
    let value: T = quorate_protocol::decode(bytes)?;
    Ok(rmp_serde::to_vec(&value).expect("what was read is plain data"))
}

macro_rules! forms {
    ($($name:literal: $form:ty,)*) => {
        const FORMS: &[Form] =
            &[$(Form { name: $name, written: written::<$form>, again: again::<$form> }),*];
    };
}

forms! {
    // Messages between nodes.
    "acceptor::Message": quorate_acceptor::Message,
    "archiver::Message": quorate_archiver::Message,
    "clerk::Message": quorate_clerk::Message,
    "courier::Message": quorate_snapshots::Message,
    "kvserver::Message": quorate_kvserver::Message,
    "learner::Message": quorate_learner::Message,
    "mover::Message": quorate_migrator::Message,
    "placement::Message": quorate_placement::Message,
    "proposer::Message": quorate_proposer::Message,
    "raft::Message": quorate_raft::Message,
    "shardmaster::Message": quorate_shardmaster::Message,
    "steward::Message": quorate_membership::Message,
    // Separately encoded payloads of messages.
    "acceptor::Known": quorate_acceptor::VoterState,
    "raft::Known": quorate_raft::VoterState,
    "kvserver::Piece": quorate_kvserver::Chunk,
    // Records of journals.
    "acceptor::Record": quorate_acceptor::Record,
    "raft::Record": quorate_raft::Record,
    // Log commands, and the replies that checkpoints store.
    "kvserver::Command": quorate_kvserver::Command,
    "kvserver::Reply": quorate_kvserver::Reply,
    "shardmaster::Command": quorate_shardmaster::Command,
    "shardmaster::Reply": quorate_shardmaster::Reply,
    "protocol::Configuration": quorate_protocol::Configuration,
}

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released")
}

/// Returns each release's commit and `messages` file.
fn released() -> Vec<(String, String)> {
    let mut found = vec![];
    for entry in fs::read_dir(releases()).expect("the folder is there") {
        let path = entry.expect("it can be listed").path();
        if let Ok(lines) = fs::read_to_string(path.join("messages")) {
            let commit = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            found.push((commit, lines));
        }
    }
    found
}

fn bytes(hex: &str) -> Vec<u8> {
    let digits = hex.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).expect("digits"));
    digits.map(|pair| u8::from_str_radix(pair, 16).expect("hexadecimal digits")).collect()
}

/// Checks one line and returns the incompatibility, if any.
fn offence(forms: &[Form], line: &str) -> Option<String> {
    let [name, variant, hex] = line.split(' ').collect::<Vec<_>>()[..] else {
        return Some(format!("`{line}` is no line of this file"));
    };
    let Some(form) = forms.iter().find(|form| form.name == name) else {
        return Some(format!("{name} is gone"));
    };
    match (form.again)(&bytes(hex)) {
        Ok(again) if again == bytes(hex) => None,
        Ok(_) => Some(format!("{name} {variant} is written in other bytes")),
        Err(error) => Some(format!("{name} {variant} cannot be read: {error}")),
    }
}

#[test]
fn messages_of_every_release_round_trip_byte_for_byte() {
    if let Ok(commit) = env::var("QUORATE_RELEASE") {
        let dir = releases().join(commit);
        fs::create_dir_all(&dir).expect("the folder can be made");
        let lines: String = FORMS.iter().map(|form| (form.written)(form.name)).collect();
        fs::write(dir.join("messages"), lines).expect("the file can be written");
    }
    let released = released();
    assert!(!released.is_empty(), "no release is kept in {}", releases().display());
    for (commit, lines) in released {
        let mut offences: Vec<String> =
            lines.lines().filter_map(|line| offence(FORMS, line)).collect();
        offences.dedup();
        assert!(
            offences.is_empty(),
            "\n  {}\n\nNodes of release {commit} are in the same cluster as this version, and their \
             files are opened by it. Keep what is\nwritten as it was: `#[serde(rename = \"..\")]` for a \
             variant, a new field only at the end, with a default that is not written.\n",
            offences.join("\n  ")
        );
    }
}

/// Copies of `Before`, one with a renamed variant and one with a moved field.
mod after {
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize)]
    pub(super) enum Renamed {
        Stored { at: u64, by: Option<String> },
        Deleted(u64),
    }

    #[derive(Serialize, Deserialize)]
    pub(super) enum Moved {
        Put { by: Option<String>, at: u64 },
        Deleted(u64),
    }
}

#[derive(Serialize, Deserialize)]
enum Before {
    Put { at: u64, by: Option<String> },
    Deleted(u64),
}

#[test]
fn compatibility_check_reports_renamed_variants_and_moved_fields() {
    let lines = written::<Before>("Form");
    let offences = |again| {
        let forms = [Form { name: "Form", written: written::<Before>, again }];
        let mut found: Vec<String> =
            lines.lines().filter_map(|line| offence(&forms, line)).collect();
        found.sort();
        found.dedup();
        found
    };
    assert_eq!(offences(again::<Before>), Vec::<String>::new());
    let renamed = offences(again::<after::Renamed>);
    assert_eq!(renamed.len(), 1, "{renamed:?}");
    assert!(
        renamed[0].starts_with("Form Put cannot be read: unknown variant `Put`"),
        "{renamed:?}"
    );
    let moved = offences(again::<after::Moved>);
    assert!(
        !moved.is_empty() && moved.iter().all(|text| text.starts_with("Form Put")),
        "{moved:?}"
    );
}
