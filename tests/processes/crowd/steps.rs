//! Draws the steps of the clients.

use std::{collections::VecDeque, fmt};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::wire::CLIENTS;

pub(super) type Words = Vec<String>;

/// In a store of two groups, each has one of the tags. The letters are the types that the keys mostly have.
pub(super) const KEYS: [&str; 18] = [
    "{a}l1", "{a}l2", "{a}z1", "{a}z2", "{a}x1", "{a}x2", "{a}s1", "{a}s2", "{a}h1", //
    "{b}l1", "{b}l2", "{b}z1", "{b}z2", "{b}x1", "{b}x2", "{b}s1", "{b}s2", "{b}h1",
];

// In these lines, `$l`, `$z`, `$x`, `$s` and `$h` are keys by type, `$k` is any key, `$v` a new value, `$c` a channel, `$p` a pattern, and
// `a|b` a choice.
const WRITES: &[&str] = &[
    "RPUSH|LPUSH $l $v",
    "RPUSH|LPUSH $l $v",
    "RPUSH $l $v $v $v",
    "LPOP|RPOP $l",
    "LMOVE $l $l LEFT|RIGHT LEFT|RIGHT",
    "LTRIM $l 1 -1",
    "ZADD $z $v $v",
    "ZADD $z 0x1$v $v $v $v",
    "ZPOPMIN $z",
    "XADD $x $v-1 f v",
    "XADD $x $v-1 f v",
    "XGROUP CREATE $x g|h $|0 MKSTREAM",
    "XGROUP CREATE $x g|h $|0 MKSTREAM",
    "XGROUP DESTROY $x g|h",
    "XGROUP SETID $x g|h 0",
    "SET $s $v",
    "SET $s|$k $v EX 1000",
    "MSETEX 2 $s $v $s $v EX 1000",
    "BITFIELD $s SET|INCRBY u8 0 0|49",
    "INCR|GETDEL $s",
    "MSET $s $v $s $v",
    "HSET $h f|g $v",
    "HDEL $h f|g",
    "DEL $k $k",
    "EXPIRE $k 1000",
    "PERSIST $k",
    "RENAME $l $l",
    "COPY $z $z|$k REPLACE",
    "EVAL redis.call('rpush',KEYS[1],ARGV[1]);return\tredis.call('publish',ARGV[2],ARGV[1]) 1 $l $v $c",
];
const READS: &[&str] = &[
    "GET|STRLEN $s",
    "MGET $s $s",
    "LLEN|EXISTS|TYPE $l",
    "LRANGE $l 0 -1",
    "ZCARD $z",
    "HGET $h f",
    "EVAL_RO return\tredis.pcall('get',ARGV[1]) 1 $k $s",
    "EVAL return\t{redis.pcall('llen',KEYS[2]),redis.pcall('exists',ARGV[1])} 2 $k $l $k",
];
const WAITS: &[&str] = &[
    "BLPOP|BRPOP $l 0",
    "BLPOP|BRPOP $l $l 0",
    "BLMOVE $l $l|$k LEFT|RIGHT LEFT|RIGHT 0",
    "BRPOPLPUSH $l $l 0",
    "BLMPOP 0 2 $l $l LEFT|RIGHT COUNT 2",
    "BZPOPMIN|BZPOPMAX $z $z 0",
    "BZMPOP 0 1 $z MIN|MAX COUNT 2",
    "XREADGROUP GROUP g|h one|two COUNT 1|5 BLOCK 0 STREAMS $x >",
];
const SUBSCRIPTIONS: &[&str] = &[
    "SUBSCRIBE|SUBSCRIBE|UNSUBSCRIBE $c",
    "PSUBSCRIBE|PSUBSCRIBE|PUNSUBSCRIBE $p",
    "SSUBSCRIBE|SSUBSCRIBE|SUNSUBSCRIBE $c",
    "SUBSCRIBE __keyevent@0__:rpush|__keyevent@0__:new|__keyspace@0__:{a}l1",
];
const MESSAGES: &[&str] = &[
    "PUBLISH|PUBLISH|SPUBLISH $c $v",
    "PUBSUB NUMSUB|SHARDNUMSUB $c $c",
    "PUBSUB CHANNELS|SHARDCHANNELS $c",
    "PUBSUB NUMPAT",
    "EVAL return\t{redis.call('pubsub','numsub',ARGV[1]),redis.call('pubsub','numpat'),redis.call('spublish',ARGV[1],'m')} 0 $c",
];
const TRACKING: &[&str] = &[
    "CLIENT TRACKING ON",
    "CLIENT TRACKING ON NOLOOP",
    "CLIENT TRACKING ON OPTIN|OPTOUT",
    "CLIENT TRACKING ON BCAST",
    "CLIENT TRACKING ON BCAST PREFIX {a}l PREFIX {b}s NOLOOP",
];
const OTHERS: &[&str] = &[
    "CONFIG SET notify-keyspace-events KEA|KEAn|Elg|Kz$n|Et|Kxh|A",
    "CONFIG SET notify-keyspace-events KEAn",
    "CONFIG GET notify-keyspace-events",
    "SELECT 0|0|1",
    "CLIENT CACHING YES|NO",
    "EVAL return\t{redis.call('wait',1,0),type(os.clock())} 0",
    "BLPOP none 0.01",
    "FLUSHALL",
];

