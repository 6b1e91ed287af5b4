//! Checks the data directory: existence, ownership and disk health.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_node::config::NodeConfig;
use quorate_persistence::{Disk, Identity, RealDisk, place};

use super::{cures, finding::Finding};
use crate::{clock, formed_marker};

const DATA: &str = "data";
const DISK: &str = "disk";

/// The free space that the journals need: eight segments.
const ROOM_MIN: u64 = 32 << 20;
/// The number and size of the test syncs.
const SYNCS: usize = 9;
const SYNC_BYTES: usize = 4096;
/// The sync latency above which a disk counts as slow.
const SYNC_SLOW: Duration = Duration::from_millis(50);
/// The maximum number of syncs per write.
const SYNCS_OF_A_WRITE: u32 = 6;

/// Facts about a data directory.
#[derive(Clone, Debug)]
struct Facts {
    dir: PathBuf,
    content: Content,
    /// The node and the cluster that the configuration names.
    expected: (u32, String),
    /// Whether the node would initialize an empty directory as a founder.
    bootstrap: bool,
    /// Whether the directory is still on the disk that held it when the cluster was formed.
    is_on_its_disk: Option<bool>,
    /// A file whose owner differs from the owner of the identity file.
    foreign: Option<PathBuf>,
    /// The sync latency, or the write error.
    sync: Result<Duration, io::ErrorKind>,
    /// Free bytes on the disk. `used` is the size of the directory.
    free: Option<u64>,
    used: u64,
    log_bytes_max: u64,
    deadline: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Content {
    Missing,
    Empty,
    /// The directory belongs to this node and cluster.
    Of(u32, String),
    Unreadable(String),
}

pub(super) fn examine(file: &Path, config: &NodeConfig) -> Vec<Finding> {
    let dir = &config.dir;
    let mut used = DirUsage { owner: owner(&dir.join("identity")), ..DirUsage::default() };
    used.add(dir);
    let mut findings = judge(&Facts {
        dir: dir.clone(),
        content: content(dir),
        expected: (config.node, config.cluster()),
        bootstrap: config.bootstrap,
        is_on_its_disk: formed_marker::is_on_its_disk(file, config),
        foreign: used.foreign,
        sync: sync_time(dir).map_err(|error| error.kind()),
        free: RealDisk.available_bytes(dir).ok(),
        used: used.bytes,
        log_bytes_max: config.log_bytes_max,
        deadline: Duration::from_millis(config.request_deadline_ms),
    });
    findings.extend(place::is_unconfirmed(dir).then(|| {
        let text = format!("{} was copied or moved, so the node does not vote yet", dir.display());
        Finding::wrong(DATA, text, cures::CONFIRM_COPY)
    }));
    findings
}

fn content(dir: &Path) -> Content {
    match (fs::metadata(dir), Identity::read(&RealDisk, dir)) {
        (Err(error), _) if error.kind() == io::ErrorKind::NotFound => Content::Missing,
        (Err(error), _) => Content::Unreadable(error.to_string()),
        (Ok(found), _) if !found.is_dir() => Content::Unreadable("it is not a directory".into()),
        (Ok(_), Ok(Some(identity))) => Content::Of(identity.node, identity.cluster_id),
        (Ok(_), Ok(None)) => Content::Empty,
        (Ok(_), Err(error)) => Content::Unreadable(error.to_string()),
    }
}

fn owner(path: &Path) -> Option<u32> {
    fs::symlink_metadata(path).ok().map(|found| found.uid())
}

/// The size and ownership of a directory tree.
#[derive(Default)]
struct DirUsage {
    owner: Option<u32>,
    bytes: u64,
    foreign: Option<PathBuf>,
}

impl DirUsage {
    fn add(&mut self, dir: &Path) {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            // A running node may have just removed the file.
            let Ok(found) = entry.metadata() else { continue };
            if entry.file_name() == "lost+found" {
                continue;
            }
            if self.owner.is_some_and(|owner| owner != found.uid()) {
                self.foreign.get_or_insert(entry.path());
            }
            match found.is_dir() {
                true => self.add(&entry.path()),
                // Count blocks, since files may contain unwritten space.
                false => self.bytes += found.blocks() * 512,
            }
        }
    }
}

/// Measures the median sync latency, using an unnamed temporary file.
fn sync_time(dir: &Path) -> io::Result<Duration> {
    let mut file = tempfile::tempfile_in(dir)?;
    let mut times = vec![];
    for _ in 0..SYNCS {
        let begun = clock::now();
        file.write_all(&[7; SYNC_BYTES])?;
        file.sync_data()?;
        times.push(begun.elapsed());
    }
    times.sort();
    Ok(times[SYNCS / 2])
}

fn judge(facts: &Facts) -> Vec<Finding> {
    let mut findings = vec![judge_content(facts)];
    if matches!(facts.content, Content::Missing | Content::Unreadable(_)) {
        return findings;
    }
    if let Some(foreign) = &facts.foreign {
        findings.push(Finding::wrong(
            DATA,
            format!("{} has a different owner than the other files", foreign.display()),
            cures::CHOWN,
        ));
    }
    findings.extend(facts.free.map(|free| judge_room(free, facts)));
    findings.push(judge_sync(facts));
    findings
}

