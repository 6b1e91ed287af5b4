//! Malformed and fragmented input.

use crate::common::{Server, request};
use bytes::{Bytes, BytesMut};
use quorate_gateway::resp::request::{ANNOUNCED_BYTES_MAX, BULK_BYTES_MAX, REQUEST_BYTES_MAX};
use quorate_gateway::resp::{Decoder, Protocol, ProtocolError, Value, encode};
use quorate_gateway::{AnswerDecoder, resp::encode_command};
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// Each gets Redis' error message and closes the connection.
#[test]
fn protocol_error_gets_the_redis_message_and_closes_the_connection() {
    let long = "1".repeat(70_000);
    for (bytes, error) in [
        ("*1\r\n#4\r\nPING\r\n", "expected '$', got '#'"),
        ("*1\r\n\r\n", "expected '$', got ' '"),
        ("*1\r\n\0\r\n", "expected '$', got ' '"),
        ("*abc\r\n", "invalid multibulk length"),
        ("*\r\n", "invalid multibulk length"),
        ("*01\r\n", "invalid multibulk length"),
        ("*+1\r\n", "invalid multibulk length"),
        ("*1048577\r\n", "invalid multibulk length"),
        ("*2147483648\r\n", "invalid multibulk length"),
        ("*99999999999999999999\r\n", "invalid multibulk length"),
        ("*1\r\n$-1\r\n", "invalid bulk length"),
        ("*1\r\n$abc\r\n", "invalid bulk length"),
        ("*1\r\n$\r\n", "invalid bulk length"),
        ("*1\r\n$ 4\r\n", "invalid bulk length"),
        ("*1\r\n$4294967296\r\n", "invalid bulk length"),
        (&format!("*1\r\n${}\r\n", ANNOUNCED_BYTES_MAX + 1), "invalid bulk length"),
        ("SET a \"x\r\n", "unbalanced quotes in request"),
        ("SET a 'x'y\r\n", "unbalanced quotes in request"),
        (&long, "too big inline request"),
        (&format!("{long}\r\n"), "too big inline request"),
        (&format!("*{long}"), "too big mbulk count string"),
        (&format!("*1\r\n${long}"), "too big bulk count string"),
    ] {
        let mut server = Server::new();
        let input = [bytes.as_bytes(), b"\r\nPING\r\n"].concat();
        let answer = String::from_utf8(server.send(&input)).expect("text");
        assert_eq!(answer, format!("-ERR Protocol error: {error}\r\n"), "{}", bytes.escape_debug());
        assert!(server.connection.is_finished());
        assert_eq!(server.send(b"PING\r\n"), b"", "nothing that follows is read");
    }
}

#[test]
fn empty_requests_are_skipped() {
    let mut server = Server::new();
    assert_eq!(server.send(b"\r\n\n \t \r\n*0\r\n*-1\r\n*-7\r\nPING\r\n"), b"+PONG\r\n");
    assert!(server.connection.wants_input());
}

#[test]
fn inline_commands_are_executed() {
    let mut server = Server::new();
    let sent = b"SET a \"x y\\n\\x41\"\r\nGET a\nGETRANGE 'a' 0 \"0\"\r\nECHO ''\r\n";
    assert_eq!(server.send(sent), b"+OK\r\n$5\r\nx y\nA\r\n$1\r\nx\r\n$0\r\n\r\n");
}

/// Redis does not look at these bytes, and some clients may rely on it.
#[test]
fn resp_line_terminators_are_not_validated() {
    let mut server = Server::new();
    assert_eq!(server.send(b"*1\rx$4\ryPINGzz*1\r\n$4\r\nPING\r\n"), b"+PONG\r\n+PONG\r\n");
}

#[test]
fn announced_lengths_allocate_no_memory() {
    let mut decoder = Decoder::new();
    decoder.buffer().extend_from_slice(b"*1048576\r\n$16777216\r\nabc");
    assert_eq!(decoder.decode(), Ok(None));
    assert!(decoder.buffer().capacity() < 4096, "nothing is reserved for what has not arrived");
}

