//! Old encodings, round trips, and damage at every byte.

use bytes::Bytes;
use quorate_rdb::{Error, Item, Reader, Unsupported, Writer, aof};
use quorate_redis::{Database, KeyRecord, OfflineStore};
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

type Summary = (Database, Bytes, u64, Option<u64>);

fn summary(record: KeyRecord) -> Summary {
    (record.database, record.key, record.object.digest(), record.deadline_ms)
}

fn read(file: &[u8]) -> Result<Vec<Summary>, Error> {
    let items: Vec<Item> =
        Reader::new(std::io::BufReader::with_capacity(7, file))?.collect::<Result<_, _>>()?;
    Ok(items
        .into_iter()
        .filter_map(|item| if let Item::Key(record) = item { Some(summary(record)) } else { None })
        .collect())
}

fn store_of(lines: &str) -> OfflineStore {
    let mut store = OfflineStore::new(0);
    for line in lines.split(';') {
        store.execute(
            Database::FIRST,
            line.split(' ').map(|word| word.to_string().into()).collect(),
        );
    }
    store
}

fn contents(lines: &str) -> Vec<Summary> {
    store_of(lines).records().map(summary).collect()
}

fn ziplist(entries: &[&[u8]]) -> Vec<u8> {
    let body: Vec<u8> = entries.iter().flat_map(|entry| [&[0], *entry].concat()).collect();
    let length = body.len() as u8 + 11;
    [&[length, length, 0, 0, 0, 0, 0, 0, 0, entries.len() as u8, 0], &body[..], &[0xff]].concat()
}

#[test]
fn old_rdb_encodings_decode_to_the_expected_values() {
    let integers = ziplist(&[
        b"\xf1",
        b"\xfd",
        b"\xfe\x80",
        b"\xc0\x00\x80",
        b"\xf0\xff\xff\xff",
        b"\xd0\0\0\0\x01",
        b"\xe0\0\0\0\0\x01\0\0\0",
        b"\x40\x01a",
        b"\x80\0\0\0\x01b",
    ]);
    let pair = ziplist(&[b"\x01a", b"\x031.5"]);
    for (kind, value, command) in [
        (10, integers, "rpush k 0 12 -128 -32768 -1 16777216 4294967296 a b"),
        (12, pair.clone(), "zadd k 1.5 a"),
        (13, pair.clone(), "hset k a 1.5"),
        (14, [&[2], &pair[..], &pair].concat(), "rpush k a 1.5 a 1.5"),
        (9, b"\x09\x01\x01a\x01\x02b..\xff".into(), "hset k a b"),
        (3, b"\x03\x01a\x012\x01b\xfe\x01c\xff".into(), "zadd k 2 a inf b -inf c"),
        (10, ziplist(&[]), "del k"),
        (22, b"\x02\x09\x01a\x01b\0\x01c\x01d".into(), "hset k a b c d;hpexpireat k 9 fields 1 a"),
        (
            23,
            b"\x0f\x0f\0\0\0\x03\0\x81a\x02\x81b\x02\x09\x01\xff".into(),
            "hsetex k pxat 9 fields 1 a b",
        ),
        // A stream that claims two entries, and has none.
        (15, b"\0\x02\0\0\0".into(), "xgroup create k g 0 mkstream;xgroup destroy k g"),
    ] {
        let file = [&b"REDIS0002\xfd\x10\0\0\0"[..], &[kind, 1, b'k'], &value, &[0xff]].concat();
        assert_eq!(
            read(&file).unwrap(),
            contents(&format!("{command};expireat k 16")),
            "{command}"
        );
    }
}

#[test]
fn different_values_have_different_digests() {
    let values = [
        "set k a",
        "set k b",
        "sadd k a",
        "rpush k a",
        "rpush k a b",
        "rpush k b a",
        "hset k a b",
        "hset k b a",
        "hset k a b;hpexpireat k 9 fields 1 a",
        "zadd k 1 a",
        "zadd k 2 a",
        "xadd k 1 a b",
        "xadd k 2 a b",
        "xadd k 1 a b;xgroup create k g 1",
        "xadd k 1 a b;xgroup create k g 0;xreadgroup group g c streams k >",
    ];
    assert_eq!(std::collections::BTreeSet::from(values.map(contents)).len(), values.len());
    assert_eq!(contents("hset k a 1 b 2"), contents("hset k b 2 a 1"));
}

