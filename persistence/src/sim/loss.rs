//! A simulated disk's unsynced changes, and how a crash keeps or loses them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rand::RngExt;

use super::{Power, SimDisk, State};
use crate::disk::{PHYSICAL_SECTOR_BYTES, SECTOR_BYTES};

#[derive(Clone)]
pub(super) enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    Truncate { len: usize },
}

#[derive(Clone)]
pub(super) enum NameChange {
    Create { name: String, inode: u64 },
    Rename { from: String, to: String, inode: u64 },
    Remove { name: String },
}

fn write_into(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[offset..end].copy_from_slice(bytes);
}

impl Change {
    pub(super) fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Change::Write { offset, bytes } => write_into(content, *offset, bytes),
            Change::Truncate { len } => content.resize(*len, 0),
        }
    }

    /// Applies the sectors of the change that `keep` chooses.
    fn apply_torn(&self, content: &mut Vec<u8>, mut keep: impl FnMut() -> bool) {
        let Change::Write { offset, bytes } = self else {
            return if keep() {
                self.apply(content)
            };
        };
        let (mut from, end, sector) = (*offset, offset + bytes.len(), SECTOR_BYTES as usize);
        while from < end {
            let to = end.min((from / sector + 1) * sector);
            if keep() {
                write_into(content, from, &bytes[from - offset..to - offset]);
            }
            from = to;
        }
    }

    /// Zeroes those physical sectors under a write that `is_lost` chooses, with all that they held before.
    fn destroy(&self, content: &mut [u8], mut is_lost: impl FnMut() -> bool) {
        let Change::Write { offset, bytes } = self else { return };
        let size = PHYSICAL_SECTOR_BYTES as usize;
        let sectors = content.chunks_mut(size).take((offset + bytes.len()).div_ceil(size));
        sectors.skip(offset / size).filter(|_| is_lost()).for_each(|sector| sector.fill(0));
    }
}

impl NameChange {
    pub(super) fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            NameChange::Create { name, inode } => {
                names.insert(name.clone(), *inode);
            }
            NameChange::Rename { from, to, inode } => {
                names.remove(from);
                names.insert(to.clone(), *inode);
            }
            NameChange::Remove { name } => {
                names.remove(name);
            }
        }
    }

    pub(super) fn inode(&self) -> Option<u64> {
        match self {
            NameChange::Create { inode, .. } | NameChange::Rename { inode, .. } => Some(*inode),
            NameChange::Remove { .. } => None,
        }
    }
}

impl State {
    /// Randomly keeps, tears or drops each unsynced change.
    pub(super) fn lose_unsynced(&mut self) {
        let State { rng, inodes, dirs, has_large_sectors, .. } = self;
        // Some crashes lose all unsynced changes and some lose none, but most lose a random part.
        let odds = [0.0, 1.0, 0.5, 0.5, 0.8, 0.2][rng.random_range(0..6)];
        for inode in inodes.values_mut() {
            for (_, change) in std::mem::take(&mut inode.unsynced) {
                match rng.random_bool(0.5) {
                    true if rng.random_bool(odds) => change.apply(&mut inode.durable),
                    true => {}
                    false => change.apply_torn(&mut inode.durable, || rng.random_bool(odds)),
                }
                if *has_large_sectors && rng.random_bool(0.5) {
                    change.destroy(&mut inode.durable, || rng.random_bool(0.5));
                }
            }
        }
        for dir in dirs.values_mut() {
            for (_, change) in std::mem::take(&mut dir.unsynced) {
                if rng.random_bool(odds) {
                    change.apply(&mut dir.durable);
                }
            }
        }
    }

    /// Powers off, leaving only durable data.
    pub(super) fn go_down(&mut self) {
        for inode in self.inodes.values_mut() {
            inode.unsynced.clear();
            inode.visible = inode.durable.clone();
            inode.handles = 0;
        }
        for dir in self.dirs.values_mut() {
            dir.unsynced.clear();
            dir.visible = dir.durable.clone();
        }
        self.sweep();
        self.locks.clear();
        self.epoch += 1;
        self.power = Power::Down;
        self.read_only = false;
        self.disarm();
    }

    pub(super) fn disarm(&mut self) {
        (self.crash_in, self.fail_in) = (None, None);
        (self.fail_sync_in, self.fail_dir_sync_in) = (None, None);
    }

    /// Returns all unsynced changes in chronological order.
    fn unsynced(&self) -> Vec<Unsynced> {
        let mut found = Vec::new();
        for (inode, it) in &self.inodes {
            let changes = it.unsynced.iter().enumerate();
            found.extend(changes.map(|(at, (number, _))| (*number, Unsynced::Bytes(*inode, at))));
        }
        for (dir, it) in &self.dirs {
            let changes = it.unsynced.iter().enumerate();
            found.extend(
                changes.map(|(at, (number, _))| (*number, Unsynced::Name(dir.clone(), at))),
            );
        }
        found.sort_by_key(|(number, _)| *number);
        found.into_iter().map(|(_, unsynced)| unsynced).collect()
    }

    /// Makes durable the unsynced parts that `keep` selects by index. Returns the total number of
    /// parts.
    fn keep(&mut self, mut keep: impl FnMut(usize) -> bool) -> usize {
        let mut part = 0;
        let mut next = || {
            part += 1;
            keep(part - 1)
        };
        for unsynced in self.unsynced() {
            match unsynced {
                Unsynced::Bytes(inode, at) => {
                    let inode = self.inode(inode);
                    let (_, change) = inode.unsynced[at].clone();
                    change.apply_torn(&mut inode.durable, &mut next);
                }
                Unsynced::Name(dir, at) => {
                    let Some(dir) = self.dirs.get_mut(&dir) else { continue };
                    if next() {
                        dir.unsynced[at].1.apply(&mut dir.durable);
                    }
                }
            }
        }
        part
    }
}

/// The location of an unsynced change.
enum Unsynced {
    Bytes(u64, usize),
    Name(PathBuf, usize),
}

impl SimDisk {
    /// Returns the number of unsynced parts that a crash may keep or lose independently: written
    /// sectors, truncations and name changes.
    pub fn unsynced_parts(&self) -> usize {
        self.state().clone().keep(|_| false)
    }

    /// Like [`SimDisk::crash`], but `keep` selects the surviving parts by their chronological
    /// index. Uses no randomness.
    pub fn crash_keeping(&self, keep: impl FnMut(usize) -> bool) {
        let mut state = self.state();
        state.keep(keep);
        state.go_down();
    }

    /// Flips a random durable bit, like [`SimDisk::flip_bit`]. Returns the file and the offset, or
    /// `None` if all named files are empty.
    pub fn rot(&self) -> Option<(PathBuf, usize)> {
        let mut files = self.files();
        files.retain(|file| self.durable_bytes(file) > 0);
        let (file, offset, bit) = {
            let rng = &mut self.state().rng;
            let file = files.get(rng.random_range(0..files.len().max(1)))?.clone();
            (file, rng.random_range(0..usize::MAX), rng.random_range(0..8))
        };
        let offset = offset % self.durable_bytes(&file);
        self.flip_bit(&file, offset, bit).ok().map(|()| (file, offset))
    }

    /// Returns how many bytes of `path` are both durable and visible.
    fn durable_bytes(&self, path: &Path) -> usize {
        let mut state = self.state();
        let Ok(number) = state.find("look at", path) else { return 0 };
        let inode = state.inode(number);
        inode.durable.len().min(inode.visible.len())
    }
}
