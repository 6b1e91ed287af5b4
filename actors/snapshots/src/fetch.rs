//! Fetches a snapshot in parts. An interrupted transfer resumes.

use std::collections::{BTreeSet, VecDeque};

use quorate_persistence::{Image, Numbered, Stamp};
use quorate_protocol::{NodeId, Out, log::Index};

use crate::{
    core::{SYNC_BYTES, SnapshotTransfer, Timer},
    messages::{Event, Message, Part},
    task::{Outbound, Task},
    transfer::{Fetch, FileOperation},
};

impl SnapshotTransfer {
    pub(crate) fn on_fetch(&mut self, from: NodeId, index: Index, out: &mut Out<Self>) {
        // The node may have joined after this actor started.
        if from != self.me && !self.nodes.contains(&from) {
            self.nodes.push(from);
        }
        if let Some(fetch) = &mut self.fetch {
            // The new leader's checkpoint may be older than that of a former leader, which is gone.
            fetch.min_index = index;
            if (fetch.file.is_none() || fetch.timeouts > 0) && from != self.me {
                fetch.source = from;
            }
            return;
        }
        self.fetch = Some(Fetch::new(index, from));
        self.arm_again(out);
        if self.listed {
            self.begin(out);
        }
    }

    /// Starts the requested transfer, or resumes an interrupted one.
    pub(crate) fn begin(&mut self, out: &mut Out<Self>) {
        let task = self.task();
        let Some(fetch) = &mut self.fetch else { return };
        if let Some(index) = self.here.last().copied().filter(|here| *here >= fetch.min_index.0) {
            // The checkpoint arrived earlier, and the rsm has since restarted.
            self.end_fetch(out);
            let index = Index(index);
            return out.send(Outbound::Application(Event::Fetched { index }));
        }
        let min_index = fetch.min_index.0;
        let late: Vec<u64> = self.incoming.range(..min_index).copied().collect();
        if !late.is_empty() {
            self.incoming = self.incoming.split_off(&min_index);
            let late = late.into_iter().map(Numbered::Incoming).collect();
            out.send(Outbound::Files(Task::Remove(late)));
        }
        match self.incoming.last().copied() {
            Some(index) => {
                fetch.begin(Some((Index(index), None)));
                fetch.operation = FileOperation::Resuming { task };
                self.send_task(out);
            }
            None => self.ask(out),
        }
    }

    /// Cancels the fetch. If the final verification has started, the fetch completes anyway,
    /// because the file must not be removed during it.
    pub(crate) fn on_enough(&mut self, out: &mut Out<Self>) {
        let adopting = |fetch: &Fetch| {
            matches!(fetch.operation, FileOperation::Adopting { .. }) && fetch.image().is_none()
        };
        if !self.fetch.as_ref().is_some_and(adopting) {
            self.end_fetch(out);
        }
    }

    fn end_fetch(&mut self, out: &mut Out<Self>) {
        let sources = self.fetch.take().map_or_else(BTreeSet::new, |fetch| fetch.sources);
        out.cancel_timer(Timer::Again);
        let number = self.last_number;
        for source in sources {
            out.send(Outbound::Peer(source, Message::Done { number }));
        }
    }

    /// Requests the next part, unless one is in flight or waiting to be written (SNAPSHOTS-2).
    pub(crate) fn ask(&mut self, out: &mut Out<Self>) {
        let Some(fetch) = &mut self.fetch else { return };
        let offset = fetch.next_offset();
        let complete = fetch.total().is_some_and(|total| offset >= total);
        let busy =
            !matches!(fetch.operation, FileOperation::Nothing | FileOperation::Writing { .. });
        if fetch.pending_request.is_some() || fetch.next.is_some() || busy || complete {
            return;
        }
        if fetch.source == self.me {
            return self.next_source();
        }
        self.last_number += 1;
        let (number, index) = (self.last_number, fetch.min_index);
        fetch.pending_request = Some(number);
        fetch.sources.insert(fetch.source);
        let having = fetch.file.map(|(index, _)| index);
        let ask = match fetch.image() {
            None => Message::Ask { number, index, having, offset },
            Some(Image { part, index: changed, .. }) => {
                let (index, changed) = (having.unwrap_or(index), Index(changed));
                Message::AskImage { number, index, part, changed, offset }
            }
        };
        out.send(Outbound::Peer(fetch.source, ask));
    }

