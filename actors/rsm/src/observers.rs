//! Tells other actors of the node that the applied state has changed.

use quorate_runtime::{Context, Sender};

use crate::{
    actor::RsmActor,
    core::Replica,
    machine::StateMachine,
    messages::{Changed, Stirred},
};

/// What the watcher and the listener of a replica have been told.
#[derive(Default)]
pub(crate) struct Observers {
    /// The machine's count of changes when the watcher was last told.
    change_count: u64,
    /// Gets each change.
    listener: Option<Sender<Changed>>,
}

impl<M: StateMachine> RsmActor<M> {
    pub(crate) fn tell_watcher(&mut self, ctx: &Context<Self>) {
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
            self.begin_to_note(ctx);
        } else if let Some(replica) = &mut self.replica {
            replica.machine_mut().note_changes(is_wanted);
        }
    }

    /// Has the machine note changes, and tells the listener that it has missed the earlier ones.
    pub(crate) fn begin_to_note(&mut self, ctx: &Context<Self>) {
        let (Some(replica), Some(listener)) = (&mut self.replica, &self.observers.listener) else {
            return;
        };
        replica.machine_mut().note_changes(true);
        listener.send(ctx.name(), Changed(None));
    }

    /// Reports what the last entries have changed.
    pub(crate) fn tell_observers(&mut self, ctx: &Context<Self>) {
        let Some(machine) = self.replica.as_mut().map(Replica::machine_mut) else { return };
        if let Some(listener) = &self.observers.listener
            && let Some(changes) = machine.take_changes()
        {
            listener.send(ctx.name(), Changed(Some(changes)));
        }
        if machine.stirred() != self.observers.change_count {
            self.tell_watcher(ctx);
        }
    }
}
