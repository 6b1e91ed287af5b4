//! A group shares the memory limit with the other groups of its nodes.

use quorate_kvserver::{Command, Neighbours, Reply, Value};

use crate::{groups::Groups, loans::op};

#[test]
fn group_evicts_only_its_share_after_a_policy_change() {
    let mut groups = Groups::new(&[1]);
    let mut serials = 1..;
    let mut run = |groups: &mut Groups, command: Command| {
        groups.run(1, (1, serials.next().unwrap(), 0), command)
    };
    let share = |pinned| Command::Share { number: 1, neighbours: Neighbours::new(12_800, pinned) };
    // Each of the 100 keys takes 64 bytes, so the group holds a third of the node's 19,200 bytes.
    for number in 100..200 {
        run(&mut groups, op(&format!("set {number} v")).into());
    }
    run(&mut groups, op("config set maxmemory 17280").into());
    run(&mut groups, share(12_800));
    assert_ne!(run(&mut groups, op("set 100 v").into()), Reply::Redis(Value::OK));
    run(&mut groups, op("config set maxmemory-policy allkeys-lru").into());
    assert_eq!(groups.group(1).machine.initiative(1), None);
    run(&mut groups, share(0));
    let evict = groups.group(1).machine.initiative(1).expect("the node is a tenth too full");
    assert_eq!(run(&mut groups, evict), Reply::Count(10));
    assert_eq!(groups.group(1).machine.initiative(2), None);
}
