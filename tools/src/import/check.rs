//! Says within seconds what would go wrong in the import of a server. It changes nothing on either side.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_client::Value;
use quorate_kvserver::{Database, KEY_BYTES_MAX, STRING_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_rdb::{Item, Unsupported};
use serde_json::json;

use super::{
    Args,
    batch::{Batch, Key, Mode},
    error::{Fatal, Stop},
    info::Info,
    login::Login,
    loss,
    notices::{Notices, Way},
    replies::{array, text},
    report::{Report, show},
    source::{Query, Source},
    target::Target,
    users,
};
use crate::{clock, output::thousands};

/// The memory of a key whose value is on disk.
const COLD_KEY_BYTES: u64 = 100;

/// How long `--check` looks at keys. An import looks for a fifth of that, since it sees all keys later.
const SAMPLING: Duration = Duration::from_secs(3);
/// The newest versions whose files and commands are known.
const NEWEST: [(&str, &str, [u32; 2]); 2] =
    [("valkey_version", "Valkey", [9, 1]), ("redis_version", "Redis", [8, 8])];
/// Commands that replicas and operators send, rather than programs.
const OF_OPERATORS: &str = "bgrewriteaof bgsave cluster debug failover lastsave module psync replconf replicaof \
    restore-asking save shutdown slaveof sync";
const TYPES: [&str; 8] = ["ReJSON-RL", "hash", "list", "none", "set", "stream", "string", "zset"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Ok,
    Warning,
    /// The import would fail.
    Problem,
}

struct Check<'a> {
    args: &'a Args,
    source: &'a mut Source,
    target: &'a mut Target,
    report: &'a mut Report,
    problems: Vec<String>,
}

/// Prints the findings, and fails if the import would.
pub(super) fn check(
    (args, login): (&Args, &Login),
    source: &mut Source,
    (target, report): (&mut Target, &mut Report),
) -> Result<(), Stop> {
    let mut check = Check { args, source, target, report, problems: vec![] };
    let (masters, store) = (check.source.describe("default")?, check.target.info()?);
    check.versions(&masters);
    let may_read = check.rights(login)?;
    check.memory(&masters, &store);
    check.commands()?;
    check.databases()?;
    if may_read {
        check.sizes()?;
    }
    if args.check {
        match check.target.check_usable(args.resumes) {
            Ok(_) => check.find("store", Verdict::Ok, "it can take the import".into()),
            Err(why) => check.find("store", Verdict::Problem, why.to_string()),
        }
    }
    if check.problems.is_empty() { Ok(()) } else { Err(Fatal::Check(check.problems).into()) }
}

