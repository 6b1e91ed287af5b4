//! Tracks whether a majority of the members has free disk space.

use std::time::Duration;

use quorate_persistence::Room;
use quorate_protocol::{Configuration, NodeId, Out};

use crate::{
    core::{Membership, Outbound, Timer},
    messages::Message,
};

/// A full journal reports every second. After this time without a report, the node has free space
/// or is down.
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);

impl Membership {
    /// Handles the local journal's disk space report and forwards it to the peers.
    pub(crate) fn on_room(&mut self, room: Room, out: &mut Out<Self>) {
        let short = room == Room::Full;
        out.send(Outbound::Peers(self.others(), Message::Short { short }));
        self.on_short(self.config.me.node, short, out);
    }

    pub(crate) fn on_short(&mut self, node: NodeId, short: bool, out: &mut Out<Self>) {
        if short {
            if self.short.is_empty() {
                out.set_timer(Timer::Room, REPORT_TIMEOUT, REPORT_TIMEOUT);
            }
            self.short.insert(node.home(), true);
        } else {
            self.short.remove(&node.home());
        }
        self.report_disk_space(out);
    }

    pub(crate) fn expire_disk_reports(&mut self, out: &mut Out<Self>) {
        self.short.retain(|_, said| std::mem::take(said));
        if !self.short.is_empty() {
            out.set_timer(Timer::Room, REPORT_TIMEOUT, REPORT_TIMEOUT);
        }
        self.report_disk_space(out);
    }

    /// Tells the rsm whether a majority has disk space for its proposals. Every disk space report
    /// repeats this, because the rsm may have restarted.
    pub(crate) fn report_disk_space(&self, out: &mut Out<Self>) {
        let Some(replica) = &self.replica else { return };
        // Nodes that do not answer count as full: without them a majority needs the full ones.
        let (me, anybody) =
            (self.config.me.node.home(), self.up.is_empty() || self.short.is_empty());
        let answers = |node: NodeId| anybody || node == me || self.up.contains(&node);
        let has_room =
            |node: NodeId| !self.short.contains_key(&node.home()) && answers(node.home());
        // An outgoing member may be gone for good.
        let voters = &self.configuration.voters;
        let enough = match voters.is_empty() {
            true => has_room(me),
            false => Configuration::of(voters.iter().copied()).has_quorum(has_room),
        };
        let room = if enough { Room::Free } else { Room::Full };
        out.send(Outbound::Room(replica.room.clone(), room));
    }
}
