//! Tests that a complete checkpoint survives any interruption, and that unreferenced images are
//! removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use quorate_persistence::{
    Consumer, ContentError, Damage, Disk, FileEvent, FilesActor, FilesMessage, Head, Image,
    Numbered, Scrub, SimDisk, Writer, inspect, read_atomic, remove_leftovers,
};
use quorate_protocol::Name;
use quorate_runtime::Sender;

use crate::harness::Harness;

/// Bytes per step. Some images take several steps, and some steps write several images.
const STEP: u64 = 1000;
const PARTS: u32 = 6;
const REST: &[u8] = b"what is in no part";

fn dir() -> &'static Path {
    Path::new("/data/groups/g1/checkpoint")
}

/// The last entry that has changed a part, in a checkpoint of this index.
fn changed(part: u32, index: u64) -> u64 {
    match part {
        1 => 3,
        part => index - index % (10 * u64::from(part - 1)),
    }
}

/// The content of an image.
fn content(part: u32, index: u64) -> Vec<u8> {
    let len = [150, 20, 700, 2500, 90, 1300][part as usize % 6];
    (0..len).map(|at| (at % 241 + u64::from(part) + index) as u8).collect()
}

/// All of the state, in order.
fn state(index: u64) -> Vec<u8> {
    let images = (1..=PARTS).flat_map(|part| content(part, changed(part, index)));
    REST.iter().copied().chain(images).collect()
}

fn manifest(index: u64) -> PathBuf {
    Numbered::Checkpoint(index).path(dir())
}

fn writer(content: Vec<u8>) -> Writer {
    let pieces: Vec<Bytes> = content.chunks(300).map(Bytes::copy_from_slice).collect();
    Writer::new(pieces.into_iter())
}

/// Requests a checkpoint that may reuse the images in `there`.
fn ask(harness: &Harness, index: u64, there: &[Image]) {
    let (mut kept, mut fresh) = (vec![], vec![]);
    for part in 1..=PARTS {
        let last = changed(part, index);
        match there.iter().find(|image| (image.part, image.index) == (part, last)) {
            Some(image) => kept.push(*image),
            None => fresh.push((part, last, writer(content(part, last)))),
        }
    }
    let (path, writer, reply) = (manifest(index), writer(REST.to_vec()), harness.reply());
    harness.send(FilesMessage::Checkpoint { path, id: index, kept, fresh, writer, reply });
}

/// Writes a checkpoint and removes the previous one. Returns the new checkpoint's images, unless
/// the disk crashed.
async fn checkpoint(
    harness: &Harness,
    index: u64,
    former: &[(u64, Vec<Image>)],
) -> Option<Vec<Image>> {
    let there = former.last().map_or(&[][..], |(_, images)| images);
    ask(harness, index, there);
    harness.sleep().await;
    let Some(FileEvent::Checkpointed { images, .. }) = harness.answered().pop() else {
        return None;
    };
    Some(images)
}

async fn remove(harness: &Harness, indices: impl Iterator<Item = u64>) {
    harness.send(FilesMessage::Remove { paths: indices.map(manifest).collect() });
    harness.send(FilesMessage::Sweep { dir: dir().into() });
    harness.sleep().await;
}

/// A reader that collects all its input.
struct Keep(Vec<u8>, Vec<Image>, Arc<Mutex<Option<Vec<u8>>>>);

impl Consumer for Keep {
    fn consume(&mut self, bytes: &[u8]) -> Result<(), ContentError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn end_file(&mut self) -> Result<Option<Image>, ContentError> {
        if let Head::Manifest(images, used) = Head::parse(&self.0)? {
            (self.1, self.0) = (images, self.0.split_off(used));
            self.1.reverse();
        }
        Ok(self.1.pop())
    }

    fn end(self: Box<Self>, _: Name) -> Result<(), ContentError> {
        *self.2.lock().unwrap() = Some(self.0);
        Ok(())
    }
}

/// Reads a checkpoint. Returns its content or the fatal errors.
fn read(disk: &SimDisk, index: u64) -> Result<Vec<u8>, Vec<String>> {
    Harness::with_steps(disk, STEP, async |harness| {
        let found = Arc::new(Mutex::new(None));
        let reader = Box::new(Keep(vec![], vec![], found.clone()));
        let (path, reply) = (manifest(index), harness.reply());
        harness.send(FilesMessage::Read { path, id: 1, reader, reply });
        harness.sleep().await;
        let found = found.lock().unwrap().take();
        found.ok_or_else(|| harness.fatals.lock().unwrap().clone())
    })
}

