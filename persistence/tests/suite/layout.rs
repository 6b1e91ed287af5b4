//! Tests that only the owning node can open a data directory, and only once at a time.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use quorate_persistence::{
    DataDir, Disk, Expected, FileError, LayoutError, Numbered, RealDisk, SimDisk,
};

fn path() -> &'static Path {
    Path::new("/srv/node")
}

fn node(cluster_id: &str, node: u32, initial: bool) -> Expected {
    Expected { cluster_id: cluster_id.into(), node, incarnation: 77, initial }
}

fn sim() -> (SimDisk, Arc<dyn Disk>) {
    let disk = SimDisk::new(1);
    (disk.clone(), Arc::new(disk))
}

#[test]
fn data_directory_is_created_once_and_then_reopened() {
    let (_, disk) = sim();
    let made = DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap();
    assert!(made.is_new());
    drop(made);
    for initial in [true, false] {
        let again = Expected { incarnation: 78, ..node("blue", 1, initial) };
        let opened = DataDir::open(&disk, path(), &again).unwrap();
        assert!(!opened.is_new());
        assert_eq!(opened.identity().incarnation, 77, "the incarnation is the first one");
        assert_eq!(opened.journal(3), Path::new("/srv/node/groups/g3/journal"));
        assert_eq!(opened.checkpoint(3), Path::new("/srv/node/groups/g3/checkpoint"));
        assert_eq!(opened.peers(), Path::new("/srv/node/peers"));
    }
}

#[test]
fn directory_of_another_node_or_cluster_gets_a_specific_error() {
    let (_, disk) = sim();
    drop(DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap());
    let error = DataDir::open(&disk, path(), &node("red", 1, true)).unwrap_err();
    assert!(matches!(error, LayoutError::OtherCluster { .. }));
    assert!(error.to_string().contains("belongs to cluster blue, this node to red"), "{error}");
    let error = DataDir::open(&disk, path(), &node("blue", 2, true)).unwrap_err();
    assert!(matches!(error, LayoutError::OtherNode { found: 1, expected: 2, .. }));
    assert!(error.to_string().contains("belongs to node 1, this is node 2"), "{error}");
    DataDir::open(&disk, path(), &node("blue", 1, true)).expect("a refused one holds no lock");
}

#[test]
fn data_directory_cannot_be_opened_twice_at_once() {
    let dir = tempfile::TempDir::new().unwrap();
    let real: Arc<dyn Disk> = Arc::new(RealDisk);
    for (disk, path) in [(sim().1, path()), (real, dir.path())] {
        let first = DataDir::open(&disk, path, &node("blue", 1, true)).unwrap();
        let error = DataDir::open(&disk, path, &node("blue", 1, true)).unwrap_err();
        assert_eq!(error, LayoutError::InUse { path: path.into() });
        assert!(error.to_string().contains("in use by another process"), "{error}");
        drop(first);
        DataDir::open(&disk, path, &node("blue", 1, false)).unwrap();
    }
}

#[test]
fn only_a_bootstrap_creates_a_founder_directory() {
    let (_, disk) = sim();
    let later = DataDir::open(&disk, path(), &node("blue", 1, false)).unwrap();
    assert!(later.is_new() && !later.identity().founder);
    drop(later);
    // The stored founder flag takes precedence over `initial`.
    let again = DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap();
    assert!(!again.is_new() && !again.identity().founder);
    let (_, disk) = sim();
    let first = DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap();
    assert!(first.is_new() && first.identity().founder);
}

#[test]
fn lost_identity_file_is_not_recreated_over_existing_data() {
    let (sim, disk) = sim();
    drop(DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap());
    sim.plant(Path::new("/srv/node/groups/g1/journal/1.seg"), b"data");
    disk.remove(Path::new("/srv/node/identity")).unwrap();
    for initial in [true, false] {
        let error = DataDir::open(&disk, path(), &node("blue", 1, initial)).unwrap_err();
        assert!(matches!(&error, LayoutError::NoIdentity { found, .. } if found == "groups"));
        assert!(error.to_string().contains("set it aside"), "{error}");
    }
}

#[test]
fn file_in_place_of_the_data_directory_is_reported() {
    let (sim, disk) = sim();
    sim.plant(path(), b"a file");
    let error = DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap_err();
    assert_eq!(error, LayoutError::NotADirectory { path: path().into() });

    let dir = tempfile::TempDir::new().unwrap();
    let file = dir.path().join("file");
    std::fs::write(&file, b"a file").unwrap();
    let real: Arc<dyn Disk> = Arc::new(RealDisk);
    for path in [file.clone(), file.join("below")] {
        let error = DataDir::open(&real, &path, &node("blue", 1, true)).unwrap_err();
        assert!(matches!(error, LayoutError::NotADirectory { .. }), "{error}");
    }
}

