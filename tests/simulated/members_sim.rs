//! Membership changes during crashes, in virtual time, on every engine.
//!
//! The tests inject operator requests as `membership::Message::ChangeRequest`. A removed server
//! exits, loses its disk, is added again and rejoins as a new generation. After every step, the
//! simulator checks that no retired generation acts and that no chosen value is lost.

use std::{collections::BTreeSet, time::Duration};

use crate::labs::{Edition, Lab, check};
use quorate_membership::Message;
use quorate_node::config::Engine;
use quorate_protocol::{Address, Change, GroupId, Name, NodeId, Role, encode};
use quorate_runtime::{Envelope, Message as _, Transport, WireMessage};
use quorate_sim::{Options, World, for_each_seed, run};
use quorate_test_support::size::sized;
use tokio::time::timeout;

const GROUP: GroupId = GroupId(1);
/// The timeout while a majority is up.
const PATIENCE: Duration = Duration::from_secs(10);
/// The retry interval of a change request.
const RETRY_MS: u64 = 50;

/// Asks all servers for a change, as another server would.
fn request_change(world: &World, change: &Change) {
    let message = Message::ChangeRequest { change: change.clone() };
    let running: Vec<NodeId> =
        world.servers().into_iter().filter(|node| world.runs(*node)).collect();
    for (at, to) in running.iter().enumerate() {
        let from = running[(at + 1) % running.len()];
        let name = |node: NodeId| Name::new(node, GROUP, Role::Membership);
        world.net.send(Envelope {
            from: name(from),
            to: name(*to),
            class: message.class(),
            kind: Message::KINDS[message.kind()],
            protocol: message.protocol(),
            urgent: false,
            body: encode(&message),
        });
    }
}

/// Asks for a change until `is_made`.
async fn change(world: &World, change: Change, is_made: impl Fn() -> bool) {
    let begun = world.elapsed();
    while !is_made() {
        let waited = world.elapsed() - begun;
        assert!(waited < PATIENCE, "{change}: {waited:?}\n{}", world.trace.tail(60));
        request_change(world, &change);
        world.sleep_ms(RETRY_MS).await;
    }
}

/// Kills a server by either power loss or a process kill.
fn kill(world: &World, node: NodeId) {
    match world.permille(500) {
        true => world.kill_process(node),
        false => world.kill(node),
    }
}

struct TrackedKey {
    lab: Lab,
    value: String,
}

impl TrackedKey {
    async fn append(&mut self, more: String) {
        let clerk = self.lab.shuffled();
        timeout(PATIENCE, clerk.append("k", &more)).await.expect("a majority is there");
        self.value += &more;
    }
}

/// Five servers take turns being removed and rejoining as new members, while others crash.
async fn come_and_go(lab: Lab) {
    let world = lab.world.clone();
    let mut tracked = TrackedKey { lab: lab.clone(), value: String::new() };
    tracked.append("formed ".into()).await;
    let mut away: BTreeSet<NodeId> = BTreeSet::new();
    let (mut removed, mut added) = (0, 0);
    for round in 0..10 {
        let servers = world.servers();
        let victim = servers[world.below(servers.len() as u64) as usize];
        if away.remove(&victim) {
            world.wipe(victim);
            world.start(victim, false);
            let address = Address { peer: "h:1".into(), client: "h:2".into() };
            let is_voter = || world.runs(victim) && world.is_intact(victim, GROUP);
            change(&world, Change::Locate(victim, address), is_voter).await;
            tracked.append(format!("{round}+{victim} ")).await;
            added += 1;
            continue;
        }
        if away.len() == 2 {
            continue;
        }
        // Another server, possibly the leader, may crash during the change.
        let others: Vec<NodeId> = servers
            .iter()
            .copied()
            .filter(|node| *node != victim && !away.contains(node))
            .collect();
        let crashes = others[world.below(others.len() as u64) as usize];
        let is_crash = world.permille(500);
        if is_crash {
            let again = world.clone();
            let after = world.below(100);
            world.spawn(async move {
                again.sleep_ms(after).await;
                kill(&again, crashes);
                again.sleep_ms(200).await;
                again.start(crashes, false);
            });
        }
        change(&world, Change::Remove(victim), || !world.is_intact(victim, GROUP)).await;
        // The removed server exits when its peers notify it.
        let struck = timeout(PATIENCE, world.struck()).await;
        let struck =
            struck.unwrap_or_else(|_| panic!("{victim} runs on\n{}", world.trace.tail(60)));
        assert_eq!(struck, [victim]);
        kill(&world, victim);
        away.insert(victim);
        removed += 1;
        world.sleep_ms(500).await;
        tracked.append(format!("{round}-{victim} ")).await;
    }
    assert!(removed >= 2 && removed - added == away.len(), "{removed} removed, {added} added");
    for server in world.servers().into_iter().filter(|node| world.runs(*node)) {
        let clerk = lab.clerk(vec![server]);
        timeout(PATIENCE, check(&clerk, "k", &tracked.value)).await.expect("it answers");
    }
}