    pub(crate) fn next_source(&mut self) {
        let Some(fetch) = &mut self.fetch else { return };
        let others: Vec<NodeId> =
            self.nodes.iter().copied().filter(|node| *node != self.me).collect();
        let place = others.iter().position(|node| *node == fetch.source);
        if let Some(next) = others.get(place.map_or(0, |place| (place + 1) % others.len())) {
            fetch.source = *next;
        }
        fetch.timeouts = 0;
    }

    pub(crate) fn on_part(&mut self, part: Part, out: &mut Out<Self>) {
        let Some(fetch) = &mut self.fetch else { return };
        // SNAPSHOTS-5. A corrupt part is ignored too. Its request stays pending and is retried.
        if fetch.pending_request != Some(part.number) || crc32fast::hash(&part.bytes) != part.crc {
            return;
        }
        (fetch.pending_request, fetch.timeouts) = (None, 0);
        if fetch.image().is_some() {
            return self.on_image_part(part, out);
        }
        let stamp = Stamp { bytes: part.total, sum: part.sum };
        let known = fetch.file.filter(|(index, _)| *index == part.index);
        match known {
            Some((_, Some(known))) if known != stamp => {
                // The source has a different file with the same name. Discard the local bytes.
                fetch.begin(Some((part.index, Some(stamp))));
            }
            Some((index, _)) => fetch.file = Some((index, Some(stamp))),
            None if part.index >= fetch.min_index && part.offset == 0 => {
                let former = fetch.file.map(|(index, _)| index.0);
                fetch.begin(Some((part.index, Some(stamp))));
                if let Some(former) = former.filter(|former| self.incoming.remove(former)) {
                    out.send(Outbound::Files(Task::Remove(vec![Numbered::Incoming(former)])));
                }
            }
            None => return,
        }
        if part.offset == fetch.next_offset() && !part.bytes.is_empty() {
            self.incoming.insert(part.index.0);
            match fetch.operation {
                FileOperation::Nothing => self.write(part, out),
                _ => fetch.next = Some(part),
            }
        } else if part.offset > part.total || fetch.end > part.total {
            // The local file is longer than the source's.
            fetch.begin(Some((part.index, Some(stamp))));
        }
        self.adopt_if_complete(out);
        self.ask(out);
    }

    fn on_image_part(&mut self, part: Part, out: &mut Out<Self>) {
        let Some(fetch) = &mut self.fetch else { return };
        let Some(image) = fetch.image() else { return };
        let stamp = Stamp { bytes: part.total, sum: part.sum };
        if part.index != Index(image.index) || stamp != image.stamp() {
            // This image does not match its name, contrary to RSM-6. The source's copy may be
            // corrupt.
            return self.on_gone(out);
        }
        fetch.gone = 0;
        if part.offset == fetch.next_offset() && !part.bytes.is_empty() {
            match fetch.operation {
                FileOperation::Nothing => self.write(part, out),
                _ => fetch.next = Some(part),
            }
        }
        self.adopt_if_complete(out);
        self.ask(out);
    }

    /// Called when the source has no suitable file. The request to the next source waits for the
    /// timer, because no node may have one for a while.
    pub(crate) fn on_gone(&mut self, out: &mut Out<Self>) {
        self.next_source();
        let others = self.nodes.len().saturating_sub(1);
        let Some(fetch) = &mut self.fetch else { return };
        fetch.pending_request = None;
        if fetch.image().is_some() {
            fetch.gone += 1;
            // No node has the image any more. Fetch another checkpoint and reuse the images already
            // received.
            if fetch.gone >= others && matches!(fetch.operation, FileOperation::Nothing) {
                self.give_up_manifest(out);
            }
        }
    }

    /// Starts over with another checkpoint. Local images are kept until its manifest arrives.
    pub(crate) fn give_up_manifest(&mut self, out: &mut Out<Self>) {
        let Some(fetch) = &mut self.fetch else { return };
        if let Some((index, _)) = fetch.file {
            self.incoming.remove(&index.0);
            out.send(Outbound::Files(Task::Remove(vec![Numbered::Incoming(index.0)])));
        }
        fetch.begin(None);
    }

    pub(crate) fn write(&mut self, part: Part, out: &mut Out<Self>) {
        let task = self.task();
        let Some(fetch) = &mut self.fetch else { return };
        if let Some((file @ Numbered::IncomingImage { .. }, ..)) = fetch.target() {
            self.incoming_images.insert(file);
        }
        fetch.unsynced += part.bytes.len() as u64;
        let sync = fetch.unsynced >= SYNC_BYTES;
        if sync {
            fetch.unsynced = 0;
        }
        fetch.operation = FileOperation::Writing { task, part, sync };
        self.send_task(out);
    }

