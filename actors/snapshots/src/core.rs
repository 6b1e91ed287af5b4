//! The rules of a snapshot transfer.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_persistence::{FileEvent, Numbered};
use quorate_protocol::{Core, Name, Never, NodeId, Out, log::Index};

use crate::{
    messages::{Event, Message},
    task::{Outbound, Task},
    transfer::{Fetch, FileOperation},
};

/// Size of one part: 256 KiB. Other traffic on the link waits for at most one part.
pub const PART_BYTES: usize = 256 * 1024;
/// Bytes that are written before they are synced: 4 MiB.
pub(crate) const SYNC_BYTES: u64 = 4 * 1024 * 1024;
/// Maximum number of nodes served concurrently. Others retry.
pub(crate) const ASKERS_MAX: usize = 16;
/// Number of request timeouts before switching to another source.
const TIMEOUTS_MAX: u32 = 3;

/// Timeouts and the part size.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Timeout for a reply from another node or the files actor.
    pub patience: Duration,
    /// Minimum time that a superseded checkpoint is kept after a node requests a part of it. The
    /// maximum is twice as long.
    pub pin: Duration,
    /// Size of the parts that this node sends: [`PART_BYTES`], or less in tests.
    pub part_bytes: usize,
}

/// The timers of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Retry listing the checkpoints.
    List,
    /// Check that the current transfer is making progress.
    Again,
    /// Check whether the pinned files are still being fetched.
    Pins,
}

/// A checkpoint that is kept because another node is fetching it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pin {
    pub(crate) index: u64,
    /// The number of that node's last request.
    pub(crate) number: u64,
    /// The node has sent a request since the timer was set.
    pub(crate) fresh: bool,
}

/// A pending file read for another node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Serving {
    pub(crate) task: u64,
    pub(crate) number: u64,
    pub(crate) file: Numbered,
    pub(crate) index: Index,
    pub(crate) offset: u64,
}

/// Transfers the snapshots of one group to and from one node.
#[derive(Clone, Debug)]
pub struct SnapshotTransfer {
    pub(crate) me: NodeId,
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) config: Config,
    /// The files actor has listed the directory.
    pub(crate) listed: bool,
    /// Complete checkpoints.
    pub(crate) here: BTreeSet<u64>,
    /// Manifests and images that are not complete.
    pub(crate) incoming: BTreeSet<u64>,
    pub(crate) incoming_images: BTreeSet<Numbered>,
    /// The index of the application's latest checkpoint.
    pub(crate) kept: u64,
    pub(crate) fetch: Option<Fetch>,
    /// The checkpoint that each node is fetching.
    pub(crate) pins: BTreeMap<NodeId, Pin>,
    /// The newest checkpoint that another node has fetched, or 0.
    pub(crate) newest_pinned: u64,
    /// The second newest checkpoint at startup. It is kept because a node may still be fetching it,
    /// unaware of the restart.
    pub(crate) former: Option<u64>,
    pub(crate) serving: BTreeMap<NodeId, Serving>,
    pub(crate) pins_armed: bool,
    pub(crate) last_number: u64,
    pub(crate) last_task: u64,
}

impl SnapshotTransfer {
    /// Creates a transfer that has not yet listed its files; see [`SnapshotTransfer::start`]. `rng`
    /// must be random, so that replies to requests from before a restart do not match new requests.
    pub fn new(me: NodeId, nodes: Vec<NodeId>, config: Config, rng: u64) -> Self {
        let first = rng >> 1;
        SnapshotTransfer {
            me,
            nodes,
            config,
            listed: false,
            here: BTreeSet::new(),
            incoming: BTreeSet::new(),
            incoming_images: BTreeSet::new(),
            kept: 0,
            fetch: None,
            pins: BTreeMap::new(),
            former: None,
            serving: BTreeMap::new(),
            pins_armed: false,
            newest_pinned: 0,
            last_number: first,
            last_task: first,
        }
    }

    /// Requests the list of files. Repeated until the files actor replies.
    pub fn start(&mut self, out: &mut Out<Self>) {
        // This actor may have reported a different value before it restarted.
        out.send(Outbound::Application(Event::Served(self.pins_armed)));
        out.send(Outbound::Files(Task::List));
        out.set_timer(Timer::List, self.config.patience, self.config.patience * 2);
    }

