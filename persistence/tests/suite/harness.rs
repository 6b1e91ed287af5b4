//! A test harness that runs a files actor in virtual time.

use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use quorate_persistence::{Disk, FileEvent, FilesActor, FilesMessage, SimDisk, Writer};
use quorate_protocol::{Name, NodeId, Role};
use quorate_runtime::{Fatal, Limits, Mailbox, Node, PendingActor, Sender};
use tokio::task::LocalSet;

/// Bytes that the files actor processes per step.
pub(crate) const STEP: u64 = 1000;

/// A files actor on a simulated disk, with its recorded replies.
pub(crate) struct Harness {
    pub(crate) ctx: Node,
    pub(crate) files: Mailbox<FilesMessage>,
    answers: Arc<Mutex<Vec<FileEvent>>>,
    pub(crate) fatals: Arc<Mutex<Vec<String>>>,
}

impl Harness {
    pub(crate) fn run<T>(disk: &SimDisk, test: impl AsyncFnOnce(Harness) -> T) -> T {
        Harness::with_steps(disk, STEP, test)
    }

    /// Runs a test with steps of `step_bytes`.
    pub(crate) fn with_steps<T>(
        disk: &SimDisk,
        step_bytes: u64,
        test: impl AsyncFnOnce(Harness) -> T,
    ) -> T {
        let make = move |disk| FilesActor::new(disk, step_bytes, Duration::ZERO);
        Harness::with(disk, make, test)
    }

    /// Runs a test with an actor built by `make`.
    pub(crate) fn with<T>(
        disk: &SimDisk,
        make: impl Fn(Arc<dyn Disk>) -> FilesActor + 'static,
        test: impl AsyncFnOnce(Harness) -> T,
    ) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = { runtime }.enable_time().start_paused(true).build().unwrap();
        LocalSet::new().block_on(&runtime, async {
            let fatals: Arc<Mutex<Vec<String>>> = Arc::default();
            let told = fatals.clone();
            let on_fatal = move |fatal: Fatal| told.lock().unwrap().push(fatal.to_string());
            let ctx = Node::new(NodeId(1), 0, 1, Limits::default(), on_fatal, None);
            let pending =
                PendingActor::<FilesActor>::new(&ctx, Name::of_node(NodeId(1), Role::Files));
            let files = pending.mailbox();
            let disk: Arc<dyn Disk> = Arc::new(disk.clone());
            let handle = pending.spawn(move |_| make(disk.clone()));
            let result = test(Harness { ctx, files, answers: Arc::default(), fatals }).await;
            handle.abort();
            result
        })
    }

    pub(crate) fn reply(&self) -> Sender<FileEvent> {
        let answers = self.answers.clone();
        Sender::from_fn(move |_, event| answers.lock().unwrap().push(event))
    }

    pub(crate) fn send(&self, message: FilesMessage) {
        self.files.send(Name::of_node(NodeId(1), Role::Outside), message);
    }

    pub(crate) fn save(&self, path: &Path, id: u64, content: &[u8]) {
        let pieces: Vec<Bytes> = content.chunks(100).map(Bytes::copy_from_slice).collect();
        let (path, writer) = (path.to_path_buf(), Writer::new(pieces.into_iter()));
        self.send(FilesMessage::Save { path, id, writer, reply: self.reply() });
    }

    pub(crate) fn adopt(&self, path: &Path, to: &Path, id: u64) {
        let (path, to) = (path.to_path_buf(), to.to_path_buf());
        self.send(FilesMessage::Adopt { path, stamp: None, to, id, reply: self.reply() });
    }

    pub(crate) fn part(&self, path: &Path, offset: u64, bytes: &[u8]) {
        let (path, bytes) = (path.to_path_buf(), Bytes::copy_from_slice(bytes));
        let reply = self.reply();
        self.send(FilesMessage::WritePart { path, id: offset, offset, bytes, sync: true, reply });
    }

    pub(crate) fn ask(&self, path: &Path, id: u64) {
        self.send(FilesMessage::Ask { path: path.to_path_buf(), id, reply: self.reply() });
    }

    pub(crate) async fn sleep(&self) {
        tokio::time::sleep(Duration::from_secs(10)).await;
    }

    pub(crate) async fn moment(&self) {
        tokio::time::sleep(Duration::from_millis(3)).await;
    }

    /// Returns the replies received since the last call.
    pub(crate) fn answered(&self) -> Vec<FileEvent> {
        std::mem::take(&mut self.answers.lock().unwrap())
    }
}
