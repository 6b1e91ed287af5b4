//! Values leave memory once a checkpoint has them, and no result shows it (STORE-7, STORE-8).

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use quorate_kvserver::{Command, Machine, Need, Op, RedisCall, Reply, Value};
use quorate_persistence::Scratch;
use quorate_protocol::{FeatureLevel, NodeId, cold::MissingBlock};
use quorate_rsm::{
    At, ReplicatedMachine,
    machine::{ColdValues, Section},
};
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use super::{
    deltas::{RARE, Saved, USUAL, bytes_of, fill},
    fake_disk::{Disk, File},
    loans,
};

/// The files by part number and index.
type Files = BTreeMap<(u32, u64), Arc<File>>;

/// A machine whose values become cold.
struct Cold {
    saved: Saved,
    files: Arc<Mutex<Files>>,
    reads: Arc<AtomicUsize>,
}

impl Cold {
    fn new(image_bytes: u64) -> Cold {
        Cold::with_pages(image_bytes, 8192, u64::MAX / 2)
    }

    fn with_pages(image_bytes: u64, page_bytes: usize, warm_bytes_max: u64) -> Cold {
        let (files, reads) = (Arc::<Mutex<Files>>::default(), Arc::<AtomicUsize>::default());
        let (mut saved, all) = (Saved::new(FeatureLevel::NEWEST, image_bytes), files.clone());
        let disk = Disk { reads: reads.clone(), page_bytes, warm_bytes_max, ..Disk::default() };
        saved.log.machine.use_pager(Arc::new(disk.clone()));
        saved.pager = Some(Arc::new(disk.clone()));
        saved.open = Some(Arc::new(move |part, index| {
            let new = || Arc::new(File { disk: disk.clone(), ..File::default() });
            all.lock().unwrap().entry((part, index)).or_insert_with(new).clone()
        }));
        Cold { saved, files, reads }
    }

    /// Restores the last checkpoint without the values that outlines would leave out. Returns the bytes that it has read.
    fn restart(&mut self) -> usize {
        let read = std::cell::Cell::new(0);
        self.saved.log.machine = self.saved.restored_by(|decoder, image| {
            let holes = self.files.lock().unwrap()[&(image.part, image.index)]
                .holes
                .lock()
                .unwrap()
                .clone();
            let (content, mut at) = (&self.saved.files[&image], 0);
            read.set(read.get() + content.len());
            for hole in holes {
                let Some(before) = content.get(at..hole.block.offset as usize) else { break };
                decoder.feed(before).and_then(|()| decoder.skip(hole)).unwrap();
                at += before.len() + hole.block.bytes as usize;
                read.set(read.get() - hole.block.bytes as usize);
            }
            decoder.feed(&content[at..]).unwrap();
        });
        read.get()
    }

    /// Takes a checkpoint, but leaves its values in memory.
    fn save(&mut self) {
        self.saved.save();
        let files = self.files.lock().unwrap();
        for (image, content) in &self.saved.files {
            files[&(image.part, image.index)].content.get_or_init(|| content.clone().into());
        }
    }

    fn unload(&mut self) {
        while self.saved.log.machine.unload() {}
    }

    fn figure(&self, name: &str) -> u64 {
        let figures = self.saved.log.machine.figures();
        figures.iter().find(|(other, _)| *other == name).map_or(0, |(_, figure)| *figure)
    }

    /// Runs a command. Returns how many blocks were foreseen for it, and whether it has read any.
    fn fetches(&mut self, line: &str) -> (usize, bool) {
        let (command, mut blocks) = (self.saved.log.call(line).into(), vec![]);
        self.saved.log.machine.find_missing(&command, &mut blocks);
        let before = self.reads.load(Relaxed);
        let reply = self.saved.run(line);
        assert!(!matches!(reply, Value::Error(_)), "{line}: {reply:?}");
        (blocks.len(), self.reads.load(Relaxed) > before)
    }
}

