//! Restores a backup's users and settings. What the new cluster has set for itself stays.

use std::time::Duration;

use quorate_client::Value;
use quorate_gateway::cmd::token;
use quorate_kvserver::{
    EventClasses, EvictionPolicy,
    backup::Settings,
    users::{CLUSTER_COMMANDS, DEFAULT, Users},
};

use super::Sender;
use crate::{
    clock,
    exit::{Failure, warn},
    output::bytes as shown,
};

/// What a store shows until a client chooses its events. The same choice by a client means fewer of them.
const EVENTS_UNSET: &str = "AKE";
const POLL: Duration = Duration::from_millis(100);

impl Sender {
    /// Sends a command. A refusal is only a warning, since a user who may restore keys may lack the right to it.
    fn try_to(&mut self, what: &str, command: &[&[u8]]) -> Result<Option<Value>, Failure> {
        match self.ask(command)? {
            Value::Error(text) => warn(&format!("{what} cannot be restored: {text}")),
            reply => return Ok(Some(reply)),
        }
        Ok(None)
    }

    /// What the node's data counts against `maxmemory`; 0 if it does not tell.
    fn data_bytes(&mut self) -> Result<u64, Failure> {
        let (begun, mut first) = (clock::now(), None);
        loop {
            let Value::Bytes(info) = self.ask(&[b"INFO"])? else { return Ok(0) };
            let info = String::from_utf8_lossy(&info);
            let field =
                |name| info.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
            // The figures come from the replicas' last report. The next one may have been under way already.
            let is_fresh = |reports: u64| reports.abs_diff(*first.get_or_insert(reports)) >= 2;
            if field("quorate_replica_reports:").is_none_or(is_fresh) {
                let both = field("used_memory:").zip(field("mem_not_counted_for_evict:"));
                return Ok(both.map_or(0, |(all, uncounted)| all.saturating_sub(uncounted)));
            }
            if begun.elapsed() >= self.patience {
                return Err(self.stopped("the node's replicas do not report their memory"));
            }
            clock::pause(POLL);
        }
    }

    /// Gives the cluster at least as many databases as the backup has.
    pub(super) fn restore_databases(
        &mut self,
        Settings { users, .. }: &Settings,
    ) -> Result<(), Failure> {
        if let Some((name, saved, _)) =
            users.numbers().next().filter(|(_, saved, default)| saved > default)
        {
            // A cluster that has more refuses that.
            self.ask(&[b"CONFIG", b"SET", name.as_bytes(), saved.to_string().as_bytes()])?;
        }
        Ok(())
    }

    /// Defines the indexes and aliases. An index that the cluster has already keeps its own definition.
    pub(super) fn restore_indexes(&mut self, saved: &Users) -> Result<(), Failure> {
        for command in saved.index_commands() {
            let reply = self.ask(&Vec::from_iter(command.iter().map(|word| &word[..])))?;
            warn_of_index(&command, reply);
        }
        Ok(())
    }

    /// Restores the settings of the whole store, except for the number of databases.
    pub(super) fn restore_settings(
        &mut self,
        Settings { users, limit, .. }: &Settings,
    ) -> Result<(), Failure> {
        let (bytes, policy) = (limit.bytes.to_string(), limit.policy.name());
        let (events, timeout) =
            (users.event_classes().map(EventClasses::shown), users.idle_s_max().to_string());
        let all = [
            (EventClasses::SETTING, events.as_deref().unwrap_or(EVENTS_UNSET), EVENTS_UNSET),
            ("timeout", &timeout, "0"),
            ("maxmemory-policy", policy, EvictionPolicy::default().name()),
            ("maxmemory", &bytes, "0"),
            (CLUSTER_COMMANDS, if users.hides_cluster() { "no" } else { "yes" }, "yes"),
        ];
        let limits = users
            .numbers()
            .skip(1)
            .map(|(name, saved, default)| (name, saved.to_string(), default.to_string()));
        let limits = Vec::from_iter(limits);
        let limits = limits.iter().map(|(name, saved, default)| (*name, &**saved, &**default));
        for (name, saved, default) in
            all.into_iter().chain(limits).filter(|(name, saved, default)| {
                saved != default || *name == EventClasses::SETTING && events.is_some()
            })
        {
            let Some(Value::Array(pair)) =
                self.try_to(name, &[b"CONFIG", b"GET", name.as_bytes()])?
            else {
                continue;
            };
            match pair.last() {
                Some(Value::Bytes(own)) if own == saved.as_bytes() && saved != default => {}
                Some(Value::Bytes(own)) if own != default.as_bytes() => {
                    warn(&format!("this cluster keeps its own {name}; the backup has {saved}"));
                }
                _ if name == "maxmemory" && self.data_bytes()? > limit.bytes => warn(&format!(
                    "maxmemory is not restored, since a node now has more than its {saved} bytes: add nodes, or set a higher limit"
                )),
                _ => {
                    _ =
                        self.try_to(name, &[b"CONFIG", b"SET", name.as_bytes(), saved.as_bytes()])?
                }
            }
        }
        Ok(())
    }

    /// Restores the users that the cluster lacks, and returns their names. `default` counts as lacking until it is changed.
    pub(super) fn restore_users(&mut self, saved: &Users) -> Result<Vec<Vec<u8>>, Failure> {
        let unchanged = Users::default();
        let mut all = Vec::from_iter(saved.names().zip(saved.lines()));
        // A join token is for the lost cluster.
        all.retain(|(name, _)| {
            saved.get(name) != unchanged.get(name) && token::expiry(name).is_none()
        });
        // The rules of `default` may lock this connection out.
        all.sort_by_key(|(name, _)| *name == DEFAULT);
        if all.is_empty() {
            return Ok(vec![]);
        }
        let Some(Value::Array(lines)) = self.try_to("the users", &[b"ACL", b"LIST"])? else {
            return Ok(vec![]);
        };
        let text = |line| if let Value::Bytes(text) = line { Some(text.into()) } else { None };
        let own =
            Users::from_lines(lines.into_iter().filter_map(text)).map_err(Failure::refused)?;
        let mut restored = vec![];
        for (name, line) in all {
            let what = format!("user {}", shown(name));
            let rules = line.split(|byte| *byte == b' ').skip(2);
            let command =
                Vec::from_iter([&b"ACL"[..], b"SETUSER", name, b"reset"].into_iter().chain(rules));
            if own.get(name) == unchanged.get(name) {
                restored.extend(self.try_to(&what, &command)?.map(|_| name.to_vec()));
            } else if own.get(name) != saved.get(name) {
                warn(&format!("this cluster keeps its own {what}, who differs in the backup"));
            }
        }
        Ok(restored)
    }
}

/// Warns if the definition of an index or an alias has failed, unless the cluster has its own.
pub(super) fn warn_of_index(command: &[bytes::Bytes], reply: Value) {
    if let Value::Error(text) = reply
        && !text.ends_with("already exists")
    {
        warn(&format!("the index {} cannot be restored: {text}", command[1].escape_ascii()));
    }
}
