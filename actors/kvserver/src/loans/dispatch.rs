//! The two messages between a sequencer and a group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    locks::Slots,
    messages::Peer,
    places::{Place, Places},
    shares::{Serial, Share},
};

/// A group reports the size of a place only above this.
pub(super) const SMALL_BYTES: u64 = 1024;

/// To a group: run these shares, end the last reservation, and make the next one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Dispatch {
    /// It rises. The next dispatch to the same group follows this one's report.
    pub(super) number: u64,
    /// Commands on keys of the last reservation.
    pub(super) shares: Vec<Share>,
    pub(super) reservation: Option<Reservation>,
}

/// The keys of a batch in one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Reservation {
    pub(super) places: Arc<Places>,
    /// Those whose values may be in replies.
    pub(super) read: Arc<Places>,
    /// The epoch of the sequencer's families.
    pub(super) epoch: u64,
    /// Those of the commands whose sessions are in this group, in the batch's order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) serials: Vec<Serial>,
}

/// To a sequencer: the outcome of a dispatch. A second report follows if its reservation has had to wait.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) number: u64,
    /// The encoded replies of each share.
    pub(super) replies: Arc<Vec<Bytes>>,
    pub(super) status: Status,
    /// Whether the disks were full when the keys were locked. Requires feature level 14.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_disk_full: bool,
}

/// The state of a reservation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Status {
    /// There is none.
    #[default]
    Free,
    /// It holds nothing yet, since others have come first.
    Queued,
    /// It is still queued, and those who want these places make no progress.
    Stuck(Places),
    /// Its keys are locked.
    Held {
        /// Whether the group is at its memory limit.
        is_full: bool,
        /// The sizes of the large places that are read.
        sizes: BTreeMap<Place, u64>,
        /// The clients whose sessions do not take their serials.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        refused: BTreeSet<u64>,
    },
    /// It is refused. These hash slots come with the group to ask instead. Without any, the families differ.
    Elsewhere(Vec<(Slots, Peer)>),
}

impl Status {
    /// Whether a further report will follow.
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self, Status::Queued | Status::Stuck(_))
    }
}

impl Dispatch {
    pub(super) fn weight(&self) -> usize {
        let places = self.reservation.iter().flat_map(|it| [&it.places, &it.read]);
        let places = places.map(|places| size_of_val(places.all()));
        let serials = self.reservation.iter().map(|it| size_of_val(&it.serials[..]));
        self.shares.iter().map(|share| share.0.len()).chain(places).chain(serials).sum()
    }
}

impl Report {
    pub(super) fn weight(&self) -> usize {
        self.replies.iter().map(Bytes::len).sum()
    }
}
