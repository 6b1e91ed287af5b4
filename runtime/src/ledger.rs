//! The ledger of a node's memory. Whoever holds bytes for clients or logs charges them here, and asks how many more it may take.
//!
//! [`Ledger`] has the rules, as a pure state machine. A [`Charge`] is an account in the ledger of a running node.

use std::collections::BTreeMap;

use crate::Node;

/// The logs of each kind may take this part of the memory.
const LOG_PART: u64 = 4;
/// Two commands of the maximum size are no long log.
const LOG_BYTES_MIN: u64 = 128 << 20;
/// The first credit would fill the room of a log in this many seconds.
const CREDIT_SECONDS: f64 = 2.0;

/// A large node needs this much beside its data, and then a third of the data's size. A small one gives its data half.
const RESERVED_BYTES: u64 = 1 << 30;
/// Less room than this is a mistake in the settings, and no reason to refuse writes.
const DATA_BYTES_MIN: u64 = 128 << 20;

/// What an account holds. Each kind has a bound of its own, so that none waits for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Replies that clients are reading. At the bound, commands with long replies wait.
    Replies,
    /// Entries that a replica has yet to apply. At the bound, its group goes on without it.
    Backlog,
    /// Entries that wait for a checkpoint. The group's credit falls with their room.
    Unsaved,
    /// The data and the indexes of the replicas, without values that go to disk. At the bound, their groups refuse to grow.
    Data,
}

/// The accounts of one kind.
#[derive(Debug, Default)]
struct Book {
    /// `None` means no bound.
    bytes_max: Option<u64>,
    bytes: u64,
    accounts: BTreeMap<u64, u64>,
}

/// The bytes that the accounts of a node hold.
#[derive(Debug, Default)]
pub struct Ledger {
    books: [Book; 4],
    last_account: u64,
}

impl Ledger {
    /// Bounds the logs of a node with this much memory.
    pub fn fit_logs(&mut self, memory_bytes: u64) {
        let bytes = LOG_BYTES_MIN.max(memory_bytes / LOG_PART);
        [Kind::Backlog, Kind::Unsaved].into_iter().for_each(|kind| self.limit(kind, bytes));
    }

    /// Bounds the data of a node with this much memory. The rest is for logs, replies, and the copies that a checkpoint holds.
    pub fn fit_data(&mut self, memory_bytes: u64) {
        let of_large_node = memory_bytes.saturating_sub(RESERVED_BYTES) / 4 * 3;
        self.limit(Kind::Data, of_large_node.max(memory_bytes / 2).max(DATA_BYTES_MIN));
    }

    /// Bounds the accounts of one kind together.
    pub fn limit(&mut self, kind: Kind, bytes: u64) {
        self.books[kind as usize].bytes_max = Some(bytes);
    }

    /// Whether the accounts of a kind are at their bound.
    pub fn is_spent(&self, kind: Kind) -> bool {
        let book = &self.books[kind as usize];
        book.bytes_max.is_some_and(|most| book.bytes >= most)
    }

    /// The equal share of each account of a kind.
    fn share(&self, kind: Kind) -> u64 {
        let book = &self.books[kind as usize];
        book.bytes_max.map_or(u64::MAX, |most| most / book.accounts.len().max(1) as u64)
    }

    /// Sets what an account holds, and returns how much more it may take. An account below its share always has room, so those
    /// that hold most stop first.
    fn set(&mut self, kind: Kind, account: u64, bytes: u64) -> u64 {
        let book = &mut self.books[kind as usize];
        book.bytes = book.bytes + bytes - book.accounts.insert(account, bytes).unwrap_or(0);
        let free = book.bytes_max.unwrap_or(u64::MAX).saturating_sub(book.bytes);
        free.max(self.share(kind).saturating_sub(bytes))
    }

    /// Sets what an account holds, and returns what the others leave it of the bound, and the number of accounts.
    fn capacity(&mut self, kind: Kind, account: u64, bytes: u64) -> Option<(u64, u64)> {
        self.set(kind, account, bytes);
        let book = &self.books[kind as usize];
        book.bytes_max
            .map(|most| (most.saturating_sub(book.bytes - bytes), book.accounts.len() as u64))
    }

