//! Ordering, limits and shutdown of a connection with operations in flight.

use crate::common::{connection, node, output, request, words_of};
use bytes::BytesMut;
use quorate_clerk::{Outcome, Refusal};
use quorate_gateway::{Connection, OUTPUT_BYTES_MAX, OUTSTANDING_MAX, Seq, Submission, Work};
use quorate_kvserver::{Op, Reply, Value};

fn send(connection: &mut Connection, lines: &[&str]) -> Vec<Submission> {
    for line in lines {
        connection.feed(&request(&line.split(' ').collect::<Vec<_>>()));
    }
    connection.advance(&node())
}

fn words(submission: &Submission) -> String {
    match &submission.work {
        Work::Operate(op) => words_of(op),
        other => panic!("{other:?}"),
    }
}

fn seqs(submissions: &[Submission]) -> Vec<u64> {
    submissions.iter().map(|submission| submission.seq.0).collect()
}

fn done(number: i64) -> Outcome {
    Outcome::Done(Reply::Redis(Value::Integer(number)))
}

fn text(connection: &mut Connection) -> String {
    output(connection).escape_ascii().to_string()
}

#[test]
fn answers_keep_the_order_of_their_requests() {
    let mut c = connection();
    let submissions = send(&mut c, &["INCR a", "PING", "INCR b", "ECHO x", "INCR a", "FOO"]);
    assert_eq!(seqs(&submissions), [0, 2, 4], "all that is read goes together");
    assert_eq!(c.outstanding(), 3);
    assert_eq!(text(&mut c), "");
    c.complete(Seq(4), done(3));
    c.complete(Seq(2), done(2));
    assert_eq!(text(&mut c), "", "the first one still stands before them");
    c.complete(Seq(0), done(1));
    let foo = "-ERR unknown command \\'FOO\\', with args beginning with: \\r\\n";
    let answers = format!(":1\\r\\n+PONG\\r\\n:2\\r\\n$1\\r\\nx\\r\\n:3\\r\\n{foo}");
    assert_eq!(text(&mut c), answers);
    assert_eq!((c.tally().commands, c.tally().errors.total()), (6, 1));
}

#[test]
fn outcomes_without_a_pending_request_are_ignored() {
    let mut c = connection();
    let submissions = send(&mut c, &["INCR a", "INCR b"]);
    c.complete(submissions[0].seq, done(1));
    c.complete(submissions[0].seq, done(99));
    c.complete(Seq(7), done(99));
    c.complete(Seq(u64::MAX), done(99));
    c.complete(submissions[1].seq, done(2));
    assert_eq!(text(&mut c), ":1\\r\\n:2\\r\\n");
}

#[test]
fn reply_uses_the_resp_version_in_effect_at_its_request() {
    let mut c = connection();
    send(&mut c, &["GET a", "HELLO 3", "GET a", "CLIENT REPLY SKIP", "GET a", "GET a"]);
    for seq in [0, 2, 3, 4] {
        c.complete(Seq(seq), Outcome::Done(Reply::Redis(Value::Null)));
    }
    let answers = text(&mut c);
    assert!(
        answers.starts_with("$-1\\r\\n%7\\r\\n") && answers.ends_with("*0\\r\\n_\\r\\n_\\r\\n")
    );
}

/// GATEWAY-2.
#[test]
fn read_pipelined_after_a_write_goes_through_the_log() {
    let node = node();
    let mut c = connection();
    for line in ["INCR a", "GET a", "INCR a", "GET b"] {
        c.feed(&request(&line.split(' ').collect::<Vec<_>>()));
    }
    let submissions = c.advance(&node);
    assert_eq!(seqs(&submissions), [0, 1, 2, 3]);
    assert_eq!(words(&submissions[1]), "(GET a)");
    assert_eq!(words(&submissions[3]), "(GET b)");
    let value = |text: &'static str| Reply::Redis(Value::bulk(text));
    c.complete(Seq(0), done(1));
    c.complete(Seq(1), Outcome::Done(Reply::Each(vec![value("1")])));
    c.complete(Seq(2), done(2));
    c.complete(Seq(3), Outcome::Done(Reply::Each(vec![Reply::Redis(Value::Null)])));
    assert_eq!(text(&mut c), ":1\\r\\n$1\\r\\n1\\r\\n:2\\r\\n$-1\\r\\n");
    // A read with an unknown outcome has no effects.
    let mut c = connection();
    for line in ["INCR a", "GET a"] {
        c.feed(&request(&line.split(' ').collect::<Vec<_>>()));
    }
    c.advance(&node);
    c.complete(Seq(0), done(1));
    c.complete(Seq(1), Outcome::Unknown);
    c.advance(&node);
    assert!(text(&mut c).contains("-REFUSED CLUSTERDOWN"));
}

