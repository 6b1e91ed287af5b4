//! `quorate verify`: reads every byte of a backup, an archive or a stopped node's directory, and reports
//! damage.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::Args as ClapArgs;
use quorate_kvserver::backup::{Decoder, End, Heading};
use quorate_persistence::{
    Damage, DiskError, FileError, Inspection, LayoutError, RealDisk, inspect, peek,
};
use serde_json::{Value as Json, json};

use crate::archive::{
    report,
    source::{Access, is_archive},
};
use crate::backup::{described, groups_of};
use crate::exit::{Done, Failure};
use crate::output::{say, thousands};
use crate::pipe;
use crate::progress::Progress;

/// The exit codes, for --help.
pub(crate) const HELP: &str = "Exit codes: 0 no damage; 1 something is damaged or cannot be read; \
    2 usage, or a directory that is in use";

/// `quorate verify`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// A backup (- is standard input), an archive, or the data directory of a node
    path: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    access: Access,
}

/// Runs `quorate verify`.
pub(crate) fn run(args: &Args) -> Done {
    let Args { path, json, access } = args;
    if is_archive(path) {
        return report::verify(path, access, *json);
    }
    if path.is_dir() && !pipe::is_standard(path) {
        return directory(path, *json);
    }
    let mut progress = Progress::new("checked", 0, *json);
    let file = pipe::open(path).map_err(|error| Failure::of_file(path, error))?;
    let (heading, end) = backup(&file, path, &mut progress)?;
    drop(progress);
    let mut answer = described(&heading, &end);
    answer["file"] = json!(path.display().to_string());
    answer["ok"] = json!(true);
    let text = format!(
        "{}: a whole backup of cluster {} ({}), {} keys of {}",
        path.display(),
        heading.cluster_id,
        heading.engine,
        thousands(end.keys),
        groups_of(&heading)
    );
    say(&if *json { answer.to_string() } else { text }).map_err(|error| {
        Failure::refused(format!("verification passed, but the result cannot be printed: {error}"))
    })
}

/// Reads every file of a data directory.
fn directory(path: &Path, json: bool) -> Done {
    let disk = RealDisk;
    let peek = peek(&disk, path).map_err(|error| cannot_open(error, path))?;
    let failed = |error: DiskError| unreadable(&error, path);
    let found = inspect(&disk, path, &mut |_| {}).map_err(failed)?;
    let Inspection { files, bytes, damage, notes, is_corrupt } = found;
    let (forbidden, damage) = damage.into_iter().partition(|damage| is_forbidden(&damage.path));
    let found = Findings { damage, forbidden, is_corrupt };
    let (cluster, node) = match &peek.identity {
        Ok(identity) => (Some(identity.cluster_id.as_str()), Some(identity.node)),
        Err(_) => (None, None),
    };
    let text = match json {
        true => {
            let listed = |damage: &[&Damage]| -> Vec<Json> {
                let one = |damage: &&Damage| {
                    let path = damage.path.display().to_string();
                    json!({ "file": path, "offset": damage.offset, "what": damage.what })
                };
                damage.iter().map(one).collect()
            };
            json!({
                "directory": path.display().to_string(), "ok": found.is_right(),
                "cluster": cluster, "node": node, "files": files, "bytes": bytes,
                "damage": listed(&found.damaged()), "unreadable": listed(&found.unread()),
                "notes": notes,
            })
            .to_string()
        }
        false => {
            let mut lines: Vec<String> = found.damaged().iter().map(ToString::to_string).collect();
            lines.extend(found.unread().iter().map(|unread| {
                format!("{} could not be read: {}", unread.path.display(), unread.what)
            }));
            lines.extend(notes.iter().map(|note| format!("note: {note}")));
            lines.push(format!(
                "{}: {}, {} files, {} bytes, {}",
                path.display(),
                match (cluster, node) {
                    (Some(cluster), Some(node)) => format!("n{node} of cluster {cluster}"),
                    _ => "nobody knows whose".to_string(),
                },
                thousands(files),
                thousands(bytes),
                found.verdict(path)
            ));
            lines.join("\n")
        }
    };
    say(&text).map_err(|error| {
        Failure::refused(format!(
            "verification finished, but the result cannot be printed: {error}"
        ))
    })?;
    match found.is_right() {
        true => Ok(()),
        false => Err(Failure::refused("").silent()),
    }
}

/// Explains why a directory cannot be opened.
fn cannot_open(error: LayoutError, path: &Path) -> Failure {
    match error {
        LayoutError::InUse { path } => {
            let text = format!(
                "{} is in use by a node: writes in progress could look like damage. Stop the node, \
                 which checks its files by itself while it runs, or verify a copy",
                path.display()
            );
            Failure::usage(text)
        }
        LayoutError::NoIdentity { path, .. } | LayoutError::NotADirectory { path } => {
            let text = format!(
                "{} is not a node's data directory: it has no identity. With `quorate local --dir DIR`, \
                 the first node uses DIR/n1/data. If it is an archive, check that it is mounted",
                path.display()
            );
            Failure::usage(text)
        }
        LayoutError::File(FileError::Disk(error)) => unreadable(&error, path),
        error => Failure::refused(error),
    }
}

