//! Exact replies on the wire. A line feed in an expected reply stands for `\r\n`.

use crate::common::{Server, request};
use quorate_kvserver::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

const HELLO_2: &str = "*14\n$6\nserver\n$5\nredis\n$7\nversion\n$5\n8.8.0\n$5\nproto\n:2\n$2\nid\n\
                       :9\n$4\nmode\n$10\nstandalone\n$4\nrole\n$6\nmaster\n$7\nmodules\n*2\n\
                       *8\n$4\nname\n$6\nReJSON\n$3\nver\n:20803\n$4\npath\n$0\n\n$4\nargs\n*0\n\
                       *8\n$4\nname\n$6\nsearch\n$3\nver\n:21005\n$4\npath\n$0\n\n$4\nargs\n*0\n";
const HELLO_3: &str = "%7\n$6\nserver\n$5\nredis\n$7\nversion\n$5\n8.8.0\n$5\nproto\n:3\n$2\nid\n\
                       :9\n$4\nmode\n$10\nstandalone\n$4\nrole\n$6\nmaster\n$7\nmodules\n*2\n\
                       %4\n$4\nname\n$6\nReJSON\n$3\nver\n:20803\n$4\npath\n$0\n\n$4\nargs\n*0\n\
                       %4\n$4\nname\n$6\nsearch\n$3\nver\n:21005\n$4\npath\n$0\n\n$4\nargs\n*0\n";
const NOT_AN_INTEGER: &str = "-ERR value is not an integer or out of range\n";
const TOO_LONG: &str = "-ERR string exceeds maximum allowed size (proto-max-bulk-len)\n";
const SLOTS_2: &str = "*1\n*5\n:0\n:16383\n\
    *4\n$9\n192.0.2.7\n:7002\n$40\n0000000000000000000000000000000000000002\n*0\n\
    *4\n$9\n192.0.2.7\n:7001\n$40\n0000000000000000000000000000000000000001\n*0\n\
    *4\n$9\n192.0.2.7\n:7003\n$40\n0000000000000000000000000000000000000003\n*0\n";

/// redis-py 8: HELLO 3, a refused CLIENT MAINT_NOTIFICATIONS, and the library's name.
#[test]
fn redis_py_handshake_succeeds() {
    Server::new().transcript(&[
        ("HELLO 3", HELLO_3),
        (
            "CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type internal-ip",
            "-ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT HELP.\n",
        ),
        ("CLIENT SETINFO LIB-NAME redis-py", "+OK\n"),
        ("CLIENT SETINFO LIB-VER 8.1.0", "+OK\n"),
        (
            "CLIENT INFO",
            "=284\ntxt:id=9 addr=10.0.0.5:1234 laddr=10.0.0.1:7001 fd=0 name= age=10 idle=0 \
             flags=N db=0 sub=0 psub=0 ssub=0 multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 \
             rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd=client|info user=default \
             redir=-1 resp=3 lib-name=redis-py lib-ver=8.1.0\\n\n",
        ),
        ("GET none", "_\n"),
    ]);
}

/// valkey-py 6 and redis-rs 1.8: RESP2 and the library's name; in a cluster CLUSTER SLOTS.
#[test]
fn resp2_client_handshake_succeeds() {
    Server::new().transcript(&[
        ("CLIENT SETINFO LIB-NAME valkey-py", "+OK\n"),
        ("CLIENT SETINFO LIB-VER 6.2.0", "+OK\n"),
        ("PING", "+PONG\n"),
        ("CLUSTER SLOTS", SLOTS_2),
        ("READONLY", "+OK\n"),
        ("GET none", "$-1\n"),
    ]);
}

/// ioredis 6: lower-case hello, INFO as ready check, CLUSTER INFO in a cluster.
#[test]
fn ioredis_handshake_succeeds() {
    let mut server = Server::new();
    server.transcript(&[
        ("hello 3", HELLO_3),
        ("client SETINFO LIB-NAME ioredis", "+OK\n"),
        ("client setname ioredis-cluster(refresher)", "+OK\n"),
        ("client getname", "$26\nioredis-cluster(refresher)\n"),
        ("cluster SLOTS", &SLOTS_2.replace("*0", "%0")),
        (
            "cluster INFO",
            "=271\ntxt:cluster_state:ok\ncluster_slots_assigned:16384\ncluster_slots_ok:16384\n\
             cluster_slots_pfail:0\ncluster_slots_fail:0\ncluster_known_nodes:3\ncluster_size:1\n\
             cluster_current_epoch:1\ncluster_my_epoch:1\ncluster_stats_messages_sent:0\n\
             cluster_stats_messages_received:0\n\n",
        ),
    ]);
    let info = server.command("info");
    for field in [
        "=",
        "# Server",
        "redis_version:8.8.0",
        "quorate_version:0.1.0",
        "redis_mode:standalone",
        "process_id:42",
        "tcp_port:7001",
        "uptime_in_seconds:100000",
        "uptime_in_days:1",
        "connected_clients:2",
        "loading:0",
        "role:master",
        "cluster_enabled:0",
        "# Keyspace",
        "db0:keys=7,expires=0",
    ] {
        assert!(info.contains(field), "{field} in {info}");
    }
}

