//! Records an operator's choice about families. The placement carries it to the other groups.

use std::sync::Arc;

use quorate_kvserver::{Command, Reply};
use quorate_protocol::{
    FeatureLevel, Name,
    families::{Choice, Families, Pattern, WISHES_MAX, Wishes},
};
use quorate_rsm::{Message as ToRsm, Outcome};

use crate::{
    ask::ask,
    replicas::{placement::submit, set::Replicas},
};

/// Why a choice about families may not be recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChoiceError {
    /// The node has no log to record it in.
    #[error("this node has no replica of any keys yet: ask another node")]
    NoReplica,
    /// A node of an older version is in the cluster.
    #[error(
        "families need feature level {}: upgrade all nodes, and see `quorate status`",
        FeatureLevel::ONE_STORE
    )]
    FeatureLevel,
    /// There are too many patterns.
    #[error(
        "the store remembers at most {WISHES_MAX} patterns: forget a prefix that covers many of them"
    )]
    TooMany,
    /// The choice may be recorded or not.
    #[error("the outcome is unknown")]
    Unknown,
}

impl Replicas {
    /// The latest families that this node has heard of.
    pub fn families(&self) -> Arc<Families> {
        self.routing().families.clone()
    }

    /// Records a choice that is made at `unix_ms` in the log of a local group.
    ///
    /// # Errors
    /// See [`ChoiceError`].
    pub async fn choose(
        &self,
        (choice, patterns): (Choice, &[Pattern]),
        unix_ms: u64,
        me: Name,
    ) -> Result<(), ChoiceError> {
        let (set, routing) = (self.set(), self.routing());
        let store = set.stores.iter().find(|(group, _)| routing.serves(**group));
        let rsm = &store.ok_or(ChoiceError::NoReplica)?.1.group.rsm;
        let commands = vec![(0, Command::Holdings)];
        let peeked = ask(|reply| rsm.send(me, ToRsm::Peek { commands, reply })).await;
        let Some([(_, Outcome::Done(Reply::Holdings(holdings)))]) = peeked.as_deref() else {
            return Err(ChoiceError::NoReplica);
        };
        let mut wishes = Wishes::clone(&holdings.families.wishes);
        wishes.choose(choice, patterns, unix_ms).then_some(()).ok_or(ChoiceError::TooMany)?;
        // Two choices of one millisecond must not count as one request.
        let client_id =
            unix_ms << 32 | u64::from(crc32fast::hash(&quorate_protocol::encode(&wishes)));
        let command = Command::Wish(Arc::new(wishes));
        match ask(|reply| submit(rsm, me, (client_id, 1), command, reply)).await.as_deref() {
            Some([(_, Outcome::Done(Reply::Count(_)))]) => Ok(()),
            Some([(_, Outcome::Done(_))]) => Err(ChoiceError::FeatureLevel),
            _ => Err(ChoiceError::Unknown),
        }
    }
}