/// Commands that read values, or change them in place.
const ON_VALUES: &[&str] = &[
    "get k#",
    "mget k# {t}# h@",
    "append k# x",
    "setrange k# 3 y",
    "getrange k# -9 -1",
    "getdel k#",
    "pexpire k# 9#",
    "persist {t}#",
    "rename k# k#",
    "incr n#",
    "hset o# f@@ $",
    "hincrby o# n 1",
    "hgetall o#",
    "dump o#",
    "memory usage o#",
    "rpush q# # #",
    "lpop q#",
    "sort q# by k* alpha get o*->n get n*",
    "sadd t# #",
    "sunion t# t# integers",
    "zadd y# # m#",
    "zadd y# 1 $",
    "zpopmin y#",
    "zunion 2 y# t# withscores",
    "eval return(redis.call('object','encoding','y#')) 0",
    "eval return(redis.call('zscan','y#',0)) 0",
    "xadd e# * f #",
    "xrange e# - +",
    "lrange l@ 0 -1",
    "lpos l@ same rank -2",
    "linsert l@ before same #",
    "hscan h@ #0000000",
    "hget h@ f#",
    "sadd s@ $",
    "sinter s0 s1",
    "sunion t# s0 integers s1 s0",
    "sdiffstore s2 s0 s1",
    "zinterstore z2 2 z0 s0",
    "zremrangebyscore z@ # #",
    "zrangestore z2 z@ # -1",
    "bitop xor k# k# k# k#",
    "eval redis.call('append','k#','$')redis.call('append','k#','$')redis.call('rpush','l@','$') 0",
    "zadd z@ 5 $",
    "zrangebyscore z@ (# +inf limit 2 9",
    "zrank z@ m#",
    "xrevrange x@ + - count 9",
    "xautoclaim x@ g@ c@ 0 0 count 3",
    "xtrim x@ maxlen #",
    "eval return(redis.call('get','k#')) 0",
];

#[test]
fn cold_values_give_the_replies_and_snapshots_of_values_in_memory() {
    let (mut reads, mut deltas) = (0, 0);
    for seed in 0..sized(4, 8) {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let (page_bytes, warm_bytes_max) =
            [(100, 0), (8192, 5000), (700, 50_000)][seed as usize % 3];
        let mut cold =
            Cold::with_pages([0, 0, 0, 500][seed as usize % 4], page_bytes, warm_bytes_max);
        let mut twin = Saved::new(FeatureLevel::NEWEST, 0);
        for _ in 0..5000 {
            let usual = if rng.random() { USUAL } else { ON_VALUES };
            let template = if rng.random_ratio(1, 300) { RARE } else { usual }.choose(rng).unwrap();
            let value_bytes = if rng.random_ratio(1, 400) { 60_000 } else { 30 * seed as usize };
            let line = fill(template, [20, 100][seed as usize / 2 % 2], value_bytes, rng);
            let command = cold.saved.log.call(&line).into();
            cold.saved.log.machine.find_missing(&command, &mut vec![]);
            assert!(cold.saved.run(&line) == twin.run(&line), "seed {seed}: {template}");
            // Commands run between a checkpoint and the end of its unloading.
            if rng.random_ratio(1, 10) {
                cold.unload();
            }
            if rng.random_ratio(1, 80) {
                cold.save();
                deltas += cold.saved.deltas();
                if rng.random_ratio(1, 4) {
                    cold.saved.log.machine = cold.saved.restored(rng.random_range(3..3000));
                } else if rng.random_ratio(1, 4) {
                    cold.restart();
                }
            }
        }
        reads += cold.reads.load(Relaxed);
        let [one, other] =
            [&cold.saved, &twin].map(|it| bytes_of(it.log.machine.snapshot(Section::Whole)));
        assert!(one == other, "seed {seed}: the states differ");
        cold.saved.run("flushall");
        assert_eq!((cold.figure("cold_keys"), cold.figure("cold_bytes")), (0, 0));
    }
    assert!(reads > 10_000 && deltas > 1000, "only {reads} reads and {deltas} deltas");
}

const KEYS: usize = 500;

/// Writes a key of each type for each number. Each value has about 1,000 bytes.
fn write_all_types(cold: &mut Cold, numbers: impl Iterator<Item = usize>) {
    for (n, value) in numbers.map(|n| (n, format!("{n:01000}"))) {
        for head in ["set s@", "hset h@ f", "rpush l@", "sadd m@", "zadd z@ 1", "xadd x@ * f"] {
            cold.saved.run(&format!("{} {value}", head.replace('@', &n.to_string())));
        }
    }
}

