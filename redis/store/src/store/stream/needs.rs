//! An index of what all groups still need, so that a removal need not ask each group.
//!
//! ```text
//! mark     1 | last id that was given | group
//!          3 | pending id | group
//! ```
//! It exists only in memory, and only once a command has asked for it.

use std::sync::OnceLock;

use super::{GROUP, Id, Items, Key, PENDING, Stream, entry};

/// The marks. They follow from the stream's items, so they make no stream differ.
#[derive(Clone, Debug, Default)]
pub(super) struct Needs(pub(super) OnceLock<Box<Items>>);

impl PartialEq for Needs {
    fn eq(&self, _: &Needs) -> bool {
        true
    }
}

impl Eq for Needs {}

fn mark(tag: u8, id: Id, group: &[u8]) -> Vec<u8> {
    [&[tag][..], &id.0.to_be_bytes(), group].concat()
}

impl Stream {
    fn marks(&self) -> &Items {
        self.1.0.get_or_init(|| {
            let mut marks = Box::<Items>::default();
            for (name, group) in self.groups() {
                let pending = self.pending_from(&name, Id::MIN).map(|(id, _)| (PENDING, id));
                for mark in pending.chain([(GROUP, group.last)]).map(|it| mark(it.0, it.1, &name)) {
                    marks.put(Key::Whole(&mark), &[&mark]);
                }
            }
            marks
        })
    }

    /// Replaces a group's mark, if there is an index.
    pub(super) fn remark(&mut self, tag: u8, group: &[u8], ids: [Option<Id>; 2]) {
        let Some(marks) = self.1.0.get_mut() else { return };
        let [former, next] = ids.map(|id| Some(mark(tag, id?, group)));
        former.inspect(|mark| _ = marks.take(Key::Whole(mark)));
        next.inspect(|mark| _ = marks.put(Key::Whole(mark), &[mark]));
    }

    /// The last id that all groups have read.
    pub(crate) fn read_through(&self) -> Id {
        self.marks().get(0).and_then(entry).map_or(Id::MAX, |(id, _)| id)
    }

    /// The pending ids of all groups from `from` on, in order. Each comes with its group.
    pub(crate) fn all_pending(&self, from: Id) -> impl Iterator<Item = (Id, &[u8])> {
        self.marks().range(self.marks().search(&mark(PENDING, from, &[]))..).filter_map(entry)
    }

    /// Settles the pending ids from `from` on that pass `goes`, for as long as it answers.
    pub(crate) fn settle_all(&mut self, from: Id, goes: impl Fn(&Stream, Id) -> Option<bool>) {
        let asked = self.all_pending(from).map_while(|it| Some(goes(self, it.0)?.then_some(it)));
        for (id, group) in Vec::from_iter(asked.flatten().map(|(id, name)| (id, name.to_vec()))) {
            self.reindexing(&group, &[id], |stream| stream.settle(&group, id));
        }
    }
}