pub(super) enum Step {
    /// A client sends a pipeline.
    Send(usize, Vec<Words>),
    Reconnect(usize),
    Unblock(usize, &'static str),
    /// At this node.
    Pause(usize),
    Unpause(usize),
}

impl Step {
    pub(super) fn speaks_resp2(client: usize) -> bool {
        client >= CLIENTS - 2
    }

    fn words(&self) -> impl Iterator<Item = &String> {
        if let Step::Send(_, commands) = self { &commands[..] } else { &[] }.iter().flatten()
    }

    /// Whether Redis replies later, without a further step.
    pub(super) fn takes_time(&self) -> bool {
        self.words().any(|word| word == "0.01" || word == "FLUSHALL")
    }

    /// Whether the waiters that it wakes race with its later commands, or with each other. Redis has served this many of them.
    pub(super) fn races_with(&self, served: usize, waiting: usize) -> bool {
        let Step::Send(_, commands) = self else { return false };
        let is_pipeline = commands.len() > 1 && commands[0][0] != "MULTI";
        let adds_one = matches!(&commands[..], [only] if only.len() <= 5 && {
            ["RPUSH", "LPUSH", "ZADD", "XADD", "LMOVE"].contains(&&*only[0])
                && (only.len() == 3 || !only[0].ends_with("PUSH"))
        });
        served > 1 || served == 1 && (is_pipeline || waiting > 1 && !adds_one)
    }

    pub(super) fn spans_groups(&self) -> bool {
        let has = |start: &str| self.words().any(|word| word.starts_with(start));
        has("{a}") && has("{b}") || has("FLUSHALL")
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Send(client, commands) => write!(
                f,
                "{client}: {}",
                Vec::from_iter(commands.iter().map(|it| it.join(" "))).join("; ")
            ),
            Step::Reconnect(client) => write!(f, "reconnect {client}"),
            Step::Unblock(client, how) => write!(f, "unblock {client} {how}"),
            Step::Pause(node) => write!(f, "pause at {node}"),
            Step::Unpause(node) => write!(f, "unpause at {node}"),
        }
    }
}

#[derive(Clone, Copy, Default)]
struct Role {
    tracks: bool,
    is_without_own: bool,
}

pub(super) struct Steps {
    rng: StdRng,
    has_groups: bool,
    values: u64,
    roles: [Role; CLIENTS],
    /// The tags that this step's keys may have.
    tags: &'static [&'static str],
    planned: VecDeque<Step>,
}

