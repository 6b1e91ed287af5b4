//! What an archiver asks of a replica.

use quorate_persistence::Writer;
use quorate_protocol::log::{Chosen, Index};
use quorate_runtime::{Context, Sender};

use super::RsmActor;
use crate::{checkpoint, core::RsmCore, machine::ReplicatedMachine};

/// A message from the archiver.
#[non_exhaustive]
pub enum Archiving {
    /// Sets or removes the receiver of all applied entries. A replica loses it on restart.
    Follow(Option<Sender<Vec<Chosen>>>),
    /// Propose a batch for its stamp.
    Stamp,
    /// Requests the whole state.
    AskBase(Sender<Base>),
}

/// A replica's whole state, on which its later entries can be replayed.
#[non_exhaustive]
pub struct Base {
    /// The last entry that the state includes.
    pub index: Index,
    /// No entry in it has a later stamp.
    pub stamp_ms: u64,
    /// Encodes the state as a checkpoint of one file.
    pub writer: Writer,
}

impl<M: ReplicatedMachine> RsmActor<M> {
    pub(super) fn on_archiving(&mut self, message: Archiving, ctx: &mut Context<Self>) {
        match (message, &mut self.backlog) {
            (Archiving::Follow(follower), _) => self.follower = follower,
            (message, Some(backlog)) => backlog.archiving.push(message),
            (Archiving::Stamp, None) => self.step(ctx, RsmCore::request_stamp),
            (Archiving::AskBase(reply), None) => {
                let (index, writer) = checkpoint::base(self.driver.core().replica());
                reply.send(ctx.name(), Base { index, stamp_ms: ctx.node().stamp_ms(), writer });
            }
        }
    }
}
