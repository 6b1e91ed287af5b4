//! Encodes and restores the machine state that precedes the store in a checkpoint.
//!
//! ```text
//! length u32 | [extras] | table | store
//! ```
//! Numbers are little-endian. The length is the table's size, or 0 without a table. Its highest
//! bits flag the extras, which appear in this order:
//!
//! - 31: the Unix time of log time 0 (i64, milliseconds);
//! - 30: the memory limit in bytes (u64) and the eviction policy (u8, its index in
//!   [`EvictionPolicy::ALL`](crate::EvictionPolicy::ALL));
//! - 29: the function libraries (a u32 length, then the bytes);
//! - 28: the users (a u32 length, then one ACL LIST line per user);
//! - 27: the loans and the families (a u32 length, then the bytes).
//!
//! If all other bits are set, the extras end with the table's size (u32) and the size of the rounds
//! (u32). The rounds of outgoing shards then follow the table.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use quorate_protocol::{
    cold::{ColdImage, Hole, Pager},
    log::Index,
};
use quorate_redis::{
    DeltaRestore, Dirty, Restore as StoreRestore, Totals,
    snapshot_parts::{self, UNITS, Unit},
};
use quorate_rsm::machine::{Decoder, Image, RestoreError, Writer};
use quorate_shardmaster::ShardId;

use super::{
    Machine,
    deltas::{self, MergeBudget},
    rounds::Round,
    table::{ShardState, Table},
};
use crate::{
    FunctionLibraries, MemoryLimit, Snapshot, Store,
    loans::{Loans, Outputs},
    users::Users,
};

const HAS_UNIX: u32 = 1 << 31;
const HAS_LIMIT: u32 = 1 << 30;
const HAS_FUNCTIONS: u32 = 1 << 29;
const HAS_USERS: u32 = 1 << 28;
const HAS_LOANS: u32 = 1 << 27;
/// A sentinel length: the sizes of the table and the rounds are stored separately.
const HAS_SIZES: u32 = HAS_LOANS - 1;

/// The rounds of outgoing shards, and the keys that have changed during them.
type Rounds = (BTreeMap<ShardId, Arc<Round>>, Dirty);

impl Machine {
    pub(super) fn written_with(&self, store: Snapshot) -> Writer {
        let (table, unix) = (self.table.clone(), self.store.unix_origin_ms());
        let (limit, functions) = (self.store.limit(), self.store.functions().clone());
        let (users, loans) = (self.store.users().clone(), self.loans.beside(&self.store));
        let dirty = self.copied_slots().into_iter().flat_map(|slots| self.store.dirty(slots));
        let rounds: Rounds = (self.rounds.clone(), dirty.collect());
        // Encoded lazily, on the file I/O thread.
        let head = std::iter::once_with(move || {
            let table =
                table.map(|table| Vec::from(quorate_protocol::encode(&table))).unwrap_or_default();
            let rounds = (!rounds.0.is_empty()).then(|| quorate_protocol::encode(&rounds));
            let has_sizes = rounds.is_some() || table.len() >= HAS_SIZES as usize;
            let rounds = rounds.unwrap_or_default();
            let mut length = if has_sizes { HAS_SIZES } else { table.len() as u32 };
            let mut extras = vec![];
            if unix != 0 {
                length |= HAS_UNIX;
                extras.extend_from_slice(&unix.to_le_bytes());
            }
            if limit != MemoryLimit::default() {
                length |= HAS_LIMIT;
                extras.extend_from_slice(&limit.to_bytes());
            }
            if !functions.is_none() {
                length |= HAS_FUNCTIONS;
                let functions = quorate_protocol::encode(&*functions);
                extras.extend_from_slice(&(functions.len() as u32).to_le_bytes());
                extras.extend_from_slice(&functions);
            }
            if !users.is_none() {
                length |= HAS_USERS;
                let users = Bytes::from(Users::clone(&users));
                extras.extend_from_slice(&(users.len() as u32).to_le_bytes());
                extras.extend_from_slice(&users);
            }
            if !loans.is_unused() {
                length |= HAS_LOANS;
                let loans = quorate_protocol::encode(&loans);
                extras.extend_from_slice(&(loans.len() as u32).to_le_bytes());
                extras.extend_from_slice(&loans);
            }
            if has_sizes {
                extras.extend_from_slice(&(table.len() as u32).to_le_bytes());
                extras.extend_from_slice(&(rounds.len() as u32).to_le_bytes());
            }
            Bytes::from([&length.to_le_bytes()[..], &extras, &table, &rounds].concat())
        });
        Writer::new(head.chain(store.encode_chunks()))
    }
}