/// node-redis 6: everything in one write.
#[test]
fn node_redis_handshake_succeeds() {
    let mut server = Server::new();
    let commands = [
        &["HELLO", "3"][..],
        &["CLIENT", "SETINFO", "LIB-VER", "6.3.1"],
        &["CLIENT", "SETINFO", "LIB-NAME", "node-redis"],
        &["CLIENT", "MAINT_NOTIFICATIONS", "ON"],
    ];
    let sent = commands.map(request).concat();
    let expected = HELLO_3.replace('\n', "\r\n")
        + "+OK\r\n+OK\r\n-ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT HELP.\r\n";
    assert_eq!(server.send(&sent), expected.as_bytes());
}

/// redis-benchmark and Lettuce: CONFIG GET and CLUSTER NODES.
#[test]
fn redis_benchmark_handshake_succeeds() {
    Server::new().transcript(&[
        ("CONFIG GET save", "*2\n$4\nsave\n$0\n\n"),
        ("CONFIG GET appendonly", "*2\n$10\nappendonly\n$3\nyes\n"),
        (
            "CLUSTER NODES",
            "$376\n\
             0000000000000000000000000000000000000001 192.0.2.7:7001@17001 myself,slave \
             0000000000000000000000000000000000000002 0 0 1 connected\\n\
             0000000000000000000000000000000000000002 192.0.2.7:7002@17002 master - 0 \
             1700000012345 1 connected 0-16383\\n\
             0000000000000000000000000000000000000003 192.0.2.7:7003@17003 slave \
             0000000000000000000000000000000000000002 0 1700000012345 1 connected\\n\n",
        ),
    ]);
}

#[test]
fn hello_and_auth_select_the_protocol_and_the_user() {
    Server::new().transcript(&[
        ("HELLO", HELLO_2),
        ("HELLO 3", HELLO_3),
        ("HELLO", HELLO_3),
        ("HELLO 2", HELLO_2),
        ("HELLO 1", "-NOPROTO unsupported protocol version\n"),
        ("HELLO 4", "-NOPROTO unsupported protocol version\n"),
        ("HELLO x", "-ERR Protocol version is not an integer or out of range\n"),
        ("HELLO 3 AUTH default any SETNAME me", HELLO_3),
        ("CLIENT GETNAME", "$2\nme\n"),
        ("HELLO 2 SETNAME you AUTH", "-ERR Syntax error in HELLO option 'AUTH'\n"),
        ("CLIENT GETNAME", "$2\nme\n"),
        ("HELLO 2 AUTH default", "-ERR Syntax error in HELLO option 'AUTH'\n"),
        ("HELLO 2 setname", "-ERR Syntax error in HELLO option 'setname'\n"),
        ("HELLO 2 foo", "-ERR Syntax error in HELLO option 'foo'\n"),
        (
            "HELLO 2 AUTH bob any",
            "-WRONGPASS invalid username-password pair or user is disabled.\n",
        ),
        ("GET none", "_\n"),
        (
            "AUTH any",
            "-ERR AUTH <password> called without any password configured for the default user. Are \
             you sure your configuration is correct?\n",
        ),
        ("AUTH default any", "+OK\n"),
        ("AUTH bob any", "-WRONGPASS invalid username-password pair or user is disabled.\n"),
        ("AUTH a b c", "-ERR syntax error\n"),
        ("RESET", "+RESET\n"),
        ("CLIENT GETNAME", "$-1\n"),
    ]);
}

#[test]
fn connection_commands_give_the_expected_replies() {
    Server::new().transcript(&[
        ("PING", "+PONG\n"),
        ("ping hello", "$5\nhello\n"),
        ("PING a b", "-ERR wrong number of arguments for 'ping' command\n"),
        ("ECHO hello", "$5\nhello\n"),
        ("ECHO", "-ERR wrong number of arguments for 'echo' command\n"),
        ("SELECT 0", "+OK\n"),
        ("SELECT 1", "+OK\n"),
        ("SELECT -1", "-ERR DB index is out of range\n"),
        ("SELECT 16", "-ERR DB index is out of range\n"),
        ("SELECT 0", "+OK\n"),
        ("SELECT x", NOT_AN_INTEGER),
        ("READWRITE", "+OK\n"),
        ("ASKING", "+OK\n"),
        ("WAIT 1 100", ":1\n"),
        ("WAIT x 100", NOT_AN_INTEGER),
        ("WAIT 1 x", "-ERR timeout is not an integer or out of range\n"),
        ("WAIT 1 -1", "-ERR timeout is negative\n"),
        ("TIME", "*2\n$10\n1700000012\n$6\n345678\n"),
        ("TIME now", "-ERR wrong number of arguments for 'time' command\n"),
    ]);
}