impl Check<'_> {
    fn find(&mut self, topic: &str, verdict: Verdict, text: String) {
        let word = match verdict {
            Verdict::Ok => "ok",
            Verdict::Warning => "warning",
            Verdict::Problem => "problem",
        };
        if self.args.check || verdict == Verdict::Warning {
            let fields = json!({ "topic": topic, "verdict": word, "text": text });
            self.report.event("check", &format!("{word:<8} {topic}: {text}"), fields);
        }
        if verdict == Verdict::Problem {
            self.problems.push(text);
        }
    }

    fn find_unsupported(&mut self, what: String) {
        match self.args.skip {
            true => self.find("data", Verdict::Warning, format!("--skip leaves out {what}")),
            false => {
                let text = format!("Quorate cannot take {what}. Add --skip to leave it out");
                self.find("data", Verdict::Problem, text);
            }
        }
    }

    fn versions(&mut self, masters: &BTreeMap<String, Info>) {
        let of = |info: &Info| {
            let (field, name, newest) = NEWEST.into_iter().find(|it| !info.get(it.0).is_empty())?;
            let version = info.version(field);
            Some((format!("{name} {}", info.get(field)), version, newest))
        };
        for (name, version, newest) in masters.values().filter_map(of).collect::<BTreeSet<_>>() {
            let (verdict, why) = match version {
                _ if version < [6, 2] && !self.args.scan => (
                    Verdict::Problem,
                    " cannot pause its writes; add --scan, or import its RDB file",
                ),
                _ if version > newest => {
                    (Verdict::Warning, " is newer than Quorate knows, and may write another format")
                }
                _ => (Verdict::Ok, ""),
            };
            self.find("version", verdict, format!("{name}{why}"));
        }
    }

    /// Returns the names of the commands that some master refuses. Each comes with invalid arguments if it would have an
    /// effect, and then with a word of the expected error.
    fn refused(
        &mut self,
        probes: &[(&'static str, &str, &str)],
    ) -> Result<Vec<&'static str>, Stop> {
        let mut refused = vec![];
        for (name, arguments, expected) in probes {
            let line = format!("{name} {arguments}");
            let words: Vec<&[u8]> = line.split_whitespace().map(str::as_bytes).collect();
            for master in self.source.masters() {
                match self.source.ask(master, &words) {
                    Err(Stop::Fatal(Fatal::Reply { error, .. }))
                        if expected.is_empty()
                            || !error.starts_with("ERR")
                            || !error.contains(expected) =>
                    {
                        refused.push(*name);
                        break;
                    }
                    // In a Redis Cluster, another master may have the key.
                    _ => {}
                }
            }
        }
        self.source.ask(0, &[b"PING"]).map(|_| refused)
    }

    /// Returns whether keys can be read.
    fn rights(&mut self, login: &Login) -> Result<bool, Stop> {
        let (before, is_redis_7) = (self.problems.len(), self.source.is_redis_7());
        let time = if is_redis_7 { "PEXPIRETIME" } else { "PTTL" };
        let mut needed = vec![("SCAN", "0 COUNT 1", ""), ("SELECT", "0", "")];
        needed.extend(["DUMP", "EXISTS", "TYPE", time].map(|name| (name, "quorate:check", "")));
        let missing = self.refused(&needed)?;
        if !missing.is_empty() {
            let text = format!("the import needs {} on all keys", missing.join(", "));
            self.find("rights", Verdict::Problem, text);
        }
        if is_redis_7 && !self.refused(&[("FUNCTION DUMP", "", "")])?.is_empty() {
            let text = "without FUNCTION DUMP, function libraries may not arrive";
            self.find("rights", Verdict::Warning, text.into());
        }
        if self.args.users {
            match users::limited_to_databases(self.source) {
                Ok(names) => names.into_iter().for_each(|user| self.find_unsupported(user)),
                Err(why) => self.find("rights", Verdict::Problem, format!("--users: {why}")),
            }
        }
        match self.args.scan {
            true => self.rights_to_listen(login)?,
            false => self.rights_to_replicate()?,
        }
        if self.problems.len() == before {
            self.find("rights", Verdict::Ok, "the user has all that the import needs".into());
        }
        Ok(missing.is_empty())
    }

    fn rights_to_listen(&mut self, login: &Login) -> Result<(), Stop> {
        let way = Notices::start(login.connect(&self.source.addresses()[0])?)?.way;
        if self.args.check && way != Way::Tracking {
            self.find("rights", Verdict::Warning, way.explanation().into());
        }
        Ok(())
    }

    fn rights_to_replicate(&mut self) -> Result<(), Stop> {
        let probes = [
            ("PSYNC", "? x", "integer"),
            ("REPLCONF", "capa eof", ""),
            ("CONFIG GET", "min-replicas-to-write", ""),
            ("CONFIG SET", "min-replicas-to-write x", "CONFIG SET"),
            ("CLIENT PAUSE", "x WRITE", "timeout"),
            ("CLIENT LIST", "TYPE pubsub", ""),
        ];
        // Redis 6.2 would answer that PSYNC with a snapshot.
        let missing = self.refused(&probes[usize::from(!self.source.is_redis_7())..])?;
        if !missing.is_empty() {
            let text = format!(
                "Redis refuses {}, as hosted services do. Add --scan, which needs only ordinary commands",
                missing.join(", ")
            );
            self.find("rights", Verdict::Problem, text);
        }
        Ok(())
    }

    fn memory(&mut self, masters: &BTreeMap<String, Info>, store: &Info) {
        if let (false, Err(why)) = (self.args.scan, loss::check_room(masters)) {
            self.find("memory", Verdict::Problem, why.to_string());
        }
        let used = |info: &Info| info.number("used_memory_dataset").or(info.number("used_memory"));
        let Ok(mut need) = masters.values().map(used).sum::<Result<u64, _>>() else {
            let text =
                "Redis does not tell the size of its data, so make sure that Quorate has room";
            return self.find("memory", Verdict::Warning, text.into());
        };
        let mut what = "data";
        if store.number("cold_keys").is_ok()
            && let Ok(counts) = self.source.counts()
        {
            let keys: u64 = counts.values().map(|(keys, _)| keys).sum();
            (need, what) = (need.min(keys * COLD_KEY_BYTES), "keys without their values");
        }
        // INFO shows a new limit only after a moment.
        let limit =
            self.target.run(&Batch::of(Mode::Plain, &[b"CONFIG", b"GET", b"maxmemory"])).ok();
        let limit = limit.and_then(|replies| text(array(replies.first()?).get(1)?).parse().ok());
        let limits =
            [limit.or(store.number("maxmemory").ok()), store.number("total_system_memory").ok()];
        let Some(each) = limits.into_iter().flatten().filter(|bytes| *bytes > 0).min() else {
            return;
        };
        // Each key is on three nodes.
        let room = each.saturating_mul(self.target.node_count().max(3)) / 3;
        // The two count a key's memory differently.
        let (verdict, advice) = match need {
            _ if need / 2 > room => (Verdict::Problem, "; add nodes, or raise `maxmemory`"),
            _ if need > room / 2 => (Verdict::Warning, ", which may be too little"),
            _ => (Verdict::Ok, ""),
        };
        let [need, room] = [need, room].map(|bytes| thousands(bytes.div_ceil(1 << 20)));
        self.find(
            "memory",
            verdict,
            format!("Redis has {need} MiB of {what}, and Quorate has {room} MiB{advice}"),
        );
    }

    fn commands(&mut self) -> Result<(), Stop> {
        let list = self.target.run(&Batch::of(Mode::Plain, &[b"COMMAND", b"LIST"]))?;
        let known: BTreeSet<String> = list.iter().flat_map(array).map(text).collect();
        let mut calls = self.source.calls()?;
        if calls.is_empty() {
            let text =
                "Redis has no statistics, so compare your programs with the command reference";
            self.find("commands", Verdict::Warning, text.into());
            return Ok(());
        }
        calls.retain(|name, _| {
            let parent = name.split('|').next();
            !known.contains(name) && !OF_OPERATORS.split(' ').any(|other| Some(other) == parent)
        });
        let shown = |(name, calls): (&String, &u64)| {
            format!("{} ({} calls)", name.replace('|', " ").to_uppercase(), thousands(*calls))
        };
        match calls.iter().map(shown).collect::<Vec<_>>().join(", ") {
            none if none.is_empty() => {
                self.find("commands", Verdict::Ok, "Quorate has all that programs have sent".into())
            }
            all => self.find("commands", Verdict::Warning, format!("Quorate lacks {all}")),
        }
        Ok(())
    }

    fn databases(&mut self) -> Result<(), Stop> {
        for number in self.source.counts_by_number()?.into_keys() {
            if Database::numbered(number).is_none() {
                self.find_unsupported(Unsupported::Database(number).to_string());
            }
        }
        Ok(())
    }

    /// Looks at the types and sizes of as many keys as the time allows.
    fn sizes(&mut self) -> Result<(), Stop> {
        let (start, time) = (clock::now(), if self.args.check { SAMPLING } else { SAMPLING / 5 });
        let (mut scan, mut seen, mut largest) = (self.source.scan()?, 0, 0);
        let mut unsupported = BTreeMap::new();
        while start.elapsed() < time
            && let Some(keys) = scan.next_page(self.source)?
        {
            let keys: Vec<Key> = keys.into_iter().collect();
            let queries: Vec<_> =
                keys.iter().map(|key| (key.clone(), Query::Length("TYPE"))).collect();
            let (kinds, sizes) = (self.source.read(&queries)?, self.source.sizes(&keys)?);
            for ((key, kind), size) in keys.into_iter().zip(kinds).zip(sizes) {
                (seen, largest) = (seen + 1, largest.max(size.unwrap_or(0)));
                if let Some(why) = self.objection(&key, &text(&kind.reply), size)? {
                    unsupported.entry(why).or_insert((key.1, 0)).1 += 1;
                }
                if start.elapsed() > 2 * time {
                    break;
                }
            }
        }
        let (seen, all, largest) =
            (thousands(seen), thousands(scan.keys), thousands(largest as u64));
        if unsupported.is_empty() {
            let text =
                format!("{seen} of {all} keys were looked at; the largest has {largest} bytes");
            self.find("data", Verdict::Ok, text);
        }
        for (why, (key, count)) in unsupported {
            let all =
                if count > 1 { format!(" ({} such keys)", thousands(count)) } else { "".into() };
            self.find_unsupported(format!("key {}: {why}{all}", show(&key)));
        }
        Ok(())
    }

    fn objection(
        &mut self,
        key: &Key,
        kind: &str,
        size: Option<usize>,
    ) -> Result<Option<Unsupported>, Stop> {
        if !TYPES.contains(&kind) {
            return Ok(Some(Unsupported::Module(kind.into())));
        }
        let size = size.unwrap_or(0);
        // A value takes more memory than its length.
        let is_too_long = size > VALUE_BYTES_MAX && self.is_too_long(key, kind, size)?;
        Ok((is_too_long || key.1.len() > KEY_BYTES_MAX || size as u64 > 4 << 30)
            .then_some(Unsupported::Size))
    }

    /// Whether a string or an element exceeds the limit. DUMP blocks the server, so larger collections are not searched.
    fn is_too_long(&mut self, key: &Key, kind: &str, size: usize) -> Result<bool, Stop> {
        let query = match kind {
            "string" => Query::Length("STRLEN"),
            _ if size <= 4 * VALUE_BYTES_MAX => Query::Value,
            _ => return Ok(false),
        };
        let reading = self.source.read(&[(key.clone(), query)])?.remove(0);
        Ok(matches!(reading.reply, Value::Integer(length) if length as usize > STRING_BYTES_MAX)
            || matches!(reading.item(key)?, Some(Item::Unsupported(Unsupported::Size, _))))
    }
}
