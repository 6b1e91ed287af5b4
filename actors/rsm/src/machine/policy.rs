//! How the rsm treats a machine's commands on their way to the log.

use quorate_protocol::FeatureLevel;

use super::{At, ReplicatedMachine};

/// The rules for the commands of a machine that is sharded, blocks reads, or changes its formats
/// during rolling upgrades. Every rule has a default, and `()` has only those.
pub trait Policy<M: ReplicatedMachine> {
    /// Whether the machine gets [`Input::WallTime`](super::Input::WallTime), and its log time counts a downtime.
    const FOLLOWS_WALL_CLOCK: bool = false;

    /// Whether a command depends on that clock. Its client must repeat it after [`Outcome::Early`](crate::Outcome::Early).
    fn may_expire(_command: &M::Command) -> bool {
        false
    }

    /// Approximate size of a command in the log. Large commands do not share a batch. Override this
    /// if estimating is faster than encoding.
    fn weight(command: &M::Command) -> usize {
        quorate_protocol::encode(command).len()
    }

    /// Returns the function that tells the bytes of this command's reply, if its client repeats a command that is
    /// [`Outcome::Early`](crate::Outcome::Early). Such commands are put off behind long replies. The bytes of a write's reply must be
    /// the same on every replica, and in every version.
    fn reply_weigher(_command: &M::Command) -> Option<fn(&M::Reply) -> usize> {
        None
    }

    /// Whether a local read hands data to another group. It is refused while the disk has to free space first.
    fn moves_data(_command: &M::Command) -> bool {
        false
    }

    /// Whether a command is accepted when the disks are full, as those must be that lead to free space.
    fn frees_room(_command: &M::Command) -> bool {
        false
    }

    /// Returns the minimum feature level at which a command may enter the log, and the reply to
    /// send below that level. Older versions of the machine must be able to apply every entry.
    fn needs(_command: &M::Command) -> Option<(FeatureLevel, M::Reply)> {
        None
    }

    /// Converts a command to the form that the log takes at the group's feature level.
    fn enter_log(_command: &mut M::Command, _level: FeatureLevel) {}

    /// Leaves out of a command what the machine has already, before it enters the log. It may get a command twice.
    fn abbreviate(_machine: &M, _command: &mut M::Command) {}

    /// Whether the machine still has what `abbreviate` has left out. Otherwise the clerk sends the command again.
    fn can_expand(_machine: &M, _command: &M::Command) -> bool {
        true
    }

    /// Whether the machine serves a command now. The rsm asks before it proposes a command, and
    /// again before it applies it.
    fn admit(_machine: &M, _command: &M::Command) -> Admission<M::Reply> {
        Admission::Accepted { scope: 0 }
    }

    /// Announces the commands that are executed next, so that the machine can load their data into
    /// the processor's cache together.
    fn prefetch<'a>(_machine: &M, _commands: impl ExactSizeIterator<Item = &'a M::Command>) {}

    /// Executes a read outside the log. `at` has the last applied entry, and this replica's
    /// estimate of the time.
    fn read(machine: &M, _at: At, command: &M::Command) -> Answer<M::Reply> {
        Answer::Ready(machine.query(command))
    }

    /// Executes a read that went through the log. The machine may first resolve what replicas could
    /// disagree on.
    fn read_in_log(machine: &mut M, _at: At, command: &M::Command) -> M::Reply {
        machine.query(command)
    }

    /// Whether a read in the log has to wait for a later entry. The rsm then applies it like a
    /// write.
    fn must_defer(_machine: &M, _read: &M::Command) -> bool {
        false
    }

    /// Whether this reply means that a later entry completes the command. The rsm holds the answer
    /// back. The machine then calls [`Scopes::complete`](crate::Scopes::complete), and adds the
    /// reply to [`Effects::completed`](super::Effects::completed).
    fn is_deferred(_reply: &M::Reply) -> bool {
        false
    }

    /// Returns the deferred commands that a batch will complete, if they have taken effect already. The rsm answers them
    /// as it proposes the batch or is asked to peek at it, so their replies must hold even if that is lost.
    fn foresee<'a>(
        _machine: &M,
        _commands: impl Iterator<Item = &'a M::Command>,
    ) -> Vec<(crate::Caller, M::Reply)> {
        vec![]
    }

    /// Leaves out of a batch the foreseen replies that its other requests acknowledge, before it enters the log.
    fn omit_acknowledged(_machine: &M, _batch: &mut [crate::Request<M::Command>]) {}
}

impl<M: ReplicatedMachine> Policy<M> for () {}

/// Whether a machine serves a command. A command that is not accepted has no effect and does not
/// consume its serial, because another machine may have to execute it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Admission<R> {
    /// The machine serves it.
    Accepted {
        /// The part of the state that the command accesses, or 0 if there is only one. The client's
        /// cached replies are stored with that part and move with it.
        scope: u16,
    },
    /// The machine refuses it with this reply.
    Refused(R),
    /// The machine refuses it, but possibly only because this replica lags. The rsm asks again
    /// after a read barrier.
    Provisional(R),
}

/// The result of a read outside the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Answer<R> {
    /// The reply.
    Ready(R),
    /// A blocking read has no data yet. The rsm repeats it when data may have arrived, and sends
    /// this reply on a timeout.
    Blocked(R),
    /// Replicas could disagree on the reply, so the read goes through the log.
    Undecided,
}
