//! A test harness that runs a journal actor for several groups in virtual time.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use quorate_persistence::{
    DataDir, Disk, Expected, JournalActor, JournalEvent, JournalMessage, JournalOptions,
    JournalSubscribers, SimDisk,
};
use quorate_protocol::{GroupId, Name, NodeId, Role};
use quorate_runtime::{Fatal, Limits, Mailbox, Node, PendingActor, Sender};
use tokio::task::LocalSet;

pub(crate) const HOME: &str = "/data";
/// Each segment holds about six records.
pub(crate) const OPTIONS: JournalOptions =
    JournalOptions { segment_bytes: 1024, zero_fill: false, may_align: false, seed: 3 };

/// Opens the data directory, as a node does when it starts.
pub(crate) fn data_dir(disk: &SimDisk) -> DataDir {
    let expected = Expected { cluster_id: "c".into(), node: 1, incarnation: 1, initial: true };
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    DataDir::open(&disk, Path::new(HOME), &expected).unwrap()
}

/// The replies of one run of the actor. A record is known by its number.
#[derive(Debug, Default)]
pub(crate) struct Replies {
    pub(crate) recovered: BTreeMap<u32, Vec<u64>>,
    pub(crate) durable: BTreeMap<u32, u64>,
    pub(crate) discarded: Vec<u32>,
    pub(crate) fatals: Vec<String>,
    /// The count of commits that the node's links would have reported last.
    pub(crate) commits: u64,
}

pub(crate) struct Journals {
    actor: Mailbox<JournalMessage>,
    pub(crate) counters: JournalSubscribers,
    replies: Arc<Mutex<Replies>>,
}

impl Journals {
    pub(crate) fn run(disk: &SimDisk, test: impl AsyncFnOnce(&Journals)) -> Replies {
        Journals::run_with(disk, OPTIONS, test)
    }

    pub(crate) fn run_with(
        disk: &SimDisk,
        options: JournalOptions,
        test: impl AsyncFnOnce(&Journals),
    ) -> Replies {
        let runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = { runtime }.enable_time().start_paused(true).build().unwrap();
        LocalSet::new().block_on(&runtime, async {
            let replies: Arc<Mutex<Replies>> = Arc::default();
            let shared = replies.clone();
            let on_fatal =
                move |fatal: Fatal| shared.lock().unwrap().fatals.push(fatal.to_string());
            let node = Node::new(NodeId(1), 0, 1, Limits::default(), on_fatal, None);
            let name = Name::of_node(NodeId(1), Role::Journal);
            let pending = PendingActor::<JournalActor>::new(&node, name);
            let counters = JournalSubscribers::default();
            let journals =
                Journals { actor: pending.mailbox(), counters: counters.clone(), replies };
            let disk: Arc<dyn Disk> = Arc::new(disk.clone());
            let handle = pending.spawn(move |_| {
                let dir = |group: GroupId| DataDir::journal_in(Path::new(HOME), group.0);
                JournalActor::new(disk.clone(), HOME.into(), dir, options, counters.clone(), false)
            });
            test(&journals).await;
            journals.settle().await;
            handle.abort();
            let replies = std::mem::take(&mut *journals.replies());
            Replies { commits: journals.counters.commits(), ..replies }
        })
    }

    pub(crate) fn replies(&self) -> MutexGuard<'_, Replies> {
        self.replies.lock().unwrap()
    }

    /// Sends a message, unless a fatal error has stopped the node.
    pub(crate) fn send(&self, message: JournalMessage) {
        if self.replies().fatals.is_empty() {
            self.actor.send(Name::of_node(NodeId(1), Role::Outside), message);
        }
    }

    pub(crate) fn align(&self) {
        self.actor.send(self.actor.name(), JournalMessage::Align);
    }

    pub(crate) fn open(&self, group: u32) {
        let replies = self.replies.clone();
        let reply = Sender::from_fn(move |_, event| {
            let mut replies = replies.lock().unwrap();
            match event {
                JournalEvent::Recovered(records) => {
                    let numbers = records.iter().filter_map(|record| number_of(group, record));
                    replies.recovered.insert(group, numbers.collect());
                }
                JournalEvent::Durable(number) => _ = replies.durable.insert(group, number),
                JournalEvent::Lost => panic!("the actor has not restarted"),
            }
        });
        self.send(JournalMessage::Open { group: GroupId(group), reply });
    }

    pub(crate) fn append(&self, group: u32, number: u64) {
        self.append_bytes(group, number, 60);
    }

    pub(crate) fn append_bytes(&self, group: u32, number: u64, bytes: usize) {
        let record = [&number.to_le_bytes()[..], &vec![group as u8; bytes]].concat().into();
        let (records, hard_state) = (vec![(record, number)], Bytes::from(vec![group as u8]));
        self.send(JournalMessage::Append { group: GroupId(group), number, records, hard_state });
    }

    pub(crate) fn discard(&self, group: u32) {
        let replies = self.replies.clone();
        let reply = Sender::from_fn(move |_, ()| replies.lock().unwrap().discarded.push(group));
        self.send(JournalMessage::Discard { group: GroupId(group), reply });
    }

    /// Lets the actor handle everything that was sent.
    pub(crate) async fn settle(&self) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns a record's number, or `None` for a preamble. Both must belong to `group`.
pub(crate) fn number_of(group: u32, record: &[u8]) -> Option<u64> {
    assert_eq!(record.last(), Some(&(group as u8)), "a record of another group");
    record.first_chunk().map(|number| u64::from_le_bytes(*number))
}
