//! Keys of any size are restored and exported in bounded memory.

use std::{fs, path::Path, process::Stdio};

use quorate_test_support::size::sized;
use redis::Commands;

use super::Place;
use crate::{
    backup::backup,
    chosen_keys::{call, calls},
    common::{Cluster, pause, quorate, run},
};

const MEMORY_KIB_MAX: u64 = 200 << 10;

/// Runs `quorate`, and returns its peak memory.
fn peak_kib(words: &str) -> u64 {
    let mut child = quorate().args(words.split(' ')).stdout(Stdio::null()).spawn().unwrap();
    let mut peak = 0;
    loop {
        let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
        let now = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
        peak = now.map_or(peak, |kib| kib.parse().unwrap());
        if let Some(end) = child.try_wait().unwrap() {
            println!("{peak} KiB: {words}");
            assert!(end.success() && peak > 0, "{words}");
            return peak;
        }
        pause(5);
    }
}

fn element(number: u64) -> String {
    format!("{number:0>1000}")
}

#[test]
fn long_list_is_restored_and_exported_in_200_mib() {
    let (cluster, count) =
        (Cluster::new(1).fixed("a large key").ready(), sized(220_000, 1_000_000));
    let (place, node) = (Place::at(&cluster.dir.path().join("archive")), cluster.resp(0));
    place.start(&cluster, "");
    let store = &mut cluster.connect(0);
    for first in (0..count).step_by(1000) {
        store
            .rpush::<_, _, ()>("list", Vec::from_iter((first..first + 1000).map(element)))
            .unwrap();
    }
    calls(store, "EXPIRE list 9000");
    let (at, file) = (super::time(place.await_now(node)), backup(&cluster, "backup"));
    place.done(&format!("archive stop --node {node}"));
    for source in [file.display().to_string(), format!("{} --at {at}", place.name)] {
        calls(store, "DEL list");
        assert!(peak_kib(&format!("restore {source} --key list --node {node}")) < MEMORY_KIB_MAX);
        assert_eq!((call(store, "LLEN list"), call(store, "DBSIZE")), (count, 1));
        assert!((8000..9000).contains(&call::<u64>(store, "TTL list")));
        for number in [0, count / 3, count - 1] {
            assert_eq!(call::<String>(store, &format!("LINDEX list {number}")), element(number));
        }
    }
    let out = cluster.dir.path().join("dump.rdb");
    assert!(peak_kib(&format!("export --out {} --node {node}", out.display())) < MEMORY_KIB_MAX);
    assert_eq!(fs::metadata(out).unwrap().len() / 1002, count);
}

/// The digests of the keys in an RDB file.
fn digests(path: &Path) -> Vec<(bytes::Bytes, u64)> {
    let reader =
        quorate_rdb::Reader::new(std::io::BufReader::new(fs::File::open(path).unwrap())).unwrap();
    let mut all = Vec::from_iter(reader.filter_map(|item| match item.unwrap() {
        quorate_rdb::Item::Key(record) => Some((record.key, record.object.digest())),
        _ => None,
    }));
    all.sort();
    all
}

#[test]
fn large_keys_of_all_types_and_groups_come_back_whole() {
    const COUNT: u64 = 18_000;
    let cluster = Cluster::new(3).sharded(2, 16).ready();
    crate::growth::await_level(cluster.debug(0));
    let (store, place, node) =
        (&mut cluster.connect(0), Place::at(cluster.dir.path()), cluster.resp(0));
    for first in (0..COUNT).step_by(500) {
        let mut pipe = redis::pipe();
        for number in first..first + 500 {
            let it = element(number);
            pipe.rpush("a", &it)
                .sadd("b", &it)
                .zadd("c", &it, number % 7)
                .hset("d", number, &it)
                .hset("e", number, &it);
            pipe.cmd("XADD").arg(&["f", &format!("1-{number}"), "field", &it]);
        }
        pipe.exec(store).unwrap();
    }
    calls(store, "HPEXPIREAT e 4000000000000 FIELDS 1 7");
    let export = |name: &str| {
        let out = cluster.dir.path().join(name);
        place.done(&format!("export --out {} --node {node}", out.display()));
        digests(&out)
    };
    let (before, file) = (export("before"), backup(&cluster, "backup"));
    calls(store, "DEL a b c e f; HSET d other 1");
    assert_eq!(
        place.done(&format!("restore {} --db 0 --overwrite --node {node}", file.display()))["created"],
        5
    );
    let sizes = ["LLEN a", "SCARD b", "ZCARD c", "HLEN d", "HLEN e", "XLEN f"]
        .map(|line| call::<u64>(store, line));
    assert_eq!((sizes, call(store, "DBSIZE")), ([COUNT; 6], 6));
    assert_eq!(call::<[u64; 1]>(store, "HPEXPIRETIME e FIELDS 1 7"), [4_000_000_000_000]);
    assert_eq!((before.len(), export("after")), (6, before));
    calls(store, "FLUSHALL");
    let import = ["import", "--node", &node.to_string()];
    assert_eq!(run(quorate().args(import).arg(cluster.dir.path().join("before"))).0, Some(0));
    assert_eq!(
        ["LLEN a", "SCARD b", "ZCARD c", "HLEN d"].map(|line| call::<u64>(store, line)),
        [COUNT; 4]
    );
    assert_eq!(call::<String>(store, "LINDEX a -1"), element(COUNT - 1));
}
