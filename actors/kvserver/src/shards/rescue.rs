//! Finishes the operations on several groups whose nodes will never run again.

use std::collections::{BTreeSet, VecDeque};

use quorate_rsm::Scopes;

use super::Machine;
use crate::{Envelope, Peer, Reply};

impl Machine {
    /// Delivers the changes that are still on their way between the recovered machines of a store.
    ///
    /// A client gets its reply before the lenders have logged the changes. So a group's log alone may lack acknowledged
    /// writes. Operations that still wait for keys are dropped. They were never acknowledged, unless their group's
    /// machine is outdated, and then they could take effect twice.
    pub fn finish_loans(machines: &mut [&mut Machine]) {
        for machine in machines.iter_mut() {
            machine.with_loans(&mut Scopes::default(), |loans, parts| {
                loans.withdraw_all(parts);
                Reply::Count(0)
            });
        }
        let mut delivered = BTreeSet::new();
        // A coordinator lists only some of its unanswered messages at a time.
        loop {
            let before = delivered.len();
            let mut queue: VecDeque<_> = machines.iter().flat_map(|one| one.unsettled()).collect();
            while let Some((from, Envelope { to, message, .. })) = queue.pop_front() {
                let is_receiver =
                    |one: &Machine| one.table.as_ref().is_some_and(|table| table.group == to.group);
                let receiver = machines.iter_mut().find(|one| is_receiver(one));
                if let (Some(receiver), Some(id)) = (receiver, message.finishing_id())
                    && delivered.insert((from.group, to.group, id))
                {
                    receiver.with_loans(&mut Scopes::default(), |loans, parts| {
                        loans.receive(&from, message, parts)
                    });
                    let answers = receiver.outputs.outbox.take().unwrap_or_default();
                    queue.extend(answers.into_iter().map(|answer| (to.clone(), answer)));
                }
            }
            if delivered.len() == before {
                return;
            }
        }
    }

    /// The messages that have no answer yet, each with its sender.
    fn unsettled(&self) -> Vec<(Peer, Envelope)> {
        let Some(table) = &self.table else { return vec![] };
        let envelopes = self.loans.unsettled(&self.store, table).into_iter();
        envelopes.map(|envelope| (table.own(), envelope)).collect()
    }
}
