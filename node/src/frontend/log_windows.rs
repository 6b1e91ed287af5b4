//! Reads the end of each replica's log from its engine, for the debug endpoints.

use std::{collections::BTreeMap, sync::Arc};

use quorate_acceptor::{Acceptor, Value};
use quorate_dashboard::{LogWindow, ReadLogs, SlotState, SlotView};
use quorate_learner::Learner;
use quorate_proposer::Proposer;
use quorate_protocol::{GroupId, Name, Role};
use quorate_raft::{LogIndex, Payload, Peer};
use quorate_runtime::Node;

use crate::ask::ask;

/// The number of log slots shown per replica.
const SLOTS: usize = 16;

pub(crate) fn reader(node: Node) -> ReadLogs {
    Arc::new(move |only| Box::pin(read(node.clone(), only)))
}

async fn read(node: Node, only: Option<GroupId>) -> BTreeMap<GroupId, LogWindow> {
    let names = node.mailboxes().into_iter().map(|stats| stats.name());
    let mut windows = BTreeMap::new();
    for name in names.filter(|name| only.is_none_or(|only| only == name.group)) {
        let window = match name.role {
            Role::Raft => ask(|reply| node.inspect(name, of_raft, reply)).await,
            Role::Proposer => of_paxos(&node, name).await,
            _ => None,
        };
        windows.extend(window.map(|window| (name.group, window)));
    }
    windows
}

/// The last slots from `first` through `last`.
fn last_slots(first: u64, last: u64) -> impl Iterator<Item = u64> {
    first.max(1).max((last + 1).saturating_sub(SLOTS as u64))..=last
}

fn of_raft(peer: &Peer) -> LogWindow {
    let (log, committed) = (peer.log(), peer.commit().0);
    let first = log.base_place().0 + 1;
    let slots = last_slots(first, log.last().0).filter_map(|slot| {
        let entry = log.get(LogIndex(slot))?;
        Some(SlotView {
            slot,
            index: log.index_at(LogIndex(slot)).0,
            state: if slot <= committed { SlotState::Committed } else { SlotState::Accepted },
            epoch: Some(entry.term.to_string()),
            bytes: match &entry.payload {
                Payload::Command(proposal) => proposal.command.len() as u64,
                Payload::NoOp | Payload::Configuration(_) => 0,
            },
        })
    });
    LogWindow {
        role: peer.role().into(),
        epoch: peer.term().to_string(),
        first,
        committed,
        slots: slots.collect(),
    }
}

fn bytes(value: &Value) -> u64 {
    value.as_ref().map_or(0, |proposal| proposal.command.len() as u64)
}

/// Combines the state of the three Paxos roles. They are not read atomically.
async fn of_paxos(node: &Node, proposer: Name) -> Option<LogWindow> {
    let of = |role| Name { role, ..proposer };
    let role = |proposer: &Proposer| (proposer.role(), proposer.highest());
    let (role, ballot) = ask(|reply| node.inspect(proposer, role, reply)).await?;
    let votes = |acceptor: &Acceptor| {
        let last = acceptor.votes().iter().rev().take(2 * SLOTS);
        last.map(|(slot, vote)| (slot.0, (vote.ballot, bytes(&vote.value))))
            .collect::<BTreeMap<_, _>>()
    };
    let votes = ask(|reply| node.inspect(of(Role::Acceptor), votes, reply)).await?;
    let window = move |learner: &Learner| {
        let (first, chosen) = (learner.forgotten().0.max(1), learner.chosen());
        let last =
            learner.bound().0.saturating_sub(1).max(votes.keys().next_back().copied().unwrap_or(0));
        let slots = last_slots(first, last).map(|slot| {
            let vote = votes.get(&slot);
            let (state, bytes) = match (chosen.get(&quorate_acceptor::Slot(slot)), vote) {
                (Some(value), _) => (SlotState::Committed, bytes(value)),
                (None, Some((_, bytes))) => (SlotState::Accepted, *bytes),
                (None, None) => (SlotState::Missing, 0),
            };
            SlotView {
                slot,
                index: slot,
                state,
                epoch: vote.map(|(ballot, _)| ballot.to_string()),
                bytes,
            }
        });
        let committed = learner.below().0.saturating_sub(1);
        LogWindow {
            role: role.into(),
            epoch: ballot.to_string(),
            first,
            committed,
            slots: slots.collect(),
        }
    };
    ask(|reply| node.inspect(of(Role::Learner), window, reply)).await
}