fn names(disk: &SimDisk) -> Vec<Numbered> {
    let names = disk.list(dir()).unwrap_or_default();
    names.iter().map(|name| Numbered::of(name).expect("no other file")).collect()
}

fn named(disk: &SimDisk, index: u64) -> Vec<Image> {
    let content = read_atomic(disk, &manifest(index)).unwrap().unwrap();
    match Head::parse(&content).unwrap() {
        Head::Manifest(images, _) => images,
        head => panic!("{head:?}"),
    }
}

/// Asserts that every existing checkpoint has the right content, and returns them all.
fn all_whole(disk: &SimDisk) -> BTreeMap<u64, Vec<Image>> {
    remove_leftovers(disk, dir()).unwrap();
    let mut found = BTreeMap::new();
    for file in names(disk) {
        if let Numbered::Checkpoint(index) = file {
            assert_eq!(read(disk, index), Ok(state(index)), "checkpoint {index}");
            found.insert(index, named(disk, index));
        }
    }
    found
}

/// Asserts that exactly the images referenced by `checkpoints` exist.
fn only_named(disk: &SimDisk, checkpoints: &BTreeMap<u64, Vec<Image>>) {
    let named = checkpoints.values().flatten().map(Image::file);
    let named: BTreeSet<Numbered> = named.collect();
    let images = names(disk).into_iter().filter(|file| !matches!(file, Numbered::Checkpoint(_)));
    assert_eq!(images.collect::<BTreeSet<_>>(), named);
}

/// Writes checkpoints 10, 20, 30 and so on, each replacing the previous one. Returns the last
/// durable index.
async fn run(harness: &Harness, from: &BTreeMap<u64, Vec<Image>>, count: u64) -> Option<u64> {
    let mut there: Vec<(u64, Vec<Image>)> = from.clone().into_iter().collect();
    let first = there.last().map_or(0, |(index, _)| *index);
    let mut last = None;
    for index in (1..=count).map(|n| first + 10 * n) {
        let Some(images) = checkpoint(harness, index, &there).await else { break };
        last = Some(index);
        remove(harness, there.drain(..).map(|(index, _)| index)).await;
        there.push((index, images));
    }
    last
}

/// Returns several possible states of a stopped disk after a kill or a crash.
fn after(died: &SimDisk) -> impl Iterator<Item = SimDisk> {
    (0..8).map(|seed| {
        let disk = died.fork();
        disk.reseed(seed);
        match seed {
            0 => disk.kill(),
            _ => {
                disk.crash();
                disk.restart();
            }
        }
        disk
    })
}

#[test]
fn crash_at_any_operation_leaves_a_checkpoint_with_all_its_images() {
    let mut points = 0;
    for operations in 0.. {
        let first = SimDisk::new(7);
        first.create_dir_all(dir()).unwrap();
        first.sync_dir(Path::new("/")).unwrap();
        first.crash_after(operations);
        let durable = Harness::with_steps(&first, STEP, async |harness| {
            run(&harness, &BTreeMap::new(), 4).await
        });
        if durable == Some(40) && !first.is_stopped() {
            break;
        }
        points += 1;
        for disk in after(&first) {
            let found = all_whole(&disk);
            assert!(found.keys().next_back().copied() >= durable, "{durable:?}, of {found:?}");
            // The next run continues from the surviving files and leaves no unreferenced images.
            let then = Harness::with_steps(&disk, STEP, async |harness| {
                harness.send(FilesMessage::Sweep { dir: dir().into() });
                harness.sleep().await;
                only_named(&disk, &found);
                run(&harness, &found, 2).await
            });
            disk.crash();
            disk.restart();
            let found = all_whole(&disk);
            assert_eq!(found.keys().copied().collect::<Vec<_>>(), [then.unwrap()]);
            only_named(&disk, &found);
        }
    }
    assert!(points > 100, "{points} crash points are too few to mean anything");
}

#[test]
fn checkpoint_rewrites_only_changed_images() {
    let disk = SimDisk::new(8);
    Harness::with_steps(&disk, STEP, async |harness| {
        let mut there = vec![];
        let mut written = vec![];
        for index in [10, 20, 30] {
            ask(&harness, index, &there);
            harness.sleep().await;
            let [FileEvent::Checkpointed { bytes, images, .. }] = &harness.answered()[..] else {
                panic!("no answer")
            };
            written.push(*bytes);
            there = images.clone();
        }
        let whole: u64 = there.iter().map(|image| image.bytes).sum();
        assert!(written[0] > whole, "all of it");
        assert!(written[1] < whole && written[2] < whole / 2, "{written:?} of {whole}");
    });
}

