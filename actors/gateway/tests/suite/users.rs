//! Compares users, passwords and ACL rules with Redis.

use std::collections::BTreeMap;

use quorate_clerk::Outcome;
use quorate_kvserver::{Reply, Value, commands};
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::{
    common::{
        Server, connection, node, output,
        redis::{Ours, Redis, is_old},
        request,
    },
    differential::words::parts,
    redis::{NEWER, shown},
    types::{answers, asking},
};

/// Requests sent to both sides, in order. Redis 7.0 lists per-command rules in any order, so no
/// listed user has two.
const ASKED: &str = "
acl
acl foo
acl whoami
acl whoami x
acl list
acl users
acl getuser default
acl getuser nobody
acl cat
acl cat nope
acl cat a b
acl genpass 0
acl genpass 5000
acl genpass x
acl setuser bob
acl getuser bob
acl setuser bob on >secret ~app:* +@read +set
acl getuser bob
acl list
acl setuser bob nocommands +config -config|get +config
acl getuser bob
acl setuser bob allkeys
acl setuser bob ~x
acl setuser bob allchannels
acl setuser bob &x
acl setuser bob resetkeys ~a %R~b %W~c %RW~d %~e
acl getuser bob
acl setuser bob resetkeys ~a %R~b %W~c %RW~d
acl getuser bob
acl setuser bob resetchannels &news.* &b
acl getuser bob
acl setuser bob +nosuch
acl setuser bob +@nosuch
acl setuser bob frob
acl setuser bob #abc
acl setuser bob !abc
acl setuser bob +set|foo
acl setuser bob +config|nosuch
acl setuser bob -select|0
acl setuser bob nocommands (+get ~x) (+set ~y &z)
acl getuser bob
acl setuser bob (+get
acl setuser bob (bad)
acl setuser bob clearselectors nopass
acl getuser bob
acl setuser bob resetpass
acl setuser bob reset
acl getuser bob
acl deluser
acl deluser default
acl deluser bob nobody
acl dryrun nobody get x
acl setuser al on >p ~a* %R~r* %W~w* -@all +get +set +incr +mget +del +eval +copy +multi +exec +append +rename
acl dryrun al get a
acl dryrun al get b
acl dryrun al ping
acl dryrun al nosuch a b
acl dryrun al get
acl load
acl save
auth al wrong
auth wrong
auth a b c
auth al p
get b
get a
set a b
set w1 x
set w1 x get
get w1
set r1 x
get r1
incr w1
incr a1
append w1 x
mget a b
del w1
copy r1 w1
copy r1 r2
rename a w1
rename w1 a
acl whoami
ping
info
client id
hello 3
hello 2
select 1
eval return(redis.call('get','a')) 0
eval return(redis.call('get','z')) 0
eval return(redis.call('ping')) 0
eval return(redis.call('set',KEYS[1],'1')) 1 a7
eval return(redis.call('set',KEYS[1],'1')) 1 z7
eval return(redis.call('flushall')) 0
multi
get a
get b
exec
multi
set a 1
get a
exec
multi
auth al wrong
exec
multi
auth al p
get a
exec
multi
hello 2 auth al wrong
get a
exec
eval return(redis.acl_check_cmd('get','a1')) 0
eval return(redis.acl_check_cmd('GET','z')) 0
eval return(redis.acl_check_cmd('set','r1','x')) 0
eval return(redis.acl_check_cmd('set','w1','x')) 0
eval return(redis.acl_check_cmd('set','w1','get')) 0
eval return(redis.acl_check_cmd('mget','a','z')) 0
eval return(redis.acl_check_cmd('ping')) 0
eval return(redis.acl_check_cmd('auth','x')) 0
eval return(redis.acl_check_cmd('subscribe','x')) 0
eval return(redis.acl_check_cmd('multi')) 0
eval return(redis.acl_check_cmd('config','get','x')) 0
eval return(redis.acl_check_cmd('exists','z')) 0
auth default x
acl whoami
hello 2 auth al nope
hello 2 auth al p setname me
get b
reset
acl whoami
acl setuser default >pw
ping
eval return(redis.acl_check_cmd('get','z')) 0
eval return(redis.acl_check_cmd('subscribe','z')) 0
auth pw
auth bad
config set requirepass foo
auth foo
auth pw
acl getuser default
config set requirepass
acl users
reset
ping
get a
hello 3
hello 2
auth foo
acl setuser default nopass
reset
get none
";

#[test]
fn acl_and_auth_replies_match_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let mut ours = Ours::new();
    let mut differences = vec![];
    for line in ASKED.trim().lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let (answer, theirs) = (ours.send(&request(&words)), redis.send(&request(&words), 1));
        // Connection details and versions differ.
        let varies = ["info", "client", "hello"].contains(&words[0]) && !answer.starts_with(b"-");
        if answer != theirs && !(varies && answer[0] == theirs[0]) {
            let (answer, theirs) = (answer.escape_ascii(), theirs.escape_ascii());
            differences.push(format!("{line}\nours:   {answer}\ntheirs: {theirs}\n"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// An unauthenticated client may send only the small requests that a login needs.
#[test]
fn unauthenticated_requests_have_the_size_limits_of_redis() {
    let (most, longest) = (["mget"; 10], "k".repeat(16 * 1024));
    for asked in [
        request(&most),
        request(&["get", &longest]),
        b"*11\r\n".to_vec(),
        b"*2\r\n$3\r\nget\r\n$16385\r\n".to_vec(),
    ] {
        // Either side ends the connection after such an error.
        let Some(mut redis) = Redis::start() else { return };
        let mut ours = Ours::new();
        for line in ["config set requirepass foo", "reset"] {
            let words: Vec<&str> = line.split(' ').collect();
            assert_eq!(ours.send(&request(&words)), redis.send(&request(&words), 1), "{line}");
        }
        let answers = [ours.send(&asked), redis.send(&asked, 1)];
        let [ours, theirs] = answers.map(|answer| answer.escape_ascii().to_string());
        assert_eq!(ours, theirs);
    }
}

/// Checks random requests against random rules.
#[test]
fn random_acl_rules_allow_the_same_requests_as_redis() {
    const RULES: &[&str] = &[
        "+@all",
        "-@all",
        "+@read",
        "-@write",
        "+@string",
        "-@dangerous",
        "+@keyspace",
        "-@fast",
        "+get",
        "-get",
        "+set",
        "-set",
        "+config|get",
        "-config",
        "+config",
        "-config|set",
        "+@admin",
        "+select|3",
        "+@slow",
        "-ping",
        "~a*",
        "%R~b*",
        "%W~c*",
        "~*",
        "resetkeys",
        "%RW~d?",
        "+@bitmap",
        "-@connection",
        "+@transaction",
        "+@scripting",
    ];
    const REQUESTS: &[&str] = &[
        "get a1",
        "set a1 x",
        "set c1 x",
        "set c1 x get",
        "set c1 get",
        "get b1",
        "mget a1 b1",
        "mset a1 1 c1 2",
        "del d1",
        "del dxx",
        "append c1 x",
        "incr c1",
        "incr a1",
        "rename a1 c1",
        "rename c1 a1",
        "copy b1 c1",
        "getset c1 x",
        "config get x",
        "config set x y",
        "select 3",
        "select 4",
        "ping",
        "keys *",
        "dbsize",
        "flushall",
        "bitcount b1",
        "setbit c1 1 1",
        "bitop and c1 b1 a1",
        "expire c1 5",
        "ttl b1",
        "ttl c1",
        "multi",
        "eval x 1 a1",
        "eval x 1 b1",
        "eval_ro x 1 b1",
        "client id",
        "command count",
        "wait 0 0",
        "object freq b1",
        "type b1",
        "strlen b1",
        "getex c1",
        "scan 0",
    ];
    let Some(mut redis) = Redis::start() else { return };
    let (mut ours, mut differences, mut allowed) = (Ours::new(), vec![], 0);
    for seed in 0..300 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let count = rng.random_range(1..7);
        let rules: Vec<&str> = RULES.sample(&mut rng, count).copied().collect();
        let mut both = |words: &[&str]| {
            let asked = request(words);
            let (answer, theirs) = (ours.send(&asked), redis.send(&asked, 1));
            if answer != theirs {
                let (answer, theirs) = (answer.escape_ascii(), theirs.escape_ascii());
                let rules = rules.join(" ");
                differences
                    .push(format!("{rules}: {words:?}\nours:   {answer}\ntheirs: {theirs}\n"));
            }
            answer
        };
        both(&[&["acl", "setuser", "x", "reset"], &rules[..]].concat());
        for asked in REQUESTS.sample(&mut rng, 12) {
            let words: Vec<&str> = asked.split(' ').collect();
            let answer = both(&[&["acl", "dryrun", "x"], &words[..]].concat());
            allowed += usize::from(answer == b"+OK\r\n");
        }
    }
    assert!(differences.is_empty(), "{}", differences[..differences.len().min(25)].join("\n"));
    assert!((200..3000).contains(&allowed), "{allowed} of 3600 requests were let through");
}

/// Extracts a command's key specifications from COMMAND INFO.
fn key_specs(command: &Value) -> Vec<String> {
    let Value::Array(parts) = command else { panic!("{command:?}") };
    let (Value::Set(specs) | Value::Array(specs)) = &parts[8] else { panic!("{parts:?}") };
    let told = specs.iter().map(|spec| {
        let Value::Map(spec) = spec else { panic!("{spec:?}") };
        let told = spec.iter().filter(|(name, _)| *name != Value::bulk("notes"));
        format!("{:?}", told.collect::<Vec<_>>())
    });
    // The keys that SORT's patterns refer to are unknown.
    told.filter(|spec| !(spec.contains("unknown") && spec.contains("RO"))).collect()
}

#[test]
fn command_key_specs_match_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let (mut ours, mut compared) = (Ours::new(), 0);
    let asked = [request(&["hello", "3"]), request(&["command"])].concat();
    let ours = answers(&ours.send(&asked)).remove(1);
    let theirs = answers(&redis.send(&asked, 2)).remove(1);
    let described = |all: Value| {
        let Value::Array(commands) = all else { panic!("{all:?}") };
        let mut described = BTreeMap::new();
        for command in commands {
            let Value::Array(parts) = &command else { panic!("{command:?}") };
            let (Value::Array(subs) | Value::Set(subs)) = &parts[9] else { panic!("{parts:?}") };
            for command in std::iter::once(&command).chain(subs) {
                let Value::Array(parts) = command else { panic!("{command:?}") };
                described.insert(format!("{:?}", parts[0]), key_specs(command));
            }
        }
        described
    };
    let (ours, theirs) = (described(ours), described(theirs));
    let mut differences = vec![];
    for (name, specs) in ours {
        // Quorate does not treat shard channels as keys.
        let Some(theirs) =
            theirs.get(&name).filter(|specs| !specs.iter().any(|s| s.contains("not_key")))
        else {
            continue;
        };
        compared += usize::from(!specs.is_empty());
        if specs != *theirs {
            differences.push(format!("{name}\nours:   {specs:#?}\ntheirs: {theirs:#?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(compared > 150, "{compared} commands have keys");
}

/// Checks each command for users with read-only, write-only or partial key access.
#[test]
fn each_command_needs_the_same_permissions_as_in_redis() {
    const USERS: [&[&str]; 8] = [
        &["%R~*"],
        &["%W~*"],
        &["~{t}n*"],
        &["%R~{t}*", "%W~{t}n*"],
        &["%W~{t}*", "%R~{t}s*"],
        &["%R~{t}l*", "%W~{t}s*", "~{t}n*"],
        &["~*", "-@read"],
        &[],
    ];
    const OTHERS: &str = "watch {t}list {t}none
eval x 2 {t}list {t}none
eval_ro x 1 {t}none
evalsha x 1 {t}none
evalsha_ro x 1 {t}list
fcall x 1 {t}list
fcall_ro x 1 {t}list
set {t}none get
set {t}none x get
set {t}none x ex 5 GET
bitfield {t}none get u8 0
bitfield {t}none get u8 0 overflow sat get u8 1
bitfield {t}none overflow wrap incrby u8 0 1
bitfield {t}none get
georadius {t}set 0 0 1 m storedist {t}none
georadius {t}set 0 0 1 m store {t}none
xread count 1 streams {t}list {t}none 0 0
publish {t}x y
mget {t}none";
    let Some(mut redis) = Redis::start() else { return };
    let (mut ours, mut rng) = (Ours::new(), ChaCha8Rng::seed_from_u64(1));
    for (number, rules) in USERS.iter().enumerate() {
        let name = format!("u{number}");
        let make = [&["acl", "setuser", &name, "+@all"], *rules].concat();
        assert_eq!(ours.send(&request(&make)), redis.send(&request(&make), 1));
    }
    let table = commands::all().filter(is_old).flat_map(parts);
    let table: Vec<_> = table.filter(|command| !NEWER.contains(&command.name)).collect();
    let drawn = table.iter().flat_map(|command| {
        let keys = ["{t}list", "{t}set", "{t}number", "{t}none"];
        keys.map(|key| asking(command, key, &mut rng))
    });
    let others = OTHERS.lines().map(|line| line.split(' ').map(|word| word.into()).collect());
    let (mut differences, mut allowed, mut asked) = (vec![], 0, 0);
    for command in drawn.chain(others).collect::<Vec<Vec<Vec<u8>>>>() {
        for (number, rules) in USERS.iter().enumerate() {
            let begin = [b"acl".to_vec(), b"dryrun".to_vec(), format!("u{number}").into()];
            let words = request(&[&begin[..], &command].concat());
            let (answer, theirs) = (ours.send(&words), redis.send(&words, 1));
            (asked, allowed) = (asked + 1, allowed + usize::from(answer == b"+OK\r\n"));
            // Redis checks SORT's pattern keys only during execution. It also finds no keys in a
            // single-key PFMERGE, so it allows that on any key.
            let is_late =
                answer.ends_with(b"'*' key\r\n") || command[0] == b"pfmerge" && command.len() == 2;
            if answer != theirs && !(is_late && theirs == b"+OK\r\n") {
                let (answer, theirs) = (answer.escape_ascii(), theirs.escape_ascii());
                let command = shown(std::slice::from_ref(&command));
                differences
                    .push(format!("{rules:?} {command}\nours:   {answer}\ntheirs: {theirs}"));
            }
        }
    }
    let shown = &differences[..differences.len().min(30)];
    assert!(shown.is_empty(), "{} differ:\n{}", differences.len(), shown.join("\n"));
    assert!(asked / 4 < allowed && allowed < asked * 3 / 4, "{allowed} of {asked} are let through");
}

#[test]
fn passwords_are_neither_in_the_log_nor_in_answers() {
    let mut server = Server::new();
    server.command("ACL SETUSER bob on >opensesame ~* +@all");
    server.command("CONFIG SET requirepass opensesame");
    let lines = server.store.apply(&quorate_kvserver::Op::Redis(quorate_kvserver::RedisCall {
        args: ["acl", "list"].map(bytes::Bytes::from).into(),
        is_read: true,
        ..Default::default()
    }));
    assert!(
        format!("{lines:?}").contains("user bob on #")
            && !format!("{lines:?}").contains("opensesame")
    );
    assert_eq!(
        server.command("CONFIG GET requirepass"),
        "*2\\r\\n$11\\r\\nrequirepass\\r\\n$0\\r\\n\\r\\n"
    );
}

/// Only the change waits for the users. Earlier requests do not.
#[test]
fn acl_change_is_acknowledged_after_the_gateway_reloads_its_users() {
    let (mut connection, node) = (connection(), node());
    connection.feed(&[request(&["SET", "a", "1"]), request(&["ACL", "SETUSER", "bob"])].concat());
    let asked = connection.advance(&node);
    assert_eq!(asked.len(), 2);
    connection.complete(asked[0].seq, Outcome::Done(Reply::Redis(Value::OK)));
    assert_eq!(output(&mut connection), b"+OK\r\n");
    assert!(!connection.wants_users());
    connection.complete(asked[1].seq, Outcome::Done(Reply::Redis(Value::OK)));
    assert!(connection.wants_users() && output(&mut connection).is_empty());
    connection.learned_users(true);
    assert_eq!(output(&mut connection), b"+OK\r\n");
}

#[test]
fn acl_channel_rules_apply_even_if_all_commands_and_keys_are_allowed() {
    let library = "#!lua name=lib\nredis.register_function('f', function() return redis.call('publish','news','x') end)";
    let logged_in = |rules: &str| {
        let mut server = Server::new();
        assert_eq!(server.send(&request(&["FUNCTION", "LOAD", library])), b"$3\r\nlib\r\n");
        let setuser = format!("ACL SETUSER ann on >p +@all ~* {rules}");
        server.transcript(&[(&setuser, "+OK\n"), ("AUTH ann p", "+OK\n")]);
        server
    };
    for (rules, is_allowed) in
        [("resetchannels", false), ("&other", false), ("&news", true), ("allchannels", true)]
    {
        for command in [
            "PUBLISH news x",
            "SPUBLISH news x",
            "SUBSCRIBE news",
            "SSUBSCRIBE news",
            "PSUBSCRIBE news",
            "EVAL return(redis.call('publish','news','x')) 0",
            "QUORATE.ONCE s 1 EVAL return(redis.call('spublish','news','x')) 0",
            "FCALL f 0",
        ] {
            let answer = logged_in(rules).command(command);
            assert_eq!(answer.starts_with('-'), !is_allowed, "{rules}: {command}: {answer}");
            assert!(is_allowed || answer.contains("channel"), "{rules}: {command}: {answer}");
        }
        let mut server = logged_in(rules);
        let answer = server.command("EVAL_RO return(redis.acl_check_cmd('publish','news','x')) 0");
        assert_eq!(answer.starts_with(":1"), is_allowed, "{rules}: {answer}");
        server.command("MULTI");
        let answer = server.command("PUBLISH news x");
        assert_eq!(answer.starts_with("-NOPERM"), !is_allowed, "{rules}: {answer}");
    }
}
