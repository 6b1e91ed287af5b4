//! Transactions: `WATCH`, `MULTI` and `EXEC`, on a connection of their own.

use std::sync::Arc;

use crate::{
    Client, Error, Result, Value,
    connection::{Connection, PendingReply, RequestError},
    error::{Meaning, final_error},
    nodes::RetryState,
    protocol::encode,
};

/// The commands of a transaction.
#[derive(Debug, Default)]
pub struct Commands(Vec<Arc<[u8]>>);

impl Commands {
    /// Adds a command, as a name and its arguments.
    pub fn add(&mut self, args: &[impl AsRef<[u8]>]) {
        self.0.push(encoded(&args.iter().map(AsRef::as_ref).collect::<Vec<_>>()));
    }
}

fn encoded(args: &[&[u8]]) -> Arc<[u8]> {
    let mut command = vec![];
    encode(args, &mut command);
    command.into()
}

/// Why a transaction attempt failed.
enum Failure {
    /// The attempt had no effect, and may succeed on another node.
    NotNow(String),
    /// The transaction must not be retried.
    Final(Error),
}

impl Failure {
    /// Classifies an error reply that arrived before anything could take effect.
    fn of_error(error: String) -> Failure {
        match Meaning::of(&error) {
            Meaning::NotNow => Failure::NotNow(error),
            meaning => Failure::Final(final_error(meaning, error, false)),
        }
    }

    /// Classifies a connection error that occurred before anything could take effect.
    fn of_trouble(trouble: RequestError) -> Failure {
        match trouble {
            RequestError::Barred(why) => Failure::Final(Error::Wrong(why)),
            RequestError::NotSent(why) | RequestError::Lost(why) => Failure::NotNow(why),
        }
    }
}

impl Client {
    /// Runs an atomic read-modify-write transaction. `change` receives the values of `keys` and
    /// adds commands. It is called again if a key changes before the commit. Returns the replies to
    /// the commands.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// client
    ///     .transaction(&["stock"], |values, commands| {
    ///         if values[0] != Some(b"0".to_vec()) {
    ///             commands.add(&["DECR", "stock"]);
    ///             commands.add(&["INCR", "sold"]);
    ///         }
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`Error`]. Returns [`Error::Unknown`] if the connection is lost during the commit, since
    /// a transaction is not retried once it may have taken effect.
    pub async fn transaction(
        &self,
        keys: &[impl AsRef<[u8]>],
        mut change: impl FnMut(&[Option<Vec<u8>>], &mut Commands),
    ) -> Result<Vec<Value>> {
        let keys: Vec<&[u8]> = keys.iter().map(AsRef::as_ref).collect();
        let mut retry_state = self.nodes().retry_state();
        loop {
            match self.try_transaction(&retry_state, &keys, &mut change).await {
                Ok(Some(answers)) => return Ok(answers),
                Ok(None) if retry_state.left().is_zero() => {
                    return Err(Error::Refused("the watched keys changed on every attempt".into()));
                }
                Ok(None) => {}
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::NotNow(why)) => {
                    if !retry_state.go_on(&why).await {
                        return Err(Error::Refused(why));
                    }
                }
            }
        }
    }

    /// Makes one attempt. Returns `None` if a watched key changed.
    async fn try_transaction(
        &self,
        retry_state: &RetryState<'_>,
        keys: &[&[u8]],
        change: &mut impl FnMut(&[Option<Vec<u8>>], &mut Commands),
    ) -> Result<Option<Vec<Value>>, Failure> {
        let connection = match self.spares().take(retry_state.at) {
            Some(spare) => spare,
            None => {
                self.nodes().own_connection(retry_state.at).await.map_err(Failure::of_trouble)?
            }
        };
        let values = watch(&connection, retry_state, keys).await?;
        let mut commands = Commands::default();
        change(&values, &mut commands);
        let answers = match commands.0.is_empty() {
            true => unwatch(&connection, retry_state).await.map(|()| Some(vec![])),
            false => execute(&connection, retry_state, commands.0).await,
        };
        if answers.is_ok() {
            self.spares().put(retry_state.at, connection);
        }
        answers
    }
}

async fn send(connection: &Connection, command: Arc<[u8]>) -> Result<PendingReply, Failure> {
    connection.send(command).await.map_err(Failure::of_trouble)
}

/// Waits for a reply at a stage where nothing can have taken effect.
async fn harmless(awaited: PendingReply, retry_state: &RetryState<'_>) -> Result<Value, Failure> {
    match awaited.within(retry_state.patience(0)).await {
        Ok(Value::Error(error)) => Err(Failure::of_error(error)),
        Ok(value) => Ok(value),
        Err(trouble) => Err(Failure::of_trouble(trouble)),
    }
}

/// Watches keys and returns their values.
async fn watch(
    connection: &Connection,
    retry_state: &RetryState<'_>,
    keys: &[&[u8]],
) -> Result<Vec<Option<Vec<u8>>>, Failure> {
    if keys.is_empty() {
        return Ok(vec![]);
    }
    let with_keys = |name: &'static [u8]| encoded(&[&[name][..], keys].concat());
    let watched = send(connection, with_keys(b"WATCH")).await?;
    let values = send(connection, with_keys(b"MGET")).await?;
    harmless(watched, retry_state).await?;
    let values = harmless(values, retry_state).await?.array().map_err(Failure::Final)?;
    values.into_iter().map(|value| value.bytes().map_err(Failure::Final)).collect()
}

async fn unwatch(connection: &Connection, retry_state: &RetryState<'_>) -> Result<(), Failure> {
    harmless(send(connection, encoded(&[b"UNWATCH"])).await?, retry_state).await.map(drop)
}

async fn execute(
    connection: &Connection,
    retry_state: &RetryState<'_>,
    commands: Vec<Arc<[u8]>>,
) -> Result<Option<Vec<Value>>, Failure> {
    let mut queued = vec![send(connection, encoded(&[b"MULTI"])).await?];
    for command in commands {
        queued.push(send(connection, command).await?);
    }
    let executed = send(connection, encoded(&[b"EXEC"])).await?;
    let mut refused = None;
    for awaited in queued {
        match awaited.within(retry_state.left()).await {
            Ok(Value::Error(error)) => refused = refused.or(Some(error)),
            Ok(_) => {}
            Err(trouble) => return Err(after_exec(trouble)),
        }
    }
    match (executed.within(retry_state.left()).await, refused) {
        // The earlier rejection explains why EXEC failed.
        (Ok(Value::Error(_)), Some(refused)) => Err(Failure::of_error(refused)),
        (Ok(Value::Error(error)), None) => Err(Failure::of_error(error)),
        (Ok(Value::Null), _) => Ok(None),
        (Ok(answers), _) => answers.array().map(Some).map_err(Failure::Final),
        (Err(trouble), _) => Err(after_exec(trouble)),
    }
}

/// Classifies a connection error once the node may have received EXEC.
fn after_exec(trouble: RequestError) -> Failure {
    match trouble {
        RequestError::Lost(why) => Failure::Final(Error::Unknown(why)),
        trouble => Failure::of_trouble(trouble),
    }
}
