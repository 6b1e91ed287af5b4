//! Queries an actor on behalf of all HTTP requests, one query at a time and with a timeout.

use std::{
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use derive_more::Display;
use quorate_protocol::Name;
use quorate_runtime::{Sender, lock};
use tokio::{sync::oneshot, time::timeout};

/// Why a query failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
pub(crate) enum NoAnswer {
    /// The actor did not reply within this timeout.
    #[display("has not answered within {_0:?}")]
    Timeout(Duration),
    /// The query was lost because the actor restarted or stopped.
    #[display("dropped the request because it restarted or stopped")]
    Lost,
}

/// The waiters of a pending query; `None` after the reply. Only the actor's reply sender keeps it
/// alive, so the waiters notice a lost query.
struct Question<A>(Mutex<Option<Vec<oneshot::Sender<A>>>>);

/// Shares one query among concurrent requests.
pub(crate) struct Asker<A> {
    me: Name,
    ask: Sender<Sender<A>>,
    /// The timeout for the actor's reply.
    limit: Duration,
    current: Mutex<Weak<Question<A>>>,
}

impl<A: Clone + Send + 'static> Asker<A> {
    pub(crate) fn new(me: Name, ask: Sender<Sender<A>>, limit: Duration) -> Self {
        Asker { me, ask, limit, current: Mutex::default() }
    }

    /// Queries the actor and returns its reply.
    pub(crate) async fn ask(&self) -> Result<A, NoAnswer> {
        match timeout(self.limit, self.question()).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => Err(NoAnswer::Lost),
            Err(_) => Err(NoAnswer::Timeout(self.limit)),
        }
    }

    /// Joins the query in flight, or starts a new one.
    fn question(&self) -> oneshot::Receiver<A> {
        let (answer, answered) = oneshot::channel();
        let mut current = lock(&self.current);
        if let Some(question) = current.upgrade()
            && let Some(waiting) = &mut *lock(&question.0)
        {
            waiting.retain(|waiter| !waiter.is_closed());
            waiting.push(answer);
            return answered;
        }
        let question = Arc::new(Question(Mutex::new(Some(vec![answer]))));
        *current = Arc::downgrade(&question);
        drop(current);
        let reply = Sender::from_fn(move |_, found: A| {
            for waiter in lock(&question.0).take().into_iter().flatten() {
                // The waiter may be gone.
                let _ = waiter.send(found.clone());
            }
        });
        self.ask.send(self.me, reply);
        answered
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::{NodeId, Role};
    use quorate_rsm::Status;

    use super::*;
    use crate::status::NodeStatus;

    const LIMIT: Duration = Duration::from_secs(1);

    type Questions = Arc<Mutex<Vec<Sender<NodeStatus>>>>;

    fn asker() -> (Arc<Asker<NodeStatus>>, Questions, Name) {
        let (asked, me) = (Questions::default(), Name::of_node(NodeId(1), Role::Outside));
        let kept = asked.clone();
        let ask = Sender::from_fn(move |_, reply| kept.lock().unwrap().push(reply));
        (Arc::new(Asker::new(me, ask, LIMIT)), asked, me)
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_share_one_query_to_the_actor() {
        let (asker, asked, me) = asker();
        for _ in 0..3 {
            assert_eq!(asker.ask().await, Err(NoAnswer::Timeout(LIMIT)));
        }
        assert_eq!(asked.lock().unwrap().len(), 1);

        let both = tokio::join!(asker.ask(), asker.ask(), async {
            let reply = asked.lock().unwrap()[0].clone();
            let whole = Status { applied: 7, ..Status::default() };
            reply.send(me, NodeStatus { whole, groups: vec![] });
            // A duplicate or late reply is ignored.
            reply.send(me, NodeStatus::default());
        });
        assert_eq!((both.0.unwrap().whole.applied, both.1.unwrap().whole.applied), (7, 7));
        assert_eq!(asked.lock().unwrap().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn lost_query_is_sent_again_by_the_next_request() {
        let (asker, asked, me) = asker();
        let lost = tokio::join!(asker.ask(), async { asked.lock().unwrap().clear() });
        assert_eq!(lost.0, Err(NoAnswer::Lost));
        let answered = tokio::join!(asker.ask(), async {
            let reply = asked.lock().unwrap().pop().unwrap();
            reply.send(me, NodeStatus::default());
        });
        assert!(answered.0.is_ok());
    }
}