#[test]
fn rdb_file_round_trips_and_every_truncation_or_bit_flip_is_detected() {
    let commands = [
        "set a#",
        "rpush l",
        "sadd s",
        "hset h #",
        "zadd z #",
        "xadd x * #",
        "pexpireat a#",
        "xgroup create x g#",
        "hpexpireat h 9000 fields 1 #;strlen",
        "xadd x idmp p# # * f",
        "xcfgset x idmp-maxsize 1#;strlen",
    ];
    for seed in 0..12 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        // Only Redis 8 keeps the last two.
        let (version, count) = [(12, 9), (80, 9), (13, 11), (14, 11)][seed as usize % 4];
        let commands = &commands[..count];
        let mut line = |_| {
            format!(
                "{} {}",
                commands
                    .choose(&mut rng)
                    .unwrap()
                    .replace('#', &rng.random_range(0..3).to_string()),
                rng.random::<i64>() >> rng.random_range(8..64)
            )
        };
        let lines = (0..30).map(&mut line).collect::<Vec<_>>().join(";");
        let mut file = vec![];
        let mut writer = Writer::new(&mut file, version, &[]).unwrap();
        store_of(&lines).records().for_each(|record| writer.push(&record).unwrap());
        writer.finish().unwrap();
        assert_eq!(read(&file).unwrap(), contents(&lines), "seed {seed}");
        // A version below 5 has no checksum, so the header is not protected.
        for at in 9..file.len() {
            assert!(read(&file[..at]).unwrap_err().offset <= at as u64, "seed {seed}");
            let mut damaged = file.clone();
            damaged[at] ^= 1 << rng.random_range(0..8);
            assert!(read(&damaged).is_err(), "seed {seed}, byte {at}");
        }
    }
}

#[test]
fn oversized_element_is_reported_and_skipped() {
    let file = [
        &b"REDIS0003\x01\x01k\x01\x80\x01\0\0\x01"[..],
        &vec![0; (16 << 20) + 1],
        b"\0\x01a\x01b\xff",
    ]
    .concat();
    let items: Vec<_> = Reader::new(&file[..]).unwrap().collect();
    assert!(
        matches!(&items[..], [Ok(Item::Unsupported(Unsupported::Size, Some(key))), Ok(Item::Key(_))] if key == "k")
    );
}

#[test]
fn field_deadline_that_only_valkey_allows_becomes_the_latest_one() {
    let lines =
        "HSETEX a FNX PXAT # FIELDS 1 PXAT 9000000000000000;HSET b f 1;HPEXPIREAT b # FIELDS 1 f";
    let mut file = String::new();
    for line in lines.replace('#', "1101310000000000").split(';') {
        file += &format!("*{}\r\n", line.split(' ').count());
        line.split(' ').for_each(|word| file += &format!("${}\r\n{word}\r\n", word.len()));
    }
    let mut store = OfflineStore::new(0);
    aof::replay(file.as_bytes(), &mut store, &mut |why, key| panic!("{key:?}: {why:?}")).unwrap();
    let expected = contents(&lines.replace('#', "281474976710654"));
    assert_eq!((expected.len(), store.records().map(summary).collect::<Vec<_>>()), (2, expected));
}

#[test]
fn aof_manifest_lists_its_base_first_and_cannot_leave_its_directory() {
    let text = "\u{feff}file b seq 2 type i startoffset 5\r\n# note\r\nfile old seq 1 type h\r\nfile \"a a\" seq 2 type b\r\n";
    assert_eq!(aof::manifest(text), Ok(vec!["a a", "b"]));
    assert_eq!(aof::manifest("\nfile ../a seq 1 type b"), Err(2));
}

#[test]
fn replication_eof_mark_is_not_mistaken_for_appended_commands() {
    for (rest, has_sequel) in
        [("", false), (&"a7".repeat(20), false), ("*1\r\n", true), ("a", true)]
    {
        let file = [b"REDIS0003\xff", rest.as_bytes()].concat();
        let mut reader = Reader::new(&file[..]).unwrap();
        assert!(reader.next().is_none());
        assert_eq!(reader.has_sequel().unwrap(), has_sequel, "{rest}");
    }
}
