//! The cold tier returns exactly the blocks that were written, and keeps their files.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    time::Duration,
};

use quorate_persistence::{
    ColdTier, Disk, FileEvent, FilesActor, FilesMessage, Image, Numbered, Reader, SimDisk,
    files::CHUNK_BYTES, stamp, write_atomic,
};
use quorate_protocol::{
    GroupId, Name, NodeId, Role,
    cold::{Block, BlockFile, ColdImage, Hole, MissingBlock, Pager},
};
use quorate_runtime::{PendingActor, Sender};

use crate::harness::{Harness, STEP};

const BUDGET_BYTES: u64 = 64 * 1024;

fn dir() -> &'static Path {
    Path::new("/data/groups/g1/checkpoint")
}

fn path() -> PathBuf {
    Numbered::Image { part: 1, index: 7 }.path(dir())
}

fn content() -> Vec<u8> {
    (0..3 * CHUNK_BYTES + 100).map(|at| (at % 251) as u8).collect()
}

fn block(content: &[u8], offset: usize, bytes: usize) -> Block {
    Block::new(offset as u64, bytes as u32, crc32fast::hash(&content[offset..offset + bytes]))
}

/// Runs a test with a tier, and the handle of an image. The files actor knows the tier.
fn with_image(test: impl AsyncFnOnce(&Harness, &SimDisk, ColdTier, Arc<dyn ColdImage>)) {
    let disk = SimDisk::new(1);
    disk.create_dir_all(dir()).unwrap();
    write_atomic(&disk, &path(), &content()).unwrap();
    Harness::run(&disk, async |mut harness| {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let (tier, _) =
            ColdTier::spawn(&harness.ctx, shared.clone(), dir(), BUDGET_BYTES, BUDGET_BYTES);
        let name = Name::new(NodeId(1), GroupId(1), Role::Files);
        let (files, own) = (PendingActor::new(&harness.ctx, name), tier.clone());
        harness.files = files.mailbox();
        files.spawn(move |_| {
            FilesActor::new(shared.clone(), STEP, Duration::ZERO).keeping(Some(own.clone()))
        });
        let file = tier.open(dir(), 1, 7);
        test(&harness, &disk, tier, file).await;
    });
}

fn is_returned(file: &dyn BlockFile, block: Block) -> bool {
    catch_unwind(AssertUnwindSafe(|| file.read(block))).is_ok()
}

#[test]
fn blocks_are_read_whole_wherever_chunks_divide_them() {
    with_image(async |_, _, _, file| {
        let content = content();
        let near =
            |chunks: usize| (chunks * CHUNK_BYTES).saturating_sub(9)..chunks * CHUNK_BYTES + 10;
        let places: Vec<usize> = (0..4).flat_map(near).step_by(3).chain([content.len()]).collect();
        let exact = (0..4).map(|chunks| chunks * CHUNK_BYTES);
        for from in places.iter().copied().chain(exact.clone()) {
            for to in places.iter().copied().chain(exact.clone()).filter(|to| *to > from) {
                assert!(
                    file.read(block(&content, from, to - from)) == content[from..to],
                    "{from}..{to}"
                );
            }
        }
    });
}

#[test]
fn damaged_block_stops_the_node_and_is_never_returned() {
    with_image(async |harness, disk, _, file| {
        let (damaged, intact) = (block(&content(), 900, 200), block(&content(), 2000, 200));
        disk.flip_bit(&path(), 1000, 3).unwrap();
        file.fetch(damaged);
        assert!(!file.is_cached(damaged) && is_returned(&*file, intact));
        assert!(harness.fatals.lock().unwrap().is_empty());
        assert!(!is_returned(&*file, damaged));
        let fatals = harness.fatals.lock().unwrap().join("\n");
        assert!(
            fatals.contains(&format!("{} is corrupt at offset 920", path().display())),
            "{fatals}"
        );
    });
}

#[test]
fn sweep_keeps_an_image_until_its_last_handle_is_gone() {
    with_image(async |harness, disk, tier, file| {
        let mut handles = vec![file, tier.open(dir(), 1, 7)];
        loop {
            harness.send(FilesMessage::Sweep { dir: dir().into() });
            harness.sleep().await;
            assert_eq!(disk.exists(&path()).unwrap(), !handles.is_empty());
            if handles.pop().is_none() {
                break;
            }
        }
    });
}

