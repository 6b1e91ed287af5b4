//! Changes that operators ask for, and notices to removed machines.

use quorate_protocol::{Change, ChangeError, Configuration, NodeId, Out, log::Request};
use quorate_runtime::Sender;

use crate::{
    core::{Membership, MembershipState, Outbound, Timer},
    messages::{ChangeOutcome, Message},
    pending_change::PendingChange,
};

/// Maximum number of pending operator changes per node.
const CHANGES_MAX: usize = 16;
/// Maximum number of attempts before a change's outcome is reported as unknown.
const CHANGE_TRIES_MAX: u32 = 60;
/// Maximum number of notices to a removed member that is still reachable.
const REMOVAL_NOTICES_MAX: u32 = 8;

impl Membership {
    pub(crate) fn on_manage(
        &mut self,
        change: Change,
        reply: Sender<ChangeOutcome>,
        out: &mut Out<Self>,
    ) {
        match self.immediate_outcome(&change) {
            Some(outcome) => out.send(Outbound::ChangeOutcome(reply, outcome)),
            None => {
                self.broadcast_change(&change, out);
                if self.pending_changes.is_empty() {
                    self.arm_changes(out);
                }
                self.pending_changes.push(PendingChange { change, reply, tries: 1 });
            }
        }
    }

    /// Returns the outcome of a change if it is known immediately, or `None` if the change must be
    /// proposed.
    fn immediate_outcome(&self, change: &Change) -> Option<ChangeOutcome> {
        let now = &self.configuration;
        let refused = |text: String| Some(ChangeOutcome::Refused(text));
        if !self.is_configured || self.replica.is_none() || self.state == MembershipState::Gone {
            return refused("this node is not an up-to-date member: ask another one".into());
        }
        if let Change::Remove(node) = change {
            let is_stranger = !now.lives.contains_key(&node.home());
            if now.member_at(*node).is_none() && is_stranger {
                return refused(format!("{} is no member; the members are {now}", node.home()));
            }
            if let Some(why) = self.danger_without(node.home()) {
                return refused(why);
            }
        }
        match now.after(change) {
            Ok(_) if self.pending_changes.len() >= CHANGES_MAX => {
                refused(format!("{CHANGES_MAX} changes are pending: try again when they complete"))
            }
            Ok(_) => None,
            // MEMBERSHIP-3. The remaining members must first confirm the removal.
            Err(ChangeError::AlreadySo) if self.awaits_removal_notice(change, now) => None,
            Err(ChangeError::AlreadySo) => Some(ChangeOutcome::AlreadySo(now.clone())),
            Err(ChangeError::Impossible(why)) => refused(why.into()),
        }
    }

    /// Returns why removing a machine is unsafe now: the reachable nodes are not a majority of the
    /// remaining members, or of the current ones.
    fn danger_without(&self, machine: NodeId) -> Option<String> {
        let now = &self.configuration;
        let me = self.config.me.node.home();
        let answers = |node: NodeId| node.home() == me || self.up.contains(&node.home());
        let rest = now.voters.iter().copied().filter(|node| node.home() != machine);
        let rest = Configuration::of(rest);
        if rest.voters.is_empty() || now.member_at(machine).is_none() {
            // Removing the last voter has a more specific error.
            return None;
        }
        let silent: Vec<String> =
            rest.voters.iter().filter(|node| !answers(**node)).map(ToString::to_string).collect();
        let safe = rest.has_quorum(answers) && now.has_quorum(answers);
        (!safe).then(|| {
            format!(
                "without {machine} the members would be {rest}, and of those {} cannot be reached from {me}: \
                 no majority would be left. Start them first, or remove them instead",
                silent.join(" and ")
            )
        })
    }

    /// Sends a change to all members. The leader makes it.
    fn broadcast_change(&self, change: &Change, out: &mut Out<Self>) {
        self.pass_on(change, out);
        let others = self.others();
        if !others.is_empty() {
            out.send(Outbound::Peers(others, Message::ChangeRequest { change: change.clone() }));
        }
    }

    /// Passes a change to the local engine if it applies to the known configuration.
    pub(crate) fn pass_on(&self, change: &Change, out: &mut Out<Self>) {
        if let Some(replica) = self.replica.as_ref().filter(|_| self.is_configured)
            && self.configuration.after(change).is_ok()
        {
            let request = Request::Reconfigure(change.clone());
            out.send(Outbound::Engine(replica.engine.clone(), request));
        }
    }

    /// Handles an operator's change that a peer has forwarded. The peer waits until it is made.
    pub(crate) fn on_change_request(&mut self, from: NodeId, change: &Change, out: &mut Out<Self>) {
        self.pass_on(change, out);
        let now = &self.configuration;
        if self.is_configured && !now.is_joint() && now.after(change) == Err(ChangeError::AlreadySo)
        {
            let configuration = now.clone();
            out.send(Outbound::Peers(vec![from], Message::Members { configuration }));
        }
    }

