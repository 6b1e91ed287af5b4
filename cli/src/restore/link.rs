//! Sends commands to a store that is in use. A command is repeated only if that is known to be harmless.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::{ErrorCode, Value, encode};
use quorate_kvserver::Database;

use super::{LIMIT, PairResult, RETRY_DELAY, classify};
use crate::{
    clock,
    exit::{Failure, Kind},
    remote::{Client, RequestError},
};

/// Commands about one key that are repeated together.
pub(super) type Job = Vec<Vec<Bytes>>;

/// What to do about a job whose outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InDoubt {
    Repeat,
    /// Repeating it could undo what a client has written since.
    Stop,
}

pub(super) struct Link {
    node: String,
    client: Option<Client>,
    patience: Duration,
}

impl Link {
    /// Connects at once, so that a wrong address fails early.
    pub(super) fn open(node: String, patience: Duration) -> Result<Link, Failure> {
        let client = Client::connect(&node, LIMIT).map_err(Failure::unreachable)?;
        Ok(Link { node, client: Some(client), patience })
    }

    /// Returns each job's first error, or else its last reply.
    pub(super) fn run(
        &mut self,
        database: Database,
        jobs: &[Job],
        in_doubt: InDoubt,
    ) -> Result<Vec<Value>, Failure> {
        let (mut results, mut open) =
            (vec![Value::Null; jobs.len()], Vec::from_iter(0..jobs.len()));
        let mut moved = clock::now();
        while !open.is_empty() {
            let (before, mut why) = (open.len(), None);
            let commands = open.iter().flat_map(|job| &jobs[*job]);
            match self.select(database)?.map(|client| exchange(client, commands)) {
                Err(error) => why = Some(Failure::unreachable(error)),
                Ok(Err(error)) if in_doubt == InDoubt::Stop => return Err(unknown(error)),
                Ok(Err(error)) => (self.client, why) = (None, Some(Failure::unreachable(error))),
                Ok(Ok(replies)) => {
                    let mut replies = replies.into_iter();
                    for job in std::mem::take(&mut open) {
                        let own = replies.by_ref().take(jobs[job].len());
                        results[job] = own.fold(Value::Null, |first, next| match first {
                            Value::Error(_) => first,
                            _ => next,
                        });
                        if let PairResult::Again(text) = classify(&results[job]) {
                            if in_doubt == InDoubt::Stop
                                && ErrorCode::of(&text) == ErrorCode::Indeterminate
                            {
                                return Err(unknown(text));
                            }
                            why = Some(Failure::refused(text));
                            open.push(job);
                        }
                    }
                }
            }
            if open.len() < before {
                moved = clock::now();
            }
            match why {
                Some(why) if moved.elapsed() >= self.patience => return Err(why),
                Some(_) => clock::pause(RETRY_DELAY),
                None => {}
            }
        }
        Ok(results)
    }

    /// Returns a connection in this database. The inner error is transient.
    fn select(&mut self, database: Database) -> Result<Result<&mut Client, RequestError>, Failure> {
        let client = self.client.take().map_or_else(|| Client::connect(&self.node, LIMIT), Ok);
        let selected = client.and_then(|mut client| {
            // The order only costs time, so a refusal does no harm.
            client.ask(&[b"QUORATE.ORDER", b"OFF"])?;
            let reply = client.ask(&[b"SELECT", database.number().to_string().as_bytes()])?;
            Ok((client, reply))
        });
        match selected {
            Ok((_, Value::Error(text))) => Err(Failure::refused(text)),
            selected => Ok(selected.map(|(client, _)| self.client.insert(client))),
        }
    }
}

fn exchange<'a>(
    client: &mut Client,
    commands: impl Iterator<Item = &'a Vec<Bytes>>,
) -> Result<Vec<Value>, RequestError> {
    let (mut requests, mut count) = (vec![], 0);
    for command in commands {
        encode(&command.iter().map(|arg| &arg[..]).collect::<Vec<_>>(), &mut requests);
        count += 1;
    }
    client.ask_all(&requests, count)
}

fn unknown(why: impl std::fmt::Display) -> Failure {
    Failure::new(Kind::Unknown, why)
}
