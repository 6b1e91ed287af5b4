//! Operations keep waiting for their locks. With values on disk, they hold up no move and no backup (LOANS-9).

use std::ops::Range;

use quorate_kvserver::{Command, Reply, Value};
use quorate_rsm::machine::ColdValues;
use quorate_shardmaster::ShardId;

use crate::{
    groups::configuration,
    loans::{Store, atomic, on_disk},
};

const CLIENTS: Range<u64> = 10..60;

/// Lets each client lock a key of its own in the first two groups, and queue for the same key in the third.
fn with_queue(mut store: Store) -> Store {
    for client in CLIENTS {
        let own = [format!("incr a:{client}"), format!("incr b:{client}")];
        store.begin(client, atomic(&[&own[0], &own[1], "incr c:count"]));
    }
    while store.groups.completed.len() < 2 {
        assert!(store.groups.deliver());
    }
    store
}

/// Delivers messages until a query gives what `pick` wants. Most clients must still wait then.
fn ahead_of_queue<T>(store: &mut Store, query: Command, pick: impl Fn(Reply) -> Option<T>) -> T {
    let picked = (0..100_000).find_map(|_| {
        store.groups.deliver();
        pick(store.groups.group(2).machine.query(&query))
    });
    assert!(store.groups.completed.len() < 10, "{} went first", store.groups.completed.len());
    picked.expect("the query succeeds")
}

fn assert_each_ran_once(mut store: Store) {
    store.groups.deliver_all();
    assert!(store.groups.groups.iter().all(|group| group.is_at_rest()));
    assert_eq!(store.ask("get c:count"), Value::bulk("50"));
}

#[test]
fn queued_clients_get_notices_with_and_without_values_on_disk() {
    let notified = [on_disk(None), Store::new()]
        .map(|store| with_queue(store).groups.group(1).machine.long_requests().len());
    assert_eq!(notified, [48, 48]);
}

#[test]
fn consistent_snapshot_overtakes_a_long_queue() {
    let mut store = with_queue(on_disk(None));
    store.groups.apply(2, (7, 0, 0), Command::Cut(7));
    ahead_of_queue(&mut store, Command::CaptureOf(7), |reply| {
        matches!(reply, Reply::Captured(_)).then_some(())
    });
    assert_each_ran_once(store);
}

#[test]
fn shard_moves_although_its_borrowers_wait_in_a_long_queue() {
    let (mut store, shard, number) = (with_queue(on_disk(None)), ShardId(1), 2);
    for id in 1..=3 {
        store.groups.apply(id, (0, 0, 0), Command::Configure(configuration(number, &[1, 3, 3])));
    }
    store.groups.apply(2, (0, 0, 0), Command::GiveUp { shard, number });
    let chunk = Command::Piece { shard, number, after: Default::default(), bytes_max: u32::MAX };
    let piece = ahead_of_queue(&mut store, chunk, |reply| match reply {
        Reply::Piece(piece) => piece,
        _ => None,
    });
    store.groups.apply(3, (0, 0, 0), Command::Receive { shard, number, piece });
    assert_each_ran_once(store);
}