/// Copies a checkpoint from another disk, like a snapshot transfer. Returns whether it succeeded.
async fn carry(harness: &Harness, from: &SimDisk, index: u64) -> bool {
    let whole = async |path: &Path, file: Vec<u8>| -> Option<()> {
        for (place, part) in file.chunks(700).enumerate() {
            harness.part(path, 700 * place as u64, part);
            harness.moment().await;
            let [FileEvent::Written { .. }] = harness.answered()[..] else { return None };
        }
        Some(())
    };
    let incoming = Numbered::Incoming(index).path(dir());
    if whole(&incoming, from.peek(&manifest(index)).unwrap()).await.is_none() {
        return false;
    }
    let (path, reply) = (incoming.clone(), harness.reply());
    harness.send(FilesMessage::Lacking { path, id: 1, reply });
    harness.sleep().await;
    let Some(FileEvent::Lacking { images: Some(images), .. }) = harness.answered().pop() else {
        return false;
    };
    for image in images {
        let Image { part, index, .. } = image;
        let path = Numbered::IncomingImage { part, index }.path(dir());
        let (to, stamp) = (image.file().path(dir()), Some(image.stamp()));
        if whole(&path, from.peek(&to).unwrap()).await.is_none() {
            return false;
        }
        harness.send(FilesMessage::Sweep { dir: dir().into() });
        harness.send(FilesMessage::Adopt { path, stamp, to, id: 2, reply: harness.reply() });
        harness.sleep().await;
        if harness.answered() != [FileEvent::Adopted { id: 2, right: true }] {
            return false;
        }
    }
    harness.adopt(&incoming, &manifest(index), 3);
    harness.sleep().await;
    harness.answered() == [FileEvent::Adopted { id: 3, right: true }]
}

/// A disk with these checkpoints.
fn with(indices: &[u64]) -> SimDisk {
    let disk = SimDisk::new(9);
    disk.create_dir_all(dir()).unwrap();
    Harness::with_steps(&disk, STEP, async |harness| {
        let mut there = vec![];
        for index in indices {
            let images = checkpoint(&harness, *index, &there).await.unwrap();
            there.push((*index, images));
        }
    });
    disk
}

#[test]
fn crash_during_a_transfer_leaves_no_checkpoint_without_its_images() {
    let source = with(&[40]);
    let mut points = 0;
    for operations in 0.. {
        let first = with(&[20]);
        first.crash_after(operations);
        let done =
            Harness::with_steps(&first, STEP, async |harness| carry(&harness, &source, 40).await);
        if done {
            break;
        }
        points += 1;
        for disk in after(&first) {
            assert!(all_whole(&disk).contains_key(&20), "what was there stays");
            assert!(Harness::with_steps(&disk, STEP, async |harness| carry(&harness, &source, 40)
                .await));
            disk.crash();
            disk.restart();
            assert_eq!(all_whole(&disk).into_keys().collect::<Vec<_>>(), [20, 40]);
            Harness::with_steps(&disk, STEP, async |harness| {
                remove(&harness, [20].into_iter()).await
            });
            only_named(&disk, &all_whole(&disk));
        }
    }
    assert!(points > 60, "{points} crash points are too few to mean anything");
}

#[test]
fn transfer_requests_only_missing_images_and_a_sweep_keeps_shared_ones() {
    let (source, disk) = (with(&[40]), with(&[30]));
    let parts = |disk: &SimDisk| -> BTreeSet<Numbered> {
        let files = names(disk).into_iter();
        files.filter(|file| matches!(file, Numbered::Image { .. })).collect()
    };
    let before = parts(&disk);
    let shared = before.intersection(&parts(&source)).count();
    assert!(shared > 0 && shared < PARTS as usize, "{shared} images are the same");
    Harness::with_steps(&disk, STEP, async |harness| {
        let path = Numbered::Incoming(40).path(dir());
        harness.part(&path, 0, &source.peek(&manifest(40)).unwrap());
        let lacking = FilesMessage::Lacking { path: path.clone(), id: 1, reply: harness.reply() };
        harness.send(lacking);
        // Removing the old checkpoint keeps the images that the incoming one needs.
        remove(&harness, [30].into_iter()).await;
        let answers = harness.answered();
        let Some(FileEvent::Lacking { images: Some(images), .. }) = answers.last() else {
            panic!("{answers:?}")
        };
        assert_eq!(images.len(), PARTS as usize - shared);
        assert_eq!(parts(&disk).len(), shared);
        // An invalid manifest is rejected.
        harness.part(&path, 0, b"QRAF, and then nothing");
        harness.send(FilesMessage::Lacking { path, id: 2, reply: harness.reply() });
        harness.sleep().await;
        let last = harness.answered().pop();
        assert_eq!(last, Some(FileEvent::Lacking { id: 2, images: None }));
    });
}

