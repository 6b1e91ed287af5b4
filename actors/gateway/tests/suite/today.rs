//! Cases of Redis 8.8 and Valkey 9.1 that random commands cannot reach, and the commands that Quorate leaves out.

use std::collections::BTreeSet;

use quorate_kvserver::Value;
use quorate_test_support::servers::Version;

use crate::{
    common::redis::{Ours, Redis},
    differential::{
        generator::names,
        replies::settled_stream,
        words::{bytes, split},
    },
    events::events,
    types::answers,
};

fn ask(ours: &mut Ours, line: &str) -> Value {
    answers(&ours.send(&bytes(&[split(line)]))).remove(0)
}

fn error_of(ours: &mut Ours, line: &str) -> String {
    match ask(ours, line) {
        Value::Error(text) => String::from_utf8_lossy(&text).into_owned(),
        other => panic!("{line}: {other:?}"),
    }
}

/// Sends each line, up to a semicolon, to both sides. `view` normalizes the replies.
fn compare(lines: &str, view: fn(Value) -> Value) {
    let Some(mut redis) = Redis::of(Version::REDIS) else { return };
    let mut ours = Ours::new();
    for line in lines.split(';').map(str::trim) {
        let theirs = answers(&redis.send(&bytes(&[split(line)]), 1)).remove(0);
        assert_eq!(view(ask(&mut ours, line)), view(theirs), "{line}");
    }
}

#[test]
fn misplaced_and_repeated_options_get_the_replies_of_redis() {
    let lines = "hset h a 1 b 2; hgetex h fields 1 a ex 100; hgetex h ex 100 ex 100 fields 1 a; hgetex h a b c;
        hgetex h fields 1 a fields 1 b; hgetex h fields 1 a ex; hgetex h ex 100 fields; hgetex h ex 0 fields 2 a a;
        hsetex h fnx fnx fields 1 a 1; hsetex h fields 1 a 1 ex 100; hsetex h ex 100 keepttl fields 1 a 1;
        hexpire h 200 fields 1 a gt; hexpire h 100 nx gt fields 1 a; hexpire h 100 nx xx fields; hgetdel h x 1 b;
        set s x; set s y ifeq q ifeq x; set s z ifeq y nx; set s z ifdeq q; delex s ifdeq q; delex s x y; delex s ifeq;
        msetex 2 a 1 b; msetex 1 a 1 get; msetex 1 a 1 ex 100 ex 200; increx c byint 1 byint 1; increx c persist enx;
        set m -9223372036854775808; increx m lbound 9223372036854775807 saturate; increx m byint -1;
        set f inf; increx f byfloat 1; increx c byfloat 1 lbound inf; increx c byfloat 1 ubound -inf lbound -inf saturate;
        hello 3 setname x y; sscan none 0 novalues; sadd t a; sscan t 0 novalues;
        xadd x 1 a 1; xgroup create x g 0; xdelex x ids 1 9 delref; xdelex x delref acked ids 1 9; xdelex x acked ids 1 9;
        xnack x g fail force force force; xnack x g fail force ids 1 1; xadd x idmp p i 5 a 1; xadd x idmp p i idmpauto p * a 1;
        xcfgset x idmp-maxsize 5 idmp-maxsize 5; xidmprecord x p i 9; xread streams x +; xread claim 1 streams x 0;
        command getkeys sort a store b; command getkeys msetex 2 a 1 b 2 nx; command getkeysandflags delex a;
        eval return(redis.error_reply('oops')) 0; eval return(redis.REDIS_VERSION) 0";
    compare(lines, |reply| reply);
}

#[test]
fn released_entries_are_claimed_first_and_in_the_order_of_their_release() {
    let lines = "xadd s 1 a 1; xadd s 2 a 2; xadd s 3 a 3; xadd s 4 a 4; xadd s 5 a 5; xgroup create s g 0;
        xreadgroup group g c count 4 streams s >; xclaim s g c 0 2 idle 900000; xnack s g fail ids 2 4 1; xnack s g silent ids 1 3;
        xnack s g fatal ids 1 4; xreadgroup group g d count 1 claim 500000 streams s >; xpending s g - + 9;
        xreadgroup group g e count 1 claim 500000 streams s >; xreadgroup group g f count 1 claim 500000 streams s >;
        xreadgroup group g c count 1 claim 500000 streams s >; xreadgroup group g c claim 500000 streams s >; xinfo stream s full";
    compare(lines, settled_stream);
}

#[test]
fn increx_replies_with_doubles_in_resp3() {
    let mut ours = Ours::new();
    ask(&mut ours, "hello 3");
    assert_eq!(ours.send(&bytes(&[split("increx c byfloat 0.1")])), b"*2\r\n,0.1\r\n,0.1\r\n");
}