#[test]
fn values_of_all_types_leave_memory_after_an_image_a_delta_and_a_restore() {
    let mut cold = Cold::new(1000);
    write_all_types(&mut cold, 0..KEYS);
    let (all, full) = (6 * KEYS as u64, cold.saved.log.machine.resident_bytes());
    cold.save();
    assert_eq!(cold.figure("cold_keys"), 0, "the checkpoint is not durable yet");
    cold.unload();
    assert_eq!(cold.figure("cold_keys"), all);
    assert!(cold.saved.log.machine.resident_bytes() < full / 10);
    // The set and the sorted set have that member already.
    write_all_types(&mut cold, 0..20);
    assert!(cold.figure("cold_keys") <= all - 4 * 20);
    cold.save();
    cold.unload();
    assert!(cold.saved.deltas() > 0);
    assert_eq!(cold.figure("cold_keys"), all);
    cold.saved.log.machine = cold.saved.restored(1000);
    assert_eq!(cold.figure("cold_keys"), all);
    assert!((cold.restart() as u64) < full / 20, "a restart reads no value");
    assert_eq!(cold.figure("cold_keys"), all);
}

#[test]
fn merged_files_are_released() {
    let mut cold = Cold::new(1000);
    for _ in 0..8 {
        (0..KEYS).step_by(3).for_each(|n| _ = cold.saved.run(&format!("set k{n} {n:01000}")));
        write_all_types(&mut cold, 0..20);
        cold.save();
        cold.unload();
    }
    let files = cold.files.lock().unwrap();
    let is_named =
        |name: &(u32, u64)| cold.saved.files.keys().any(|it| (it.part, it.index) == *name);
    let former: Vec<_> = files.iter().filter(|(name, _)| !is_named(name)).collect();
    assert!(former.len() > 100, "only {} files were replaced", former.len());
    assert!(former.iter().all(|(_, file)| Arc::strong_count(file) == 1));
}

#[test]
fn only_commands_that_need_a_value_read_it_and_its_block_is_foreseen() {
    let mut cold = Cold::new(1000);
    write_all_types(&mut cold, 0..9);
    cold.save();
    cold.unload();
    for line in [
        "exists s0 h0",
        "type h0",
        "ttl s0",
        "strlen s0",
        "memory usage l0",
        "scan 0 type hash count 99",
        "set s1 new",
        "set s2 new nx",
        "del s3 h3",
        "expire s8 100",
        "rename h8 other",
        "copy l8 l8 db 1",
        "swapdb 1 2",
    ] {
        assert_eq!(cold.fetches(line), (0, false), "{line}");
    }
    for (line, blocks) in [
        ("get s4", 1),
        ("mget s4 s5 s1", 2),
        ("set s5 new get", 1),
        ("set s6 new ifdeq 0123456789abcdef", 1),
        ("append s7 x", 1),
        ("hget h4 f", 1),
        ("lpop l4", 1),
        ("sunionstore m5 m6 m7", 2),
        ("xlen x4", 1),
        ("eval return(redis.call('zcard',KEYS[1])) 1 z4", 1),
    ] {
        assert_eq!(cold.fetches(line), (blocks, true), "{line}");
    }
}

#[test]
fn large_collections_and_expiring_fields_get_no_stub() {
    let mut cold = Cold::new(1000);
    for n in 0..200 {
        cold.saved.run(&format!("rpush many {n}"));
        cold.saved.run(&format!("zadd shrunk {n} {n}"));
    }
    let long = format!("rpush long {}", "x".repeat(20_000));
    for line in [&long, "zremrangebyrank shrunk 1 -1", "hset h f v", "hexpire h 9 fields 1 f"] {
        cold.saved.run(line);
    }
    cold.save();
    cold.unload();
    assert_eq!(cold.figure("cold_keys"), 0);
}

/// Adds items of about 100 bytes to a collection of each type.
fn grow_all_types(saved: &mut Saved, numbers: impl Iterator<Item = usize>) {
    for n in numbers {
        for line in ["hset h f@ $", "rpush l $", "sadd s $", "zadd z @ $", "xadd x @-1 f $"] {
            saved.run(&with_number(line, n));
        }
    }
}