#[test]
fn client_subcommands_give_the_expected_replies() {
    let mut server = Server::new();
    server.transcript(&[
        ("CLIENT", "-ERR wrong number of arguments for 'client' command\n"),
        ("CLIENT FOO", "-ERR unknown subcommand 'FOO'. Try CLIENT HELP.\n"),
        ("CLIENT ID", ":9\n"),
        ("CLIENT ID x", "-ERR wrong number of arguments for 'client|id' command\n"),
        ("CLIENT SETNAME me", "+OK\n"),
        ("CLIENT GETNAME", "$2\nme\n"),
        ("CLIENT LIST ID 8", "$0\n\n"),
        ("CLIENT LIST ID x", "-ERR Invalid client ID\n"),
        ("CLIENT LIST TYPE pubsub", "$0\n\n"),
        ("CLIENT LIST TYPE x", "-ERR Unknown client type 'x'\n"),
        ("CLIENT LIST x", "-ERR syntax error\n"),
        ("CLIENT SETINFO LIB-OTHER x", "-ERR Unrecognized option 'LIB-OTHER'\n"),
        ("CLIENT NO-EVICT on", "+OK\n"),
        ("CLIENT NO-EVICT x", "-ERR syntax error\n"),
        ("CLIENT NO-TOUCH off", "+OK\n"),
        ("CLIENT REPLY x", "-ERR syntax error\n"),
        ("CLIENT REPLY ON", "+OK\n"),
        ("CLIENT TRACKING x", "-ERR syntax error\n"),
        (
            "CLIENT TRACKINGINFO",
            "*6\n$5\nflags\n*1\n$3\noff\n$8\nredirect\n:-1\n$8\nprefixes\n*0\n",
        ),
        ("CLIENT GETREDIR", ":-1\n"),
        ("CLIENT KILL ID 9", ":0\n"),
        ("CLIENT KILL ID 9 SKIPME no", ":1\n"),
        ("CLIENT KILL ADDR 10.0.0.5:1234 LADDR 10.0.0.1:7001 SKIPME no", ":1\n"),
        ("CLIENT KILL ADDR 10.0.0.5:1 SKIPME no", ":0\n"),
        ("CLIENT KILL TYPE pubsub SKIPME no", ":0\n"),
        ("CLIENT KILL 10.0.0.5:1234", "+OK\n"),
        ("CLIENT KILL 10.0.0.5:1", "-ERR No such client\n"),
        ("CLIENT KILL ID 0", "-ERR client-id should be greater than 0\n"),
        ("CLIENT KILL USER me", "-ERR No such user 'me'\n"),
        ("CLIENT KILL ID", "-ERR No such client\n"),
        ("CLIENT KILL ID 9 SKIPME", "-ERR syntax error\n"),
    ]);
    let bad = "-ERR Client names cannot contain spaces, newlines or special characters.\r\n";
    assert_eq!(server.send(&request(&["CLIENT", "SETNAME", "a b"])), bad.as_bytes());
    assert_eq!(server.send(&request(&["HELLO", "3", "SETNAME", "a\n"])), bad.as_bytes());
    let bad = "-ERR lib-ver cannot contain spaces, newlines or special characters.\r\n";
    assert_eq!(server.send(&request(&["CLIENT", "SETINFO", "lib-ver", "1 2"])), bad.as_bytes());
    for line in ["CLIENT LIST", "CLIENT LIST TYPE normal", "CLIENT LIST ID 8 9"] {
        assert!(server.command(line).contains("id=9 addr=10.0.0.5:1234 "), "{line}");
    }
    assert!(server.command("CLIENT HELP").starts_with(
        "*39\\r\\n+CLIENT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:\\r\\n\
         +CACHING YES|NO\\r\\n"
    ));
}

#[test]
fn client_reply_off_and_skip_suppress_replies() {
    let mut server = Server::new();
    server.transcript(&[
        ("CLIENT REPLY SKIP", ""),
        ("SET k v", ""),
        ("GET k", "$1\nv\n"),
        ("CLIENT REPLY SKIP", ""),
        ("CLIENT REPLY SKIP", ""),
        ("PING", ""),
        ("PING", "+PONG\n"),
        ("CLIENT REPLY SKIP", ""),
        ("CLIENT REPLY ON", "+OK\n"),
        ("CLIENT REPLY OFF", ""),
        ("CLIENT REPLY SKIP", ""),
        ("SET k w", ""),
        ("FOO", ""),
        ("CLIENT REPLY ON", "+OK\n"),
        ("GET k", "$1\nw\n"),
        ("CLIENT REPLY OFF", ""),
        ("RESET", "+RESET\n"),
    ]);
}