#[test]
fn newer_commands_cause_the_keyspace_events_of_redis() {
    let Some(mut redis) = Redis::of(Version::REDIS) else { return };
    let mut ours = Ours::new();
    redis.send(&bytes(&[split("config set notify-keyspace-events EA")]), 1);
    redis.listen("__keyevent@*");
    ours.listen();
    let lines = "hsetex h fields 2 a 1 b 2; hsetex h ex 100 fields 1 a 1; hgetex h ex 100 fields 1 b; hgetex h persist fields 1 b;
        hgetex h persist fields 1 b; hsetex h ex 0 fields 1 a 1; hgetdel h fields 1 b; hsetex h ex 0 fields 1 a 1; msetex 1 k v;
        set k w ifeq v ex 100; delex k ifeq v; delex k ifeq w; increx c ex 100; increx c byfloat 1 persist; increx c ubound 1;
        increx c pxat 1; xadd s 1 a 1; xadd s 2 a 1; xadd s 3 a 1; xgroup create s g 0; xreadgroup group g c streams s >;
        xreadgroup group g d streams s >; xdelex s ids 1 1; xackdel s g ids 1 2; xackdel s g ids 1 1; xnack s g fail ids 1 3;
        xcfgset s idmp-maxsize 3; xadd s idmp p i * a 1; xadd s idmp p i * a 1; xtrim s maxlen 0 acked; xtrim s maxlen 0 delref";
    for line in lines.split(';').map(str::trim) {
        let theirs = events(&redis.hear(&bytes(&[split(line)]), 1));
        ask(&mut ours, line);
        let mine: Vec<&str> = ours.take_events().into_iter().map(|(name, _)| name).collect();
        assert_eq!(mine, Vec::from_iter(theirs.iter().map(|(name, _)| name)), "{line}");
    }
}

#[test]
fn every_command_of_redis_and_valkey_is_built_or_refused_with_a_reason() {
    for version in [Version::REDIS, Version::VALKEY] {
        let Some(mut redis) = Redis::of(version) else { return };
        let (mut ours, theirs) = (Ours::new(), names(&mut redis));
        let Value::Array(built) = ask(&mut ours, "command list") else { panic!("no list") };
        let built: BTreeSet<String> = built.iter().map(|name| format!("{name:?}")).collect();
        let is_absent =
            |name: &&String| !built.contains(&format!("{:?}", Value::bulk(name.to_lowercase())));
        let absent: Vec<&String> = theirs.iter().filter(is_absent).collect();
        assert!((50..150).contains(&absent.len()), "{absent:?}");
        for name in absent {
            let error = error_of(&mut ours, &name.replace('|', " "));
            assert!(error.starts_with("ERR unknown") && error.contains("': "), "{name}: {error}");
            assert_eq!(
                ask(&mut ours, &format!("acl setuser app -{name} +@array alldbs")),
                Value::OK
            );
        }
    }
}

#[test]
fn store_can_refuse_cluster_like_a_standalone_redis() {
    let mut ours = Ours::new();
    let is_answered = |ours: &mut Ours| matches!(ask(ours, "cluster keyslot a"), Value::Integer(_));
    assert!(is_answered(&mut ours));
    assert_eq!(ask(&mut ours, "config set cluster-commands no"), Value::OK);
    assert_eq!(
        error_of(&mut ours, "cluster info"),
        "ERR This instance has cluster support disabled"
    );
    let shown = ["cluster-commands", "no"].map(Value::bulk);
    assert_eq!(ask(&mut ours, "config get cluster-commands"), Value::Array(shown.into()));
    assert!(matches!(ask(&mut ours, "acl list"), Value::Array(users) if users.len() == 1));
    assert!(error_of(&mut ours, "config set cluster-commands maybe").contains("'yes' or 'no'"));
    assert_eq!(ask(&mut ours, "config set cluster-commands yes"), Value::OK);
    assert!(is_answered(&mut ours));
}

#[test]
fn hello_names_the_version_of_redis() {
    let Value::Array(hello) = ask(&mut Ours::new(), "hello") else { panic!("no list") };
    assert_eq!(hello[3], Value::bulk("8.8.0"));
}

#[test]
fn scripts_of_valkey_find_the_library_as_server() {
    assert_eq!(ask(&mut Ours::new(), "eval return(server.call('incr','a')) 0"), Value::Integer(1));
}

#[test]
fn bitcount_without_an_end_counts_to_the_end_as_in_valkey() {
    let mut ours = Ours::new();
    ask(&mut ours, "set a 13");
    assert_eq!(ask(&mut ours, "bitcount a 1"), Value::Integer(4));
}