    /// Received and total bytes of the current transfer.
    pub fn progress(&self) -> Option<(u64, u64)> {
        self.fetch.as_ref()?.progress()
    }

    pub(crate) fn task(&mut self) -> u64 {
        self.last_task += 1;
        self.last_task
    }

    fn on_listed(&mut self, names: &[String], out: &mut Out<Self>) {
        if self.listed {
            return;
        }
        self.listed = true;
        out.cancel_timer(Timer::List);
        for name in names {
            match Numbered::of(name) {
                Some(Numbered::Checkpoint(index)) => drop(self.here.insert(index)),
                Some(Numbered::Incoming(index)) => drop(self.incoming.insert(index)),
                Some(file @ Numbered::IncomingImage { .. }) => {
                    self.incoming_images.insert(file);
                }
                Some(Numbered::Image { .. }) | None => {}
            }
        }
        self.former = self.here.iter().rev().nth(1).copied();
        if self.former.is_some() {
            self.arm_pins(out);
        }
        self.sweep(out);
        if self.fetch.is_some() {
            self.begin(out);
        }
    }

    pub(crate) fn arm_again(&self, out: &mut Out<Self>) {
        out.set_timer(Timer::Again, self.config.patience, self.config.patience * 2);
    }

    fn on_failed(&mut self, id: u64, why: String, out: &mut Out<Self>) {
        let Some(fetch) = &mut self.fetch else { return };
        if fetch.operation.task() != Some(id) {
            return;
        }
        // After a failed sync, the file's content is unknown. Remove the other fetched files too,
        // because the journal may need the space. Leave the retry to the timer, to avoid a busy
        // loop on a full disk.
        fetch.pending_request = None;
        self.give_up_manifest(out);
        out.send(Outbound::Files(Task::Sweep));
        out.send(Outbound::Application(Event::Failed { why }));
    }

    fn on_file(&mut self, event: FileEvent, out: &mut Out<Self>) {
        match event {
            FileEvent::Listed(names) => self.on_listed(&names, out),
            FileEvent::Resumed { id, end } => {
                if let Some(fetch) = &mut self.fetch
                    && matches!(fetch.operation, FileOperation::Resuming { task } if task == id)
                {
                    fetch.operation = FileOperation::Nothing;
                    // A file longer than the expected size is a different file.
                    let whole = fetch.total().is_none_or(|total| end <= total);
                    fetch.end = if whole { end } else { 0 };
                    self.adopt_if_complete(out);
                    self.ask(out);
                }
            }
            FileEvent::Written { id, end } => self.on_written(id, end, out),
            FileEvent::Lacking { id, images } => self.on_lacking(id, images, out),
            FileEvent::Adopted { id, right } => self.on_adopted(id, right, out),
            FileEvent::Failed { id, why } => self.on_failed(id, why, out),
            FileEvent::Asked { id, under_way } => {
                let task = self.fetch.as_ref().and_then(|fetch| fetch.operation.task());
                if !under_way && task == Some(id) {
                    // The task's reply would have arrived first, so the files actor has lost the
                    // task.
                    self.send_task(out);
                }
            }
            FileEvent::Part { id, part } => self.on_read(id, part, out),
            FileEvent::Read { .. }
            | FileEvent::Refused { .. }
            | FileEvent::Saved { .. }
            | FileEvent::Checkpointed { .. } => {
                out.alarm(
                    "the snapshot transfer received a reply to a request that it did not send"
                        .into(),
                );
            }
        }
    }

    fn on_again(&mut self, out: &mut Out<Self>) {
        let Some(fetch) = &mut self.fetch else { return };
        if let (Some(task), Some((file, ..))) = (fetch.operation.task(), fetch.target()) {
            out.send(Outbound::Files(Task::Check { task, file }));
        }
        if fetch.pending_request.is_some() && fetch.pending_request == fetch.request_at_last_tick {
            fetch.pending_request = None;
            fetch.timeouts += 1;
            if fetch.timeouts >= TIMEOUTS_MAX {
                self.next_source();
            }
        }
        self.ask(out);
        if let Some(fetch) = &mut self.fetch {
            fetch.request_at_last_tick = fetch.pending_request;
        }
        self.arm_again(out);
    }