#[test]
fn unknown_commands_and_wrong_arities_get_redis_errors() {
    let mut server = Server::new();
    let many = format!("FOO {0} {0} {0} b", "a".repeat(50));
    let shown = format!(
        "-ERR unknown command 'FOO', with args beginning with: '{0}' '{0}' '{1}' \n",
        "a".repeat(50),
        "a".repeat(22)
    );
    let long = "f".repeat(200);
    let cut = format!("-ERR unknown command '{}', with args beginning with: \n", "f".repeat(128));
    server.transcript(&[
        ("foo", "-ERR unknown command 'foo', with args beginning with: \n"),
        ("foo a b", "-ERR unknown command 'foo', with args beginning with: 'a' 'b' \n"),
        (&many, &shown),
        (&long, &cut),
        ("client|id", "-ERR unknown command 'client|id', with args beginning with: \n"),
        ("GET", "-ERR wrong number of arguments for 'get' command\n"),
        ("GET a b", "-ERR wrong number of arguments for 'get' command\n"),
        ("SET a", "-ERR wrong number of arguments for 'set' command\n"),
        ("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command\n"),
        ("MGET", "-ERR wrong number of arguments for 'mget' command\n"),
        ("EXISTS", "-ERR wrong number of arguments for 'exists' command\n"),
        ("DBSIZE x", "-ERR wrong number of arguments for 'dbsize' command\n"),
        ("VPUT a 1", "-ERR wrong number of arguments for 'vput' command\n"),
    ]);
    // Special bytes must not break the error line.
    let odd = request(&["fo\r\no", "a\0b", "\u{e9}"]);
    let shown = "-ERR unknown command 'fo  o', with args beginning with: 'a' '\u{e9}' \r\n";
    assert_eq!(server.send(&odd), shown.as_bytes());
    let empty = request(&["", ""]);
    let shown = b"-ERR unknown command '', with args beginning with: '' \r\n";
    assert_eq!(server.send(&empty), shown);
}

#[test]
fn set_honors_its_options() {
    Server::new().transcript(&[
        ("SET a 1", "+OK\n"),
        ("GET a", "$1\n1\n"),
        ("SET a 2 NX", "$-1\n"),
        ("SET a 2 XX", "+OK\n"),
        ("SET a 3 GET", "$1\n2\n"),
        ("SET b 1 XX", "$-1\n"),
        ("SET b 1 XX GET", "$-1\n"),
        ("SET b 1 nx get", "$-1\n"),
        ("SET b 2 get NX", "$1\n1\n"),
        ("GET b", "$1\n1\n"),
        ("SET a 1 NX XX", "-ERR syntax error\n"),
        ("SET a 1 XX NX", "-ERR syntax error\n"),
        ("SET a 1 FOO", "-ERR syntax error\n"),
        ("SET a 1 NX IFEQ 3", "-ERR syntax error\n"),
        ("SET a 1 EX", "-ERR syntax error\n"),
        ("SET a 1 EX 10 PX 10", "-ERR syntax error\n"),
        ("SET a 1 EX 10 KEEPTTL", "-ERR syntax error\n"),
        ("SET a 1 KEEPTTL EX 10", "-ERR syntax error\n"),
        ("SET a 1 EX x", NOT_AN_INTEGER),
        ("SET a 1 EX 0", "-ERR invalid expire time in 'set' command\n"),
        ("SET a 1 NX EX 10 GET", "$1\n3\n"),
        ("TTL a", ":-1\n"),
        ("SET a 3 PX 9000", "+OK\n"),
        ("TTL a", ":9\n"),
        ("SET a 4 KEEPTTL", "+OK\n"),
        ("PTTL a", ":9000\n"),
        ("SET a 3", "+OK\n"),
        ("TTL a", ":-1\n"),
        ("SET none 1 PXAT 10", "+OK\n"),
        ("TTL none", ":-2\n"),
        ("SETNX a 9", ":0\n"),
        ("SETNX c 9", ":1\n"),
        ("GETSET a 4", "$1\n3\n"),
        ("GETSET d 4", "$-1\n"),
        ("GETDEL a", "$1\n4\n"),
        ("GETDEL a", "$-1\n"),
        ("HELLO 3", HELLO_3),
        ("SET b 1 NX", "_\n"),
        ("SET none 1 GET", "_\n"),
        ("GETDEL a", "_\n"),
        ("MGET a b", "*2\n_\n$1\n1\n"),
    ]);
}

#[test]
fn append_getrange_and_setrange_operate_on_substrings() {
    Server::new().transcript(&[
        ("APPEND k xyz", ":3\n"),
        ("APPEND k abc", ":6\n"),
        ("STRLEN k", ":6\n"),
        ("STRLEN none", ":0\n"),
        ("GETRANGE k 0 -1", "$6\nxyzabc\n"),
        ("GETRANGE k 1 3", "$3\nyza\n"),
        ("SUBSTR k -3 -1", "$3\nabc\n"),
        ("GETRANGE k 5 1", "$0\n\n"),
        ("GETRANGE none 0 -1", "$0\n\n"),
        ("GETRANGE k x 1", NOT_AN_INTEGER),
        ("SETRANGE k 1 __", ":6\n"),
        ("GET k", "$6\nx__abc\n"),
        ("SETRANGE p 2 x", ":3\n"),
        ("GET p", "$3\n\\x00\\x00x\n"),
        ("SETRANGE p -1 x", "-ERR offset is out of range\n"),
        ("SETRANGE p x x", NOT_AN_INTEGER),
        ("SETRANGE p 536870912 x", TOO_LONG),
        ("SETRANGE p 9223372036854775807 x", TOO_LONG),
        ("SETRANGE p 9223372036854775807 ", ":3\n"),
        ("SETRANGE none 5 ", ":0\n"),
        ("EXISTS none", ":0\n"),
    ]);
}