fn with_number(line: &str, n: usize) -> String {
    line.replace('@', &n.to_string()).replace('$', &format!("{n:.<100}"))
}

#[test]
fn large_collections_stay_within_their_memory_through_deltas_and_restarts() {
    let (mut cold, mut twin) =
        (Cold::with_pages(1000, 8192, 200_000), Saved::new(FeatureLevel::NEWEST, 1000));
    for round in 0..12 {
        let written = [&mut cold.saved, &mut twin].map(|saved| {
            grow_all_types(saved, 1500 * round..1500 * (round + 1));
            for line in [
                "ltrim l 200 -150",
                "xtrim x minid @00",
                "zremrangebyrank z 700 900",
                "zincrby z 5000 $",
            ] {
                saved.run(&with_number(line, round));
            }
            saved.save()
        });
        assert!(written[0] < 2 * written[1], "round {round} has written {written:?}");
        if round % 5 == 4 {
            cold.restart();
            twin.log.machine = twin.restored(3000);
        }
        let (resident, all) =
            (cold.saved.log.machine.resident_bytes(), twin.log.machine.statistics().size.1);
        assert!(resident < 260_000 + all / 20, "round {round}: {resident} of {all} bytes");
    }
    let fields: String = (0..20_000).step_by(7).map(|n| format!(" f{n}")).collect();
    for line in [
        &*format!("hmget h{fields}"),
        "dump h",
        "dump l",
        "dump s",
        "dump z",
        "dump x",
        "zscan z 0 count 99999",
    ] {
        assert!(cold.saved.run(line) == twin.run(line), "{line}");
    }
}

#[test]
fn pages_of_common_commands_are_foreseen() {
    for line in [
        "hget h f@",
        "hmget h f1 f@",
        "hset h new v f@ v",
        "hdel h f@",
        "hscan h 99999999",
        "sismember s $",
        "srem s $",
        "lindex l @",
        "lrange l 200 250",
        "lpush l v",
        "rpop l 3",
        "lmove l l left right",
        "ltrim l 100 -100",
        "zscore z $",
        "zrank z $",
        "zadd z gt 500.5 $",
        "zincrby z -400 $",
        "zrem z $",
        "zpopmin z",
        "zrevrange z 50 90",
        "zrangebyscore z 200 +inf limit 0 30",
        "zrange z 400 350 byscore rev",
        "zcount z 100 500",
        "xrange x @ + count 30",
        "xrevrange x @ - count 30",
        "xread count 5 streams x @",
        "xlen x",
        "xdel x 400-1",
        "xadd x * f v",
        "xreadgroup group g c count 3 streams x >",
    ] {
        let mut cold = Cold::with_pages(1000, 2000, 20_000);
        grow_all_types(&mut cold.saved, 0..600);
        cold.saved.run("xgroup create x g 200");
        // These push all other items out of memory.
        (0..20).for_each(|n| _ = cold.saved.run(&format!("rpush other{n} {n:017000}")));
        let (line, mut blocks) = (with_number(line, 300), vec![]);
        let command = cold.saved.log.call(&line).into();
        cold.reads.store(0, Relaxed);
        cold.saved.log.machine.find_missing(&command, &mut blocks);
        assert!((1..12).contains(&blocks.len()), "{line}: {} pages", blocks.len());
        let fetch = |missing: &MissingBlock| missing.file.fetch(missing.block);
        blocks.iter().for_each(fetch);
        blocks.into_iter().filter_map(|it| it.then).for_each(|then| then().iter().for_each(fetch));
        cold.saved.run(&line);
        assert_eq!(cold.reads.load(Relaxed), 0, "{line}");
    }
}

#[test]
fn state_without_checkpoints_spills_its_values_to_a_scratch_file() {
    for dir in [std::env::temp_dir(), "/no/such/directory".into()] {
        let mut saved = [(); 2].map(|()| Saved::new(FeatureLevel::NEWEST, 1000));
        let pager = Arc::new(Scratch::new(dir, 100_000));
        saved[0].log.machine.use_pager(pager.clone());
        for saved in &mut saved {
            grow_all_types(saved, 0..2000);
            for line in ["set k@ $$$$$$$$$$$$$$$$", "rpush q@ $$$$$$$$ $$$$$$$$", "append k@ x"] {
                (0..1000).for_each(|n| _ = saved.run(&with_number(line, n)));
            }
        }
        let [spilled, mut plain] = saved;
        assert!(
            bytes_of(spilled.log.machine.snapshot(Section::Whole))
                == bytes_of(plain.log.machine.snapshot(Section::Whole))
        );
        plain.save();
        plain.pager = Some(pager);
        for machine in [spilled.log.machine, plain.restored(5000)] {
            assert!(machine.resident_bytes() < machine.statistics().size.1 / 8);
        }
    }
}

