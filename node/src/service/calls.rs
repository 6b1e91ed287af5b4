//! Forwards commands from a service's handles to its replica.

use std::{cell::RefCell, collections::BTreeSet, rc::Rc, time::Duration};

use quorate_protocol::Name;
use quorate_rsm::{
    Answers, Message as ToRsm, Outcome, Placing, Request, Submit, machine::ReplicatedMachine,
};
use quorate_runtime::Mailbox;
use tokio::{
    sync::{mpsc::UnboundedReceiver, oneshot},
    time::timeout,
};

use super::Error;
use crate::ask::answer;

/// The maximum number of commands in flight. Further commands are refused. It is well below the
/// number of replies that replicas keep per client ([`quorate_rsm::REPLIES_MAX`]).
const UNDER_WAY_MAX: usize = 8192;

/// A request from a handle to its node.
pub(super) enum Order<M: ReplicatedMachine> {
    /// Execute a command.
    Call {
        /// The command.
        command: M::Command,
        /// Receives the outcome. It is dropped if the node stops first.
        reply: oneshot::Sender<Result<M::Reply, Error>>,
    },
    /// Stop the node. The sender is dropped once all resources are released.
    Stop(oneshot::Sender<()>),
}

/// Submits all calls to the replica under one client session.
pub(super) struct Calls<M: ReplicatedMachine> {
    pub(super) me: Name,
    pub(super) rsm: Mailbox<ToRsm<M>>,
    /// Chosen at random on each start of the node.
    pub(super) client_id: u64,
    pub(super) deadline: Duration,
}

impl<M: ReplicatedMachine> Calls<M> {
    /// Forwards calls until a stop is requested. Returns the requester's channel, or `None` if all
    /// handles were dropped.
    pub(super) async fn serve(
        self,
        orders: &mut UnboundedReceiver<Order<M>>,
    ) -> Option<oneshot::Sender<()>> {
        let open: Rc<RefCell<BTreeSet<u64>>> = Rc::default();
        let mut serial = 0;
        loop {
            let (command, reply) = match orders.recv().await? {
                Order::Call { command, reply } => (command, reply),
                Order::Stop(released) => return Some(released),
            };
            if open.borrow().len() >= UNDER_WAY_MAX {
                // The receiver may be gone.
                let _ = reply.send(too_many());
                continue;
            }
            serial += 1;
            open.borrow_mut().insert(serial);
            let acked_below = open.borrow().first().copied().unwrap_or(serial);
            let is_read = M::is_read(&command);
            let request =
                Request { client_id: self.client_id, serial, acked_below, after: 0, command };
            let (answers, answered) = answer();
            let (requests, placing) = (vec![(0, request)], Placing::UntilApplied);
            self.rsm.send(
                self.me,
                ToRsm::Submit(Submit { requests, placing, expires_ms: 0, reply: answers }),
            );
            let (open, deadline) = (open.clone(), self.deadline);
            actix_rt::spawn(async move {
                let answered = timeout(deadline, answered).await;
                open.borrow_mut().remove(&serial);
                let outcome = match answered {
                    Ok(Ok(answers)) => outcome(answers),
                    Ok(Err(_)) => Err(Error::Unknown("the state machine has panicked".into())),
                    Err(_) => Err(Error::Unknown(format!(
                        "no majority of the nodes has agreed within {deadline:?}"
                    ))),
                };
                // The receiver may be gone.
                let _ = reply.send(match outcome {
                    Err(Error::Unknown(why)) if is_read => Err(Error::Refused(why)),
                    outcome => outcome,
                });
            });
        }
    }
}

fn too_many<R>() -> Result<R, Error> {
    Err(Error::Refused("too many commands are in flight at this node; try again".into()))
}

/// Extracts the result of the single submitted command.
fn outcome<R>(answers: Answers<R>) -> Result<R, Error> {
    let refused = |why: &str| Err(Error::Refused(why.into()));
    let unknown = |why: &str| Err(Error::Unknown(why.into()));
    match answers.into_iter().next().map(|(_, outcome)| outcome) {
        Some(Outcome::Done(reply)) => Ok(reply),
        Some(Outcome::Busy) => too_many(),
        Some(Outcome::Full) => {
            refused("the disks of a majority of the nodes are full; free some space")
        }
        Some(Outcome::Early | Outcome::NotPlaced) => {
            refused("the command could not be applied yet; try again")
        }
        Some(Outcome::Forgotten | Outcome::Displaced) => unknown("its answer is lost"),
        Some(Outcome::Stopped) | None => unknown("the node stops"),
    }
}