/// Why a machine cannot be restored, apart from the errors of its store and of decoding.
#[derive(Debug, thiserror::Error)]
enum Invalid {
    #[error("it is cut short")]
    Truncated,
    #[error("invalid part number {0}")]
    Part(u32),
    #[error("part {0} overlaps an earlier part")]
    Overlap(u32),
    #[error("unknown eviction policy")]
    EvictionPolicy,
    #[error("the shard table has an invalid shard count")]
    ShardCount,
    #[error("the families overlap")]
    Families,
    #[error("a mark names unit {0}, but only {UNITS} exist")]
    Mark(u32),
}

/// A machine that is being restored.
pub(super) struct MachineRestore {
    /// The table bytes received so far.
    head: Vec<u8>,
    /// Unix time at log time 0.
    unix: i64,
    limit: MemoryLimit,
    functions: FunctionLibraries,
    users: Users,
    loans: Loans,
    rounds: Rounds,
    /// `Some` once the table is decoded. Later bytes belong to the store.
    table: Option<Option<Table>>,
    store: StoreRestore,
    /// The delta that is being read.
    delta: Option<DeltaRestore>,
    /// The index of the last change, for units without an entry in `marks`.
    otherwise: Index,
    marks: Vec<(u32, Index)>,
    /// The units restored from parts so far.
    here: [bool; UNITS],
}

impl MachineRestore {
    pub(super) fn decoder() -> Box<dyn Decoder<Machine>> {
        Box::new(MachineRestore {
            head: vec![],
            unix: 0,
            limit: MemoryLimit::default(),
            functions: FunctionLibraries::default(),
            users: Users::default(),
            loans: Loans::default(),
            rounds: Rounds::default(),
            table: None,
            store: StoreRestore::new(),
            delta: None,
            otherwise: Index(0),
            marks: vec![],
            here: [false; UNITS],
        })
    }
}

impl Decoder<Machine> for MachineRestore {
    fn set_marks(&mut self, otherwise: Index, marks: &[(u32, Index)]) {
        (self.otherwise, self.marks) = (otherwise, marks.to_vec());
    }

    fn sort(&self, images: &mut [Image]) {
        deltas::sort_for_restore(images);
    }

    fn begin_part(&mut self, part: u32) -> Result<(), RestoreError> {
        if self.table.is_none() {
            return Err(Invalid::Truncated.into());
        }
        self.delta.take().map(DeltaRestore::finish).transpose()?;
        if let Some(region) = deltas::region_of_delta(part) {
            self.here[snapshot_parts::units_of_region(region)].fill(true);
            self.delta = Some(DeltaRestore::new(region));
            return Ok(());
        }
        let units = snapshot_parts::units_of(part).ok_or(Invalid::Part(part))?;
        let here = &mut self.here[units.clone()];
        if here.contains(&true) {
            return Err(Invalid::Overlap(part).into());
        }
        here.fill(true);
        Ok(self.store.next_part(snapshot_parts::slots_of(units))?)
    }

    fn leave_values_in(&mut self, file: Arc<dyn ColdImage>) {
        match &mut self.delta {
            Some(delta) => delta.leave_values_in(file),
            None => self.store.leave_values_in(file),
        }
    }

    fn use_pager(&mut self, pager: Arc<dyn Pager>) {
        self.store.use_pager(pager);
    }

    fn skip(&mut self, hole: Hole) -> Result<(), RestoreError> {
        match &mut self.delta {
            Some(delta) => Ok(delta.skip(self.store.between_parts()?, hole)?),
            None => Ok(self.store.skip(hole)?),
        }
    }