#[test]
fn restore_refuses_a_hole_that_is_not_a_value() {
    let (mut cold, rng) = (Cold::new(0), &mut ChaCha8Rng::seed_from_u64(1));
    for round in 0..2 {
        write_all_types(&mut cold, 0..10 + 10 * round);
        cold.save();
    }
    let (head, files) =
        (bytes_of(cold.saved.log.machine.snapshot(Section::Head)), cold.files.lock().unwrap());
    assert!(cold.saved.deltas() > 0);
    for (image, content) in cold.saved.files.iter().cycle().take(2000) {
        let file = &files[&(image.part, image.index)];
        let right = file.holes.lock().unwrap()[0];
        let mut hole = right;
        match rng.random_range(0..3) {
            0 => hole.block.offset = rng.random_range(0..right.block.offset + 20),
            1 => hole.tag[0] = rng.random(),
            _ => {}
        }
        let mut decoder = <Machine as quorate_rsm::machine::ReplicatedMachine>::restore();
        decoder.feed(&head).and_then(|()| decoder.begin_part(image.part)).unwrap();
        decoder.leave_values_in(file.clone());
        decoder.feed(&content[..hole.block.offset as usize]).unwrap();
        assert_eq!(decoder.skip(hole).is_ok(), hole == right, "{hole:?} of {image:?}");
    }
}

#[test]
fn short_commands_on_long_values_stay_within_memory_during_a_checkpoint() {
    let mut cold = Cold::with_pages(1000, 8192, 500_000);
    for line in ["setrange k@ 99999 a", "append k@ b", "append k@ c"] {
        cold.saved.save();
        for n in 0..100 {
            cold.saved.run(&with_number(line, n));
            assert!(cold.saved.log.machine.resident_bytes() < 700_000, "{line}");
        }
    }
    assert_eq!(cold.saved.run("getrange k7 -3 -1"), Value::bulk("abc"));
}

#[test]
fn one_command_spills_little_whatever_the_budget() {
    let mut cold = Cold::with_pages(1000, 8192, 4_000_000);
    let mut before = 0;
    for n in 0..20_000 {
        cold.saved.run(&with_number("setrange k@ 999 a", n));
        let bytes = cold.saved.log.machine.resident_bytes();
        assert!(before < bytes + 300_000 && bytes < 4_100_000, "{before}, then {bytes}");
        before = bytes;
    }
}

#[test]
fn refused_or_limited_command_reads_only_the_start_of_a_large_collection() {
    let mut cold = Cold::with_pages(1000, 8192, 0);
    for n in 0..100 {
        for head in ["sadd s", "xadd x * f"] {
            cold.saved.run(&format!("{head} {n}{}", ".".repeat(1 << 20)));
        }
    }
    cold.saved.run("xgroup create x g 0");
    for (line, most) in [
        ("xreadgroup group g c streams x >", 70),
        ("smembers s", 70),
        ("sintercard 1 s limit 2", 3),
    ] {
        cold.reads.store(0, Relaxed);
        cold.saved.run(line);
        assert!((1..most).contains(&cold.reads.load(Relaxed)), "{line}: {:?}", cold.reads);
    }
}

