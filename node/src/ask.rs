//! Questions to actors from code that is none.

use std::sync::Mutex;

use quorate_runtime::Sender;
use tokio::sync::oneshot;

/// Where an actor sends its answer, and where that arrives: not at all if the actor crashes over the question.
pub(crate) fn answer<A: Send + 'static>() -> (Sender<A>, oneshot::Receiver<A>) {
    let (tell, told) = oneshot::channel();
    let tell = Mutex::new(Some(tell));
    let reply = Sender::from_fn(move |_, answer| {
        let tell = tell.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).take();
        if let Some(tell) = tell {
            // The receiver may be gone.
            let _ = tell.send(answer);
        }
    });
    (reply, told)
}

/// Asks an actor something and waits for the answer; `None` if it crashes over the question.
pub(crate) async fn ask<A: Send + 'static>(question: impl FnOnce(Sender<A>)) -> Option<A> {
    let (reply, told) = answer();
    question(reply);
    told.await.ok()
}