#[test]
fn files_of_a_dropped_replica_are_not_taken_for_damaged() {
    with_image(async |harness, _, _, file| {
        let reply = Sender::from_fn(|_, ()| {});
        harness.send(FilesMessage::Clear { dirs: vec![dir().into()], reply });
        harness.sleep().await;
        assert!(!is_returned(&*file, block(&content(), 0, 10)));
        assert!(harness.fatals.lock().unwrap().is_empty());
    });
}

#[test]
fn cache_takes_what_the_replicas_leave_of_the_budget() {
    with_image(async |harness, _, tier, file| {
        let (content, (done, is_done)) = (content(), mpsc::channel());
        let blocks = (0..500)
            .map(|n| MissingBlock::new(file.clone(), block(&content, 1000 * n, 1000)))
            .collect();
        tier.fetch(harness.files.name(), blocks, move |_| done.send(()).unwrap());
        harness.sleep().await;
        assert_eq!(is_done.try_recv(), Ok(()));
        assert!(file.is_cached(block(&content, 499_000, 1000)));
        assert!((BUDGET_BYTES * 9 / 10..=BUDGET_BYTES).contains(&tier.cache_bytes()));
        tier.set_resident(dir(), BUDGET_BYTES / 2);
        tier.set_resident(Path::new("/data/groups/g2/checkpoint"), BUDGET_BYTES / 4);
        assert!((1..=BUDGET_BYTES / 4).contains(&tier.cache_bytes()));
    });
}

#[test]
fn fetched_block_outlasts_the_cache_until_its_last_reader_is_done() {
    with_image(async |harness, disk, tier, file| {
        tier.set_resident(dir(), BUDGET_BYTES);
        let [first, second] = [0, 9000].map(|at| block(&content(), at, BUDGET_BYTES as usize / 10));
        let (done, pins) = mpsc::channel();
        for (block, done) in [first, first, second].map(|block| (block, done.clone())) {
            let blocks = vec![MissingBlock::new(file.clone(), block)];
            tier.fetch(harness.files.name(), blocks, move |pins| done.send(pins).unwrap());
        }
        harness.sleep().await;
        write_atomic(disk, &path(), b"").unwrap();
        assert!(!is_returned(&*file, second), "only one has room");
        let is_kept = [(); 2].map(|()| {
            drop(pins.try_recv().unwrap());
            is_returned(&*file, first)
        });
        assert_eq!(is_kept, [true, false]);
    });
}

fn page_files(disk: &SimDisk) -> Vec<PathBuf> {
    disk.files().into_iter().filter(|path| path.to_string_lossy().contains("pages-")).collect()
}

#[test]
fn pages_keep_their_bytes_while_their_places_are_reused_and_freed() {
    with_image(async |harness, disk, tier, _| {
        let (content, mut pages) = (content(), std::collections::VecDeque::new());
        let stored =
            || page_files(disk).iter().map(|it| disk.peek(it).unwrap().len()).sum::<usize>();
        for n in 0..20_000 {
            let page = &content[n..][..1 + n * 37 % 700];
            pages.push_back((page, tier.write(page.to_vec().into())));
            if n % 1000 == 0 {
                harness.sleep().await;
            }
            if pages.len() > 2000 {
                let (page, (file, block)) = pages.remove(n * 13 % 2000).unwrap();
                assert!(file.read(block) == page, "at page {n}");
            }
        }
        assert!((2000 * 300..2000 * 600).contains(&stored()), "{} bytes", stored());
        pages.clear();
        tier.set_resident(dir(), 0);
        harness.sleep().await;
        assert_eq!((stored(), tier.cache_bytes()), (0, 0));
    });
}

#[test]
fn damaged_page_stops_the_node_and_is_never_returned() {
    with_image(async |harness, disk, tier, _| {
        // It is too large for the cache.
        let (page, block) = tier.write(content().into());
        harness.sleep().await;
        assert!(is_returned(&*page, block));
        disk.flip_bit(&page_files(disk)[0], 1000, 3).unwrap();
        assert!(!is_returned(&*page, block));
        assert!(harness.fatals.lock().unwrap().concat().contains("wrong checksum"));
    });
}