/// The problems found in a directory.
struct Findings {
    damage: Vec<Damage>,
    /// Files that this user may not read. Their state is unknown.
    forbidden: Vec<Damage>,
    /// Whether a checksum is wrong. Otherwise a disk error or an unsupported version made a file
    /// unreadable.
    is_corrupt: bool,
}

impl Findings {
    fn is_right(&self) -> bool {
        self.damage.is_empty() && self.forbidden.is_empty()
    }

    fn damaged(&self) -> Vec<&Damage> {
        self.damage.iter().filter(|_| self.is_corrupt).collect()
    }

    fn unread(&self) -> Vec<&Damage> {
        self.damage.iter().filter(|_| !self.is_corrupt).chain(&self.forbidden).collect()
    }

    /// Summarizes the findings, with advice.
    fn verdict(&self, dir: &Path) -> String {
        let is_are = |many: usize| if many == 1 { "is" } else { "are" };
        let (damaged, unread) = (self.damaged().len(), self.unread().len());
        let mut parts = Vec::new();
        if damaged > 0 {
            parts.push(format!(
                "{damaged} {} damaged: set the directory aside, and let the node rejoin",
                is_are(damaged)
            ));
        }
        if unread > 0 {
            let text = format!("{unread} could not be read, which does not mean damage");
            parts.push(match self.forbidden.is_empty() {
                false => format!("{text}: {}", as_whom(dir)),
                true => format!("{text}: keep the directory, and fix the errors above"),
            });
        }
        match parts.is_empty() {
            true => "all right".into(),
            false => parts.join("; "),
        }
    }
}

/// Whether this user lacks permission to read a file, or any file in a directory.
fn is_forbidden(path: &Path) -> bool {
    let denied = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .any(|entry| File::open(entry.path()).is_err_and(|error| denied(&error))),
        Err(error) => denied(&error) || File::open(path).is_err_and(|error| denied(&error)),
    }
}

/// Suggests which user to run as to read the directory.
fn as_whom(dir: &Path) -> String {
    match fs::metadata(dir) {
        Ok(found) => format!(
            "try again as the node's user, which owns the directory (user id {}), or as root",
            found.uid()
        ),
        Err(_) => "try again as the user that the node runs as, or as root".into(),
    }
}

/// Converts a disk error to a failure, with advice for permission errors.
fn unreadable(error: &DiskError, dir: &Path) -> Failure {
    let text = match error.kind() {
        Some(io::ErrorKind::PermissionDenied) => format!("{error}: {}", as_whom(dir)),
        _ => error.to_string(),
    };
    Failure::refused(text)
}

/// Reads a whole backup. Returns its heading and end record.
///
/// # Errors
/// The backup is unreadable or damaged. The message says where.
pub(crate) fn backup(
    file: &File,
    path: &Path,
    progress: &mut Progress,
) -> Result<(Heading, End), Failure> {
    let begun = Decoder::begin(BufReader::with_capacity(1 << 20, file));
    let (mut decoder, heading) = begun.map_err(|error| Failure::of_file(path, error))?;
    loop {
        match decoder.next_block() {
            Ok(Some(_)) => progress.at(decoder.read().keys),
            Ok(None) => return Ok((heading, decoder.read())),
            Err(error) => return Err(Failure::of_file(path, error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verify_advises_setting_a_directory_aside_only_if_it_is_corrupt() {
        let dir = tempfile::tempdir().unwrap();
        let one = || vec![Damage { path: "f".into(), offset: 0, what: "w".into() }];
        let verdict = |damage, forbidden, is_corrupt| {
            let found = Findings { damage, forbidden, is_corrupt };
            (found.damaged().len(), found.unread().len(), found.verdict(dir.path()))
        };
        assert_eq!(verdict(vec![], vec![], false).2, "all right");
        let (damaged, unread, text) = verdict(one(), vec![], true);
        assert!((damaged, unread) == (1, 0) && text.starts_with("1 is damaged: set"), "{text}");
        let (damaged, unread, text) = verdict(vec![], one(), false);
        assert_eq!((damaged, unread), (0, 1));
        assert!(text.contains("try again as the node's user") && !text.contains("aside"), "{text}");
        let (_, _, text) = verdict(one(), vec![], false);
        assert!(text.contains("keep the directory") && !text.contains("aside"), "{text}");
        let (_, _, text) = verdict(one(), one(), true);
        assert!(text.contains("aside") && text.contains("as the node's user"), "{text}");
    }
}
