//! Records wishes for families in a local group. The placement carries them to the other groups.

use std::{sync::Arc, time::Duration};

use quorate_clerk::{Clerk, Message as ToClerk};
use quorate_kvserver::{Command, Reply};
use quorate_protocol::{
    Name,
    families::{Choice, Families, Pattern, WISHES_MAX, Wishes},
};
use quorate_rsm::{Message as ToRsm, Outcome};
use quorate_runtime::{Mailbox, Node};

use crate::{
    ask::ask,
    replicas::{placement::submit, set::Replicas},
};

/// How often an unsharded store records the families that it has found.
const RECORD_INTERVAL: Duration = Duration::from_secs(3);

/// Records what the clerk finds until the placement takes over. A store may restart, and then grow while its programs are idle.
pub(super) async fn record_usage(
    replicas: Replicas,
    clerk: Mailbox<ToClerk>,
    node: Node,
    me: Name,
) {
    while replicas.division().is_none() {
        let usage = ask(|reply| Clerk::ask_usage(&clerk, reply)).await.unwrap_or_default();
        if !usage.pairs.is_empty() {
            let note = |wishes: &mut Wishes| {
                usage.pairs.iter().for_each(|pair| wishes.note_usage(pair));
                true
            };
            // The next round tries again.
            let _ = replicas.change_wishes(note, node.wall_ms(), me).await;
        }
        tokio::time::sleep(RECORD_INTERVAL).await;
    }
}

/// Why a choice about families may not be recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChoiceError {
    /// The node has no log to record it in.
    #[error("this node has no replica of any keys yet: ask another node")]
    NoReplica,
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
        self.change_wishes(|wishes| wishes.choose(choice, patterns, unix_ms), unix_ms, me).await
    }

    /// `change` returns false if there would be too many wishes.
    async fn change_wishes(
        &self,
        change: impl FnOnce(&mut Wishes) -> bool,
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
        change(&mut wishes).then_some(()).ok_or(ChoiceError::TooMany)?;
        if wishes == *holdings.families.wishes {
            return Ok(());
        }
        // Two choices of one millisecond must not count as one request.
        let client_id =
            unix_ms << 32 | u64::from(crc32fast::hash(&quorate_protocol::encode(&wishes)));
        let command = Command::Wish(Arc::new(wishes));
        match ask(|reply| submit(rsm, me, (client_id, 1), command, reply)).await.as_deref() {
            Some([(_, Outcome::Done(Reply::Count(_)))]) => {
                tracing::info!("new wishes for families are recorded");
                Ok(())
            }
            _ => Err(ChoiceError::Unknown),
        }
    }
}
