//! The participant role of a group: it reserves keys for sequencers, and runs their shares.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use quorate_protocol::{
    GroupId,
    planted_bugs::{Bug, is_planted},
};
use quorate_shardmaster::ShardId;
use serde::{Deserialize, Serialize};

use super::{
    dispatch::{Dispatch, Report, Reservation, SMALL_BYTES, Status},
    lender::Lender,
    locks::Ticket,
    messages::{Envelope, Peer, Step},
    shares::{Serial, Share},
    turn::Turn,
};
use crate::Op;

/// What a group keeps for one sequencer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Account {
    sequencer: Peer,
    /// The answer to the last dispatch, and to its repetitions.
    report: Report,
    /// The reservation, until it is held or refused.
    wanted: Option<Reservation>,
    ticket: Option<Ticket>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Participant {
    accounts: BTreeMap<GroupId, Account>,
}

impl Participant {
    pub(super) fn is_unused(&self) -> bool {
        self.accounts.is_empty()
    }

    /// The sequencers that hold or await keys.
    pub(super) fn sequencers(&self) -> impl Iterator<Item = GroupId> {
        self.accounts.iter().filter(|(_, it)| it.ticket.is_some()).map(|(group, _)| *group)
    }

    pub(super) fn on_dispatch(
        &mut self,
        sequencer: &Peer,
        dispatch: &Dispatch,
        lender: &mut Lender,
        turn: &mut Turn<'_>,
    ) {
        let account = self.accounts.entry(sequencer.group).or_default();
        let Dispatch { number, shares, reservation } = dispatch;
        if *number <= account.report.number {
            if is_planted(Bug::PartsRunTwice) {
                run(shares, turn);
            }
            if *number == account.report.number {
                turn.answer(sequencer, Step::Report(account.report.clone()), true);
            }
            return;
        }
        // Only a machine that was rescued from an outdated log gets shares without holding their keys.
        let is_held = matches!(account.report.status, Status::Held { .. });
        let replies = Arc::new(if is_held { run(shares, turn) } else { vec![] });
        account.ticket.take().into_iter().for_each(|ticket| lender.release(ticket, turn));
        account.report =
            Report { number: *number, replies, status: Status::Free, is_disk_full: false };
        (account.sequencer, account.wanted) = (sequencer.clone(), reservation.clone());
        if reservation.is_none() {
            turn.send(sequencer, Step::Report(account.report.clone()));
        }
    }

    /// Makes the new reservations, and reports those that are granted now. The operations that have waited for the former
    /// ones must have run. So a key that is in every batch starves nobody.
    pub(super) fn reserve(
        &mut self,
        lender: &mut Lender,
        is_closing: impl Fn(ShardId) -> bool,
        turn: &mut Turn<'_>,
    ) {
        for (group, account) in &mut self.accounts {
            let Some(wanted) = &account.wanted else { continue };
            if account.ticket.is_some_and(|ticket| !lender.locks().is_granted(ticket)) {
                continue;
            }
            // The families may have changed while it has waited.
            let is_new = account.ticket.is_none();
            let status = match refusal(wanted, |shard| is_new && is_closing(shard), turn) {
                Some(status) => {
                    account.ticket.take().into_iter().for_each(|it| lender.release(it, turn));
                    status
                }
                None => {
                    let request = || lender.reserve(*group, wanted.places.clone());
                    let ticket = *account.ticket.get_or_insert_with(request);
                    match lender.locks().is_granted(ticket) {
                        true => held(wanted, turn),
                        false => Status::Queued,
                    }
                }
            };
            if is_planted(Bug::KeysNotHeld) && matches!(status, Status::Held { .. }) {
                account.ticket.take().into_iter().for_each(|it| lender.release(it, turn));
            }
            account.wanted.take_if(|_| !status.is_waiting());
            (account.report.status, account.report.is_disk_full) =
                (status, turn.outputs.is_disk_full);
            turn.send(&account.sequencer, Step::Report(account.report.clone()));
        }
    }

    /// Tells a sequencer which keys hold up its batch.
    pub(super) fn on_stuck(
        &mut self,
        (sequencer, dispatch): (GroupId, u64),
        lender: &Lender,
        turn: &mut Turn<'_>,
    ) {
        if let Some(Account { sequencer, report, ticket: Some(ticket), .. }) =
            self.accounts.get_mut(&sequencer)
            && (report.number, &report.status) == (dispatch, &Status::Queued)
        {
            report.status = Status::Stuck(Vec::from_iter(lender.locks().contested(*ticket)).into());
            turn.send(sequencer, Step::Report(report.clone()));
        }
    }

