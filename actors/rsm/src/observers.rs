//! Notifies other actors on the node when the applied state changes.

use quorate_runtime::{Context, Sender};

use crate::{
    actor::RsmActor,
    core::Replica,
    machine::StateMachine,
    messages::{Changed, Stirred},
};

/// Notification state for a replica's watcher and listener.
#[derive(Default)]
pub(crate) struct Observers {
    /// The machine's change count when the watcher was last notified.
    change_count: u64,
    /// Gets each change.
    listener: Option<Sender<Changed>>,
}

impl<M: StateMachine> RsmActor<M> {
    pub(crate) fn notify_watcher(&mut self, ctx: &Context<Self>) {
        let Some(machine) = self.replica.as_ref().map(Replica::machine) else { return };
        self.observers.change_count = machine.stirred();
        ctx.observe(machine);
        if let Some(watcher) = &self.wiring.watcher {
            watcher.send(ctx.name(), Stirred { leader: self.leader });
        }
    }

    /// Sets or removes the listener.
    pub(crate) fn listen(&mut self, listener: Option<Sender<Changed>>, ctx: &Context<Self>) {
        let is_wanted = listener.is_some();
        if std::mem::replace(&mut self.observers.listener, listener).is_none() && is_wanted {
            self.start_tracking_changes(ctx);
        } else if let Some(replica) = &mut self.replica {
            replica.machine_mut().note_changes(is_wanted);
        }
    }

    /// Enables change tracking, and notifies the listener that it has missed earlier changes.
    pub(crate) fn start_tracking_changes(&mut self, ctx: &Context<Self>) {
        let (Some(replica), Some(listener)) = (&mut self.replica, &self.observers.listener) else {
            return;
        };
        replica.machine_mut().note_changes(true);
        listener.send(ctx.name(), Changed(None));
    }

    /// Reports what the last entries have changed.
    pub(crate) fn notify_observers(&mut self, ctx: &Context<Self>) {
        let Some(machine) = self.replica.as_mut().map(Replica::machine_mut) else { return };
        if let Some(listener) = &self.observers.listener
            && let Some(changes) = machine.take_changes()
        {
            listener.send(ctx.name(), Changed(Some(changes)));
        }
        if machine.stirred() != self.observers.change_count {
            self.notify_watcher(ctx);
        }
    }
}