/// GATEWAY-11. An outcome is `r` for a refusal, `d` for done, `u` for unknown, and `-` if it has yet to come.
#[test]
fn refusal_asks_for_a_retry_only_if_its_pipeline_has_no_effect() {
    for (input, outcomes, wanted) in [
        ("INCR a\r\n", "r", "-CLUSTERDOWN"),
        ("INCR a\r\nINCR b\r\n", "rr", "-CLUSTERDOWN -CLUSTERDOWN"),
        ("GET a\r\nGET b\r\nGET c\r\n", "rd-", "-CLUSTERDOWN :1"),
        ("MULTI\r\nINCR a\r\nEXEC\r\n", "r", "+OK +QUEUED -CLUSTERDOWN"),
        ("GET a\r\nINCR b\r\n", "u-", "-REFUSED"),
        ("INCR a\r\nINCR b\r\n", "rd", "-REFUSED :1"),
        ("INCR a\r\nINCR b\r\n", "ur", "-INDETERMINATE -REFUSED"),
        ("INCR a\r\nINCR b\r\n", "dr", ":1 -REFUSED"),
        ("INCR a\r\nINC", "r", "-REFUSED"),
        ("INCR a\r\nPUBLISH c m\r\n", "r", "-REFUSED :0"),
    ] {
        let mut c = connection();
        // An earlier pipeline does not count.
        sent_by(&mut c, &["INCR earlier"]);
        c.complete(Seq(0), done(1));
        text(&mut c);
        c.feed(input.as_bytes());
        for (submission, outcome) in c.advance(&node()).into_iter().zip(outcomes.chars()) {
            match outcome {
                'r' => c.complete(submission.seq, Outcome::Refused(Refusal::NoQuorum)),
                'd' => c.complete(submission.seq, done(1)),
                'u' => c.complete(submission.seq, Outcome::Unknown),
                _ => {}
            }
        }
        c.advance(&node());
        let replies = text(&mut c);
        let words = Vec::from_iter(
            replies.split_terminator("\\r\\n").filter_map(|line| line.split(' ').next()),
        );
        assert_eq!(words.join(" "), wanted, "{input:?} {outcomes}");
    }
}

fn sent_by(connection: &mut Connection, lines: &[&str]) -> Vec<String> {
    lines.iter().for_each(|line| connection.feed(&request(&line.split(' ').collect::<Vec<_>>())));
    connection.advance(&node()).iter().map(words).collect()
}

#[test]
fn reads_go_through_the_log_only_when_pipelined_with_writes() {
    assert_eq!(sent_by(&mut connection(), &["GET a", "GET b"]), ["GET a", "GET b"]);
    // Reads share an operation once the connection has had a short reply.
    let mut c = connection();
    sent_by(&mut c, &["GET a"]);
    c.complete(Seq(0), done(0));
    let sent = sent_by(&mut c, &["GET a", "MGET a b", "INCR c", "GET d"]);
    assert_eq!(sent, ["(GET a; MGET a b)", "INCR c", "(GET d)"]);

    let mut c = connection();
    assert_eq!(sent_by(&mut c, &["GET a"]), ["GET a"]);
    assert_eq!(sent_by(&mut c, &["GET b", "INCR c"]), ["GET b"], "GET a has left already");

    let (mut c, lines) = (connection(), [&["INCR a"][..], &["GET b"; 100]].concat());
    sent_by(&mut c, &["GET a"]);
    c.complete(Seq(0), done(0));
    assert_eq!(
        sent_by(&mut c, &lines),
        ["INCR a".into(), format!("({})", ["GET b"; 32].join("; "))]
    );
    c.complete(Seq(1), done(0));
    c.complete(Seq(2), Outcome::Unknown);
    assert_eq!(sent_by(&mut c, &[]), ["GET b"; 68]);
    assert_eq!(text(&mut c).matches("-REFUSED CLUSTERDOWN").count(), 32);
}