    /// Whether the change removes a machine that the group may still need.
    fn awaits_removal_notice(&self, change: &Change, now: &Configuration) -> bool {
        matches!(change, Change::Remove(node) if !self.is_dispensable(*node, now))
    }

    /// Replies to the pending changes that have completed or become impossible.
    pub(crate) fn settle_changes(&mut self, now: &Configuration, out: &mut Out<Self>) {
        for pending in std::mem::take(&mut self.pending_changes) {
            let outcome = match now.after(&pending.change) {
                // A joint configuration means that the change is still in progress.
                _ if now.is_joint() => None,
                // MEMBERSHIP-3. The operator may shut the machine down as soon as the reply
                // arrives.
                Err(ChangeError::AlreadySo) if self.awaits_removal_notice(&pending.change, now) => {
                    None
                }
                Err(ChangeError::AlreadySo) => Some(ChangeOutcome::Done(now.clone())),
                Err(ChangeError::Impossible(why)) => Some(ChangeOutcome::Refused(why.into())),
                Ok(_) => (self.state == MembershipState::Gone).then_some(ChangeOutcome::Unknown),
            };
            match outcome {
                Some(outcome) => out.send(Outbound::ChangeOutcome(pending.reply, outcome)),
                None => self.pending_changes.push(pending),
            }
        }
        if self.pending_changes.is_empty() {
            out.cancel_timer(Timer::PendingChanges);
        }
    }

    fn arm_changes(&self, out: &mut Out<Self>) {
        let retry = self.config.retry;
        out.set_timer(Timer::PendingChanges, retry, retry * 3 / 2);
    }

    pub(crate) fn repeat_changes(&mut self, out: &mut Out<Self>) {
        for mut pending in std::mem::take(&mut self.pending_changes) {
            if pending.tries >= CHANGE_TRIES_MAX {
                out.send(Outbound::ChangeOutcome(pending.reply, ChangeOutcome::Unknown));
                continue;
            }
            pending.tries += 1;
            self.broadcast_change(&pending.change, out);
            self.pending_changes.push(pending);
        }
        if !self.pending_changes.is_empty() {
            self.arm_changes(out);
        }
    }

    /// Notifies removed members, since they no longer get the log.
    pub(crate) fn notify_removed(&mut self, former: &Configuration, out: &mut Out<Self>) {
        let me = self.config.me.node.home();
        let now = &self.configuration;
        let gone = former.members().into_iter().map(NodeId::home);
        let gone: Vec<NodeId> =
            gone.filter(|machine| *machine != me && now.member_at(*machine).is_none()).collect();
        self.removal_notices.retain(|machine, _| now.member_at(*machine).is_none());
        if gone.is_empty() {
            return;
        }
        self.removal_notices.extend(gone.into_iter().map(|machine| (machine, 0)));
        self.repeat_removal_notices(out);
    }

    pub(crate) fn repeat_removal_notices(&mut self, out: &mut Out<Self>) {
        self.removal_notices.retain(|_, notices| *notices < REMOVAL_NOTICES_MAX);
        let to: Vec<NodeId> = self.removal_notices.keys().copied().collect();
        let Some(most) = self.removal_notices.values().copied().max() else { return };
        self.removal_notices.values_mut().for_each(|notices| *notices += 1);
        let configuration = self.configuration.clone();
        out.send(Outbound::Peers(to, Message::Members { configuration }));
        let after = self.config.retry * (1 << most);
        out.set_timer(Timer::RemovalNotices, after, after * 3 / 2);
    }

    pub(crate) fn on_reached(&mut self, node: NodeId, up: bool, out: &mut Out<Self>) {
        let machine = node.home();
        if up {
            self.up.insert(machine);
        } else {
            self.up.remove(&machine);
            self.removal_notices.remove(&machine);
            // It may come back with an older version.
            self.supported.remove(&machine);
        }
        if !self.short.is_empty() {
            // A node that returns reports its disk space again.
            self.short.remove(&machine);
            self.report_disk_space(out);
        }
        if up {
            self.send_members(vec![machine], out);
            self.report_support_to(machine, 0, out);
        }
    }

    /// Sends the configuration to machines, which may have been removed or may lack addresses.
    pub(crate) fn send_members(&self, machines: Vec<NodeId>, out: &mut Out<Self>) {
        if self.is_configured && !self.configuration.lives.is_empty() && !machines.is_empty() {
            let configuration = self.configuration.clone();
            out.send(Outbound::Peers(machines, Message::Members { configuration }));
        }
    }
}
