//! The fetcher: an actor that reads cold values into the cache and writes pages, so that no replica waits for the disk.
//!
//! The scanner is a second one, for the reads that would hold the first one up.

use std::{sync::Arc, time::Duration};

use derive_more::Display;
use quorate_protocol::{Name, cold::MissingBlock};
use quorate_runtime::{Actor, Context, Mailbox, Message, Node, PendingActor};
use tokio::task::AbortHandle;

use crate::disk::Disk;

/// A request to read some blocks. Dropping it answers it, so a crash of the fetcher keeps nobody waiting.
#[derive(Display)]
#[display("Fetch {} blocks", self.blocks.len())]
pub(super) struct Fetch {
    blocks: Vec<MissingBlock>,
    done: Option<Box<dyn FnOnce() + Send>>,
    /// Work for the fetcher that a crash may lose.
    chore: Option<Box<dyn FnOnce() + Send>>,
}

impl Fetch {
    pub(super) fn new(blocks: Vec<MissingBlock>, done: impl FnOnce() + Send + 'static) -> Fetch {
        Fetch { blocks, done: Some(Box::new(done)), chore: None }
    }

    pub(super) fn with_chore(mut self, work: impl FnOnce() + Send + 'static) -> Fetch {
        self.chore = Some(Box::new(work));
        self
    }
}

impl Drop for Fetch {
    fn drop(&mut self) {
        self.done.take().into_iter().for_each(|done| done());
    }
}

impl Message for Fetch {
    const KINDS: &'static [&'static str] = &["Fetch"];

    fn kind(&self) -> usize {
        0
    }
}

/// It first announces all blocks that are asked for, so the disk reads them in parallel.
pub(super) struct Fetcher {
    disk: Arc<dyn Disk>,
    announced: Vec<Fetch>,
}

impl Fetcher {
    pub(super) fn spawn(
        node: &Node,
        name: Name,
        disk: Arc<dyn Disk>,
    ) -> (Mailbox<Fetch>, AbortHandle) {
        let pending = PendingActor::<Fetcher>::new(node, name);
        (
            pending.mailbox(),
            pending.spawn(move |_| Fetcher { disk: disk.clone(), announced: vec![] }),
        )
    }
}

impl Actor for Fetcher {
    type Message = Fetch;
    type Timer = ();

    fn receive(&mut self, _: Name, fetch: Fetch, ctx: &mut Context<Self>) {
        // The very first block is read at once anyway.
        let ahead = fetch.blocks.iter().skip(self.announced.is_empty().into());
        ahead.for_each(|missing| missing.file.read_ahead(missing.block));
        if self.announced.is_empty() {
            // A simulated disk takes as long for reads as for a sync.
            match self.disk.sync_delay() {
                Duration::ZERO => ctx.request_flush(),
                delay => ctx.set_timer((), delay),
            }
        }
        self.announced.push(fetch);
    }

    fn on_timer(&mut self, (): (), ctx: &mut Context<Self>) {
        self.flush(ctx);
    }

    fn flush(&mut self, _: &mut Context<Self>) {
        for mut fetch in self.announced.drain(..) {
            let read = |missing: &MissingBlock| missing.file.fetch(missing.block);
            fetch.blocks.iter().for_each(read);
            let further = fetch.blocks.drain(..).filter_map(|missing| missing.then);
            let further: Vec<MissingBlock> = further.flat_map(|then| then()).collect();
            further.iter().skip(1).for_each(|missing| missing.file.read_ahead(missing.block));
            further.iter().for_each(read);
            fetch.chore.take().into_iter().for_each(|work| work());
        }
    }
}