#[test]
fn connection_at_its_in_flight_limit_stops_reading() {
    let mut c = connection();
    let lines = vec!["INCR a"; OUTSTANDING_MAX + 10];
    assert_eq!(send(&mut c, &lines).len(), OUTSTANDING_MAX);
    assert!(!c.wants_input());
    assert!(c.advance(&node()).is_empty());
    c.complete(Seq(5), done(0));
    assert!(c.advance(&node()).is_empty(), "the oldest is what everything waits for");
    c.complete(Seq(0), done(0));
    c.complete(Seq(1), done(0));
    assert_eq!(seqs(&c.advance(&node())), [OUTSTANDING_MAX as u64, OUTSTANDING_MAX as u64 + 1]);
    for seq in 0..OUTSTANDING_MAX as u64 + 2 {
        c.complete(Seq(seq), done(0));
    }
    assert_eq!(c.advance(&node()).len(), 8);
    assert!(c.wants_input());
}

#[test]
fn connection_stops_reading_when_its_output_buffer_is_full() {
    let mut c = connection();
    let megabyte = "x".repeat(1 << 20);
    let echo = format!("ECHO {megabyte}");
    let mut sent = 0;
    while c.wants_input() {
        send(&mut c, &[&echo]);
        sent += 1;
        assert!(sent <= 65, "the bound is 64 MiB");
    }
    assert!(sent << 20 >= OUTPUT_BYTES_MAX);
    let mut out = BytesMut::new();
    c.drain_output(&mut out);
    assert!(out.len() >= OUTPUT_BYTES_MAX && c.wants_input());

    // The connection keeps reading from a client that only writes.
    while c.wants_input() {
        send(&mut c, &[&echo]);
    }
    c.allow_output(2 * OUTPUT_BYTES_MAX);
    assert!(c.wants_input());

    // Immediate replies queued behind an operation are bounded too.
    let mut c = connection();
    send(&mut c, &["INCR a", &echo, &echo, &echo]);
    assert!(!c.wants_input());
    c.complete(Seq(0), done(1));
    assert!(c.advance(&node()).is_empty() && c.wants_input());
    assert!(output(&mut c).len() > 3 << 20);
}

#[test]
fn large_replies_are_encoded_only_as_the_client_reads_them() {
    let mut c = connection();
    let submissions = send(&mut c, &["GET a"; 20]);
    let value = bytes::Bytes::from(vec![b'v'; 16 << 20]);
    for Submission { seq, .. } in submissions {
        c.complete(seq, Outcome::Done(Reply::Redis(Value::Bulk(value.clone()))));
    }
    let (mut total, mut out) = (0, BytesMut::new());
    while c.has_output() {
        c.drain_output(&mut out);
        assert!(out.len() <= OUTPUT_BYTES_MAX + (17 << 20));
        total += out.split().len();
    }
    assert_eq!(total, 20 * ((16 << 20) + 13));
}

#[test]
fn output_buffer_stays_bounded_for_a_client_that_only_sends() {
    let mut c = connection();
    c.allow_output(16 * OUTPUT_BYTES_MAX);
    let value = bytes::Bytes::from(vec![b'v'; 1 << 20]);
    for Submission { seq, .. } in send(&mut c, &["GET a"; 200]) {
        c.complete(seq, Outcome::Done(Reply::Redis(Value::Bulk(value.clone()))));
    }
    assert!(c.advance(&node()).is_empty(), "its further reads wait");
    assert!(c.output_bytes() <= 17 << 20, "the other replies are not encoded yet");
    assert!(c.wants_input(), "it may go on writing");
}

#[test]
fn closing_connection_waits_for_in_flight_operations() {
    let mut c = connection();
    send(&mut c, &["INCR a", "QUIT", "INCR b"]);
    assert!(!c.wants_input() && !c.is_finished());
    c.complete(Seq(0), done(1));
    assert!(!c.is_finished(), "not before the client has its answers");
    assert_eq!(text(&mut c), ":1\\r\\n+OK\\r\\n");
    assert!(c.is_finished());

    let mut c = connection();
    send(&mut c, &["INCR a"]);
    c.feed(b"*1\r\n#\r\nPING\r\n");
    assert!(c.advance(&node()).is_empty());
    c.complete(Seq(0), done(1));
    assert_eq!(text(&mut c), ":1\\r\\n-ERR Protocol error: expected \\'$\\', got \\'#\\'\\r\\n");
    assert!(c.is_finished());

    let mut c = connection();
    send(&mut c, &["GET a"]);
    assert!(send(&mut c, &["INCR a"]).is_empty(), "it waits for the read");
    c.end();
    c.complete(Seq(0), done(1));
    assert!(c.advance(&node()).is_empty());
    assert_eq!(text(&mut c), ":1\\r\\n");
    assert!(c.is_finished());
}