#[test]
#[ignore = "long"]
fn store_stays_linearizable_through_membership_changes_and_crashes() {
    for_each_seed("members come and go", sized(6, 200), |seed| {
        for engine in Engine::ALL {
            let options = Options { engine, log_bytes_max: 16 * 1024, ..Options::servers(5) };
            run(seed, options, async |world| {
                world.start_all(false);
                crate::labs::judged(world, Edition::Sessions, come_and_go).await;
            });
        }
    });
}

/// Tests MEMBERSHIP-3 and LEARNER-7. Only three of five servers voted for the stored data, and two
/// of them are removed. The third then loses its disk, and the power fails.
#[test]
fn data_survives_faults_after_a_removed_member_has_stopped() {
    for_each_seed("removed and not needed", sized(3, 10), |seed| {
        for (engine, joined) in Engine::ALL.into_iter().flat_map(|e| [(e, false), (e, true)]) {
            let options = Options { engine, log_bytes_max: 1 << 20, ..Options::servers(5) };
            run(seed, options, async |world| {
                world.start_all(false);
                let test = async |lab| removed_and_not_needed(lab, joined).await;
                crate::labs::judged(world, Edition::Sessions, test).await;
            });
        }
    });
}

async fn remove(world: &World, victims: &[NodeId]) {
    for victim in victims {
        change(world, Change::Remove(*victim), || !world.is_intact(*victim, GROUP)).await;
        let struck = timeout(PATIENCE, world.struck()).await.expect("it is told");
        assert_eq!(struck, [*victim]);
        kill(world, *victim);
    }
}

/// If `joined` is set, the servers to be removed join after the others' last checkpoint.
async fn removed_and_not_needed(lab: Lab, joined: bool) {
    let world = lab.world.clone();
    let servers = world.shuffled();
    let (late, voted) = servers.split_at(2);
    if joined {
        remove(&world, &voted[1..]).await;
        for node in &voted[1..] {
            world.wipe(*node);
            world.start(*node, false);
            let address = Address { peer: "h:1".into(), client: "h:2".into() };
            let is_voter = || world.runs(*node) && world.is_intact(*node, GROUP);
            change(&world, Change::Locate(*node, address), is_voter).await;
        }
    }
    world.net.partition(vec![late.to_vec(), voted.to_vec()]);
    let clerk = lab.clerk(voted.to_vec());
    timeout(PATIENCE, clerk.append("k", "stored")).await.expect("a majority is there");
    world.net.heal();
    let lagged = lab.clerk(late.to_vec());
    timeout(PATIENCE, check(&lagged, "k", "stored")).await.expect("it catches up");
    remove(&world, &voted[1..]).await;
    let left = [late[0], late[1], voted[0]];
    left.iter().for_each(|node| world.kill(*node));
    world.wipe(voted[0]);
    left.iter().for_each(|node| world.start(*node, false));
    let clerk = lab.clerk(late.to_vec());
    timeout(PATIENCE, check(&clerk, "k", "stored")).await.expect("those who stay have it");
}