    /// Sends or resends the current task to the files actor.
    pub(crate) fn send_task(&mut self, out: &mut Out<Self>) {
        let Some(fetch) = &self.fetch else { return };
        let Some((file, stamp, to)) = fetch.target() else { return };
        let task = match &fetch.operation {
            FileOperation::Nothing => return,
            FileOperation::Resuming { task } => Task::Resume { task: *task, file },
            FileOperation::Looking { task } => Task::Look { task: *task, file },
            FileOperation::Adopting { task } => Task::Adopt { task: *task, file, stamp, to },
            FileOperation::Writing { task, part, sync } => {
                let (offset, bytes) = (part.offset, part.bytes.clone());
                Task::Write { task: *task, file, offset, bytes, sync: *sync }
            }
        };
        out.send(Outbound::Files(task));
    }

    pub(crate) fn on_written(&mut self, id: u64, end: u64, out: &mut Out<Self>) {
        let Some(fetch) = &mut self.fetch else { return };
        let FileOperation::Writing { task, part, .. } = &fetch.operation else { return };
        if *task != id {
            return;
        }
        let whole = part.offset + part.bytes.len() as u64 == end;
        fetch.operation = FileOperation::Nothing;
        fetch.end = end;
        let next = fetch.next.take().filter(|_| whole);
        if !whole {
            // The files actor lost earlier bytes. Resume from the reported offset.
            fetch.pending_request = None;
        }
        if let (Some((index, _)), Some((done, total))) = (fetch.file, fetch.progress()) {
            out.send(Outbound::Application(Event::Carried { index, done, total }));
        }
        if let Some(part) = next {
            self.write(part, out);
        }
        self.adopt_if_complete(out);
        self.ask(out);
    }

    pub(crate) fn adopt_if_complete(&mut self, out: &mut Out<Self>) {
        let task = self.task();
        let Some(fetch) = &mut self.fetch else { return };
        if fetch.total() == Some(fetch.end) && matches!(fetch.operation, FileOperation::Nothing) {
            fetch.operation = match fetch.images {
                None => FileOperation::Looking { task },
                Some(_) => FileOperation::Adopting { task },
            };
            self.send_task(out);
        }
    }

    /// Handles the result of verifying the complete manifest.
    pub(crate) fn on_lacking(&mut self, id: u64, images: Option<Vec<Image>>, out: &mut Out<Self>) {
        let Some(fetch) = &mut self.fetch else { return };
        if !matches!(fetch.operation, FileOperation::Looking { task } if task == id) {
            return;
        }
        let Some(images) = images else {
            // The manifest was corrupted at the source or in transit, or mixes two files. Start
            // over with another source.
            self.give_up_manifest(out);
            self.next_source();
            return self.ask(out);
        };
        fetch.before = fetch.end;
        fetch.all = fetch.end + images.iter().map(|image| image.bytes).sum::<u64>();
        fetch.images = Some(images.into());
        self.sweep(out);
        self.next_image(out);
    }

    /// Fetches the next missing image. Once none is missing, renames the manifest to its final
    /// name.
    fn next_image(&mut self, out: &mut Out<Self>) {
        let task = self.task();
        let Some(fetch) = &mut self.fetch else { return };
        fetch.begin_file();
        match fetch.target() {
            Some((file @ Numbered::IncomingImage { .. }, ..)) => {
                if self.incoming_images.contains(&file) {
                    fetch.operation = FileOperation::Resuming { task };
                    return self.send_task(out);
                }
                self.ask(out);
            }
            _ => {
                fetch.end = fetch.total().unwrap_or(0);
                fetch.operation = FileOperation::Adopting { task };
                self.send_task(out);
            }
        }
    }

    pub(crate) fn on_adopted(&mut self, id: u64, right: bool, out: &mut Out<Self>) {
        let Some(fetch) = &mut self.fetch else { return };
        let (FileOperation::Adopting { task }, Some((index, _))) = (&fetch.operation, fetch.file)
        else {
            return;
        };
        if *task != id {
            return;
        }
        if let Some(Image { part, index, .. }) = fetch.image() {
            self.incoming_images.remove(&Numbered::IncomingImage { part, index });
            match right {
                true => {
                    fetch.before += fetch.end;
                    fetch.images.as_mut().and_then(VecDeque::pop_front);
                }
                false => self.next_source(),
            }
            return self.next_image(out);
        }
        self.incoming.remove(&index.0);
        if right {
            self.here.insert(index.0);
            self.end_fetch(out);
            out.send(Outbound::Application(Event::Fetched { index }));
            self.sweep(out);
        } else {
            fetch.begin(None);
            self.next_source();
            self.ask(out);
        }
    }
}