#[test]
fn incr_and_decr_reject_non_integers_and_overflow() {
    const OVERFLOW: &str = "-ERR increment or decrement would overflow\n";
    Server::new().transcript(&[
        ("INCR n", ":1\n"),
        ("INCRBY n 5", ":6\n"),
        ("DECRBY n 8", ":-2\n"),
        ("DECR n", ":-3\n"),
        ("GET n", "$2\n-3\n"),
        ("INCRBY n x", NOT_AN_INTEGER),
        ("INCRBY n +1", NOT_AN_INTEGER),
        ("INCRBY n 9223372036854775808", NOT_AN_INTEGER),
        ("DECRBY n -9223372036854775808", "-ERR decrement would overflow\n"),
        ("SET n 9223372036854775807", "+OK\n"),
        ("INCR n", OVERFLOW),
        ("SET n -9223372036854775808", "+OK\n"),
        ("DECR n", OVERFLOW),
        ("SET n 01", "+OK\n"),
        ("INCR n", NOT_AN_INTEGER),
    ]);
}

#[test]
fn basic_key_commands_give_the_expected_replies() {
    Server::new().transcript(&[
        ("MSET a 1 b 2 a 3", "+OK\n"),
        ("MGET a b c a", "*4\n$1\n3\n$1\n2\n$-1\n$1\n3\n"),
        ("EXISTS a a c", ":2\n"),
        ("DBSIZE", ":2\n"),
        ("TYPE a", "+string\n"),
        ("TYPE c", "+none\n"),
        ("DEL a c", ":1\n"),
        ("UNLINK a b", ":1\n"),
        ("DBSIZE", ":0\n"),
        ("GET ", "$-1\n"),
    ]);
}

#[test]
fn vrestore_sets_the_given_version_and_never_overwrites() {
    Server::new().transcript(&[
        ("VRESTORE k a 7", ":7\n"),
        ("VRESTORE k a 7", ":7\n"),
        ("VRESTORE k b 7", "-VERSION stored version is 7\n"),
        ("VRESTORE k a 8", "-VERSION stored version is 7\n"),
        ("VGET k", "*2\n$1\na\n:7\n"),
        ("SET k a", "+OK\n"),
        ("VRESTORE k a 7", "-VERSION stored version is 8\n"),
        ("VRESTORE l a 0", "-ERR a version is a number from 1\n"),
        ("VRESTORE l a -1", "-ERR a version is a number from 1\n"),
        ("VRESTORE l a x", NOT_AN_INTEGER),
        ("VRESTORE l a", "-ERR wrong number of arguments for 'vrestore' command\n"),
        ("DBSIZE", ":1\n"),
    ]);
}

#[test]
fn vput_succeeds_only_at_the_expected_version() {
    Server::new().transcript(&[
        ("VGET k", "*-1\n"),
        ("VPUT k a 1", "-NOKEY the key is absent: version 0 creates it\n"),
        ("VPUT k a 0", ":1\n"),
        ("VPUT k b 0", "-VERSION stored version is 1\n"),
        ("VPUT k b 1", ":2\n"),
        ("SET k c", "+OK\n"),
        ("VGET k", "*2\n$1\nc\n:3\n"),
        ("VPUT k d 2", "-VERSION stored version is 3\n"),
        ("VPUT k d -1", NOT_AN_INTEGER),
        ("VPUT k d x", NOT_AN_INTEGER),
        ("SELECT 1", "+OK\n"),
        ("VGET k", "*-1\n"),
        ("VPUT k e 0", ":1\n"),
        ("SELECT 0", "+OK\n"),
        ("VGET k", "*2\n$1\nc\n:3\n"),
        ("HELLO 3", HELLO_3),
        ("VGET none", "_\n"),
    ]);
}

#[test]
fn script_cache_is_shared_by_all_databases() {
    Server::new().transcript(&[
        ("SELECT 1", "+OK\n"),
        ("EVAL return(7) 0", ":7\n"),
        ("EVALSHA bc70ae583496ef68242126e5f723b4224435af02 0", ":7\n"),
        ("SELECT 0", "+OK\n"),
        ("EVALSHA bc70ae583496ef68242126e5f723b4224435af02 0", ":7\n"),
    ]);
}

#[test]
fn expireat_is_correct_after_the_clock_is_set_back() {
    let mut server = Server::new();
    let (now_us, year_us) = (server.node.clock_us, 365 * 86_400 * 1_000_000);
    server.node.clock_us += year_us;
    server.transcript(&[("HSET h a 1", ":1\n")]);
    server.node.clock_us = now_us;
    let soon = format!("EXPIREAT h {}", now_us / 1_000_000 + 3600);
    server.transcript(&[(&soon, ":1\n"), ("TTL h", ":3600\n")]);
}

