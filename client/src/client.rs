//! The commands of the store.

use std::{sync::Arc, time::Duration};

use crate::{
    Builder, Error, Result, Scan, Value,
    code::ErrorCode,
    nodes::{Kind, Nodes, Settings},
    protocol::unexpected,
    session::Sessions,
    spares::Spares,
};

/// A client of a cluster. Clones share its connections.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

struct Shared {
    nodes: Nodes,
    sessions: Sessions,
    spares: Spares,
}

/// A value and its version. The version only increases, even if the key is deleted and recreated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The stored value.
    pub value: Vec<u8>,
    /// The version, starting at 1.
    pub version: u64,
}

/// Options for storing a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetOptions {
    /// The time to live; `None` means no expiry.
    pub ttl: Option<Duration>,
    /// The condition for the write; `None` writes unconditionally.
    pub only: Option<Only>,
}

/// A condition for storing a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Only {
    /// If the key is absent.
    IfAbsent,
    /// If the key is present.
    IfPresent,
}

/// A key's remaining time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// There is no such key.
    Absent,
    /// The key does not expire.
    Forever,
    /// The key expires after this duration.
    Left(Duration),
}

/// Formats a duration as milliseconds, with a minimum of 1.
pub(crate) fn millis(time: Duration) -> String {
    time.as_millis().max(1).to_string()
}

const SET_IF_VALUE: &str = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end \
                            redis.call('SET', KEYS[1], ARGV[2], 'KEEPTTL') return 1";
const DELETE_IF_VERSION: &str = "if redis.call('VERSION', KEYS[1])[1] ~= tonumber(ARGV[1]) then return 0 end \
                                 return redis.call('DEL', KEYS[1])";

impl Client {
    /// Connects to one of these nodes: `"10.0.0.1:7001,10.0.0.2:7001"`.
    ///
    /// # Errors
    /// No node answers.
    pub async fn connect(nodes: &str) -> Result<Client> {
        Client::builder(nodes).connect().await
    }

    /// Returns a builder to set credentials, TLS or the deadline before connecting.
    pub fn builder(nodes: &str) -> Builder {
        Builder::new(nodes)
    }

    pub(crate) fn new(addresses: Vec<String>, settings: Settings) -> Client {
        let nodes = Nodes::new(addresses, settings);
        let (sessions, spares) = (Sessions::new(), Spares::default());
        Client(Arc::new(Shared { nodes, sessions, spares }))
    }

    pub(crate) fn nodes(&self) -> &Nodes {
        &self.0.nodes
    }

    pub(crate) fn spares(&self) -> &Spares {
        &self.0.spares
    }

    pub(crate) async fn read(&self, args: &[&[u8]]) -> Result<Value> {
        self.0.nodes.ask(args, Kind::Read).await
    }

    /// Executes a command at most once, even across retries.
    pub(crate) async fn write(&self, args: &[&[u8]]) -> Result<Value> {
        let name = self.0.sessions.name().await;
        let words = name.words();
        let words = words.iter().map(String::as_bytes);
        let args: Vec<&[u8]> = words.chain(args.iter().copied()).collect();
        self.0.nodes.ask(&args, Kind::Named).await
    }