impl Steps {
    pub(super) fn new(seed: u64, has_groups: bool) -> Steps {
        let (rng, roles) = (StdRng::seed_from_u64(seed), Default::default());
        Steps { rng, has_groups, values: 0, roles, tags: &[], planned: VecDeque::new() }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).unwrap()
    }

    fn word(&mut self, choices: &str) -> String {
        let word = self.pick(&Vec::from_iter(choices.split('|')));
        match word {
            "$l" | "$z" | "$x" | "$s" | "$h" | "$k" => {
                let tag = self.pick(self.tags);
                let fits =
                    |key: &&str| key.starts_with(tag) && (word == "$k" || key[3..4] == word[1..]);
                self.pick(&Vec::from_iter(KEYS.into_iter().filter(fits))).into()
            }
            "$c" => self.pick(&["news", "news.1", "other"]).into(),
            "$p" => self
                .pick(&["news*", "*", "?ther", "__keyspace@*__:{b}*", "__keyevent@0__:*"])
                .into(),
            word => {
                self.values += u64::from(word.contains("$v"));
                word.replace("$v", &self.values.to_string())
            }
        }
    }

    fn draw(&mut self, lines: &[&str]) -> Words {
        self.pick(lines).split(' ').map(|word| self.word(word)).collect()
    }

    /// Draws several commands. A caching client does not read and write in one step, which may cost it a further invalidation.
    fn several(&mut self, client: usize) -> Vec<Words> {
        let kinds: &[&[&str]] = match (self.roles[client].tracks, self.rng.random()) {
            (false, _) => &[WRITES, WRITES, READS, &MESSAGES[..1]],
            (true, true) => &[WRITES],
            (true, false) => &[READS],
        };
        let count = self.rng.random_range(2..4);
        (0..count)
            .map(|_| self.pick(kinds))
            .collect::<Vec<_>>()
            .into_iter()
            .map(|lines| self.draw(lines))
            .collect()
    }

    fn commands(&mut self, client: usize, may_wait: bool) -> Vec<Words> {
        let Role { tracks, is_without_own } = self.roles[client];
        let line = |line: &str| Words::from_iter(line.split(' ').map(String::from));
        self.tags = self.pick(&[&["{a}"][..], &["{a}"], &["{b}"]]);
        let kind = self.rng.random_range(0..100);
        // Waiters and pipelines keep to one group, and so does a client with NOLOOP.
        if (!self.has_groups || kind < 55 && !is_without_own) && self.rng.random_ratio(1, 4) {
            self.tags = &["{a}", "{b}"];
        }
        vec![match kind {
            0..33 => self.draw(WRITES),
            33..48 => self.draw(READS),
            48..55 => {
                return [vec![line("MULTI")], self.several(client), vec![line("EXEC")]].concat();
            }
            55..61 if !tracks => return self.several(client),
            // With BCAST and NOLOOP, Redis hides another client's push from the waiter that it serves.
            61..74 if may_wait && !is_without_own => self.draw(WAITS),
            74..81 => self.draw(SUBSCRIPTIONS),
            81 => {
                let (subscription, count) = (self.draw(SUBSCRIPTIONS), self.draw(&MESSAGES[..4]));
                let count = (!Step::speaks_resp2(client)).then_some(count);
                let commands = [Some(line("MULTI")), Some(subscription), count, Some(line("EXEC"))];
                return commands.into_iter().flatten().collect();
            }
            82..86 if !tracks && !Step::speaks_resp2(client) => {
                let words = self.draw(TRACKING);
                self.roles[client] =
                    Role { tracks: true, is_without_own: words.contains(&"NOLOOP".into()) };
                words
            }
            86..90 => self.draw(OTHERS),
            _ => self.draw(MESSAGES),
        }]
    }

    /// `busy` tells which clients are blocked.
    pub(super) fn next(&mut self, busy: &[bool]) -> Step {
        if let Some(step) = self.planned.pop_front() {
            return step;
        }
        let idle = Vec::from_iter((0..CLIENTS).filter(|client| !busy[*client]));
        let (anyone, client) = (self.rng.random_range(0..CLIENTS), self.pick(&idle));
        match self.rng.random_range(0..100) {
            0..3 => {
                self.roles[anyone] = Role::default();
                Step::Reconnect(anyone)
            }
            3..6 if busy[anyone] => Step::Unblock(anyone, self.pick(&["TIMEOUT", "ERROR"])),
            6 if anyone != client && !busy[anyone] => {
                self.tags = &["{a}"];
                // The reader sees nothing of the write until the pause ends.
                let (write, read) = (self.draw(&WRITES[..1]), self.draw(&["LLEN {a}l1"]));
                let unpause = Step::Unpause(self.rng.random_range(0..3));
                self.planned =
                    [Step::Send(client, vec![write]), Step::Send(anyone, vec![read]), unpause]
                        .into();
                Step::Pause(self.rng.random_range(0..3))
            }
            _ => Step::Send(client, self.commands(client, idle.len() > 3)),
        }
    }
}
