//! Decoders of the Redis files that an import reads.

use quorate_kvserver::{Database, Object, OfflineStore, Server};
use quorate_rdb::{Item, Reader, Writer, aof};

use crate::damage::{Bound, Target};

pub(super) fn rdb_files() -> Target {
    let mut store = OfflineStore::new(0);
    for line in [
        "set a 70000 pxat 9",
        "sadd s a",
        "zadd z 1 a",
        "hset h a b",
        "hpexpireat h 9 fields 1 a",
        "xadd x 1 a b",
        "xgroup create x g 0",
        "xreadgroup group g c streams x >",
        "xadd x idmp p i * a b",
        "xnack x g fail ids 1 1",
    ] {
        store.execute(Database::FIRST, line.split(' ').map(Into::into).collect());
    }
    let new = [12, 13, 14, 80].map(|version| {
        let mut file = vec![];
        let mut writer = Writer::new(&mut file, version, &["library".into()]).unwrap();
        store.records().for_each(|record| writer.push(&record).unwrap());
        // A zero checksum lets damage reach the decoders.
        [&file[..], &[0xff], &[0; 8]].concat()
    });
    let old: [&[u8]; 9] = [
        b"\x16\x01k\x01\x09\x01a\x01b",
        b"\x1c\x01k\x02\x01\0\0\x03\x01a\x01\x01\x07\0\0\0\0\0\0\0",
        b"\x0c\x01k\x10\x10\0\0\0\0\0\0\0\x02\0\0\x01a\x03\xf3\xff",
        b"\x09\x01k\x09\x01\x01a\x01\x02b..\xff",
        b"\x03\x01k\x02\x01a\x012\x01b\xfe",
        b"\x0b\x01k\x0a\x02\0\0\0\x01\0\0\0\x07\0",
        b"\x12\x01k\x01\x02\x0c\x0c\0\0\0\x02\0\x81a\x02\x05\x01\xff",
        b"\0\x01k\xc3\x06\x15\x01xx\xe0\n\0",
        b"\x07\x01k\x81modulexx\x02\x05\x05\x01a\0",
    ];
    let samples = old
        .map(|record| [b"REDIS0014", record, b"\xff\0\0\0\0\0\0\0\0"].concat())
        .into_iter()
        .chain(new);
    let words: &[&[u8]] =
        &[b"\xc3", b"\x80", b"\x81", b"\xe0\xff\x00", b"\xfe", b"\xf7", b"\x0e", b"\x19"];
    Target::new(samples.collect(), words, Bound { base: 1 << 20, per_byte: 4000 }, |input, _| {
        Reader::new(input).is_ok_and(|mut reader| {
            reader.all(|item| {
                if let Ok(Item::Key(record)) = &item {
                    let again = Object::decode(&record.object.encode_for(Server::Redis88), 14);
                    assert_eq!(again.map(|object| object.digest()), Some(record.object.digest()));
                }
                item.is_ok()
            })
        })
    })
}

pub(super) fn append_only_files() -> Target {
    let samples = [
        "#TS:1\r\n*2\r\n$3\r\nDEL\r\n$0\r\n\r\n*1\r\n$4\r\nEXEC\r\n",
        "*11\r\n$4\r\nXADD\r\n$1\r\ns\r\n$8\r\nIDMPAUTO\r\n$1\r\np\r\n$5\r\nMINID\r\n$1\r\n=\r\n$1\r\n1\r\n$5\r\nLIMIT\r\n\
         $1\r\n1\r\n$3\r\n1-1\r\n$0\r\n\r\n",
        "*3\r\n$6\r\nSFLUSH\r\n$1\r\n9\r\n$1\r\n1\r\n",
        "file a seq 1 type b\nfile b seq 1 type i\n",
    ];
    let words: &[&[u8]] = &[b"\r\n", b"*", b"$", b"#", b"999999999", b"-1", b"/"];
    Target::new(
        samples.map(Vec::from).into(),
        words,
        Bound { base: 1 << 20, per_byte: 100 },
        |input, _| {
            let (mut rest, mut offset) = (input, 0);
            while let Ok(Some(args)) = aof::read_command(&mut rest, &mut offset) {
                assert!(!args.is_empty());
                assert!(aof::split_idempotent(&args).is_none_or(|parts| {
                    parts.first().is_none_or(|plain| plain.len() < args.len())
                }));
                assert!(aof::flushed_slots(&args).is_none_or(|ranges| ranges.len() < args.len()));
                assert_eq!(offset as usize, input.len() - rest.len());
            }
            offset as usize == input.len() || aof::manifest(&String::from_utf8_lossy(input)).is_ok()
        },
    )
}