/// Reads the image, and names its holes once it has passed them. It fills a hole that it is given with zeros.
struct Outlining {
    image: Option<Image>,
    file: Arc<dyn ColdImage>,
    holes: Vec<Hole>,
    read: Vec<u8>,
    result: mpsc::Sender<Vec<u8>>,
}

impl Reader for Outlining {
    fn feed(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.read.extend(bytes);
        let is_passed =
            |it: &mut Hole| it.block.offset + u64::from(it.block.bytes) <= self.read.len() as u64;
        self.holes.extract_if(.., is_passed).for_each(|hole| self.file.leave_out(hole));
        Ok(())
    }

    fn skip_hole(&mut self, hole: Hole) -> Result<(), String> {
        assert_eq!(hole, self.holes.remove(0));
        self.feed(&vec![0; hole.block.bytes as usize])
    }

    fn next_image(&mut self) -> Result<Option<Image>, String> {
        Ok(self.image.take())
    }

    fn finish(self: Box<Self>, _: Name) -> Result<(), String> {
        self.result.send(self.read).map_err(|error| error.to_string())
    }
}

#[test]
fn image_is_read_without_its_values_unless_its_outline_is_damaged_or_stale() {
    with_image(async |harness, disk, _, file| {
        let (manifest, outline) = (dir().join("manifest"), dir().join("outline-1-7"));
        write_atomic(disk, &manifest, b"").unwrap();
        let (mut whole, ranges) = (content(), [10..90, 90..91, 200..300_000, 700_000..786_000]);
        let holes = ranges.clone().map(|it| Hole::new(block(&whole, it.start, it.len()), [3, 200]));
        let read = async || {
            let ((result, read), found) = (mpsc::channel(), stamp(disk, &path()).unwrap().unwrap());
            let image = Some(Image { part: 1, index: 7, bytes: found.bytes, sum: found.sum });
            let reader = Box::new(Outlining {
                image,
                file: file.clone(),
                holes: holes.into(),
                read: vec![],
                result,
            });
            let (path, reply) = (manifest.clone(), Sender::from_fn(|_, _| {}));
            harness.send(FilesMessage::Read { path, id: 1, reader, reply });
            harness.sleep().await;
            read.try_recv().unwrap()
        };
        let mut outlined = whole.clone();
        ranges.into_iter().for_each(|range| outlined[range].fill(0));
        assert!(read().await == whole && read().await == outlined);
        assert!(disk.peek(&outline).unwrap().len() < 1000);
        disk.flip_bit(&outline, 100, 0).unwrap();
        assert!(read().await == whole && read().await == outlined);
        (whole[0], outlined[0]) = (9, 9);
        write_atomic(disk, &path(), &whole).unwrap();
        assert!(read().await == whole && read().await == outlined);
        drop(file);
        harness.send(FilesMessage::Sweep { dir: dir().into() });
        harness.sleep().await;
        assert_eq!(disk.files(), [manifest]);
    });
}

#[test]
fn parts_of_files_are_served_without_the_files_actor() {
    with_image(async |harness, disk, tier, _| {
        let files = tier.serving_parts(Sender::from_fn(|_, _| panic!("the files actor is busy")));
        let (id, reply) = (1, harness.reply());
        files.send(
            harness.files.name(),
            FilesMessage::ReadPart { path: path(), id, offset: 9, bytes_max: 50, reply },
        );
        harness.moment().await;
        let part =
            Some(disk.read_at(&path(), 9, 50).unwrap().into()).zip(stamp(disk, &path()).unwrap());
        assert_eq!(harness.answered(), [FileEvent::Part { id, part }]);
    });
}

#[test]
fn log_above_its_allowance_has_no_room_only_under_memory_pressure() {
    with_image(async |_, _, tier, _| {
        let are_full = || [BUDGET_BYTES, 2 * BUDGET_BYTES].map(|bytes| tier.is_exhausted_by(bytes));
        assert_eq!(are_full(), [false, false]);
        tier.watch_pressure(|| true);
        assert_eq!(are_full(), [false, true]);
    });
}
