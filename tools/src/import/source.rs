//! Ordinary connections to the source: one server, or all masters of a Redis Cluster.

mod statistics;

use std::{
    cell::{RefCell, RefMut},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use bytes::Bytes;
use quorate_client::{Value, encode};
use quorate_kvserver::{Database, HASH_SLOT_COUNT, HashSlot};
use quorate_rdb::{Item, decode_dump};

use super::{
    batch::Key,
    changes::Position,
    error::{Fatal, Interruption, Stop},
    info::{Info, address, info},
    login::Login,
    replies::{array, is_gone, scanned, text},
    servers::{Servers, Survey, not_a_master},
};
use crate::remote::{Client, encoded};

/// The number of keys that are read together.
pub(super) const PAGE: usize = 1000;

/// A scan of all masters and databases.
pub(super) struct Scan {
    /// The masters and databases that are left. The last one is being scanned.
    left: Vec<(usize, Database)>,
    cursor: Option<Bytes>,
    /// The number of keys at its start.
    pub(super) keys: u64,
}

impl Scan {
    pub(super) fn next_page(&mut self, source: &mut Source) -> Result<Option<BTreeSet<Key>>, Stop> {
        let Some((master, database)) = self.left.last().copied() else { return Ok(None) };
        let (cursor, count) = (self.cursor.take().unwrap_or("0".into()), PAGE.to_string());
        source.ask(master, &[b"SELECT", database.number().to_string().as_bytes()])?;
        let reply = source.ask(master, &[b"SCAN", &cursor, b"COUNT", count.as_bytes()])?;
        let (next, keys) = scanned(&reply, database)?;
        if next.is_none() {
            self.left.pop();
        }
        self.cursor = next;
        Ok(Some(keys.into_iter().collect()))
    }
}

/// How much to read about a key.
#[derive(Clone, Copy)]
pub(super) enum Query {
    Value,
    /// The value, and the replication offset at which it was read.
    ValueAtOffset,
    /// Only the reply to this command, such as LLEN.
    Length(&'static str),
    /// Only its approximate size in bytes.
    Size,
}

/// The reply to a [`Query`].
pub(super) struct Reading {
    pub(super) reply: Value,
    pub(super) deadline_ms: Option<i64>,
    /// The master, and its offset.
    pub(super) offset: Option<(usize, u64)>,
}

impl Reading {
    /// Decodes the value; `None` if the key is absent.
    pub(super) fn item(&self, (database, key): &Key) -> Result<Option<Item>, Stop> {
        let Value::Bytes(payload) = &self.reply else { return Ok(None) };
        decode_dump(database.number().into(), key.clone(), payload, self.deadline_ms)
            .map_err(|error| Fatal::Dump { key: key.clone(), error }.into())
    }
}

pub(super) struct Source {
    masters: Vec<Client>,
    /// The master of each hash slot. Empty for a single server.
    owners: Vec<usize>,
    /// Whether all masters run version 7.0 or newer.
    is_redis_7: bool,
    /// False once a master has refused MEMORY USAGE.
    tells_sizes: bool,
    /// The number of databases that SELECT accepts, once it was needed.
    databases: Option<u64>,
    servers: Rc<RefCell<Servers>>,
}

impl Source {
    /// Connects to the current masters. See [`Servers::locate`] for `has_begun`.
    pub(super) fn connect(
        login: &Login,
        servers: &Rc<RefCell<Servers>>,
        has_begun: bool,
    ) -> Result<Source, Stop> {
        let first = login.connect(&servers.borrow_mut().locate(login, has_begun)?)?;
        let mut source = Source {
            masters: vec![first],
            owners: vec![],
            is_redis_7: true,
            tells_sizes: true,
            databases: None,
            servers: servers.clone(),
        };
        if source.info(0, "cluster")?.get("cluster_enabled") == "1" {
            let (addresses, owners) = source.layout()?;
            source.masters =
                addresses.iter().map(|address| login.connect(address)).collect::<Result<_, _>>()?;
            source.owners = owners;
        }
        for master in source.masters() {
            let info = source.info(master, "default")?;
            source.is_redis_7 &= info.version("redis_version") >= [7, 0];
            if info.is_shutting_down() {
                let address = source.masters[master].address();
                return Err(Interruption::ShuttingDown(address.into()).into());
            }
        }
        source.check_masters().map(|()| source)
    }

    /// The sorted addresses of a cluster's masters, and the master of each slot.
    fn layout(&mut self) -> Result<(Vec<String>, Vec<usize>), Stop> {
        let mut slots = vec![None; HASH_SLOT_COUNT.into()];
        for range in array(&self.ask(0, &[b"CLUSTER", b"SLOTS"])?) {
            let [Value::Integer(first), Value::Integer(last), node, ..] = array(range) else {
                continue;
            };
            let [host, Value::Integer(port), ..] = array(node) else { continue };
            let address = match text(host) {
                host if host.is_empty() => format!(
                    "{}:{port}",
                    self.masters[0].address().rsplit_once(':').unwrap_or_default().0
                ),
                host => address(&host, &port.to_string()),
            };
            slots.get_mut(*first as usize..=*last as usize).unwrap_or_default().fill(Some(address));
        }
        let slots: Vec<String> =
            slots.into_iter().collect::<Option<_>>().ok_or(Interruption::SlotsUnowned)?;
        let mut addresses = slots.clone();
        addresses.sort();
        addresses.dedup();
        let owners =
            slots.iter().map(|owner| addresses.partition_point(|other| other < owner)).collect();
        Ok((addresses, owners))
    }

    /// Fails if a cluster has gained or lost a master, or is moving a slot.
    pub(super) fn check_masters(&mut self) -> Result<(), Stop> {
        if !self.is_cluster() {
            return Ok(());
        }
        for master in self.masters() {
            // Some keys of such a slot may be on a master that CLUSTER SLOTS does not list yet.
            if text(&self.ask(master, &[b"CLUSTER", b"NODES"])?).contains("->-") {
                return Err(Interruption::SlotMoves.into());
            }
        }
        match self.layout()?.0 == self.addresses() {
            true => Ok(()),
            false => Err(Interruption::MastersChanged.into()),
        }
    }

    /// Asks the replicas and Sentinels. Fails during a failover.
    pub(super) fn survey(&mut self, login: &Login) -> Result<Survey, Stop> {
        let masters = self.describe("default")?;
        self.servers().survey(login, &masters)
    }

    pub(super) fn servers(&self) -> RefMut<'_, Servers> {
        self.servers.borrow_mut()
    }

    /// The addresses of the replicas that are connected to a master.
    pub(super) fn replicas(&mut self) -> Result<BTreeSet<String>, Stop> {
        Ok(self.describe("replication")?.values().flat_map(Info::replicas).collect())
    }

    /// The id prefix of each Sentinel that is connected to the master.
    pub(super) fn sentinels(&mut self) -> Result<Vec<String>, Stop> {
        let clients = text(&self.ask(0, &[b"CLIENT", b"LIST", b"TYPE", b"pubsub"])?);
        let id = |field: &str| {
            Some(field.strip_prefix("name=sentinel-")?.strip_suffix("-pubsub")?.to_string())
        };
        Ok(clients.split_whitespace().filter_map(id).collect())
    }

    pub(super) fn is_cluster(&self) -> bool {
        !self.owners.is_empty()
    }

    pub(super) fn is_redis_7(&self) -> bool {
        self.is_redis_7
    }

    pub(super) fn masters(&self) -> std::ops::Range<usize> {
        0..self.masters.len()
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.masters.iter().map(|client| client.address().into()).collect()
    }

    pub(super) fn owner(&self, key: &[u8]) -> usize {
        self.owners.get(usize::from(HashSlot::of(key).number())).copied().unwrap_or(0)
    }

    /// Sends a command. An error reply is a failure.
    pub(super) fn ask(&mut self, master: usize, args: &[&[u8]]) -> Result<Value, Stop> {
        Ok(self.exchange(master, &encoded(args), 1)?.remove(0))
    }

    /// Sends each command to the master and database of its key. The replies are in the order of the commands.
    pub(super) fn ask_each(&mut self, commands: &[(Key, Vec<Bytes>)]) -> Result<Vec<Value>, Stop> {
        let replies = self.exchange_by_key(commands, |_, (_, args), requests| {
            encode(&args.iter().map(|arg| &arg[..]).collect::<Vec<_>>(), requests);
            1
        })?;
        Ok(replies.into_iter().flat_map(|(_, replies)| replies).collect())
    }

    /// An error is a failure, unless it says that a key is gone.
    fn exchange(
        &mut self,
        master: usize,
        requests: &[u8],
        count: usize,
    ) -> Result<Vec<Value>, Stop> {
        let replies = self.masters[master].ask_all(requests, count)?;
        let mut all = replies.iter().chain(replies.iter().flat_map(array));
        match all.find(|reply| matches!(reply, Value::Error(error) if !is_gone(error))) {
            Some(Value::Error(error)) => Err(Stop::of_reply(self.masters[master].address(), error)),
            _ => Ok(replies),
        }
    }

    fn info(&mut self, master: usize, section: &str) -> Result<Info, Stop> {
        info(&mut self.masters[master], section)
    }

    /// Reads an INFO section that includes replication, from each master. The addresses sort in the
    /// order of the masters. Fails if a master has become a replica.
    pub(super) fn describe(&mut self, section: &str) -> Result<BTreeMap<String, Info>, Stop> {
        let describe = |client: &mut Client| {
            let info = info(client, section)?;
            if !info.is_master() {
                return Err(not_a_master(client.address()));
            }
            self.servers.borrow_mut().on_master(client.address(), &info);
            Ok((client.address().to_string(), info))
        };
        self.masters.iter_mut().map(describe).collect()
    }

    /// The current end of each master's replication stream.
    pub(super) fn offsets(&mut self) -> Result<Vec<u64>, Stop> {
        self.describe("replication")?
            .values()
            .map(|info| info.number("master_repl_offset"))
            .collect()
    }

    /// Whether all masters still have the commands after these positions.
    pub(super) fn can_resume(&mut self, positions: &[Position]) -> Result<bool, Stop> {
        for (master, position) in self.masters().zip(positions) {
            let info = self.info(master, "replication")?;
            if info.get("master_replid") != position.id
                || info.number("repl_backlog_first_byte_offset")? > position.offset + 1
            {
                return Ok(false);
            }
        }
        Ok(positions.len() == self.masters.len())
    }

    pub(super) fn scan(&mut self) -> Result<Scan, Stop> {
        let mut counts = self.counts()?;
        // A count of zero may be stale, and every server has the first database.
        counts.entry(Database::default()).or_default();
        self.selectable_with_keys()?.into_iter().for_each(|it| _ = counts.entry(it).or_default());
        let places = self.masters().flat_map(|master| counts.keys().map(move |it| (master, *it)));
        let keys = counts.values().map(|(keys, _)| keys).sum();
        Ok(Scan { left: places.rev().collect(), cursor: None, keys })
    }

    /// The approximate size of each key, if the masters tell.
    pub(super) fn sizes(&mut self, keys: &[Key]) -> Result<Vec<Option<usize>>, Stop> {
        let queries: Vec<_> = keys.iter().map(|key| (key.clone(), Query::Size)).collect();
        let size =
            |it: Reading| Some(if let Value::Integer(size) = it.reply { size as usize } else { 0 });
        match self.tells_sizes.then(|| self.read(&queries)) {
            None | Some(Err(Stop::Fatal(Fatal::Reply { .. }))) => {
                self.tells_sizes = false;
                Ok(vec![None; keys.len()])
            }
            Some(readings) => Ok(readings?.into_iter().map(size).collect()),
        }
    }

    /// Reads keys from their masters. The results are in the order of the queries.
    pub(super) fn read(&mut self, queries: &[(Key, Query)]) -> Result<Vec<Reading>, Stop> {
        let replies = self.exchange_by_key(queries, Source::encode)?;
        let read =
            |((_, query), (master, replies)): (&(Key, Query), _)| reading(master, *query, replies);
        queries.iter().zip(replies).map(read).collect()
    }

    /// Returns the master and the replies for each question. `encode_one` returns the number of its commands.
    fn exchange_by_key<T>(
        &mut self,
        questions: &[(Key, T)],
        encode_one: impl Fn(&Source, &(Key, T), &mut Vec<u8>) -> usize,
    ) -> Result<Vec<(usize, Vec<Value>)>, Stop> {
        let mut groups: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (place, ((database, key), _)) in questions.iter().enumerate() {
            groups.entry((self.owner(key), *database)).or_default().push(place);
        }
        let mut answers = BTreeMap::new();
        for ((master, database), places) in groups {
            let mut requests = vec![];
            encode(&[b"SELECT", database.number().to_string().as_bytes()], &mut requests);
            let count = |place: &usize| encode_one(self, &questions[*place], &mut requests);
            let counts: Vec<usize> = places.iter().map(count).collect();
            let mut replies = self
                .exchange(master, &requests, 1 + counts.iter().sum::<usize>())?
                .into_iter()
                .skip(1);
            for (place, count) in places.into_iter().zip(counts) {
                answers.insert(place, (master, replies.by_ref().take(count).collect()));
            }
        }
        Ok(answers.into_values().collect())
    }

    /// Returns the number of commands.
    fn encode(&self, ((_, key), query): &(Key, Query), requests: &mut Vec<u8>) -> usize {
        if let Query::Size = query {
            encode(&[b"MEMORY", b"USAGE", key], requests);
            return 1;
        }
        let is_atomic = matches!(query, Query::ValueAtOffset);
        let name = if let Query::Length(name) = query { name } else { "DUMP" };
        let commands: [(bool, &[&[u8]]); 7] = [
            (is_atomic, &[b"MULTI"]),
            (true, &[name.as_bytes(), key]),
            (self.is_redis_7, &[b"PEXPIRETIME", key]),
            (!self.is_redis_7, &[b"PTTL", key]),
            (!self.is_redis_7, &[b"TIME"]),
            (is_atomic, &[b"INFO", b"replication"]),
            (is_atomic, &[b"EXEC"]),
        ];
        commands
            .iter()
            .filter(|(is_needed, _)| *is_needed)
            .inspect(|(_, args)| encode(args, requests))
            .count()
    }
}

fn reading(master: usize, query: Query, mut replies: Vec<Value>) -> Result<Reading, Stop> {
    let mut offset = None;
    if let Query::ValueAtOffset = query {
        let Some(Value::Array(results)) = replies.pop() else { return Err(Fatal::KeyReply.into()) };
        replies = results;
        offset = Some((
            master,
            Info::of(&replies.pop().ok_or(Fatal::KeyReply)?).number("master_repl_offset")?,
        ));
    }
    let deadline_ms = match &replies[..] {
        [_] | [_, Value::Integer(-1), ..] => None,
        // The key is absent. It may have expired between the two commands.
        [_, Value::Integer(-2), ..] => Some(1),
        [_, Value::Integer(time)] => Some(*time),
        [_, Value::Integer(left), now] => {
            match array(now).iter().map(|part| text(part).parse::<i64>()).collect::<Vec<_>>()[..] {
                [Ok(seconds), Ok(micros)] => {
                    Some(left.saturating_add(seconds * 1000 + micros / 1000))
                }
                _ => return Err(Fatal::KeyReply.into()),
            }
        }
        _ => return Err(Fatal::KeyReply.into()),
    };
    Ok(Reading { reply: replies.swap_remove(0), deadline_ms, offset })
}