#[test]
fn long_read_runs_on_a_copy_of_the_state_and_reads_nothing_before() {
    let mut cold = Cold::with_pages(1000, 2000, 20_000);
    grow_all_types(&mut cold.saved, 0..1000);
    cold.saved.run("sadd few a");
    let lines =
        ["hkeys h", "lrange l 1 -1", "smembers s", "zinter 2 s z", "xrange x - +", "dump z"];
    let short =
        ["hget h f1", "lrange l 5 20", "sinter s few", "sinter s absent", "xrange x - + count 9"];
    for (n, line) in lines.into_iter().chain(short).enumerate() {
        let (wanted, command) = (cold.saved.run(line), cold.saved.log.call(line).into());
        let machine = &mut cold.saved.log.machine;
        cold.reads.store(0, Relaxed);
        assert_eq!(machine.find_missing(&command, &mut vec![]), !short.contains(&line), "{line}");
        let at = At { index: machine.store().index(), time_ms: machine.store().time_ms() };
        let read = machine.detach(at, &command).expect(line);
        assert_eq!(cold.reads.load(Relaxed), 0, "{line}");
        grow_all_types(&mut cold.saved, 1000 + 100 * n..1100 + 100 * n);
        assert!(read() == Reply::Each(vec![Reply::Redis(wanted)]), "{line}");
    }
}

#[test]
fn read_of_many_random_members_is_long() {
    let mut cold = Cold::with_pages(1000, 1, 0);
    grow_all_types(&mut cold.saved, 0..1500);
    for head in ["hrandfield h", "srandmember s", "zrandmember z"] {
        let are_long = [5, 1400, -1400].map(|count| {
            let command = cold.saved.log.call(&format!("{head} {count}")).into();
            cold.saved.log.machine.find_missing(&command, &mut vec![])
        });
        assert_eq!(are_long, [false, true, true], "{head}");
    }
}

#[test]
fn script_spills_the_values_that_it_changes_and_can_still_be_undone() {
    let mut cold = Cold::with_pages(1000, 8192, 500_000);
    let calls = |byte: char| {
        String::from_iter(
            (0..100).map(|n| format!("redis.call('set','k{n}',string.rep('{byte}',100000))")),
        )
    };
    cold.saved.run(&format!("eval {} 0", calls('a')));
    assert!(cold.saved.log.machine.resident_bytes() < 700_000);
    let undone = cold.saved.run(&format!("eval {}string.rep('x',400000000) 0", calls('b')));
    assert!(format!("{undone:?}").contains("was undone"), "{undone:?}");
    (0..100).for_each(|n| {
        assert_eq!(cold.saved.run(&format!("getrange k{n} -1 -1")), Value::bulk("a"))
    });
}

#[test]
fn group_with_values_on_disk_refuses_to_load_too_much_at_once() {
    let mut cold = Cold::with_pages(1000, 8192, 0);
    for n in 0..70 {
        for line in ["rpush l $", "set k@ $", "rpush names @"] {
            cold.saved.run(&line.replace('@', &n.to_string()).replace('$', &".".repeat(1 << 20)));
        }
    }
    assert_eq!(cold.saved.run("sort l alpha limit 0 1 store out"), Value::Integer(1));
    let machine = &mut cold.saved.log.machine;
    let at = At { index: machine.store().index(), time_ms: machine.store().time_ms() };
    machine.execute_alone(
        at,
        Command::Storage {
            node: NodeId(1),
            is_on_disk: true,
            gone: vec![],
            is_unanimous: true,
            loan_bytes_max: None,
        },
    );
    for (line, reads_max) in
        [("sort l alpha store out", 0), ("dump l", 0), ("sort names get k* store out", 70)]
    {
        cold.reads.store(0, Relaxed);
        assert!(format!("{:?}", cold.saved.run(line)).contains("would load more"), "{line}");
        assert!(cold.reads.load(Relaxed) <= reads_max, "{line}");
    }
    assert_eq!(cold.saved.run("llen out"), Value::Integer(1));
}