    fn feed(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        if let Some(delta) = &mut self.delta {
            return Ok(delta.feed(self.store.between_parts()?, bytes)?);
        }
        if self.table.is_some() {
            return Ok(self.store.feed(bytes)?);
        }
        self.head.extend_from_slice(bytes);
        let Some((len, mut rest)) = self.head.split_first_chunk::<4>() else { return Ok(()) };
        let len = u32::from_le_bytes(*len);
        if len & HAS_UNIX != 0 {
            let Some((unix, behind)) = rest.split_first_chunk::<8>() else { return Ok(()) };
            (self.unix, rest) = (i64::from_le_bytes(*unix), behind);
        }
        if len & HAS_LIMIT != 0 {
            let Some((limit, behind)) = rest.split_first_chunk::<9>() else { return Ok(()) };
            self.limit = MemoryLimit::from_bytes(limit).ok_or(Invalid::EvictionPolicy)?;
            rest = behind;
        }
        if len & HAS_FUNCTIONS != 0 {
            let Some((length, behind)) = rest.split_first_chunk::<4>() else { return Ok(()) };
            let length = u32::from_le_bytes(*length) as usize;
            let Some((functions, behind)) = behind.split_at_checked(length) else { return Ok(()) };
            let functions = quorate_protocol::decode(functions);
            (self.functions, rest) = (functions?, behind);
        }
        if len & HAS_USERS != 0 {
            let Some((length, behind)) = rest.split_first_chunk::<4>() else { return Ok(()) };
            let length = u32::from_le_bytes(*length) as usize;
            let Some((users, behind)) = behind.split_at_checked(length) else { return Ok(()) };
            (self.users, rest) = (Bytes::copy_from_slice(users).try_into()?, behind);
        }
        if len & HAS_LOANS != 0 {
            let Some((length, behind)) = rest.split_first_chunk::<4>() else { return Ok(()) };
            let length = u32::from_le_bytes(*length) as usize;
            let Some((loans, behind)) = behind.split_at_checked(length) else { return Ok(()) };
            (self.loans, rest) = (quorate_protocol::decode(loans)?, behind);
        }
        let (mut length, mut rounds_length) = (len & HAS_SIZES, 0);
        if length == HAS_SIZES {
            let Some((table, behind)) = rest.split_first_chunk::<4>() else { return Ok(()) };
            let Some((rounds, behind)) = behind.split_first_chunk::<4>() else { return Ok(()) };
            (length, rounds_length) = (u32::from_le_bytes(*table), u32::from_le_bytes(*rounds));
            rest = behind;
        }
        let Some((table, rest)) = rest.split_at_checked(length as usize) else {
            return Ok(());
        };
        let Some((rounds, rest)) = rest.split_at_checked(rounds_length as usize) else {
            return Ok(());
        };
        if !rounds.is_empty() {
            self.rounds = quorate_protocol::decode(rounds)?;
        }
        let families = self.loans.sharing.families().clone();
        if !families.is_valid() {
            return Err(Invalid::Families.into());
        }
        self.store.set_families(families.clone());
        self.table = Some(match table {
            [] => None,
            table => {
                let table = Table { families, ..quorate_protocol::decode(table)? };
                Some(Some(table).filter(Table::is_valid).ok_or(Invalid::ShardCount)?)
            }
        });
        let rest = rest.to_vec();
        self.head = vec![];
        Ok(self.store.feed(&rest)?)
    }

    fn finish(self: Box<Self>) -> Result<Machine, RestoreError> {
        let MachineRestore { table, unix, limit, store, otherwise, marks, .. } = *self;
        let table = table.ok_or(Invalid::Truncated)?;
        self.delta.map(DeltaRestore::finish).transpose()?;
        let mut store = store.finish().map(Store)?;
        let is_empty = |unit: &Unit| unit.totals == Totals::default();
        let changed = |unit: Unit| if is_empty(&unit) { Index(0) } else { otherwise };
        let mut changed: Vec<Index> = store.units().into_iter().map(changed).collect();
        for (unit, index) in marks {
            let mark = changed.get_mut(unit as usize);
            *mark.ok_or(Invalid::Mark(unit))? = index;
        }
        store.set_changed(changed);
        // The next delta begins here.
        store.take_unsaved();
        store.set_unix(unix);
        store.set_on_disk(self.loans.sharing.storage.is_on_disk());
        self.loans.sharing.capacities.bound(&mut store);
        *store.limit_mut() = limit;
        *store.functions_mut() = self.functions;
        *store.users_mut() = self.users;
        table.iter().for_each(|table| store.share(table.share()));
        for (shard, state) in (0..).zip(table.iter().flat_map(|table| &table.states)) {
            if let ShardState::GivenUp(_) | ShardState::Awaited(_) = state {
                let shards = table.as_ref().map_or(1, Table::shards);
                store.suspend_expiry(ShardId(shard).slots(shards));
            }
        }
        // The relay looks for the messages that have no answer yet.
        let outputs = Outputs {
            outbox: (table.is_some() && !self.loans.is_unused()).then(Vec::new),
            ..Outputs::default()
        };
        let (rounds, dirty) = self.rounds;
        let mut machine = Machine {
            store,
            table,
            rounds,
            loans: self.loans,
            outputs,
            garbage: None,
            merge_budget: MergeBudget::default(),
        };
        machine.copied_slots().into_iter().for_each(|slots| machine.store.record_dirty(slots));
        machine.store.restore_dirty(dirty);
        machine.loans.complete_from(&mut machine.store);
        Ok(machine)
    }
}