/// GATEWAY-3: retryable errors are returned only if nothing was executed.
#[test]
fn each_clerk_outcome_maps_to_its_reply() {
    let not = "; the command was not executed";
    for (outcome, answer) in [
        (Outcome::Refused(Refusal::Busy), format!("TRYAGAIN too many operations under way{not}")),
        (
            Outcome::Refused(Refusal::NoQuorum),
            format!("CLUSTERDOWN no majority of replicas could be reached{not}"),
        ),
        (Outcome::Refused(Refusal::NotReady), format!("TRYAGAIN the node is not ready{not}")),
        (Outcome::Refused(Refusal::TooLong), format!("ERR a key or value is too long{not}")),
        (
            Outcome::Unknown,
            "INDETERMINATE the outcome is unknown: the command may have been executed, or may \
             be within a second; only a command that was sent with QUORATE.ONCE is \
             safe to send again"
                .into(),
        ),
        (
            Outcome::Maybe,
            "INDETERMINATE the versioned write was executed or refused, once, and its answer \
             is lost: read the key to see which value it holds"
                .into(),
        ),
        (
            Outcome::Done(Reply::Count(1)),
            "INDETERMINATE the store returned an unexpected reply type: the \
             command may have been executed"
                .into(),
        ),
    ] {
        let mut c = connection();
        send(&mut c, &["VPUT k v 2"]);
        c.complete(Seq(0), outcome);
        c.advance(&node());
        assert_eq!(text(&mut c), format!("-{answer}\\r\\n"));
    }
}

/// GATEWAY-4. Every replica would build and keep all of these replies.
#[test]
fn pipeline_limits_in_flight_requests_with_long_replies() {
    let windows = |reply_bytes: usize| {
        let (mut c, mut windows) = (connection(), vec![]);
        let reply = Value::Array(vec![Value::bulk(vec![b'v'; reply_bytes])]);
        let mut submissions = send(&mut c, &["LRANGE list 0 -1"; 80]);
        while !submissions.is_empty() {
            windows.push(submissions.len());
            for Submission { seq, .. } in submissions {
                c.complete(seq, Outcome::Done(Reply::Redis(reply.clone())));
                output(&mut c);
            }
            submissions = c.advance(&node());
        }
        windows
    };
    assert_eq!(windows(1 << 20), [32, 16, 16, 16]);
    assert_eq!(windows(100), [32, 48]);
}

#[test]
fn transactions_that_arrive_with_their_watch_share_a_round() {
    let (mut c, lines) = (connection(), ["WATCH a", "WATCH b", "MULTI", "INCR a", "EXEC"]);
    let submissions = send(&mut c, &[&["PING"], &lines[..], &lines].concat());
    assert_eq!(submissions.len(), 2);
    assert_eq!(
        text(&mut c),
        "+PONG\\r\\n",
        "a write after the reply to WATCH would have to fail EXEC"
    );
    for Submission { seq, .. } in submissions {
        c.complete(seq, Outcome::Done(Reply::Each(vec![Reply::Redis(Value::Integer(1))])));
        assert_eq!(output(&mut c), b"+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n:1\r\n");
    }
    assert_eq!(c.tally().commands, 11);
}

#[test]
fn watch_asks_the_store_unless_its_whole_transaction_follows() {
    for rest in [
        &["MULTI", "INCR a"][..],
        &["GET a", "MULTI", "EXEC"],
        &["MULTI", "DISCARD", "EXEC"],
        &["MULTI now", "MULTI", "EXEC"],
    ] {
        let submissions = send(&mut connection(), &[&["WATCH a"], rest].concat());
        let [Submission { work: Work::Operate(op), .. }] = &submissions[..] else {
            panic!("{submissions:?}")
        };
        // A read behind it shares its operation.
        let ops = if let Op::Chain { ops, .. } = op { ops } else { std::slice::from_ref(op) };
        assert_eq!(ops.len(), 1 + usize::from(rest[0] == "GET a"), "{rest:?}");
        assert!(ops.iter().all(Op::is_read), "{rest:?}");
    }
}

#[test]
fn watch_outlasts_a_refused_multi() {
    let mut c = connection();
    let lines = ["WATCH a", "MULTI now", "EXEC", "MULTI", "INCR a", "EXEC"];
    assert_eq!(send(&mut c, &lines).len(), 0);
    assert!(output(&mut c).ends_with(b"+QUEUED\r\n*-1\r\n"));
}
