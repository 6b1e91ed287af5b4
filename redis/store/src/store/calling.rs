//! Turns the commands of an attempt into [`RemoteCalls`].

use super::{
    Need, RemoteCalls, Store,
    remote::{Caller, KeyCalls, RemoteCall},
};
use crate::{Database, Key, RedisCall, Row, Value};

impl RemoteCall {
    pub(super) fn in_database(&self, database: Database) -> RedisCall {
        let RemoteCall { args, unix_us } = self.clone();
        RedisCall { args, database, unix_us, ..RedisCall::default() }
    }

    pub(super) fn is_write(&self) -> bool {
        Row::of(&self.args).command(&self.args).is_some_and(|command| !command.is_read())
    }
}

impl RemoteCalls {
    /// Returns the calls as commands.
    pub fn commands(&self) -> impl Iterator<Item = RedisCall> {
        self.by_key
            .values()
            .flat_map(|it| it.calls.iter().map(|call| call.in_database(it.database)))
    }

    /// Returns each key's calls through its last write.
    pub(super) fn writes(&self) -> RemoteCalls {
        let of = |(key, KeyCalls { database, calls, .. }): (&Key, &KeyCalls)| {
            let calls = calls[..=calls.iter().rposition(RemoteCall::is_write)?].to_vec();
            Some((key.clone(), KeyCalls { calls, ..KeyCalls::new(*database) }))
        };
        self.with(self.by_key.iter().filter_map(of).collect())
    }
}

impl Store {
    pub(super) fn caller(&self) -> Option<&Caller> {
        self.access.as_ref()?.caller.as_ref()
    }

    /// Whether an attempt is running that may make remote calls.
    pub(crate) fn may_call_remotely(&self) -> bool {
        self.caller().is_some()
    }

    /// Whether the running attempt has made a remote call on this key.
    pub(crate) fn has_called(&self, key: &[u8]) -> bool {
        self.caller().is_some_and(|caller| caller.has_called(key))
    }

    /// Records a command that accesses only `key`. Returns its reply, unless it must run on this store.
    pub(crate) fn call_at_key(
        &mut self,
        call: &RedisCall,
        key: &Key,
        needs_value: bool,
    ) -> Option<Value> {
        let (address, caller) = (self.address(call.database, key), self.caller()?);
        let stub = caller.stubs.get(&(address.database, key.clone()));
        let is_stub = stub.is_some_and(|stub| self.entry(address).is_some_and(|it| it.is(stub)));
        let is_remote = match caller.made.by_key.get(key) {
            Some(made) => made.database == address.database,
            None => is_stub && needs_value,
        };
        if !is_remote {
            self.record(key, if needs_value { Need::Small } else { Need::Version });
            return self.look_ahead(call, key);
        }
        let access = self.access.as_mut()?;
        access.note(key, Need::Small);
        let remote = RemoteCall { args: call.args.clone(), unix_us: call.unix_us };
        let reply = access.caller.as_mut()?.call(address.database, key, remote);
        if reply.is_none() && is_stub {
            // STORE-4. The guess is the reply for an absent key.
            self.remove(address);
        }
        reply
    }

    /// Returns the Unix time for a script or a new stream id, in milliseconds.
    pub(crate) fn clock_ms(&mut self) -> i64 {
        let now = self.unix.of_log(self.time_ms);
        match self.access.as_mut().and_then(|access| access.caller.as_mut()) {
            Some(caller) => {
                *caller.made.clock_ms.get_or_insert(caller.tried.clock_ms.unwrap_or(now))
            }
            None => now,
        }
    }

    /// Has the called keys copied instead, because remote calls cannot be rolled back.
    pub(super) fn withdraw_remote_calls(&mut self) {
        // After a guess, the next attempt may not need the rollback.
        let caller = self.caller().filter(|caller| !caller.has_guessed());
        let keys = caller.into_iter().flat_map(|caller| caller.made.by_key.keys().cloned());
        keys.collect::<Vec<Key>>().iter().for_each(|key| self.record(key, Need::Whole));
    }
}
