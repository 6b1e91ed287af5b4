//! The cold tier returns exactly the blocks that were written, and keeps their files.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_persistence::{
    ColdTier, Disk, FilesActor, FilesMessage, Numbered, SimDisk, files::CHUNK_BYTES, write_atomic,
};
use quorate_protocol::{
    GroupId, Name, NodeId, Role,
    cold::{Block, BlockFile},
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
fn with_image(test: impl AsyncFnOnce(&Harness, &SimDisk, ColdTier, Arc<dyn BlockFile>)) {
    let disk = SimDisk::new(1);
    disk.create_dir_all(dir()).unwrap();
    write_atomic(&disk, &path(), &content()).unwrap();
    Harness::run(&disk, async |mut harness| {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let (tier, _) = ColdTier::spawn(&harness.ctx, shared.clone(), BUDGET_BYTES, BUDGET_BYTES);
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
        let (content, (done, is_done)) = (content(), std::sync::mpsc::channel());
        let blocks = (0..500).map(|n| (file.clone(), block(&content, 1000 * n, 1000))).collect();
        tier.fetch(harness.files.name(), blocks, move || done.send(()).unwrap());
        harness.sleep().await;
        assert_eq!(is_done.try_recv(), Ok(()));
        assert!(file.is_cached(block(&content, 499_000, 1000)));
        assert!((BUDGET_BYTES * 9 / 10..=BUDGET_BYTES).contains(&tier.cache_bytes()));
        tier.set_resident(dir(), BUDGET_BYTES / 2);
        tier.set_resident(Path::new("/data/groups/g2/checkpoint"), BUDGET_BYTES / 4);
        assert!((1..=BUDGET_BYTES / 4).contains(&tier.cache_bytes()));
    });
}