#[test]
fn checkpoint_that_writes_wait_for_takes_fewer_syncs() {
    let syncs = |is_hurried: bool| {
        let disk = SimDisk::new(3);
        disk.set_sync_delay(Duration::from_millis(1)..=Duration::from_millis(1));
        Harness::with_steps(&disk, STEP, async |harness| {
            let (writer, reply) = (writer(vec![7; 100 * STEP as usize]), harness.reply());
            let (path, kept, fresh) = (manifest(10), vec![], vec![]);
            harness.send(FilesMessage::Checkpoint { path, id: 10, kept, fresh, writer, reply });
            if is_hurried {
                harness.send(FilesMessage::Hurry { path: manifest(10) });
            }
            harness.sleep().await;
            assert!(matches!(harness.answered()[..], [FileEvent::Checkpointed { id: 10, .. }]));
        });
        disk.counters().syncs
    };
    let (hurried, usual) = (syncs(true), syncs(false));
    assert!(4 * hurried < usual, "{hurried} syncs, and {usual} without hurry");
}

#[test]
fn sweep_keeps_the_images_of_a_checkpoint_in_progress() {
    let disk = SimDisk::new(3);
    disk.set_sync_delay(Duration::from_millis(1)..=Duration::from_millis(2));
    Harness::with_steps(&disk, STEP, async |harness| {
        ask(&harness, 10, &[]);
        for _ in 0..200 {
            harness.send(FilesMessage::Sweep { dir: dir().into() });
            tokio::time::sleep(Duration::from_micros(300)).await;
        }
        harness.sleep().await;
        assert!(matches!(harness.answered()[..], [FileEvent::Checkpointed { id: 10, .. }]));
    });
    let found = all_whole(&disk);
    only_named(&disk, &found);
    assert_eq!(found.into_keys().collect::<Vec<_>>(), [10]);
}

#[test]
fn corrupt_missing_or_swapped_image_fails_the_read_with_its_name() {
    let whole = with(&[40]);
    let image = named(&whole, 40)[3].file();
    let path = image.path(dir());
    let ends = |disk: &SimDisk, what: &str| {
        let error = read(disk, 40).unwrap_err().concat();
        assert!(error.contains(&image.to_string()) && error.contains("at offset"), "{error}");
        assert!(error.contains(what), "{error}");
        let found: Arc<Mutex<Vec<Damage>>> = Arc::default();
        let told = found.clone();
        let make = move |disk: Arc<dyn Disk>| {
            let told = told.clone();
            let report = Sender::from_fn(move |_, damage| told.lock().unwrap().push(damage));
            let scrub = Scrub::new(Path::new("/data"), Duration::from_millis(100), report);
            FilesActor::new(disk, STEP, Duration::ZERO).scrubbing(scrub)
        };
        Harness::with(disk, make, async |harness| harness.sleep().await);
        let found = found.lock().unwrap();
        assert!(!found.is_empty() && found.iter().all(|damage| damage.path == path), "{found:?}");
        assert!(found[0].what.contains(what), "{found:?}");
    };
    let disk = whole.fork();
    disk.flip_bit(&path, 60, 2).unwrap();
    ends(&disk, "wrong checksum");
    let disk = whole.fork();
    disk.remove(&path).unwrap();
    ends(&disk, "the checkpoint names this image, but it is missing");
    let disk = whole.fork();
    disk.plant(&path, &whole.peek(&named(&whole, 40)[1].file().path(dir())).unwrap());
    ends(&disk, "it is not the image that the checkpoint names");
}

