//! Tests the recovery of groups that have stopped in the middle of operations on several groups.

use quorate_kvserver::{Machine, Op, Reply, Value};

use crate::{
    groups::Groups,
    loans::{Store, atomic, op},
};

const KEYS: [&str; 3] = ["a:list", "b:list", "c:list"];
const CLIENTS: [u64; 3] = [2, 3, 4];

/// Returns the groups after each message of three transactions. Each pushes its client's id to all lists. The lists of
/// `large` make their groups execute the transactions, or try remote calls.
fn moments(large: &[&str]) -> Vec<Groups> {
    let mut store = Store::new();
    large.iter().for_each(|key| store.fill(key, 1));
    for (first, client) in CLIENTS.into_iter().enumerate() {
        let lines = [0, 1, 2].map(|at| format!("rpush {} {client}", KEYS[(first + at) % 3]));
        store.begin(client, atomic(&lines.each_ref().map(String::as_str)));
    }
    let mut all = vec![store.groups.clone()];
    while store.groups.deliver() {
        all.push(store.groups.clone());
    }
    assert_eq!(store.groups.completed.len(), CLIENTS.len());
    all
}

/// Recovers each group from its own moment. Returns how often each client's id is in each list.
fn recover(moments: [&Groups; 3]) -> [[usize; 3]; 3] {
    let mut machines = [0, 1, 2].map(|at| moments[at].groups[at].machine.clone());
    Machine::finish_loans(&mut machines.each_mut());
    let count = |at: usize, client: u64| {
        let read: Op = op(&format!("lpos {} {client} count 0", KEYS[at]));
        match machines[at].query(&read.into()) {
            Reply::Redis(Value::Array(places)) => places.len(),
            reply => panic!("{reply:?}"),
        }
    };
    CLIENTS.map(|client| [0, 1, 2].map(|at| count(at, client)))
}

#[test]
fn recovered_groups_have_every_acknowledged_transaction_and_no_part_of_any_other() {
    for large in [&KEYS[..0], &KEYS[1..2], &KEYS] {
        for (step, now) in moments(large).iter().enumerate() {
            for (client, counts) in CLIENTS.into_iter().zip(recover([now; 3])) {
                let is_acknowledged = now.completed.contains_key(&(client, 1));
                assert!(
                    counts == [1; 3] || counts == [0; 3] && !is_acknowledged,
                    "client {client} after {step} messages, beside {large:?}: {counts:?}"
                );
            }
        }
    }
}

#[test]
fn outdated_group_makes_no_recovered_transaction_take_effect_twice() {
    for large in [&KEYS[..0], &KEYS] {
        let all = moments(large);
        for (step, now) in all.iter().enumerate().step_by(3) {
            for (outdated, before) in all[..step].iter().enumerate().step_by(2) {
                let mut moments = [now; 3];
                moments[outdated % 3] = before;
                let counts = recover(moments);
                assert!(
                    counts.as_flattened().iter().all(|count| *count <= 1),
                    "steps {outdated} and {step}, beside {large:?}: {counts:?}"
                );
            }
        }
    }
}
