//! Serves the parts of snapshots to other nodes, and keeps the files meanwhile.

use bytes::Bytes;
use quorate_persistence::{Numbered, Stamp};
use quorate_protocol::{NodeId, Out, log::Index};

use crate::{
    core::{ASKERS_MAX, Pin, Serving, SnapshotTransfer, Timer},
    messages::{Event, Message, Part},
    task::{Outbound, Task},
};

impl SnapshotTransfer {
    pub(crate) fn on_ask(
        &mut self,
        from: NodeId,
        ask: (u64, Index, Option<Index>, u64),
        out: &mut Out<Self>,
    ) {
        let (number, min_index, having, offset) = ask;
        // Ignore the request until the files are listed and there is capacity. The sender retries.
        if !self.listed || (self.serving.len() >= ASKERS_MAX && !self.serving.contains_key(&from)) {
            return;
        }
        let having = having.filter(|index| self.here.contains(&index.0));
        let newest = self.here.last().copied().filter(|newest| *newest >= min_index.0);
        let (index, offset) = match (having, newest) {
            (Some(index), _) => (index, offset),
            (None, Some(newest)) => (Index(newest), 0),
            (None, None) => {
                return out.send(Outbound::Peer(from, Message::Gone { number }));
            }
        };
        self.pin(from, index, number, out);
        let (task, file) = (0, Numbered::Checkpoint(index.0));
        self.serve(from, Serving { task, number, file, index, offset }, out);
    }

    /// Serves an image regardless of which local checkpoint lists it, because its name determines
    /// its content.
    pub(crate) fn on_ask_image(
        &mut self,
        from: NodeId,
        (number, of, file, offset): (u64, Index, Numbered, u64),
        out: &mut Out<Self>,
    ) {
        if !self.listed || (self.serving.len() >= ASKERS_MAX && !self.serving.contains_key(&from)) {
            return;
        }
        let Numbered::Image { index, .. } = file else { return };
        if self.here.contains(&of.0) {
            self.pin(from, of, number, out);
        }
        self.serve(from, Serving { task: 0, number, file, index: Index(index), offset }, out);
    }

    pub(crate) fn serve(&mut self, from: NodeId, serving: Serving, out: &mut Out<Self>) {
        let task = self.task();
        let Serving { file, offset, .. } = serving;
        self.serving.insert(from, Serving { task, ..serving });
        let bytes_max = self.config.part_bytes;
        out.send(Outbound::Files(Task::Read { task, file, offset, bytes_max }));
    }

    pub(crate) fn on_read(&mut self, id: u64, part: Option<(Bytes, Stamp)>, out: &mut Out<Self>) {
        let asker = self.serving.iter().find(|(_, serving)| serving.task == id);
        let Some((asker, serving)) = asker.map(|(asker, serving)| (*asker, *serving)) else {
            return;
        };
        self.serving.remove(&asker);
        let Serving { number, index, offset, .. } = serving;
        let answer = match part {
            Some((bytes, Stamp { bytes: total, sum })) => {
                let crc = crc32fast::hash(&bytes);
                Message::Part(Part { number, index, offset, total, sum, crc, bytes })
            }
            // Keep the file: the read error may be transient, and this may be the only copy.
            None => Message::Gone { number },
        };
        out.send(Outbound::Peer(asker, answer));
    }

    pub(crate) fn pin(
        &mut self,
        asker: NodeId,
        Index(index): Index,
        number: u64,
        out: &mut Out<Self>,
    ) {
        self.pins.insert(asker, Pin { index, number, fresh: true });
        if index > self.newest_pinned && self.pins_armed && self.newest_pinned > 0 {
            self.report_serving(out);
        }
        self.newest_pinned = self.newest_pinned.max(index);
        self.arm_pins(out);
    }

    pub(crate) fn on_done(&mut self, asker: NodeId, number: u64, out: &mut Out<Self>) {
        // A delayed Done must not release the pin of a later request.
        if self.pins.get(&asker).is_some_and(|pin| pin.number <= number) {
            self.pins.remove(&asker);
            self.sweep(out);
        }
    }

    pub(crate) fn arm_pins(&mut self, out: &mut Out<Self>) {
        if !self.pins_armed {
            self.pins_armed = true;
            self.report_serving(out);
            out.set_timer(Timer::Pins, self.config.pin, self.config.pin);
        }
    }

    pub(crate) fn on_pins(&mut self, out: &mut Out<Self>) {
        self.pins_armed = false;
        self.former = None;
        self.pins.retain(|_, pin| std::mem::replace(&mut pin.fresh, false));
        match self.pins.is_empty() {
            true => self.report_serving(out),
            false => self.arm_pins(out),
        }
        self.sweep(out);
    }

    fn report_serving(&self, out: &mut Out<Self>) {
        out.send(Outbound::Application(Event::Served(self.pins_armed)));
    }
}