#[test]
fn checkpoint_on_a_full_disk_keeps_the_previous_one_and_leaves_no_files() {
    let disk = with(&[10]);
    let before = disk.list(dir()).unwrap();
    let room: u64 =
        disk.files().iter().filter_map(|file| disk.peek(file)).map(|c| c.len() as u64).sum();
    let there = named(&disk, 10);
    let mut points = 0;
    for more in [0, 500, 1000, 2000, 3000, 4000] {
        let disk = disk.fork();
        disk.set_bytes_max(Some(room + more));
        let answered = Harness::with_steps(&disk, STEP, async |harness| {
            ask(&harness, 60, &there);
            harness.sleep().await;
            assert!(harness.fatals.lock().unwrap().is_empty());
            harness.answered()
        });
        if matches!(answered[..], [FileEvent::Checkpointed { .. }]) {
            break;
        }
        assert!(matches!(answered[..], [FileEvent::Failed { id: 60, .. }]), "{answered:?}");
        assert_eq!(disk.list(dir()).unwrap(), before, "with room for {more} bytes more");
        assert_eq!(read(&disk, 10), Ok(state(10)));
        points += 1;
    }
    assert!(points > 2, "{points} of these are too few to mean anything");
}

#[test]
fn inspection_reports_a_missing_image() {
    let disk = with(&[40]);
    let damage = |disk: &SimDisk| {
        let found = inspect(disk, Path::new("/data"), &mut |_| {}).unwrap();
        let said = found.damage.iter().map(Damage::to_string);
        (found.files, said.filter(|said| said.contains("image-")).collect::<Vec<_>>())
    };
    let (files, wrong) = damage(&disk);
    assert!(files > u64::from(PARTS) && wrong.is_empty(), "{files} {wrong:?}");
    let image = named(&disk, 40)[2].file();
    disk.remove(&image.path(dir())).unwrap();
    let (_, wrong) = damage(&disk);
    assert!(wrong.len() == 1 && wrong[0].contains(&image.to_string()), "{wrong:?}");
    assert!(wrong[0].contains("it is missing"), "{wrong:?}");
}

#[test]
fn inspection_reports_a_damaged_list_of_replicas() {
    let (disk, list) = (with(&[40]), Path::new("/data/replicas"));
    disk.plant(list, b"a list without its checksum");
    let found = inspect(&disk, Path::new("/data"), &mut |_| {}).unwrap();
    assert!(found.damage.iter().any(|damage| damage.path == list), "{:?}", found.notes);
}

/// Damage causes a quarantine, so unrelated files must not count as damage.
#[test]
fn unrelated_files_do_not_count_as_corruption() {
    let disk = with(&[40]);
    let inspected = |disk: &SimDisk| inspect(disk, Path::new("/data"), &mut |_| {}).unwrap();
    let before = inspected(&disk);
    for name in ["/data/core", "/data/.nfs0001", "/data/groups/README", "/data/groups/g1/core.7"] {
        disk.plant(Path::new(name), b"no file of a node");
    }
    let found = inspected(&disk);
    assert_eq!((found.is_corrupt, &found.damage), (before.is_corrupt, &before.damage));
    assert_eq!(found.notes.len(), before.notes.len() + 4, "{:?}", found.notes);
}

#[test]
fn manifest_head_round_trips_and_invalid_heads_are_rejected() {
    let images = named(&with(&[40]), 40);
    let head = quorate_persistence::manifest_head(&images);
    assert_eq!(Head::parse(&head).unwrap(), Head::Manifest(images.clone(), head.len()));
    for len in 0..head.len() {
        assert_eq!(Head::parse(&head[..len]).unwrap(), Head::Short, "{len} bytes");
    }
    assert_eq!(Head::parse(&[9, 0, 0, 0, 1]).unwrap(), Head::Other(9));
    assert!(Head::parse(&[5, 0, 0, 0, 255, 255, 255, 255]).is_err(), "gigabytes of table");
    let twice: Vec<Image> = images.iter().chain(&images).copied().collect();
    assert!(Head::parse(&quorate_persistence::manifest_head(&twice)).is_err());
}

#[test]
fn checkpoint_is_refused_if_an_image_to_reuse_is_gone() {
    let disk = SimDisk::new(1);
    Harness::with_steps(&disk, STEP, async |harness| {
        let images = checkpoint(&harness, 100, &[]).await.unwrap();
        disk.remove(&images[0].file().path(dir())).unwrap();
        ask(&harness, 101, &images);
        harness.sleep().await;
        let lacking = FileEvent::Lacking { id: 101, images: Some(vec![images[0]]) };
        assert_eq!(harness.answered().pop(), Some(lacking));
    });
    assert!(!names(&disk).contains(&Numbered::Checkpoint(101)));
}