fn judge_content(facts: &Facts) -> Finding {
    let dir = facts.dir.display();
    let nothing = match &facts.content {
        Content::Of(node, cluster) => {
            let text = format!("{dir} belongs to node {node} of {cluster}");
            return match (*node, cluster) == (facts.expected.0, &facts.expected.1) {
                true => Finding::well(DATA, text),
                false => Finding::wrong(
                    DATA,
                    format!(
                        "{text}, but the configuration is for node {} of {}",
                        facts.expected.0, facts.expected.1
                    ),
                    cures::NAME_DIRECTORY,
                ),
            };
        }
        Content::Unreadable(why) => {
            return Finding::wrong(
                DATA,
                format!("{dir} cannot be read: {why}"),
                if facts.dir.is_file() { cures::NAME_DIRECTORY } else { cures::AS_ROOT },
            );
        }
        Content::Missing => format!("{dir} is not there"),
        Content::Empty => format!("{dir} is empty"),
    };
    match (facts.is_on_its_disk, facts.bootstrap) {
        (Some(false), _) => Finding::wrong(
            DATA,
            format!("{nothing}, but its data was on another disk"),
            cures::MOUNT,
        ),
        (_, false) => Finding::wrong(
            DATA,
            format!("{nothing}, though the cluster is formed"),
            cures::MOUNT_OR_START,
        ),
        (_, true) => Finding::well(DATA, format!("{nothing}: the node founds a cluster in it")),
    }
}

fn judge_room(free: u64, facts: &Facts) -> Finding {
    let shown = format!("{} MiB free, {} MiB used by the node", free >> 20, facts.used >> 20);
    match free {
        ..ROOM_MIN => Finding::wrong(DISK, format!("{shown}: it is full"), cures::ENLARGE_DISK),
        _ if free < ROOM_MIN + facts.log_bytes_max + facts.used / 4 => {
            Finding::look(DISK, format!("{shown}: it is nearly full"), cures::ENLARGE_DISK)
        }
        _ => Finding::well(DISK, shown),
    }
}

fn judge_sync(facts: &Facts) -> Finding {
    let sync = match facts.sync {
        Ok(sync) => sync,
        Err(io::ErrorKind::PermissionDenied) => {
            return Finding::wrong(
                DISK,
                "this user cannot write to the data directory",
                cures::AS_ROOT,
            );
        }
        Err(io::ErrorKind::StorageFull) => {
            return Finding::wrong(DISK, "nothing can be written", cures::ENLARGE_DISK);
        }
        Err(why) => {
            return Finding::wrong(DISK, format!("nothing can be written: {why}"), cures::REMOUNT);
        }
    };
    let shown = format!("a sync takes {:.1} ms", sync.as_secs_f64() * 1000.0);
    match sync {
        _ if sync * SYNCS_OF_A_WRITE > facts.deadline => Finding::wrong(
            DISK,
            format!("{shown}, and a write needs up to six: it may fail with -INDETERMINATE"),
            cures::RAISE_DEADLINE,
        ),
        _ if sync >= SYNC_SLOW => {
            Finding::look(DISK, format!("{shown}, which is slow"), cures::QUIET_DISK)
        }
        _ => Finding::well(DISK, shown),
    }
}

#[cfg(test)]
mod tests {
    use super::super::finding::State;
    use super::*;

    fn healthy() -> Facts {
        Facts {
            dir: "/d".into(),
            content: Content::Of(1, "c".into()),
            expected: (1, "c".into()),
            bootstrap: false,
            is_on_its_disk: None,
            foreign: None,
            sync: Ok(Duration::from_millis(1)),
            free: Some(1 << 40),
            used: 1 << 30,
            log_bytes_max: 64 << 20,
            deadline: Duration::from_millis(1800),
        }
    }

    fn states(facts: &Facts) -> Vec<State> {
        judge(facts).iter().map(|finding| finding.state).collect()
    }

    #[test]
    fn empty_data_directory_is_accepted_only_for_a_bootstrap() {
        for content in [Content::Empty, Content::Missing] {
            let of = |bootstrap, is_on_its_disk| {
                let content = content.clone();
                judge_content(&Facts { content, bootstrap, is_on_its_disk, ..healthy() })
            };
            assert_eq!(of(true, None).state, State::Well);
            assert_eq!(of(true, Some(true)).state, State::Well);
            assert_eq!(of(false, None).state, State::Wrong);
            assert!(of(true, Some(false)).text.ends_with("its data was on another disk"));
        }
    }

    #[test]
    fn doctor_flags_a_full_or_slow_disk() {
        use State::{Look, Well, Wrong};
        assert_eq!(states(&healthy()), [Well, Well, Well]);
        assert_eq!(states(&Facts { free: Some(1 << 28), ..healthy() }), [Well, Look, Well]);
        assert_eq!(states(&Facts { free: Some(31 << 20), ..healthy() }), [Well, Wrong, Well]);
        for (ms, expected) in [(49, Well), (50, Look), (300, Look), (301, Wrong)] {
            let sync = Ok(Duration::from_millis(ms));
            assert_eq!(states(&Facts { sync, ..healthy() }), [Well, Well, expected], "{ms}");
        }
        let sync = Err(io::ErrorKind::PermissionDenied);
        assert_eq!(states(&Facts { sync, ..healthy() }), [Well, Well, Wrong]);
        let content = Content::Of(2, "c".into());
        assert_eq!(states(&Facts { content, ..healthy() }), [Wrong, Well, Well]);
        let foreign = Some("/d/groups".into());
        assert_eq!(states(&Facts { foreign, ..healthy() }), [Well, Wrong, Well, Well]);
    }

    #[test]
    fn disk_probe_leaves_no_files_behind() {
        let dir = tempfile::tempdir().unwrap();
        assert!(sync_time(dir.path()).is_ok());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        assert_eq!(content(dir.path()), Content::Empty);
        assert_eq!(content(&dir.path().join("none")), Content::Missing);
    }
}