    /// Charges an unsaved log, and returns the bytes a second that each sender may add to it. That falls as the log outgrows its
    /// `usual` size or half of its share, so it approaches its bound ever more slowly.
    fn credit(&mut self, account: u64, bytes: u64, usual: u64) -> Option<u64> {
        let room = self.set(Kind::Unsaved, account, bytes) as f64;
        let usual = usual.min(self.share(Kind::Unsaved) / 2);
        let seconds = CREDIT_SECONDS * self.books[Kind::Unsaved as usize].accounts.len() as f64;
        (bytes > usual).then(|| (room * (usual as f64 / bytes as f64).powi(2) / seconds) as u64)
    }

    /// The memory that a cache gives up. Logs fit beside it up to half a bound. Unsaved ones count twice, for their values.
    pub fn overdraft(&self) -> u64 {
        let [replies, backlog, unsaved, _] = &self.books;
        let slack = unsaved.bytes_max.unwrap_or(0) / 2;
        replies.bytes + (backlog.bytes + 2 * unsaved.bytes).saturating_sub(slack)
    }
}

/// An account in a node's ledger. Dropping it frees its bytes.
pub struct Charge(Node, Kind, u64);

impl Charge {
    /// Opens an empty account.
    pub fn new(node: &Node, kind: Kind) -> Charge {
        let mut ledger = node.ledger();
        ledger.last_account += 1;
        let account = ledger.last_account;
        ledger.set(kind, account, 0);
        Charge(node.clone(), kind, account)
    }

    /// Sets what it holds, and returns how much more it may take.
    pub fn set(&self, bytes: u64) -> u64 {
        self.0.ledger().set(self.1, self.2, bytes)
    }

    /// Sets what it holds, and returns what the other accounts leave it of the bound, and the number of accounts. Returns `None`
    /// without a bound.
    pub fn capacity(&self, bytes: u64) -> Option<(u64, u64)> {
        self.0.ledger().capacity(self.1, self.2, bytes)
    }

    /// Sets what an account of [`Kind::Unsaved`] holds, and returns its group's credit if that is limited.
    pub fn credit(&self, bytes: u64, usual: u64) -> Option<u64> {
        self.0.ledger().credit(self.2, bytes, usual)
    }

    /// Its equal share of the bound.
    pub fn share(&self) -> u64 {
        self.0.ledger().share(self.1)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let book = &mut self.0.ledger().books[self.1 as usize];
        book.bytes -= book.accounts.remove(&self.2).unwrap_or(0);
    }
}

#[cfg(test)]
mod tests {
    use super::{Kind::*, *};

    fn ledger(log_bytes: u64) -> Ledger {
        let mut ledger = Ledger::default();
        [Backlog, Unsaved].into_iter().for_each(|kind| ledger.limit(kind, log_bytes));
        ledger
    }

    #[test]
    fn account_that_holds_most_stops_first() {
        let mut ledger = ledger(100);
        let rooms = [(1, 80), (2, 10), (2, 30), (1, 80), (2, 0), (1, 80)];
        assert_eq!(
            rooms.map(|(it, bytes)| ledger.set(Backlog, it, bytes)),
            [20, 40, 20, 0, 50, 20]
        );
        assert_eq!((ledger.is_spent(Backlog), ledger.set(Unsaved, 3, 0)), (false, 100));
    }

    #[test]
    fn credit_keeps_a_log_within_its_bound_and_never_ends() {
        let (mut ledger, mut bytes, usual) = (ledger(128 << 20), 13 << 20, 12 << 20);
        assert_eq!(ledger.credit(1, usual, usual), None);
        // Five senders use all their credit for two minutes.
        for _ in 0..1200 {
            let credit = ledger.credit(1, bytes, usual);
            assert!(credit > Some(0));
            bytes += 5 * credit.unwrap_or(0) / 10;
        }
        assert!((120 << 20..128 << 20).contains(&bytes), "{bytes}");
    }

    #[test]
    fn replica_may_fill_what_the_others_leave_of_the_memory_for_data() {
        let mut ledger = Ledger::default();
        assert_eq!(ledger.capacity(Data, 1, 100 << 20), None);
        let capacities = [1100, 7 << 10].map(|mib: u64| {
            ledger.fit_data(mib << 20);
            ledger.capacity(Data, 2, 30 << 20)
        });
        assert_eq!(capacities, [(450 << 20, 2), (4508 << 20, 2)].map(Some));
    }

    #[test]
    fn cache_yields_to_replies_and_to_long_logs() {
        let mut ledger = ledger(100);
        let overdrafts = [(Unsaved, 20), (Replies, 7), (Backlog, 30)].map(|(kind, bytes)| {
            ledger.set(kind, 1, bytes);
            ledger.overdraft()
        });
        assert_eq!(overdrafts, [0, 7, 27]);
    }
}
