//! Cuts an engine off from its peers while its replica hangs, or while the entries that wait for it have spent their room in the
//! node's ledger. The peers take that for a partition, which is always safe.

use std::sync::{Arc, Mutex};

use quorate_protocol::Name;
use quorate_runtime::{
    DecodeError, Envelope, Inbox, Node, Transport,
    ledger::{Charge, Kind},
};

use super::{ColdTier, lock};

/// A message of this size has no entry.
const HEADER_BYTES: usize = 64;

/// Counts the backlog of one replica, and cuts its engine off while that is too long. Clones share it.
#[derive(Clone)]
#[non_exhaustive]
pub struct Intake(Arc<Mutex<Account>>);

struct Account {
    charge: Charge,
    /// How often each byte is in memory.
    copies: u64,
    received: u64,
    /// The bytes since the replica began to wait for a checkpoint, if it does.
    loading: Option<u64>,
    /// The bytes by which the replica lags, while it is busy.
    lag: Option<u64>,
    is_hung: bool,
    is_closed: bool,
}

impl Intake {
    /// Creates an open intake for a replica with values on disk.
    pub fn new(tier: ColdTier) -> Intake {
        // The values of an entry are in memory too, until a checkpoint has them.
        Intake::of_node(&tier.0.node, 2)
    }

    /// Creates an open intake that charges each byte this often.
    pub fn of_node(node: &Node, copies: u64) -> Intake {
        let charge = Charge::new(node, Kind::Backlog);
        let (received, loading, lag, is_hung, is_closed) = Default::default();
        let account = Account { charge, copies, received, loading, lag, is_hung, is_closed };
        Intake(Arc::new(account.into()))
    }

    /// An intake stays closed until its replica gains ground, so that its peers see no flapping.
    fn update(&self, change: impl FnOnce(&mut Account)) {
        let account = &mut *lock(&self.0);
        let before = account.loading;
        change(account);
        let Account { loading, lag, .. } = *account;
        let is_spent = account.charge.set(account.copies * loading.max(lag).unwrap_or(0)) == 0;
        account.is_closed &= lag.is_some() || loading.is_some() && loading >= before;
        account.is_closed |= is_spent || account.is_hung;
    }

    /// Opens the intake. It counts from zero if the replica `is_waiting` for a checkpoint, and else not at all.
    pub fn reset(&self, is_waiting: bool) {
        self.update(|it| it.loading = is_waiting.then_some(0));
    }

    /// Notes that the log has at least this size.
    pub fn note_log(&self, bytes: u64) {
        self.update(|it| it.loading = it.loading.map(|count| count.max(bytes)));
    }

    /// Opens the intake for a part of the replica's share.
    pub fn admit_more(&self) {
        self.update(|it| it.loading = it.loading.map(|count| count - count.div_ceil(4)));
    }

    /// Notes the bytes that have arrived since the oldest message that a busy replica has not handled.
    pub fn note_lag(&self, bytes: Option<u64>, is_hung: bool) {
        self.update(|it| (it.lag, it.is_hung) = (bytes, is_hung));
    }

    /// The bytes of all entries that have arrived.
    pub fn received(&self) -> u64 {
        lock(&self.0).received
    }

    /// Whether the engine is cut off.
    pub fn is_closed(&self) -> bool {
        lock(&self.0).is_closed
    }

    /// Wraps an inbox of the engine.
    pub fn inbox(&self, inbox: Arc<dyn Inbox>) -> Arc<dyn Inbox> {
        Arc::new(Guarded(self.clone(), inbox))
    }

    /// Wraps the engine's transport. A leader that only stopped hearing would keep its followers from electing another.
    pub fn transport(&self, transport: Arc<dyn Transport>) -> Arc<dyn Transport> {
        Arc::new(Guarded(self.clone(), transport))
    }
}

struct Guarded<T: ?Sized>(Intake, Arc<T>);

impl Inbox for Guarded<dyn Inbox> {
    fn deliver(&self, from: Name, body: &[u8]) -> Result<(), DecodeError> {
        let Guarded(intake, inbox) = self;
        if intake.is_closed() {
            return Ok(());
        }
        if let Some(bytes) = body.len().checked_sub(HEADER_BYTES).map(|it| it as u64) {
            intake.update(|it| {
                (it.received, it.loading) = (it.received + bytes, it.loading.map(|it| it + bytes));
            });
        }
        inbox.deliver(from, body)
    }
}

impl Transport for Guarded<dyn Transport> {
    fn send(&self, envelope: Envelope) {
        if !self.0.is_closed() {
            self.1.send(envelope);
        }
    }

    fn protocol(&self, node: quorate_protocol::NodeId) -> Option<quorate_protocol::Protocol> {
        self.1.protocol(node)
    }
}
