//! One operation at its sequencer: the keys that it needs, and the replies that it still lacks.

use std::collections::BTreeMap;

use quorate_protocol::{FeatureLevel, GroupId, families::Families};
use quorate_rsm::Caller;
use serde::{Deserialize, Serialize};

use crate::{
    KvError, Op, Reply,
    loans::{
        dispatch::SMALL_BYTES,
        places::Place,
        shares::{Divided, Division, Serial, Share, Use, shares, undivided},
    },
};

/// An operation that has had no effect yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Waiting {
    pub(super) caller: Caller,
    pub(super) op: Op,
    pub(super) bytes: usize,
    /// Each with the group that its batch has asked.
    pub(super) uses: Vec<(Use, GroupId)>,
    /// Whether it has left a batch because a group was silent. That group is only slow if it is in a batch again.
    pub(super) is_patient: bool,
    /// Whether its clerk would rather send its members alone than let it wait.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_joint: bool,
    /// Those of its commands with a session. Requires feature level 13, and makes it joint.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) serials: Vec<Serial>,
}

/// A committed operation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Running {
    pub(super) caller: Caller,
    /// Only its anchor is left.
    pub(super) op: Op,
    pub(super) may_write: bool,
    /// One for each share. It is deferred until its group has reported.
    replies: Vec<Reply>,
    /// It is here if the sequencer has divided the operation itself.
    division: Option<Division>,
}

/// The number of an operation, and the position of one of its shares.
pub(super) type Origin = (u64, usize);

impl Waiting {
    pub(super) fn new(caller: Caller, op: Op, families: &Families, level: FeatureLevel) -> Waiting {
        let (mut uses, mut serials) = (vec![], vec![]);
        let is_joint = level.rules().refuses_waiting_joints()
            && Divided::of(&op).is_some_and(Divided::is_joint);
        let op = match Divided::of(&op).filter(|divided| divided.epoch == families.epoch()) {
            Some(divided) => {
                for (share, own) in divided.shares() {
                    serials.extend(share.serials());
                    uses.extend(own.map(|one| (one, GroupId(0))));
                }
                op
            }
            None => {
                let op = undivided(op, level);
                op.calls()
                    .for_each(|call| Use::of(call, families, |it| uses.push((it, GroupId(0)))));
                if let Op::Atomic { ops, .. } | Op::Bundle { ops, .. } = &op {
                    serials.extend(ops.iter().filter_map(|op| Serial::of(op, families)));
                }
                op
            }
        };
        // It must never borrow, since a loan knows no sessions of other groups.
        let is_joint = is_joint || !serials.is_empty();
        Waiting { caller, bytes: op.weight(), op, uses, is_patient: false, is_joint, serials }
    }

    pub(super) fn may_grow(&self) -> bool {
        Divided::of(&self.op).map_or_else(|| self.op.may_grow(), Divided::may_grow)
    }

    /// Bounds the size of its shares, and that of its replies as far as they are of small keys.
    pub(super) fn sizes(&self) -> [usize; 2] {
        [self.bytes, self.uses.iter().filter(|(it, _)| it.shows > 0).count() * SMALL_BYTES as usize]
    }

    /// Bounds the size of its replies, as far as they are of large keys. `sizes` has those from before the batch, and
    /// grows by what the operation writes to them.
    pub(super) fn reply_bytes(&self, sizes: &mut BTreeMap<Place, u64>) -> u64 {
        let shown = |(Use { place, shows, adds }, _): &(Use, GroupId)| {
            let size = sizes.get_mut(place)?;
            Some(std::mem::replace(size, *size + u64::from(*adds)) * u64::from(*shows))
        };
        self.uses.iter().filter_map(shown).sum()
    }

    /// The clerk's shares with their groups, unless the keys of one have parted since.
    fn own_shares(&self) -> Option<Vec<(GroupId, Share)>> {
        let mut rest = &self.uses[..];
        let with_group = |(share, uses): (Share, usize)| {
            let ((_, group), others) = rest.split_off(..uses)?.split_first()?;
            others.iter().all(|(_, other)| other == group).then_some((*group, share))
        };
        let shares = Divided::of(&self.op)?.shares().map(|(share, uses)| (share, uses.len()));
        shares.map(with_group).collect()
    }

    /// Returns its shares, with their groups.
    pub(super) fn divide(
        self,
        families: &Families,
        level: FeatureLevel,
    ) -> (Running, Vec<(GroupId, Share)>) {
        let (own, Waiting { caller, mut op, uses, .. }) = (self.own_shares(), self);
        if own.is_none() {
            op = undivided(op, level);
        }
        let (Op::Atomic { ops, .. } | Op::Bundle { ops, .. }) = &mut op else {
            unreachable!("only a transaction has an anchor")
        };
        let commands = std::mem::take(ops);
        let (shares, division) = own.map(|own| (own, None)).unwrap_or_else(|| {
            let mut groups = uses.iter().map(|(_, group)| *group);
            let (new, division) =
                shares(&commands, families, |_| groups.next().unwrap_or_default());
            (new.into_iter().map(|(group, _, share)| (group, share)).collect(), Some(division))
        });
        let (replies, may_write) =
            (vec![Reply::Deferred; shares.len()], uses.iter().any(|(it, _)| it.adds > 0));
        (Running { caller, op, may_write, replies, division }, shares)
    }
}

impl Running {
    /// Takes the replies of a share, which are missing only after a disaster. The last ones complete the operation.
    pub(super) fn take(&mut self, share: usize, replies: Option<bytes::Bytes>) -> Option<Reply> {
        self.replies[share] = Reply::Piece(replies);
        if self.replies.contains(&Reply::Deferred) {
            return None;
        }
        let all = Some(std::mem::take(&mut self.replies));
        let all = all.filter(|all| !all.contains(&Reply::Piece(None)));
        let joined = all.and_then(|all| match &self.division {
            Some(division) => division.join(all).ok(),
            None => Some(all),
        });
        Some(joined.map_or(Reply::Error(KvError::AnswerNotKept), Reply::Each))
    }
}