/// An oversized request is read, discarded and rejected. The connection stays open.
#[test]
fn oversized_request_is_rejected_and_the_connection_stays_open() {
    let whole = REQUEST_BYTES_MAX / BULK_BYTES_MAX;
    for (values, length, error) in [
        (1, BULK_BYTES_MAX + 1, ProtocolError::StringTooLong),
        (2, 2 * BULK_BYTES_MAX, ProtocolError::StringTooLong),
        (whole + 2, BULK_BYTES_MAX, ProtocolError::RequestTooBig),
    ] {
        let mut decoder = Decoder::new();
        decoder.buffer().extend_from_slice(format!("*{}\r\n", values + 1).as_bytes());
        decoder.buffer().extend_from_slice(b"$4\r\nMGET\r\n");
        let piece = vec![b'x'; 1 << 20];
        let mut held = 0;
        for _ in 0..values {
            decoder.buffer().extend_from_slice(format!("${length}\r\n").as_bytes());
            let mut left = length;
            while left > 0 {
                assert_eq!(decoder.decode(), Ok(None));
                held = held.max(decoder.buffered());
                let next = left.min(piece.len());
                decoder.buffer().extend_from_slice(&piece[..next]);
                left -= next;
            }
            decoder.buffer().extend_from_slice(b"\r\n");
        }
        decoder.buffer().extend_from_slice(b"PING\r\n");
        assert_eq!(decoder.decode(), Err(error), "{values} of {length}");
        assert_eq!(decoder.decode(), Ok(Some(vec!["PING".into()])));
        if error == ProtocolError::StringTooLong {
            assert!(held <= 64, "{held} bytes are held of what is refused");
        }
    }
    let text = ProtocolError::RequestTooBig.answer();
    assert_eq!(text, "ERR request exceeds 67108864 bytes");
}

fn pipeline() -> Vec<u8> {
    let mut sent = Vec::new();
    for args in [&["SET", "key", "a\r\nb"][..], &["GET", "key"], &["HELLO", "3"], &["GET", ""]] {
        sent.extend(request(args));
    }
    sent.extend(
        b"\r\nAPPEND key \"c d\"\r\n*0\r\nGET key\n*2\r\n$4\r\nECHO\r\n$0\r\n\r\nFOO 'x\r\n",
    );
    sent
}

#[test]
fn a_pipeline_may_be_split_at_every_byte() {
    let sent = pipeline();
    let expected = Server::new().send(&sent);
    assert!(expected.ends_with(b"$0\r\n\r\n-ERR Protocol error: unbalanced quotes in request\r\n"));
    for at in 0..=sent.len() {
        let mut server = Server::new();
        let (first, second) = sent.split_at(at);
        assert_eq!([server.send(first), server.send(second)].concat(), expected, "split at {at}");
    }
    let mut server = Server::new();
    let answers: Vec<u8> = sent.iter().flat_map(|&byte| server.send(&[byte])).collect();
    assert_eq!(answers, expected, "byte by byte");
}