#[test]
fn oversized_values_get_a_specific_error() {
    let mut server = Server::new();
    let longest = vec![b'v'; VALUE_BYTES_MAX];
    let too_long = vec![b'v'; VALUE_BYTES_MAX + 1];
    let error = TOO_LONG.replace('\n', "\r\n").into_bytes();
    assert_eq!(server.send(&request(&[b"SET", &b"k"[..], &longest])), b"+OK\r\n");
    assert_eq!(server.send(&request(&[b"SET", &b"k"[..], &too_long])), error);
    assert_eq!(server.send(&request(&[b"MSET", &b"k"[..], &too_long])), error);
    server.transcript(&[("APPEND k x", ":16777217\n"), ("CONFIG GET proto-max*", BOUND)]);

    let key = vec![b'k'; KEY_BYTES_MAX];
    assert_eq!(server.send(&request(&[&b"SET"[..], &key, b"v"])), b"+OK\r\n");
    let key = vec![b'k'; KEY_BYTES_MAX + 1];
    for command in [&[&b"GET"[..], &key][..], &[b"SET", &key, b"v"], &[b"DEL", b"a", &key]] {
        assert_eq!(server.send(&request(command)), b"-ERR key exceeds 65536 bytes\r\n");
    }

    let half = &longest[..VALUE_BYTES_MAX / 2 + KEY_BYTES_MAX];
    assert_eq!(server.send(&request(&[b"MSET", &b"a"[..], half, b"b", half])), b"+OK\r\n");
    let most = &longest[KEY_BYTES_MAX..];
    let error = b"-ERR the keys and values of one command exceed 66060288 bytes together\r\n";
    assert_eq!(server.send(&request(&[b"SADD", &b"a"[..], most, most, most, most])), error);
    let error = b"-ERR the values exceed 67043328 bytes together: ask for fewer keys\r\n";
    assert_eq!(server.send(&request(&[b"MGET", &b"k"[..], b"k", b"k", b"k", b"k"])), error);
}

const BOUND: &str = "*2\n$18\nproto-max-bulk-len\n$8\n16777216\n";

#[test]
fn config_gets_parameters_and_sets_only_mutable_ones() {
    Server::new().transcript(&[
        ("CONFIG", "-ERR wrong number of arguments for 'config' command\n"),
        ("CONFIG GET", "-ERR wrong number of arguments for 'config|get' command\n"),
        ("CONFIG GET none", "*0\n"),
        (
            "CONFIG GET maxm* PORT",
            "*6\n$9\nmaxmemory\n$1\n0\n$16\nmaxmemory-policy\n$10\nnoeviction\n$4\nport\n$4\n\
             7001\n",
        ),
        ("CONFIG SET maxmemory 1", "+OK\n"),
        (
            "CONFIG SET port 1",
            "-ERR CONFIG SET failed (possibly related to argument 'port') - can't set immutable config\n",
        ),
        ("HELLO 3", HELLO_3),
        ("CONFIG GET save", "%1\n$4\nsave\n$0\n\n"),
        ("CONFIG GET none", "%0\n"),
    ]);
}

#[test]
fn info_returns_only_the_requested_sections() {
    Server::new().transcript(&[
        ("INFO keyspace", "$34\n# Keyspace\ndb0:keys=7,expires=0\n\n"),
        ("INFO none", "$0\n\n"),
        (
            "INFO CLUSTER Replication",
            "$80\n# Replication\nrole:master\nconnected_slaves:2\n\n# Cluster\n\
             cluster_enabled:0\n\n",
        ),
        ("HELLO 3", HELLO_3),
        ("INFO cluster", "=34\ntxt:# Cluster\ncluster_enabled:0\n\n"),
    ]);
}

#[test]
fn cluster_subcommands_give_the_expected_replies() {
    const SHARD: &str = "*1\n*4\n$5\nslots\n*2\n:0\n:16383\n$5\nnodes\n*3\n";
    let mut server = Server::new();
    server.transcript(&[
        ("CLUSTER", "-ERR wrong number of arguments for 'cluster' command\n"),
        ("CLUSTER FOO", "-ERR unknown subcommand 'FOO'. Try CLUSTER HELP.\n"),
        ("CLUSTER MYID", "$40\n0000000000000000000000000000000000000001\n"),
        ("CLUSTER KEYSLOT {a}b", ":15495\n"),
        ("CLUSTER KEYSLOT", "-ERR wrong number of arguments for 'cluster|keyslot' command\n"),
    ]);
    let shards = server.command("CLUSTER SHARDS");
    assert!(shards.starts_with(&SHARD.replace('\n', "\\r\\n")), "{shards}");
    assert_eq!(shards.matches("$6\\r\\nmaster").count(), 1);
    assert_eq!(shards.matches("$7\\r\\nreplica\\r\\n").count(), 2);
}

