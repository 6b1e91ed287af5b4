//! Imports from a server that tells as little as serverless services do: no databases, statistics or notices.

use std::{
    io::{self, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    thread,
};

use redis::{Cmd, FromRedisValue, Parser};

use super::{Import, assert_equal, call, ends, import, url};
use crate::common::{Cluster, free_address, redis_server::Redis};

const INFO: &str = "redis_version:7.1\r\nrole:master\r\n";
const REFUSED: &[&str] = &["UNKNOWN"];

/// Commands, each with the one that a proxy sends instead.
type Rewrites = &'static [(&'static str, &'static [&'static str])];

const RETICENT: Rewrites =
    &[("INFO", &["ECHO", INFO]), ("CLIENT", REFUSED), ("PSUBSCRIBE", REFUSED), ("MEMORY", REFUSED)];

/// Starts a proxy that also makes these rewrites.
fn proxy(server: SocketAddr, rewrites: Rewrites) -> String {
    let address = free_address();
    let listener = TcpListener::bind(address).unwrap();
    let serve = move |client: TcpStream| -> io::Result<()> {
        let (mut server, mut parser) = (TcpStream::connect(server)?, Parser::new());
        server.set_nodelay(true).and(client.set_nodelay(true))?;
        let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || io::copy(&mut from, &mut to));
        while let Ok(request) = parser.parse_value(&client) {
            let words = Vec::<Vec<u8>>::from_redis_value(request).unwrap();
            let mut command = Cmd::new();
            match rewrites.iter().chain(RETICENT).find(|(name, _)| name.as_bytes() == words[0]) {
                Some((_, other)) => command.arg(*other),
                None => command.arg(words),
            };
            server.write_all(&command.get_packed_command())?;
        }
        server.shutdown(Shutdown::Both)
    };
    thread::spawn(move || {
        listener.incoming().flatten().for_each(|client| _ = thread::spawn(move || serve(client)));
    });
    url(address)
}

/// Returns a server with 500 keys, one of them in database 3.
fn filled() -> Option<Redis> {
    let redis = Redis::with(&["--databases", "32"])?;
    let source = &mut redis.connect();
    (0..500).for_each(|key| call(source, &format!("SET key:{key} {key}")));
    call::<()>(source, "MOVE key:499 3");
    Some(redis)
}

#[test]
fn keys_of_unlisted_databases_are_imported() {
    let Some(redis) = filled() else { return };
    const ONLY_FIRST: &str = "redis_version:7.1\r\nrole:master\r\ndb0:keys=499,expires=0\r\n";
    const SOURCES: [Rewrites; 2] = [&[], &[("INFO", &["ECHO", ONLY_FIRST])]];
    for rewrites in SOURCES {
        let (cluster, source) = (Cluster::started(1), proxy(redis.address, rewrites));
        ends(import(source, &cluster).args(["--scan", "--switch"]), 0, "It has 500 keys");
        assert_equal(&[&redis], cluster.connect(0));
    }
}

#[test]
fn keys_that_expire_during_the_switch_do_not_cancel_it() {
    let Some(redis) = filled() else { return };
    let (cluster, source) = (Cluster::started(1), &mut redis.connect());
    (1..=2000).for_each(|key| call(source, &format!("SET brief:{key} 1 PX {}", 10 * key)));
    ends(
        import(proxy(redis.address, &[]), &cluster).args(["--scan", "--switch"]),
        0,
        "no command statistics",
    );
}

#[test]
fn import_fails_without_evidence_that_it_has_all_keys() {
    let Some(redis) = filled() else { return };
    let cluster = Cluster::started(1);
    let fails = |rewrites, code, why| {
        ends(
            import(proxy(redis.address, rewrites), &cluster).args(["--scan", "--switch"]),
            code,
            why,
        );
        call::<()>(&mut cluster.connect(0), "FLUSHALL");
    };
    fails(&[("DBSIZE", REFUSED)], 1, "needs SELECT and DBSIZE");
    fails(
        &[("SCAN", &["SCAN", "0", "COUNT", "9999", "MATCH", "key:?"])],
        3,
        "has returned only 10",
    );
    call::<()>(&mut redis.connect(), "MOVE key:0 20");
    fails(&[], 1, "database 20");
}

#[test]
fn writer_that_no_statistics_show_cancels_the_switch() {
    const FROZEN: &str = "redis_version:7.1\r\nrole:master\r\ncmdstat_set:calls=5\r\n";
    // The import sends EXISTS after each comparison, so these write at the worst moment.
    const WRITERS: [Rewrites; 4] = [
        &[(
            "EXISTS",
            &["EVAL", "redis.call('setex', 'lock' .. redis.call('dbsize'), 5, 1) return 1", "0"],
        )],
        &[("EXISTS", &["INCR", "key:7"])],
        &[("EXISTS", &["INCR", "key:7"]), ("INFO", &["ECHO", FROZEN])],
        &[("EXISTS", &["EVAL", "return redis.call('setnx', redis.call('dbsize'), 1) + 1", "0"])],
    ];
    let cluster = Cluster::started(1);
    for writer in WRITERS {
        let Some(redis) = filled() else { return };
        let mut running =
            Import::start(import(proxy(redis.address, writer), &cluster).arg("--scan"));
        running.expect("ready");
        running.order_switch();
        assert!(running.expect("cancelled").to_string().contains("still write"));
        drop(running);
        call::<()>(&mut cluster.connect(0), "FLUSHALL");
    }
}