/// No input panics, and fragmentation does not change the replies.
#[test]
fn random_input_gets_the_same_replies_however_it_is_fragmented() {
    let words = [
        "*",
        "$",
        "\r\n",
        "\r",
        "\n",
        "1",
        "2",
        "3",
        "4",
        "0",
        "-",
        " ",
        "'",
        "\"",
        "\\x",
        "PING",
        "GET",
        "SET",
        "k",
        "*1\r\n$4\r\nPING\r\n",
        "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n",
        "\0",
        "\u{ff}",
        "CLIENT REPLY SKIP\r\n",
        "HELLO 3\r\n",
        "INCR k\r\n",
        "COMMAND\r\n",
        "COMMAND GETKEYS ",
    ];
    for seed in 0..sized(1000, 4000) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let sent: String =
            (0..rng.random_range(1..40)).map(|_| words[rng.random_range(0..words.len())]).collect();
        let sent = sent.as_bytes();
        let expected = Server::new().send(sent);
        let mut server = Server::new();
        let (mut rest, mut answers) = (sent, Vec::new());
        while !rest.is_empty() {
            let (piece, later) = rest.split_at(rng.random_range(1..=rest.len().min(9)));
            answers.extend(server.send(piece));
            rest = later;
        }
        assert_eq!(answers, expected, "seed {seed}: {}", sent.escape_ascii());

        // All replies are well formed.
        let mut decoder = AnswerDecoder::default();
        decoder.buffer().extend_from_slice(&expected);
        while decoder.decode().expect("well-formed answers").is_some() {}
        assert!(decoder.buffer().is_empty(), "seed {seed}: {}", expected.escape_ascii());
    }
}

/// Arbitrary arguments survive a round trip, however they are fragmented.
#[test]
fn requests_round_trip_however_they_are_fragmented() {
    for seed in 0..500 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let commands: Vec<Vec<Vec<u8>>> = (0..rng.random_range(1..5))
            .map(|_| {
                let args = 0..rng.random_range(1..5);
                args.map(|_| (0..rng.random_range(0..300)).map(|_| rng.random()).collect())
                    .collect()
            })
            .collect();
        let mut sent = BytesMut::new();
        commands.iter().for_each(|args| encode_command(args, &mut sent));
        let (mut decoder, mut decoded) = (Decoder::new(), Vec::new());
        for piece in sent.chunks(rng.random_range(1..200)) {
            decoder.buffer().extend_from_slice(piece);
            while let Some(args) = decoder.decode().expect("well formed") {
                decoded.push(args.iter().map(|arg| arg.to_vec()).collect::<Vec<_>>());
            }
        }
        assert_eq!(decoded, commands, "seed {seed}");
        assert_eq!(decoder.buffered(), 0);
    }
}

fn bulk(text: &str) -> Value {
    Value::Bulk(Bytes::copy_from_slice(text.as_bytes()))
}

fn encoded(value: &Value, protocol: Protocol) -> String {
    let mut out = BytesMut::new();
    encode(value, protocol, &mut out);
    String::from_utf8(out.to_vec()).expect("text")
}