#[test]
fn combining_sets_reads_far_fewer_pages_than_members() {
    const MEMBERS: usize = 10_000;
    let mut both = [Cold::new(1000), Cold::with_pages(1000, 2000, 100_000)];
    for (one, (key, first)) in (0..2).flat_map(|one| [(one, ("a", 0)), (one, ("b", MEMBERS / 2))]) {
        let numbers = first..first + MEMBERS;
        let pairs = numbers.clone().map(|n| format!(" {} {n:060}", n * 7919 % 1009));
        both[one].saved.run(&format!("zadd z{key}{}", String::from_iter(pairs)));
        both[one].saved.run(&format!(
            "sadd s{key}{}",
            String::from_iter(numbers.map(|n| format!(" {n:060}")))
        ));
    }
    for (line, count) in [
        ("zunionstore out 2 za zb", 15_000),
        ("zinterstore out 3 za zb sb", 5000),
        ("zdiffstore out 2 za zb", 5000),
        ("sunionstore out sa sb", 15_000),
        ("sinterstore out sa sb", 5000),
        ("sdiffstore out sa sb", 5000),
    ] {
        let [warm, cold] = both.each_mut().map(|one| {
            one.reads.store(0, Relaxed);
            assert_eq!(one.saved.run(line), Value::Integer(count), "{line}");
            assert!(one.reads.load(Relaxed) < count as usize / 2, "{line}: {:?}", one.reads);
            ["dump out", "zscan out 0 count 99999"].map(|line| one.saved.run(line))
        });
        assert!(warm == cold, "{line}");
    }
}

#[test]
fn values_for_a_read_of_several_groups_are_fetched_in_advance() {
    let mut cold = Cold::new(1000);
    cold.saved.run(&format!("set k {}", ".".repeat(1000)));
    cold.save();
    cold.unload();
    let counts = [Need::Version, Need::String].map(|need| {
        let (call, mut blocks) = (RedisCall::new(vec!["exists".into(), "k".into()]), vec![]);
        cold.saved.log.machine.find_missing(&Op::Fetch { call, need }.into(), &mut blocks);
        blocks.len()
    });
    assert_eq!(counts, [0, 1]);
}

#[test]
fn mget_fetches_no_values_beyond_the_limit_of_its_reply() {
    let mut cold = Cold::new(1000);
    cold.saved.run(&format!("set k {}", ".".repeat(1 << 20)));
    cold.save();
    cold.unload();
    let (read, mut blocks) = (cold.saved.log.call(&format!("mget{}", " k".repeat(500))), vec![]);
    cold.saved.log.machine.find_missing(&read.into(), &mut blocks);
    assert_eq!(blocks.len(), 64);
}

/// Three groups whose pagers all have a budget of 100 KB.
fn groups_with_pages() -> (loans::Store, Disk) {
    let mut store = loans::Store::new();
    let disk = Disk { page_bytes: 8192, warm_bytes_max: 100_000, ..Disk::default() };
    store.groups.groups.iter_mut().for_each(|it| it.machine.use_pager(Arc::new(disk.clone())));
    (store, disk)
}

#[test]
fn attempt_gives_the_pager_what_it_makes_of_own_and_borrowed_keys() {
    let calls =
        ["'setrange',KEYS[i],0,string.rep('x',100000)", "'rpush',KEYS[i],string.rep('x',100000)"];
    for (call, group) in calls.into_iter().flat_map(|call| [(call, "a"), (call, "b")]) {
        let (mut store, disk) = groups_with_pages();
        let keys = String::from_iter((0..50).map(|n| format!(" {group}:{n}")));
        // Nothing is left at the end, so only the attempt itself can have written anything.
        let text =
            format!("for~i=3,52~do~redis.call({call})end~return~redis.call('del',unpack(KEYS))");
        assert_eq!(store.ask(&format!("eval {text} 52 a:none c:none{keys}")), Value::Integer(50));
        assert!(disk.written_bytes.load(Relaxed) > 4_000_000, "{call} in {group}");
    }
}

#[test]
fn attempt_returns_the_same_changes_with_and_without_a_pager() {
    let [paged, plain] = [groups_with_pages().0, loans::Store::new()].map(|mut store| {
        let keys = String::from_iter((0..60).map(|n| format!(" b:{n}")));
        for n in (0..60).step_by(2) {
            store.ask(&format!("rpush b:{n}{}", format!(" {n:050}").repeat(200)));
            store.ask(&format!("setrange b:{} 10000 x", n + 1));
        }
        let text = "for~i=2,20,2~do~redis.call('rpush',KEYS[i],string.rep('y',50000))\
                    redis.call('setrange',KEYS[i+1],50000,'y')end~return~1";
        assert_eq!(store.ask(&format!("eval {text} 61 a:none{keys}")), Value::Integer(1));
        (store.groups.bytes, loans::checkpoint(&store.groups.group(2).machine))
    });
    assert_eq!(paged.0, plain.0);
    assert!(paged.1 == plain.1);
}