#[test]
fn unwritable_data_directory_is_reported() {
    for kind in [ErrorKind::PermissionDenied, ErrorKind::ReadOnlyFilesystem] {
        for operation in 0..5 {
            let (sim, disk) = sim();
            sim.fail_after(operation, kind);
            let error = DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap_err();
            assert!(matches!(error, LayoutError::NotWritable { .. }), "{operation}: {error:?}");
            assert!(error.to_string().contains("make it writable"), "{error}");
        }
    }
}

#[test]
fn read_only_and_full_file_systems_are_reported() {
    let (sim, disk) = sim();
    drop(DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap());
    sim.fail_dir_sync_after(0);
    sim.sync_dir(path()).unwrap_err();
    let error = DataDir::open(&disk, path(), &node("blue", 1, false)).unwrap_err();
    assert!(matches!(error, LayoutError::NotWritable { .. }), "{error:?}");
    let text = error.to_string();
    assert!(text.contains("read-only") && text.contains("make it writable"), "{text}");

    let full = SimDisk::new(2);
    full.set_bytes_max(Some(0));
    let disk: Arc<dyn Disk> = Arc::new(full.clone());
    let error = DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap_err();
    assert!(error.to_string().contains("no room on the disk for /srv/node/"), "{error}");
    full.set_bytes_max(None);
    DataDir::open(&disk, path(), &node("blue", 1, true)).expect("nothing is left of the attempt");
}

#[test]
fn a_damaged_or_newer_identity_is_refused() {
    let (sim, disk) = sim();
    let file = path().join("identity");
    drop(DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap());
    let content = sim.peek(&file).unwrap();
    for offset in 0..content.len() {
        sim.flip_bit(&file, offset, 2).unwrap();
        let error = DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap_err();
        assert!(matches!(error, LayoutError::File(FileError::Corrupt { .. })), "{error}");
        sim.flip_bit(&file, offset, 2).unwrap();
    }
    let newer = [&[0x81, 0xa6][..], b"format", &[7]].concat();
    quorate_persistence::write_atomic(&sim, &file, &newer).unwrap();
    let error = DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap_err();
    assert!(matches!(error, LayoutError::File(FileError::NewerFormat { found: 7, .. })), "{error}");
}

#[test]
fn leftover_temporary_files_are_removed_on_open() {
    let (sim, disk) = sim();
    drop(DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap());
    for dir in ["", "groups", "groups/g1", "groups/g1/journal", "groups/g2/checkpoint"] {
        sim.plant(&path().join(dir).join(".tmp-left"), b"half");
    }
    let kept = path().join("groups/g1/journal/00000000000000000001.seg");
    sim.plant(&kept, b"whole");
    drop(DataDir::open(&disk, path(), &node("blue", 1, true)).unwrap());
    assert_eq!(sim.files(), [path().join("identity"), kept]);
}

#[test]
fn crash_during_creation_leaves_a_blank_or_complete_data_directory() {
    for operations in 0..30 {
        for seed in 0..40 {
            let disk = SimDisk::new(seed);
            let shared: Arc<dyn Disk> = Arc::new(disk.clone());
            disk.crash_after(operations);
            let made = DataDir::open(&shared, path(), &node("blue", 1, true)).is_ok();
            disk.crash();
            disk.restart();
            let again = Expected { incarnation: 78, ..node("blue", 1, false) };
            let opened = DataDir::open(&shared, path(), &again).unwrap();
            let incarnation = if opened.identity().founder { 77 } else { 78 };
            assert_eq!(opened.identity().incarnation, incarnation);
            assert!(opened.identity().founder || !made, "a founder for ever");
        }
    }
}

#[test]
fn checkpoint_of_an_earlier_version_gets_a_specific_error() {
    let (disk, dyn_disk) = sim();
    drop(DataDir::open(&dyn_disk, path(), &node("blue", 1, true)).unwrap());
    disk.plant(&path().join("groups/g1/checkpoint"), b"one file of all");
    let error = DataDir::open(&dyn_disk, path(), &node("blue", 1, true)).unwrap_err();
    assert!(matches!(error, LayoutError::OldCheckpoint { .. }));
    let text = error.to_string();
    assert!(text.contains("groups/g1/checkpoint is a checkpoint of format 2 or older"), "{text}");
    assert!(text.contains("start the version that wrote it"), "{text}");
}

#[test]
fn checkpoint_and_image_file_names_round_trip() {
    for file in [
        Numbered::Checkpoint(0),
        Numbered::Checkpoint(70),
        Numbered::Incoming(u64::MAX),
        Numbered::Image { part: 1, index: 70 },
        Numbered::IncomingImage { part: u32::MAX, index: 0 },
    ] {
        let path = file.path(Path::new("/dir"));
        assert_eq!(Numbered::of(path.file_name().unwrap().to_str().unwrap()), Some(file));
    }
    for other in [
        "checkpoint",
        "checkpoint-",
        "checkpoint-07",
        "checkpoint-+7",
        ".tmp-000001",
        "image-7",
        "image-1-07",
        "image-01-7",
        "image-4294967296-7",
        "incoming-1-7",
        "incoming-image-1-7-9",
    ] {
        assert_eq!(Numbered::of(other), None, "{other}");
    }
}