#[test]
fn command_introspection_reflects_the_command_table() {
    let mut server = Server::new();
    const GET: &str = "*10\n$3\nget\n:2\n*2\n+readonly\n+fast\n:1\n:1\n:1\n*3\n+@read\n+@string\n\
        +@fast\n*0\n*1\n*6\n$5\nflags\n*2\n+RO\n+access\n$12\nbegin_search\n*4\n$4\ntype\n\
        $5\nindex\n$4\nspec\n*2\n$5\nindex\n:1\n$9\nfind_keys\n*4\n$4\ntype\n$5\nrange\n$4\nspec\n\
        *6\n$7\nlastkey\n:0\n$7\nkeystep\n:1\n$5\nlimit\n:0\n*0\n";
    server.transcript(&[
        ("COMMAND COUNT", ":294\n"),
        ("MODULE LIST", HELLO_2.split_once("modules\n").unwrap().1),
        ("COMMAND INFO get none", &format!("*2\n{GET}$-1\n")),
        ("COMMAND FOO", "-ERR unknown subcommand 'FOO'. Try COMMAND HELP.\n"),
        ("COMMAND COUNT x", "-ERR wrong number of arguments for 'command|count' command\n"),
        ("COMMAND GETKEYS MSET a 1 b 2", "*2\n$1\na\n$1\nb\n"),
        ("COMMAND GETKEYS EXISTS a b", "*2\n$1\na\n$1\nb\n"),
        ("COMMAND GETKEYS VPUT a b 1", "*1\n$1\na\n"),
        ("COMMAND GETKEYS GET a b", "-ERR Invalid number of arguments specified for command\n"),
        ("COMMAND GETKEYS CLIENT ID", "-ERR The command has no key arguments\n"),
        ("COMMAND GETKEYS FOO a", "-ERR Invalid command specified\n"),
        ("COMMAND LIST FILTERBY PATTERN v*", "*4\n$7\nversion\n$4\nvget\n$4\nvput\n$8\nvrestore\n"),
        (
            "COMMAND LIST FILTERBY ACLCAT keyspace",
            "*32\n$4\ncopy\n$6\ndbsize\n$3\ndel\n$4\ndump\n$6\nexists\n$6\nexpire\n$8\nexpireat\n$10\nexpiretime\n$8\nflushall\n$7\nflushdb\n$4\nkeys\n$4\nmove\n$15\nobject|encoding\n$11\nobject|freq\n$15\nobject|idletime\n$15\nobject|refcount\n$11\nobject|help\n$7\npersist\n$7\npexpire\n$9\npexpireat\n$11\npexpiretime\n$4\npttl\n$9\nrandomkey\n$6\nrename\n$8\nrenamenx\n$7\nrestore\n$4\nscan\n$6\nswapdb\n$5\ntouch\n$3\nttl\n$4\ntype\n$6\nunlink\n",
        ),
        ("COMMAND LIST FILTERBY MODULE x", "*0\n"),
        ("COMMAND LIST FILTERBY x y", "-ERR syntax error\n"),
        ("COMMAND DOCS none", "*0\n"),
        (
            "COMMAND DOCS vget",
            "*2\n$4\nvget\n*8\n$7\nsummary\n$40\nGives the value of a key and its version\n\
             $5\nsince\n$5\n0.1.0\n$5\ngroup\n$6\nstring\n$9\narguments\n*1\n*6\n$4\nname\n\
             $3\nkey\n$4\ntype\n$3\nkey\n$14\nkey_spec_index\n:0\n",
        ),
    ]);
    assert!(server.command("COMMAND").starts_with("*294\\r\\n*10\\r\\n$3\\r\\nacl\\r\\n"));
    assert_eq!(server.command("COMMAND"), server.command("COMMAND INFO"));
    assert!(server.command("COMMAND LIST").starts_with("*438\\r\\n$3\\r\\nacl\\r\\n"));
    assert!(server.command("COMMAND DOCS").starts_with("*588\\r\\n$3\\r\\nacl\\r\\n"));
    server.command("HELLO 3");
    let get = server.command("COMMAND INFO get");
    assert!(get.contains("~2\\r\\n+readonly") && get.ends_with(":0\\r\\n~0\\r\\n"), "{get}");
    assert!(server.command("COMMAND DOCS set").starts_with("%1\\r\\n$3\\r\\nset\\r\\n%4\\r\\n"));
}

#[test]
fn object_and_memory_usage_describe_a_value() {
    Server::new().transcript(&[
        ("MSET n 7 text abc", "+OK\n"),
        ("OBJECT ENCODING n", "$3\nint\n"),
        ("OBJECT ENCODING text", "$6\nembstr\n"),
        ("OBJECT REFCOUNT text", ":1\n"),
        ("OBJECT IDLETIME text", ":0\n"),
        ("OBJECT IDLETIME none", "$-1\n"),
        ("MEMORY USAGE text", ":56\n"),
        ("MEMORY USAGE text SAMPLES 5", ":56\n"),
        ("MEMORY USAGE text SAMPLES", "-ERR syntax error\n"),
        ("MEMORY USAGE none", "$-1\n"),
    ]);
}

#[test]
fn quit_closes_the_connection_and_ignores_later_commands() {
    let mut server = Server::new();
    assert_eq!(server.send(b"*1\r\n$4\r\nQUIT\r\n*1\r\n$4\r\nPING\r\n"), b"+OK\r\n");
    assert!(server.connection.is_finished() && !server.connection.wants_input());
}

