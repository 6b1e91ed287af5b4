//! Transfers on a store that grows while its nodes are killed. Its archive is judged after all nodes are destroyed.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
};

use quorate_archive::Place as _;
use quorate_kvserver::backup::Decoder;
use quorate_node::config::Engine;
use quorate_test_support::size::sized;
use quorate_tools::clock::wall_ms;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::json;
use tempfile::TempDir;

use super::{Place, service::Service, time};
use crate::{
    chosen_keys::call,
    common::{Cluster, connect, pause},
    growth::{await_level, join, settled},
};

const ACCOUNTS: u64 = 40;
const TELLERS: u64 = 3;
const MOMENTS: usize = 50;

/// A transfer also sets a key with its name, as a receipt.
struct Transfer {
    name: String,
    accounts: [u64; 2],
    amount: i64,
    sent_ms: u64,
    acknowledged_ms: Option<u64>,
}

fn tell(teller: u64, nodes: &[SocketAddr], is_over: &AtomicBool) -> Vec<Transfer> {
    let (mut rng, mut transfers, mut store) = (StdRng::seed_from_u64(teller), vec![], None);
    while !is_over.load(SeqCst) {
        pause(rng.random_range(0..60));
        store = store.or_else(|| connect(nodes[rng.random_range(0..nodes.len())]).ok());
        let Some(connection) = &mut store else { continue };
        let (accounts, amount) =
            ([(); 2].map(|()| rng.random_range(0..ACCOUNTS)), rng.random_range(1..100));
        let (name, sent_ms) = (format!("receipt{teller}x{}", transfers.len()), wall_ms());
        let [from, to] = accounts.map(|account| account.to_string());
        let result = redis::pipe()
            .atomic()
            .decr(from, amount)
            .incr(to, amount)
            .set(&name, amount)
            .exec(connection);
        transfers.push(Transfer {
            name,
            accounts,
            amount,
            sent_ms,
            acknowledged_ms: result.is_ok().then(wall_ms),
        });
        store = store.filter(|_| result.is_ok());
    }
    transfers
}

/// Checks that a moment has the transfers up to it, and exactly the balances that they make.
fn judge(place: &Place, at_ms: u64, transfers: &[Transfer]) {
    let dir = TempDir::new().unwrap();
    place.done(&format!(
        "archive extract PLACE --at {} --out {}",
        time(at_ms),
        dir.path().join("out").display()
    ));
    let (mut decoder, _) = Decoder::begin(fs::File::open(dir.path().join("out")).unwrap()).unwrap();
    let mut keys = BTreeMap::<String, i64>::new();
    while let Some(block) = decoder.next_block().unwrap() {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        keys.extend(
            block.pairs.iter().map(|pair| (text(&pair.key), text(&pair.value).parse().unwrap())),
        );
    }
    for Transfer { name, accounts, amount, sent_ms, acknowledged_ms } in transfers {
        if keys.remove(name).is_some() {
            assert!(*sent_ms <= at_ms, "{name} was sent at {sent_ms}, and is there at {at_ms}");
            *keys.entry(accounts[0].to_string()).or_default() += amount;
            *keys.entry(accounts[1].to_string()).or_default() -= amount;
        } else {
            // All nodes have one clock here, so not even a millisecond may be lacking.
            assert!(
                acknowledged_ms.is_none_or(|ms| ms > at_ms),
                "{name} of {acknowledged_ms:?} is lost at {at_ms}"
            );
        }
    }
    keys.retain(|_, rest| *rest != 0);
    assert!(keys.is_empty(), "at {at_ms} these balances have no receipts: {keys:?}");
}

