//! The client tasks that execute a schedule's operations.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    time::Duration,
};

use quorate_history::collections::Ask as CollectionAsk;
use tokio::sync::Notify;

use super::{
    groups::Change,
    schedule::{Ask, Op},
};
use crate::{
    clients::Client,
    record::{Recorded, STREAM},
    transfers::Tellers,
    world::World,
};

/// The numbers of sorted set members and scores. They are small so that collisions are frequent.
const MEMBERS: u64 = 5;
const SCORES: u64 = 7;
/// How long the store is kept at its memory limit.
const FULL: Duration = Duration::from_millis(300);
/// The maximum time that a client blocks before its element is pushed.
const PUSH_AFTER_MS_MAX: u64 = 900;
/// The times to live of expiring values.
const TTLS_MS: [u64; 3] = [50, 600, 4_000];

pub(super) type Orders = (Rc<RefCell<VecDeque<Ask>>>, Rc<Notify>, Rc<Cell<u64>>);

pub(super) type Changes = (Rc<RefCell<VecDeque<Change>>>, Rc<Notify>, Rc<Cell<bool>>);

/// Sends the queued changes to the shardmaster, one at a time.
pub(super) async fn administer(world: World, admin: Client, (queue, wake, busy): Changes) {
    loop {
        let next = queue.borrow_mut().pop_front();
        let Some(change) = next else {
            wake.notified().await;
            continue;
        };
        busy.set(true);
        let answer = admin.administer(change.command(&world)).await;
        world.trace.note(format_args!("{change}: {answer:?}"));
        busy.set(false);
    }
}

/// Executes the queued operations, one at a time.
pub(super) async fn work(
    (client, tellers): (Recorded, Tellers),
    (queue, wake, busy): Orders,
    (short, long): (usize, usize),
    answered: Rc<Cell<u64>>,
) {
    let mut known: BTreeMap<u64, u64> = BTreeMap::new();
    loop {
        let next = queue.borrow_mut().pop_front();
        let Some(ask) = next else {
            wake.notified().await;
            continue;
        };
        busy.set(busy.get() + 1);
        super::families::stir(&tellers.world, client.unrecorded(), ask.number);
        let key = format!("k{}", ask.key);
        let is_put = matches!(ask.op, Op::Put | Op::PutAt | Op::PutFor | Op::PutFieldFor);
        let bytes = if is_put && ask.number.is_multiple_of(2) { long } else { short };
        let mut value = format!("{};", ask.number);
        value.extend(std::iter::repeat_n('.', bytes.saturating_sub(value.len())));
        let ttl = Duration::from_millis(TTLS_MS[ask.number as usize % TTLS_MS.len()]);
        match ask.op {
            Op::Get if ask.number.is_multiple_of(4) && client.has_newest() => {
                client.reads_its_write(&value).await;
            }
            Op::Get => note(&mut known, ask.key, client.get(&key).await),
            Op::Put => client.put(&key, &value).await,
            Op::PutFor if client.has_newest() => client.put_for(&key, &value, ttl).await,
            Op::PutFor => client.put(&key, &value).await,
            Op::PutFieldFor if !client.has_newest() => {}
            Op::PutFieldFor => client.put_field_for(&key, &value, ttl).await,
            Op::Together if !client.has_newest() => {}
            Op::Together if ask.number.is_multiple_of(16) => client.fill_store(FULL),
            Op::Together if ask.number.is_multiple_of(2) => client.get_together(ask.key).await,
            Op::Together => {
                let by_script = ask.number.is_multiple_of(3);
                client.append_together(ask.key, &value, by_script).await;
            }
            Op::AppendOnce if client.has_newest() => client.append_once(&key, &value).await,
            Op::Append | Op::AppendOnce => client.append(&key, &value).await,
            Op::Queue | Op::SortedSet | Op::Wait | Op::Transfer if !client.has_newest() => {}
            Op::Wait => {
                let after = Duration::from_millis(ask.number * 37 % PUSH_AFTER_MS_MAX);
                client.unrecorded().waits_for_its_push(&format!("w{}", ask.number), after).await;
            }
            Op::Queue => {
                let kind = if ask.key.is_multiple_of(2) { "q" } else { STREAM };
                let ask = match ask.number % 2 {
                    0 => CollectionAsk::Push(value.as_bytes().into()),
                    _ => CollectionAsk::Pop,
                };
                client.ask_collection(&format!("{kind}{key}"), ask).await;
            }
            Op::SortedSet => {
                let member = format!("m{}", ask.number % MEMBERS);
                let ask = match ask.number % 3 {
                    0 => CollectionAsk::PopLowest,
                    _ => {
                        CollectionAsk::Score(member.as_bytes().into(), (ask.number % SCORES) as i64)
                    }
                };
                client.ask_collection(&format!("z{key}"), ask).await;
            }
            Op::Transfer => tellers.run(client.unrecorded(), ask.number, 4 * short).await,
            Op::Delete => client.delete(&key).await,
            Op::DeleteIf => {
                let found = client.get(&key).await;
                if let Some(found) = found.filter(|_| client.has_newest()) {
                    client.delete_if(&key, &found.value).await;
                }
            }
            Op::PutAt => {
                if ask.number.is_multiple_of(2) {
                    note(&mut known, ask.key, client.get(&key).await);
                }
                let version = known.remove(&ask.key).unwrap_or(0);
                if client.put_at(&key, &value, version).await.is_ok() {
                    known.insert(ask.key, version + 1);
                }
            }
        }
        busy.set(busy.get() - 1);
        answered.set(answered.get() + 1);
    }
}

fn note(known: &mut BTreeMap<u64, u64>, key: u64, found: Option<quorate_kvserver::Versioned>) {
    known.insert(key, found.map_or(0, |found| found.version.0));
}