#[test]
fn http_request_closes_the_connection_without_a_reply() {
    for request in ["POST / HTTP/1.1\r\n", "Host: example.org\r\n"] {
        let mut server = Server::new();
        assert_eq!(server.send(&[request, "SET k v\r\n"].concat().into_bytes()), b"");
        assert!(server.connection.is_finished());
        assert!(server.store.is_empty());
    }
}

/// The sequence that redis-py's `pipeline()` sends. The connection then returns to its pool and
/// must be clean.
#[test]
fn transaction_executes_completely_or_not_at_all() {
    const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.\n";
    let mut server = Server::new();
    server.transcript(&[
        ("SET n 1", "+OK\n"),
        ("MULTI", "+OK\n"),
        ("INCR n", "+QUEUED\n"),
        ("PING", "+QUEUED\n"),
        ("APPEND n x", "+QUEUED\n"),
        ("INCR n", "+QUEUED\n"),
        ("SELECT 3", "+QUEUED\n"),
        ("GET n", "+QUEUED\n"),
        ("EXEC", "*6\n:2\n+PONG\n:2\n-ERR value is not an integer or out of range\n+OK\n$-1\n"),
        ("GET n", "$-1\n"),
        ("SELECT 0", "+OK\n"),
        ("GET n", "$2\n2x\n"),
        ("MULTI", "+OK\n"),
        ("MULTI", "-ERR MULTI calls can not be nested\n"),
        ("EXEC", "*0\n"),
        ("MULTI", "+OK\n"),
        ("SET n 3", "+QUEUED\n"),
        ("GET", "-ERR wrong number of arguments for 'get' command\n"),
        ("EXEC", ABORTED),
        ("EXEC", "-ERR EXEC without MULTI\n"),
        ("DISCARD", "-ERR DISCARD without MULTI\n"),
        ("MULTI", "+OK\n"),
        ("MEMBERS LIST", "-ERR Command not allowed inside a transaction\n"),
        ("EXEC", ABORTED),
        ("MULTI", "+OK\n"),
        ("SET n 3", "+QUEUED\n"),
        ("DISCARD", "+OK\n"),
        ("GET n", "$2\n2x\n"),
        ("MULTI", "+OK\n"),
        ("RESET", "+RESET\n"),
        ("STRLEN n", ":2\n"),
    ]);
}

#[test]
fn a_transaction_fails_when_a_watched_key_was_changed() {
    let mut server = Server::new();
    server.transcript(&[
        ("SET a 1", "+OK\n"),
        ("WATCH a b", "+OK\n"),
        ("MULTI", "+OK\n"),
        ("WATCH c", "-ERR WATCH inside MULTI is not allowed\n"),
        ("INCR a", "+QUEUED\n"),
        ("EXEC", "*1\n:2\n"),
        ("WATCH a b", "+OK\n"),
        ("SET b x", "+OK\n"),
        ("MULTI", "+OK\n"),
        ("INCR a", "+QUEUED\n"),
        ("EXEC", "*-1\n"),
        ("MULTI", "+OK\n"),
        ("INCR a", "+QUEUED\n"),
        ("EXEC", "*1\n:3\n"),
        ("WATCH a", "+OK\n"),
        ("SET a 9", "+OK\n"),
        ("UNWATCH", "+OK\n"),
        ("MULTI", "+OK\n"),
        ("INCR a", "+QUEUED\n"),
        ("EXEC", "*1\n:10\n"),
        // EXEC fails even if the key has its old value again.
        ("WATCH a", "+OK\n"),
        ("DEL a", ":1\n"),
        ("SET a 10", "+OK\n"),
        ("MULTI", "+OK\n"),
        ("EXEC", "*-1\n"),
    ]);
    // All in one write, as in a pipeline.
    let requests = [&["WATCH", "a"][..], &["MULTI"], &["GET", "a"], &["EXEC"]];
    let all: Vec<u8> = requests.iter().flat_map(|words| request(words)).collect();
    assert_eq!(server.send(&all), b"+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n$2\r\n10\r\n");
}

#[test]
fn a_transaction_fails_when_a_watched_key_was_created_and_deleted() {
    for (other, answer) in [("{q}x", "*-1\n"), ("{q}y", "*0\n")] {
        Server::new().transcript(&[
            ("WATCH {q}x", "+OK\n"),
            (&format!("SET {other} 1"), "+OK\n"),
            (&format!("DEL {other}"), ":1\n"),
            ("MULTI", "+OK\n"),
            ("EXEC", answer),
        ]);
    }
}

/// Valkey 9: the release of a lock.
#[test]
fn delifeq_deletes_a_key_only_if_its_value_matches() {
    Server::new().transcript(&[
        ("SET lock me", "+OK\n"),
        ("DELIFEQ lock you", ":0\n"),
        ("GET lock", "$2\nme\n"),
        ("DELIFEQ lock me", ":1\n"),
        ("DELIFEQ lock me", ":0\n"),
        ("DELIFEQ lock", "-ERR wrong number of arguments for 'delifeq' command\n"),
    ]);
}
