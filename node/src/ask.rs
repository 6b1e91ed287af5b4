//! Requests to actors from non-actor code.

use std::sync::Mutex;

use quorate_runtime::Sender;
use tokio::sync::oneshot;

/// Creates a one-shot reply channel. No reply arrives if the actor crashes while handling the
/// request.
pub(crate) fn answer<A: Send + 'static>() -> (Sender<A>, oneshot::Receiver<A>) {
    let (tell, receiver) = oneshot::channel();
    let tell = Mutex::new(Some(tell));
    let reply = Sender::from_fn(move |_, answer| {
        let tell = tell.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).take();
        if let Some(tell) = tell {
            // The receiver may be gone.
            let _ = tell.send(answer);
        }
    });
    (reply, receiver)
}

/// Sends a request to an actor and waits for the reply. Returns `None` if the actor crashes while
/// handling it.
pub(crate) async fn ask<A: Send + 'static>(question: impl FnOnce(Sender<A>)) -> Option<A> {
    let (reply, receiver) = answer();
    question(reply);
    receiver.await.ok()
}
