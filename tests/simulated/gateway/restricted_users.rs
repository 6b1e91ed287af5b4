//! A user learns no name beyond its patterns.

use std::time::Duration;

use quorate_sim::{Options, World};
use tokio::time::timeout;

use super::{Redis, grown, on_each_engine, pipeline};

/// Only the names of other users have this.
const FOREIGN: &str = "foreign";
/// They follow each command. One of them fits each that could list names.
const ARGUMENTS: [&str; 10] = [
    "",
    "*",
    "0",
    "0 COUNT 1000",
    "shop:1",
    "shop:1 BY *",
    "index",
    "index *",
    "index tag",
    "SLOT 9",
];
/// These would destroy what the others could show, change the user or the connection, or wait.
const LEFT_OUT: [&str; 17] = [
    "acl|deluser",
    "acl|setuser",
    "client|kill",
    "client|pause",
    "client|reply",
    "flushall",
    "flushdb",
    "ft.dropindex",
    "hello",
    "members|remove",
    "quit",
    "reset",
    "shards|leave",
    "slowlog|reset",
    "swapdb",
    "wait",
    "waitaof",
];

/// Returns all that arrives until the connection has been silent for a moment.
async fn heard(redis: &mut Redis) -> String {
    let mut all = String::new();
    while let Ok(Some(value)) = timeout(Duration::from_millis(300), redis.0.receive()).await {
        all += &format!("{value:?}");
    }
    all
}

async fn as_shop(world: &World, node: u32) -> Redis {
    let mut redis = Redis::at(world, node);
    redis.run("AUTH shop any").await;
    redis
}

/// Makes the user, and leaves foreign names in keys, an index, subscriptions and the logs. Returns the subscriber.
async fn prepare(world: &World) -> Redis {
    let mut admin = Redis::at(world, 1);
    let rules = "ACL SETUSER shop on nopass ~shop:* &shop:* &__key* +@all; ACL SETUSER other on nopass +get";
    admin.run(&format!("{rules}; CONFIG SET slowlog-log-slower-than 0")).await;
    admin.run("FT.CREATE index PREFIX 1 foreign: SCHEMA tag TAG").await;
    admin.run(&pipeline((0..50).map(|it| format!("HSET foreign:{it} tag foreign")))).await;
    admin.run("SET shop:own 1").await;
    Redis::at(world, 1).ask("AUTH other any; GET foreign:1").await;
    admin.send("SUBSCRIBE foreign __keyspace@0__:foreign:1; SSUBSCRIBE foreign").await;
    heard(&mut admin).await;
    admin
}

fn shows_no_foreign_name(options: Options) {
    on_each_engine(options, async |world| {
        let _subscriber = prepare(world).await;
        let mut admin = Redis::at(world, 1);
        let slot = admin.run("CLUSTER KEYSLOT foreign:1").await;
        let names = admin.run("COMMAND LIST").await;
        let names = Vec::from_iter(names.split(' ').filter(|name| !LEFT_OUT.contains(name)));
        assert!(names.len() > 400, "{names:?}");
        let mut shown = vec![];
        for name in names {
            let calls = ARGUMENTS
                .map(|it| format!("{} {}", name.replace('|', " "), it.replace("SLOT", &slot)));
            let forms = |call: &String| {
                let call = call.trim_end();
                // The script mentions PUBSUB, so that it gets the subscriptions.
                format!(
                    "{call}; MULTI; {call}; EXEC; EVAL return(redis.call(unpack(ARGV)))--pubsub 0 {call}"
                )
            };
            let mut shop = as_shop(world, 1).await;
            // A blocking command could wait for ever.
            shop.send(&pipeline(calls.iter().map(forms))).await;
            shown.extend(heard(&mut shop).await.contains(FOREIGN).then_some(name));
        }
        assert_eq!(shown, [""; 0]);
        for name in
            ["KEYS *", "SLOWLOG GET 128", "ACL LOG 128", "PUBSUB CHANNELS", "FT.SEARCH index *"]
        {
            admin.send(&format!("GET foreign:string; {name}")).await;
            assert!(heard(&mut admin).await.contains(FOREIGN), "{name} shows an operator nothing");
        }
    });
}

#[test]
fn no_command_shows_a_restricted_user_a_foreign_name() {
    shows_no_foreign_name(Options::servers(3));
}

#[test]
#[ignore = "long"]
fn no_command_on_several_groups_shows_a_restricted_user_a_foreign_name() {
    shows_no_foreign_name(grown());
}

fn shows_own_keys(options: Options) {
    on_each_engine(options, async |world| {
        let _subscriber = prepare(world).await;
        let mut shop = as_shop(world, 2).await;
        let script = "EVAL return(redis.call('randomkey')) 0";
        assert_eq!(
            shop.run(&format!("KEYS *; RANDOMKEY; {script}")).await,
            ["shop:own"; 3].join("; ")
        );

        let mut listeners = vec![];
        for commands in [
            "PSUBSCRIBE __key*",
            "SUBSCRIBE __keyevent@0__:set",
            "HELLO 3; CLIENT TRACKING ON BCAST",
        ] {
            let mut listener = as_shop(world, 3).await;
            listener.send(commands).await;
            heard(&mut listener).await;
            listeners.push(listener);
        }
        Redis::at(world, 1).run("SET foreign:new 1; SET shop:new 1; DEL foreign:2").await;
        for listener in &mut listeners {
            let heard = heard(listener).await;
            assert!(heard.contains("shop:new") && !heard.contains(FOREIGN), "{heard}");
        }
    });
}

#[test]
fn restricted_user_finds_and_hears_of_its_own_keys_only() {
    shows_own_keys(Options::servers(3));
    shows_own_keys(grown());
}

#[test]
fn index_needs_one_selector_for_its_keys_and_the_command() {
    on_each_engine(Options::servers(3), async |world| {
        let _subscriber = prepare(world).await;
        let mut admin = Redis::at(world, 1);
        admin.run("ACL SETUSER shop (~* +exists)").await;
        let mut shop = as_shop(world, 2).await;
        for command in
            ["FT.SEARCH index *", "FT.DROPINDEX index DD", "FT.CREATE own SCHEMA tag TAG"]
        {
            assert!(shop.ask(command).await.contains("NOPERM"), "{command}");
        }
        admin.run("ACL SETUSER shop (~foreign:* +ft.search)").await;
        assert!(shop.run("FT.SEARCH index *").await.contains(FOREIGN));
    });
}

#[test]
fn monitor_ends_when_its_connection_logs_in_as_a_restricted_user() {
    on_each_engine(Options::servers(3), async |world| {
        let _subscriber = prepare(world).await;
        let (mut admin, mut monitor) = (Redis::at(world, 1), Redis::at(world, 1));
        for (command, hears) in [("MONITOR", true), ("AUTH shop any", false)] {
            monitor.send(command).await;
            heard(&mut monitor).await;
            admin.run("GET foreign:string").await;
            assert_eq!(heard(&mut monitor).await.contains(FOREIGN), hears, "after {command}");
        }
    });
}