/// `meanwhile` runs beside the growth and the kills, which go on until it ends.
fn story(engine: Engine, place: &Place, meanwhile: impl FnOnce() + Send) {
    let mut cluster = Cluster::of(engine, 3).fixed("the growth of an archived store").ready();
    place.start(&cluster, "");
    let (nodes, is_over) = ([0, 1, 2].map(|i| cluster.resp(i)), &AtomicBool::new(false));
    let begun_ms = wall_ms();
    let (transfers, destroyed_ms) = thread::scope(|scope| {
        let tellers = Vec::from_iter(
            (0..TELLERS).map(|teller| scope.spawn(move || tell(teller, &nodes, is_over))),
        );
        let (faults, meanwhile) = (&mut cluster, scope.spawn(meanwhile));
        let faults = scope.spawn(move || {
            let mut joiners = join(faults, nodes[0], &["fourth", "fifth"]);
            joiners.iter().for_each(|joiner| _ = joiner.wait_member(faults.debug(0)));
            for turn in (0..).take_while(|turn| *turn < sized(2, 5) || !meanwhile.is_finished()) {
                match turn % 5 {
                    i @ 0..3 => faults.kill(i),
                    i => joiners[i - 3].kill(),
                }
                pause(1500);
                match turn % 5 {
                    i @ 0..3 => faults.start(i),
                    i => joiners[i - 3].start(nodes[0]),
                }
                faults.wait_ready();
                pause(2500);
            }
            meanwhile.join().unwrap();
            settled(nodes[0], 5);
            place.await_now(nodes[0]);
            pause(3000);
            let destroyed_ms = wall_ms();
            drop(joiners);
            (0..3).for_each(|i| faults.wipe(i));
            destroyed_ms
        });
        let destroyed_ms = faults.join();
        is_over.store(true, SeqCst);
        (
            Vec::from_iter(tellers.into_iter().flat_map(|teller| teller.join().unwrap())),
            destroyed_ms.unwrap(),
        )
    });
    assert!(transfers.iter().filter(|transfer| transfer.acknowledged_ms.is_some()).count() > 200);

    let verdict = place.done("verify PLACE");
    let newest_ms = verdict["newest_ms"].as_u64().unwrap();
    assert!(
        verdict["gaps"] == json!([]) && newest_ms + 5000 >= destroyed_ms,
        "destroyed at {destroyed_ms}: {verdict}"
    );
    let mut rng = StdRng::seed_from_u64(1);
    (0..sized(4, MOMENTS))
        .for_each(|_| judge(place, rng.random_range(begun_ms..=newest_ms), &transfers));
    // The store has several groups by now, and the log finds a key in any of them.
    let early = |it: &&Transfer| it.acknowledged_ms.is_some_and(|ms| ms + 1000 < newest_ms);
    let acknowledged = Vec::from_iter(transfers.iter().filter(early));
    let log = place.done("archive log PLACE --pattern receipt* --limit 1000000");
    let mut logged = BTreeMap::<&str, Vec<u64>>::new();
    for change in log["changes"].as_array().unwrap() {
        let moments = logged.entry(change["key"].as_str().unwrap()).or_default();
        moments.push(change["at_ms"].as_u64().unwrap());
    }
    for Transfer { name, sent_ms, .. } in acknowledged {
        let moments = logged.get(&**name).map_or(&[][..], Vec::as_slice);
        assert!(matches!(moments, [ms] if ms >= sent_ms), "{name}: {moments:?}");
    }

    let new =
        Cluster::started_on(if engine == Engine::Raft { Engine::Paxos } else { Engine::Raft }, 3);
    await_level(new.debug(0));
    let restored = place.done(&format!("restore PLACE --node {}", new.resp(0)));
    let balance =
        |account| call::<Option<i64>>(&mut new.connect(0), &format!("GET {account}")).unwrap_or(0);
    assert_eq!((0..ACCOUNTS).map(balance).sum::<i64>(), 0);
    assert!(
        restored["restored"].as_u64() > Some(200) && restored["taken_ms"] == newest_ms,
        "{restored}"
    );
}

#[test]
#[ignore = "soak: it repeats the test of S3 with a directory"]
fn directory_has_every_moment_of_a_store_that_grew_and_was_destroyed() {
    let dir = TempDir::new().unwrap();
    story(Engine::Paxos, &Place::at(dir.path()), || {});
}

#[test]
fn s3_has_every_moment_although_it_stops_and_answers_with_errors() {
    let Some(mut service) = Service::started() else { return };
    let (dir, files) = (TempDir::new().unwrap(), service.client());
    // A list of S3 has pages of 1,000 names.
    (0..1003).for_each(|number| files.put(&format!("many/{number:04}"), &[]).unwrap());
    assert_eq!(files.list("many", "0000", Some("1002")).unwrap().len(), 1001);
    assert_eq!(
        (files.list("", "", None).unwrap(), files.get("absent").unwrap()),
        (vec!["many".into(), "ready".into()], None)
    );
    service.place(Some("wrong")).refuses("archive status PLACE", "status 403");

    let place = service.place(None).encrypted(dir.path());
    story(Engine::Raft, &place, || {
        service.set_failing(true);
        pause(sized(4000, 8000));
        assert!(service.set_failing(false) > 0);
        service.stop();
        pause(sized(5000, 60_000));
        service.start();
    });
    service.set_failing(true);
    place.done("verify PLACE");
}