    /// Removes files that are no longer needed (SNAPSHOTS-4).
    pub(crate) fn sweep(&mut self, out: &mut Out<Self>) {
        let pinned = |index: &u64| {
            self.former == Some(*index) || self.pins.values().any(|pin| pin.index == *index)
        };
        let kept = self.kept;
        let carried = self.fetch.as_ref().and_then(|fetch| fetch.file).map(|(index, _)| index.0);
        let old = self.here.range(..kept).filter(|index| !pinned(index));
        let late = self.incoming.range(..=kept).filter(|index| Some(**index) != carried);
        let gone: Vec<Numbered> = old
            .map(|index| Numbered::Checkpoint(*index))
            .chain(late.map(|index| Numbered::Incoming(*index)))
            .collect();
        for file in &gone {
            match file {
                Numbered::Checkpoint(index) => drop(self.here.remove(index)),
                Numbered::Incoming(index) => drop(self.incoming.remove(index)),
                Numbered::Image { .. } | Numbered::IncomingImage { .. } => {}
            }
        }
        if !gone.is_empty() {
            out.send(Outbound::Files(Task::Remove(gone)));
        }
        // Keep all images until the manifest arrives, because the transfer may need some of them.
        if self.fetch.as_ref().is_none_or(|fetch| fetch.images.is_some()) {
            out.send(Outbound::Files(Task::Sweep));
        }
    }
}

impl Core for SnapshotTransfer {
    type Inbound = Message;
    type Outbound = Outbound;
    type Timer = Timer;
    type Record = Never;

    fn on_message(&mut self, from: Name, message: Message, out: &mut Out<Self>) {
        match message {
            Message::Fetch { from, index } => self.on_fetch(from, index, out),
            Message::Enough => self.on_enough(out),
            Message::Kept { index } => {
                self.kept = self.kept.max(index.0);
                self.here.insert(index.0);
                if self.fetch.as_ref().is_some_and(|fetch| fetch.min_index <= index) {
                    self.on_enough(out);
                }
                if self.listed {
                    self.sweep(out);
                }
            }
            Message::File(event) => self.on_file(event, out),
            Message::Ask { number, index, having, offset } => {
                self.on_ask(from.node, (number, index, having, offset), out);
            }
            Message::AskImage { number, index, part, changed, offset } => {
                let file = Numbered::Image { part, index: changed.0 };
                self.on_ask_image(from.node, (number, index, file, offset), out);
            }
            Message::Part(part) => self.on_part(part, out),
            Message::Gone { number } => {
                if self.fetch.as_ref().is_some_and(|fetch| fetch.pending_request == Some(number)) {
                    self.on_gone(out);
                }
            }
            Message::Done { number } => self.on_done(from.node, number, out),
        }
    }

    fn on_timer(&mut self, timer: Timer, out: &mut Out<Self>) {
        match timer {
            Timer::List => self.start(out),
            Timer::Again => self.on_again(out),
            Timer::Pins => self.on_pins(out),
        }
    }

    fn summary(&self) -> String {
        let fetches = if self.fetch.is_some() { "fetches one" } else { "fetches none" };
        format!("keeps checkpoint {}, {fetches}, serves {} nodes", self.kept, self.pins.len())
    }

    fn invariants(&self) {
        if let Some(fetch) = &self.fetch {
            let writing = matches!(fetch.operation, FileOperation::Writing { .. });
            assert!(
                fetch.next.is_none() || (writing && fetch.pending_request.is_none()),
                "SNAPSHOTS-2: three parts"
            );
            if let (FileOperation::Adopting { .. }, total) = (&fetch.operation, fetch.total()) {
                assert!(total == Some(fetch.end), "SNAPSHOTS-1: adopted before it is complete");
            }
        }
        assert!(self.serving.len() <= ASKERS_MAX, "SNAPSHOTS-2: too many nodes are served");
    }
}
