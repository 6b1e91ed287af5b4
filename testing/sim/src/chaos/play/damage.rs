//! Damages the cold values of a server until it stops. It must never use one, whenever it notices.

use std::path::PathBuf;

use quorate_protocol::NodeId;

use super::Player;

/// A flipped bit: its file, its byte, and the content of the file with it.
pub(super) type Flip = (PathBuf, usize, Option<Vec<u8>>);

impl Player {
    /// Flips a bit in each image, outline and file of pages, for every other call.
    pub(super) fn damage_cold_files(&self, node: NodeId) {
        let (world, mut damaged) = (&self.world, self.damaged.borrow_mut());
        // A copy of the disk would keep the damage.
        let is_spared = self.copies.is_some() || damaged.contains_key(&node);
        if is_spared || !world.budgets.borrow().contains_key(&node) || world.below(2) == 0 {
            return;
        }
        world.trace.note(format_args!("damage the cold files of {node}"));
        world.excuse(node);
        let disk = world.disk(node);
        let flip = |path: PathBuf| {
            ["/image-", "/outline-", "-pages-"]
                .iter()
                .find(|it| path.to_string_lossy().contains(*it))?;
            let at = world.below(disk.peek(&path)?.len().max(1) as u64) as usize;
            disk.flip_bit(&path, at, 0).ok()?;
            Some((path.clone(), at, disk.peek(&path)))
        };
        damaged.insert(node, disk.files().into_iter().filter_map(flip).collect());
    }

    /// Repairs the images of a stopped server. A real one would lose its disk, which the group may not afford now.
    pub(super) fn repair_images(&self, node: NodeId) {
        let disk = self.world.disk(node);
        for (path, at, content) in self.damaged.borrow_mut().remove(&node).unwrap_or_default() {
            if path.to_string_lossy().contains("/image-") && disk.peek(&path) == content {
                disk.flip_bit(&path, at, 0).expect("the file is there");
            }
        }
    }

    /// Stops the servers that have not noticed their damage, as their scrubs would.
    pub(super) fn stop_damaged(&self) {
        for node in self.damaged.borrow().keys().filter(|node| self.world.runs(**node)) {
            self.world.kill(*node);
            self.down.borrow_mut().insert(*node);
        }
    }
}
