//! Asks a replica for its data, for a backup.

use quorate_dashboard::Captured;
use quorate_kvserver::{Command, KvError, Machine, Reply};
use quorate_protocol::Name;
use quorate_rsm::{Answers, Message as ToRsm, Outcome, Placing, Request, Submit};
use quorate_runtime::{Mailbox, Sender};

type Rsm = Mailbox<ToRsm<Machine>>;

/// Captures a group's current state, or its part of the consistent snapshot with this id.
pub(crate) fn ask(rsm: &Rsm, snapshot_id: Option<u64>, reply: Sender<Captured>, me: Name) {
    let Some(id) = snapshot_id else { return read(rsm, Command::Capture, reply, me) };
    let replica = rsm.clone();
    submit(rsm, id, Command::Cut(id), me, move |outcome| match outcome {
        Outcome::Done(Reply::Count(1)) => read(&replica, Command::CaptureOf(id), reply.clone(), me),
        // Cross-group operations are not enabled yet, so a plain capture is consistent.
        Outcome::Done(Reply::Count(_) | Reply::Error(KvError::FeatureLevel { .. })) => {
            read(&replica, Command::Capture, reply.clone(), me);
        }
        outcome => reply.send(me, captured(outcome)),
    });
}

fn read(rsm: &Rsm, command: Command, reply: Sender<Captured>, me: Name) {
    // A read needs no session.
    submit(rsm, 0, command, me, move |outcome| reply.send(me, captured(outcome)));
}

fn submit(
    rsm: &Rsm,
    client_id: u64,
    command: Command,
    me: Name,
    then: impl Fn(Outcome<Reply>) + Send + Sync + 'static,
) {
    let reply = Sender::from_fn(move |_, answers: Answers<Reply>| {
        answers.into_iter().for_each(|(_, outcome)| then(outcome));
    });
    let request = Request { client_id, serial: 0, acked_below: 0, after: 0, command };
    let (requests, placing) = (vec![(0, request)], Placing::UntilApplied);
    rsm.send(me, ToRsm::Submit(Submit { requests, placing, expires_ms: 0, reply }));
}

fn captured(outcome: Outcome<Reply>) -> Captured {
    Captured::Refused(match outcome {
        Outcome::Done(Reply::Captured(capture)) => return Captured::Done(capture),
        Outcome::Done(Reply::Error(KvError::Unavailable)) => {
            "another group does not answer, or shards are moving; try again".into()
        }
        Outcome::Done(Reply::Count(0)) => {
            "this replica no longer has the cut; try again with a new one".into()
        }
        Outcome::Busy => "too many requests are in progress; try again".into(),
        Outcome::Stopped => "the node is stopping; try another node".into(),
        _ => "the request was not executed; try again".into(),
    })
}