    /// The value of a key.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.read(&[b"GET", key.as_ref()]).await?.bytes()
    }

    /// The value of a key, and its version.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get_versioned(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>> {
        let answer = self.read(&[b"VGET", key.as_ref()]).await?;
        if answer == Value::Null {
            return Ok(None);
        }
        match <[Value; 2]>::try_from(answer.array()?) {
            Ok([Value::Bytes(value), version]) => {
                Ok(Some(Versioned { value, version: version.count()? }))
            }
            _ => Err(unexpected()),
        }
    }

    /// The values of several keys.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn mget(&self, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Vec<u8>>>> {
        if keys.is_empty() {
            return Ok(vec![]);
        }
        let values = self.read(&with_keys("MGET", keys)).await?.array()?;
        values.into_iter().map(Value::bytes).collect()
    }

    /// Returns whether a key exists.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn exists(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        Ok(self.read(&[b"EXISTS", key.as_ref()]).await?.integer()? > 0)
    }

    /// Returns a key's remaining time to live.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Ttl> {
        Ok(match self.read(&[b"PTTL", key.as_ref()]).await?.integer()? {
            -2 => Ttl::Absent,
            left => {
                u64::try_from(left).map_or(Ttl::Forever, |ms| Ttl::Left(Duration::from_millis(ms)))
            }
        })
    }

    /// Iterates over the keys that match a pattern with `*`, `?` and `[..]`. Keys created or
    /// deleted during the scan may or may not appear. A key may appear twice.
    pub fn scan(&self, pattern: impl AsRef<[u8]>) -> Scan {
        Scan::new(self.clone(), pattern.as_ref())
    }

    /// Stores a value without expiry.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.write(&[b"SET", key.as_ref(), value.as_ref()]).await.map(drop)
    }

    /// Stores a value with an expiry or a condition. Returns whether it was stored.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        SetOptions { ttl, only }: SetOptions,
    ) -> Result<bool> {
        let ttl = ttl.map(millis);
        let mut args = vec![&b"SET"[..], key.as_ref(), value.as_ref()];
        if let Some(ttl) = &ttl {
            args.extend([&b"PX"[..], ttl.as_bytes()]);
        }
        args.extend(only.map(|only| match only {
            Only::IfAbsent => &b"NX"[..],
            Only::IfPresent => &b"XX"[..],
        }));
        Ok(self.write(&args).await? != Value::Null)
    }

    /// Stores several values.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn mset(&self, pairs: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) -> Result<()> {
        if pairs.is_empty() {
            return Ok(());
        }
        let mut args = vec![&b"MSET"[..]];
        args.extend(pairs.iter().flat_map(|(key, value)| [key.as_ref(), value.as_ref()]));
        self.write(&args).await.map(drop)
    }

    /// Appends to a value, creating it if absent. Returns the new length.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn append(&self, key: impl AsRef<[u8]>, tail: impl AsRef<[u8]>) -> Result<u64> {
        self.write(&[b"APPEND", key.as_ref(), tail.as_ref()]).await?.count()
    }

    /// Adds to an integer, treating an absent key as 0. Returns the sum.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64> {
        self.write(&[b"INCRBY", key.as_ref(), by.to_string().as_bytes()]).await?.integer()
    }

    /// Deletes a key. Returns whether it existed.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        Ok(self.write(&[b"DEL", key.as_ref()]).await?.integer()? > 0)
    }

    /// Sets a key to expire after `ttl`. Returns whether the key exists.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool> {
        let ttl = millis(ttl);
        Ok(self.write(&[b"PEXPIRE", key.as_ref(), ttl.as_bytes()]).await?.integer()? > 0)
    }

    /// Stores a value if the key holds `expected`. Returns whether it was stored.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set_if_value(
        &self,
        key: impl AsRef<[u8]>,
        expected: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool> {
        let args = [expected.as_ref(), value.as_ref()];
        Ok(self.eval(SET_IF_VALUE, &[key.as_ref()], &args).await?.integer()? > 0)
    }

    /// Stores a value if the key is at `version`, where 0 means absent. Returns the new version, or
    /// `None` on a mismatch.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn set_if_version(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        version: u64,
    ) -> Result<Option<u64>> {
        let version = version.to_string();
        let args: [&[u8]; 4] = [b"VPUT", key.as_ref(), value.as_ref(), version.as_bytes()];
        match self.write(&args).await {
            Err(Error::Wrong(error))
                if matches!(ErrorCode::of(&error), ErrorCode::Version | ErrorCode::NoKey) =>
            {
                Ok(None)
            }
            answer => answer?.count().map(Some),
        }
    }

    /// Deletes a key if it holds `expected`. Returns whether it was deleted.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete_if_value(
        &self,
        key: impl AsRef<[u8]>,
        expected: impl AsRef<[u8]>,
    ) -> Result<bool> {
        Ok(self.write(&[b"DELIFEQ", key.as_ref(), expected.as_ref()]).await?.integer()? > 0)
    }

    /// Deletes a key if it is at `version`. Returns whether it was deleted.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete_if_version(&self, key: impl AsRef<[u8]>, version: u64) -> Result<bool> {
        let version = version.to_string();
        let (keys, args) = ([key.as_ref()], [version.as_bytes()]);
        Ok(self.eval(DELETE_IF_VERSION, &keys, &args).await?.integer()? > 0)
    }

    /// Runs a Lua script at most once. `keys` must list every key that the script uses.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn eval(&self, script: &str, keys: &[&[u8]], args: &[&[u8]]) -> Result<Value> {
        let count = keys.len().to_string();
        let head: [&[u8]; 3] = [b"EVAL", script.as_bytes(), count.as_bytes()];
        self.write(&[&head[..], keys, args].concat()).await
    }

    /// Executes any command on keys at most once, even across retries.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn once(&self, args: &[impl AsRef<[u8]>]) -> Result<Value> {
        self.write(&args.iter().map(AsRef::as_ref).collect::<Vec<_>>()).await
    }

    /// Sends any command, without retrying once it may have taken effect. The connection is shared,
    /// so do not send commands that change its state (`SELECT`, `MULTI`, `WATCH`).
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn command(&self, args: &[impl AsRef<[u8]>]) -> Result<Value> {
        let args: Vec<&[u8]> = args.iter().map(AsRef::as_ref).collect();
        self.0.nodes.ask(&args, Kind::Single).await
    }
}

fn with_keys<'a>(command: &'a str, keys: &'a [impl AsRef<[u8]>]) -> Vec<&'a [u8]> {
    std::iter::once(command.as_bytes()).chain(keys.iter().map(AsRef::as_ref)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A compile-time check.
    #[test]
    fn client_and_its_futures_are_send() {
        fn send<T: Send>(_: &T) {}
        fn send_and_sync<T: Send + Sync + Clone + 'static>() {}
        send_and_sync::<Client>();
        async fn all(client: Client) -> Result<()> {
            client.get("a").await?;
            client.set_with("a", vec![1], SetOptions::default()).await?;
            client.eval("return 1", &[b"a"], &[]).await?;
            client.transaction(&["a"], |_, commands| commands.add(&["DEL", "a"])).await?;
            client.scan("*").next().await?;
            if let Some(lock) = client.try_lock("a", Duration::from_secs(1)).await? {
                lock.lost().await;
                lock.release().await?;
            }
            client.command(&["PING"]).await.map(drop)
        }
        let client = Client::new(
            vec!["127.0.0.1:1".into()],
            Settings { login: None, tls: None, deadline: Duration::ZERO },
        );
        send(&all(client));
    }
}