#[test]
fn every_reply_type_is_encoded_in_resp2_and_resp3() {
    let pair = vec![Value::Integer(1), Value::Null];
    for (value, resp2, resp3) in [
        (Value::OK, "+OK\r\n", "+OK\r\n"),
        (Value::error("ERR a\r\nb"), "-ERR a  b\r\n", "-ERR a  b\r\n"),
        (Value::Integer(-12), ":-12\r\n", ":-12\r\n"),
        (Value::Integer(i64::MIN), ":-9223372036854775808\r\n", ":-9223372036854775808\r\n"),
        (bulk("a\r\nb"), "$4\r\na\r\nb\r\n", "$4\r\na\r\nb\r\n"),
        (bulk(""), "$0\r\n\r\n", "$0\r\n\r\n"),
        (Value::Verbatim("hi".into()), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n"),
        (Value::Null, "$-1\r\n", "_\r\n"),
        (Value::NullArray, "*-1\r\n", "_\r\n"),
        (Value::Array(pair.clone()), "*2\r\n:1\r\n$-1\r\n", "*2\r\n:1\r\n_\r\n"),
        (Value::Set(pair.clone()), "*2\r\n:1\r\n$-1\r\n", "~2\r\n:1\r\n_\r\n"),
        (Value::Push(pair), "*2\r\n:1\r\n$-1\r\n", ">2\r\n:1\r\n_\r\n"),
        (
            Value::Map(vec![(bulk("k"), Value::OK)]),
            "*2\r\n$1\r\nk\r\n+OK\r\n",
            "%1\r\n$1\r\nk\r\n+OK\r\n",
        ),
        (Value::Double(1.5), "$3\r\n1.5\r\n", ",1.5\r\n"),
        (Value::Double(-2.0), "$2\r\n-2\r\n", ",-2\r\n"),
        (Value::Double(f64::NEG_INFINITY), "$4\r\n-inf\r\n", ",-inf\r\n"),
        (Value::Boolean(true), ":1\r\n", "#t\r\n"),
        (Value::Boolean(false), ":0\r\n", "#f\r\n"),
    ] {
        assert_eq!(encoded(&value, Protocol::Resp2), resp2);
        assert_eq!(encoded(&value, Protocol::Resp3), resp3);
    }
}

fn decode(bytes: &[u8]) -> std::io::Result<Vec<Value>> {
    let mut decoder = AnswerDecoder::default();
    let mut answers = Vec::new();
    for byte in bytes {
        decoder.buffer().extend_from_slice(&[*byte]);
        while let Some(answer) = decoder.decode()? {
            answers.push(answer);
        }
    }
    Ok(answers)
}

#[test]
fn reply_decoder_parses_server_replies() {
    for (bytes, answers) in [
        ("+OK\r\n-ERR x\r\n:7\r\n", vec![Value::OK, Value::error("ERR x"), Value::Integer(7)]),
        ("$-1\r\n*-1\r\n_\r\n", vec![Value::Null, Value::NullArray, Value::Null]),
        ("$0\r\n\r\n$2\r\n\r\n\r\n", vec![bulk(""), bulk("\r\n")]),
        ("*0\r\n%0\r\n", vec![Value::Array(vec![]), Value::Map(vec![])]),
        (
            "*2\r\n*1\r\n:1\r\n~2\r\n$1\r\na\r\n#t\r\n",
            vec![Value::Array(vec![
                Value::Array(vec![Value::Integer(1)]),
                Value::Set(vec![bulk("a"), Value::Boolean(true)]),
            ])],
        ),
        (
            "%2\r\n+a\r\n*0\r\n+b\r\n_\r\n",
            vec![Value::Map(vec![
                (Value::simple("a"), Value::Array(vec![])),
                (Value::simple("b"), Value::Null),
            ])],
        ),
        (",1.5\r\n,inf\r\n", vec![Value::Double(1.5), Value::Double(f64::INFINITY)]),
        (
            "=6\r\ntxt:hi\r\n!5\r\nERR x\r\n",
            vec![Value::Verbatim("hi".into()), Value::error("ERR x")],
        ),
        ("(123456789012345678901234567890\r\n", vec![bulk("123456789012345678901234567890")]),
        (">1\r\n+x\r\n", vec![Value::Push(vec![Value::simple("x")])]),
        ("|1\r\n+ttl\r\n:9\r\n+OK\r\n", vec![Value::OK]),
        (
            "*2\r\n|1\r\n+a\r\n*1\r\n:1\r\n:1\r\n|0\r\n:2\r\n",
            vec![Value::Array(vec![Value::Integer(1), Value::Integer(2)])],
        ),
    ] {
        assert_eq!(decode(bytes.as_bytes()).unwrap(), answers, "{}", bytes.escape_debug());
    }
}

#[test]
fn reply_decoder_rejects_malformed_scalars() {
    for bytes in [":x\r\n", "#x\r\n", ",x\r\n"] {
        assert!(decode(bytes.as_bytes()).is_err(), "{}", bytes.escape_debug());
    }
}

#[test]
fn command_that_is_too_long_aborts_its_transaction() {
    let mut server = Server::new();
    server.transcript(&[("MULTI", "+OK\n"), ("SET a 1", "+QUEUED\n")]);
    let long = request(&[&b"SET"[..], b"b", &vec![b'x'; BULK_BYTES_MAX + 1]]);
    assert!(server.send(&long).starts_with(b"-ERR"));
    assert!(server.command("EXEC").starts_with("-EXECABORT"));
    server.transcript(&[("EXISTS a", ":0\n")]);
}
