//! The commands that QUORATE.ONCE submits and rejects, and QUORATE.ORDER.

use quorate_gateway::Work;
use quorate_kvserver::{Op, client_id};

use crate::common::{Server, request, words_of};

/// Returns a request's store operation, or its reply if it has none.
fn asked(server: &mut Server, line: &str) -> Result<Op, String> {
    let words: Vec<&str> = line.split(' ').collect();
    server.connection.feed(&request(&words));
    let mut asked = server.connection.advance(&server.node);
    match asked.pop().map(|submission| submission.work) {
        Some(Work::Operate(op)) => Ok(op),
        Some(other) => panic!("{other:?}"),
        None => Err(String::from_utf8(crate::common::output(&mut server.connection)).unwrap()),
    }
}

#[test]
fn once_command_returns_the_reply_of_the_wrapped_command() {
    let mut server = Server::new();
    server.transcript(&[
        ("QUORATE.ONCE s 1 SET a 1", "+OK\n"),
        ("quorate.once s 2 incr a", ":2\n"),
        ("QUORATE.ONCE s 3 GET a", "$1\n2\n"),
        ("QUORATE.ONCE s 4 EVAL return(redis.call('incr',KEYS[1])) 1 a", ":3\n"),
        ("QUORATE.ONCE s 5 SET a b EX 0", "-ERR invalid expire time in 'set' command\n"),
        ("SELECT 1", "+OK\n"),
        ("QUORATE.ONCE s 6 GET a", "$-1\n"),
    ]);
}

#[test]
fn once_command_tags_only_writes_with_the_user_and_session() {
    let mut server = Server::new();
    let once = asked(&mut server, &format!("QUORATE.ONCE s {} DEL a", i64::MAX));
    let Ok(Op::Once { client_id: id, serial, op }) = once else { panic!("{once:?}") };
    assert_eq!((id, serial), (client_id(b"default", b"s"), i64::MAX as u64));
    assert_eq!(words_of(&op), "DEL a");
    let read = asked(&mut Server::new(), "QUORATE.ONCE s 1 GET a");
    assert!(matches!(&read, Ok(op @ Op::Redis(_)) if words_of(op) == "GET a"), "{read:?}");
}

#[test]
fn once_command_rejects_invalid_serials_and_non_retryable_commands() {
    let mut server = Server::new();
    for (line, error) in [
        ("QUORATE.ONCE s 0 DEL a", "ERR the serial must be a positive integer"),
        ("QUORATE.ONCE s -1 DEL a", "ERR the serial must be a positive integer"),
        (
            "QUORATE.ONCE s 18446744073709551616 DEL a",
            "ERR value is not an integer or out of range",
        ),
        ("QUORATE.ONCE s x DEL a", "ERR value is not an integer or out of range"),
        ("QUORATE.ONCE s 1", "ERR wrong number of arguments for 'quorate.once' command"),
        ("QUORATE.ONCE s 1 DEL", "ERR wrong number of arguments for 'del' command"),
        ("QUORATE.ONCE s 1 NONE a", "ERR unknown command 'NONE', with args beginning with: 'a' "),
        (
            "QUORATE.ONCE s 1 QUORATE.ONCE s 1 DEL a",
            "ERR only a command on keys can be sent with a session",
        ),
        ("QUORATE.ONCE s 1 MULTI", "ERR only a command on keys can be sent with a session"),
        ("QUORATE.ONCE s 1 EXEC", "ERR only a command on keys can be sent with a session"),
        ("QUORATE.ONCE s 1 WATCH a", "ERR only a command on keys can be sent with a session"),
        (
            "QUORATE.ONCE s 1 ACL SETUSER bob",
            "ERR only a command on keys can be sent with a session",
        ),
        ("QUORATE.ONCE s 1 AUTH pw", "ERR only a command on keys can be sent with a session"),
        (
            "QUORATE.ONCE s 1 SHARDS JOIN g1",
            "ERR only a command on keys can be sent with a session",
        ),
        (
            "QUORATE.ONCE s 1 CONFIG SET maxmemory 1",
            "ERR only a command on keys can be sent with a session",
        ),
    ] {
        assert_eq!(asked(&mut server, line), Err(format!("-{error}\r\n")), "{line}");
    }
    server.transcript(&[
        ("MULTI", "+OK\n"),
        ("QUORATE.ONCE s 1 DEL a", "-ERR Command not allowed inside a transaction\n"),
    ]);
}

#[test]
fn once_command_enforces_the_acl_of_the_wrapped_command() {
    let mut server = Server::new();
    let denied = "-NOPERM this user has no permissions to run the";
    server.transcript(&[
        ("ACL SETUSER ann on nopass ~a* +quorate.once +set +eval", "+OK\n"),
        ("ACL SETUSER bob on nopass ~* +set", "+OK\n"),
        ("AUTH ann x", "+OK\n"),
        ("QUORATE.ONCE s 1 SET a1 1", "+OK\n"),
        ("QUORATE.ONCE s 1 DEL a1", &format!("{denied} 'del' command\n")),
        (
            "QUORATE.ONCE s 1 SET b1 1",
            "-NOPERM this user has no permissions to access one of the keys used as arguments\n",
        ),
        ("AUTH bob x", "+OK\n"),
        ("QUORATE.ONCE s 1 SET a1 1", &format!("{denied} 'quorate.once' command\n")),
    ]);
    server.command("AUTH ann x");
    let op = asked(&mut server, "QUORATE.ONCE s 1 EVAL return(1) 1 a1");
    let Ok(Op::Once { client_id: id, op, .. }) = op else { panic!("{op:?}") };
    assert_eq!(id, client_id(b"ann", b"s"));
    assert!(matches!(&*op, Op::Redis(call) if call.user == "ann"), "its commands keep her rules");
}

#[test]
fn order_command_takes_on_or_off_outside_transactions() {
    Server::new().transcript(&[
        ("QUORATE.ORDER off", "+OK\n"),
        ("QUORATE.ORDER ON", "+OK\n"),
        ("QUORATE.ORDER maybe", "-ERR syntax error\n"),
        ("MULTI", "+OK\n"),
        ("QUORATE.ORDER OFF", "-ERR Command not allowed inside a transaction\n"),
    ]);
}

#[test]
fn order_command_waits_for_earlier_commands() {
    let Server { connection, node, .. } = &mut Server::new();
    for words in [["INCR", "a"], ["QUORATE.ORDER", "OFF"], ["INCR", "b"]] {
        connection.feed(&request(&words));
    }
    let first = connection.advance(node);
    assert_eq!((first.len(), connection.advance(node).len()), (1, 0));
    connection.complete(first[0].seq, quorate_clerk::Outcome::Unknown);
    assert_eq!(connection.advance(node).len(), 1);
}