    /// The timeouts of the queued reservations. Each begins anew whenever an earlier request ends.
    pub(super) fn unsettled(&self, own: &Peer, lender: &Lender, all: &mut Vec<Envelope>) {
        for (sequencer, Account { report, ticket, .. }) in &self.accounts {
            if let (Status::Queued, Some(ticket)) = (&report.status, ticket) {
                let stuck = Step::Stuck { sequencer: *sequencer, dispatch: report.number };
                let progress = Some(lender.locks().ahead_of(*ticket) as u32);
                all.push(Envelope { progress, ..Envelope::new(own, stuck) });
            }
        }
    }

    /// Whether [`Participant::reserve`] has anything to do.
    pub(super) fn is_due(&self, lender: &Lender) -> bool {
        let is_due = |it: &Account| it.ticket.is_none_or(|it| lender.locks().is_granted(it));
        self.accounts.values().any(|account| account.wanted.is_some() && is_due(account))
    }
}

fn run(shares: &[Share], turn: &mut Turn<'_>) -> Vec<Bytes> {
    let level = turn.store.level();
    let mut shares = Vec::from_iter(shares.iter().map(|it| Vec::from_iter(it.commands(level))));
    shares.iter_mut().flatten().for_each(|command| turn.sharing.clock.stamp(command));
    turn.store.prefetch(shares.iter().flatten().filter_map(Op::call).flat_map(|call| call.keys()));
    turn.store.serve_nothing();
    let mut apply = |command: &Op| {
        let reply = turn.store.apply_part(command);
        if command.session().is_some()
            && let Some(key) = command.keys().next()
        {
            let scope = turn.table.shard_of(key).0;
            turn.sessions().record(scope, command, &reply);
        }
        reply
    };
    let run = |commands: &Vec<Op>| {
        if is_planted(Bug::PartsReversed) {
            let replies = Vec::from_iter(commands.iter().rev().map(&mut apply));
            return Share::reply(replies.into_iter().rev());
        }
        Share::reply(commands.iter().map(&mut apply))
    };
    if is_planted(Bug::PartsReversed) {
        return Vec::from_iter(shares.iter().rev().map(run)).into_iter().rev().collect();
    }
    shares.iter().map(run).collect()
}

fn refusal(
    wanted: &Reservation,
    is_closing: impl Fn(ShardId) -> bool,
    turn: &Turn<'_>,
) -> Option<Status> {
    let (table, mut rest, mut moved) = (turn.table, wanted.places.all(), vec![]);
    if wanted.epoch != turn.sharing.families().epoch() {
        return Some(Status::Elsewhere(moved));
    }
    while let Some(first) = rest.first() {
        let shard = ShardId::of_slot(first.slot(), table.shards());
        let slots = shard.slots(table.shards()).into_inner();
        if table.serves(shard).is_err() || is_closing(shard) {
            moved.push((slots, table.server_of(shard)));
        }
        rest = &rest[rest.partition_point(|place| place.slot() <= slots.1).max(1)..];
    }
    (!moved.is_empty()).then_some(Status::Elsewhere(moved))
}

fn held(wanted: &Reservation, turn: &mut Turn<'_>) -> Status {
    let sizes =
        wanted.read.sizes_in(turn.store).filter(|(_, bytes)| *bytes > SMALL_BYTES).collect();
    Status::Held { is_full: turn.store.is_full(), sizes, refused: refused(&wanted.serials, turn) }
}

/// SEQUENCER-6. The clients with a serial that must not run, also if it follows a higher or equal one of the same batch.
fn refused(serials: &[Serial], turn: &mut Turn<'_>) -> BTreeSet<u64> {
    let mut last = BTreeMap::new();
    let is_refused = |&&Serial { slot, client_id, serial }: &&Serial| {
        let scope = ShardId::of_slot(slot, turn.table.shards()).0;
        last.insert((scope, client_id), serial) >= Some(serial)
            || !turn.sessions().takes_any(scope, (client_id, serial))
    };
    let checked = serials.iter().filter(|_| !is_planted(Bug::SessionUnchecked));
    checked.filter(is_refused).map(|one| one.client_id).collect()
}
