//! Membership changes by an operator. Real processes join, leave and are killed, on every engine.

use std::{
    fs,
    net::{SocketAddr, TcpListener},
    sync::atomic::Ordering::SeqCst,
};

use crate::common::{
    Cluster, connect, free_address, http_get,
    joiner::{Joiner, REMOVED, status},
    load::{Load, blob, clients, judge},
    pause, quorate, run, wait_until,
};
use crate::growth::{await_level, progress};
use quorate_history::{Input, Operation, Outcome, Output};
use quorate_node::config::Engine;
use serde_json::Value as Json;

/// Runs `quorate members`. Returns its exit code and output.
fn members(via: SocketAddr, words: &[&str]) -> (Option<i32>, String) {
    let (code, out, err) =
        run(quorate().arg("members").args(words).args(["--node", &via.to_string()]));
    (code, out + &err)
}

/// Retries a change until it succeeds. A retry is safe after a refusal or an unknown outcome.
fn change(via: SocketAddr, words: &[&str]) {
    wait_until(&format!("{words:?}"), || {
        let (code, said) = members(via, words);
        assert!(code != Some(2), "{said}");
        (code == Some(0)).then_some(())
    });
}

/// Returns the member names and roles that a node reports.
fn list(via: SocketAddr) -> Vec<(String, String)> {
    let (code, said) = members(via, &["list", "--json"]);
    assert_eq!(code, Some(0), "{said}");
    let told: Json = serde_json::from_str(&said).unwrap();
    let text = |value: &Json| value.as_str().unwrap().to_string();
    let members = told["groups"][0]["members"].as_array().unwrap();
    members.iter().map(|member| (text(&member["name"]), text(&member["role"]))).collect()
}

fn voters(via: SocketAddr) -> Vec<String> {
    list(via).into_iter().filter(|(_, role)| role == "voter").map(|(name, _)| name).collect()
}

/// Returns the node numbers in CLUSTER NODES.
fn cluster_nodes(via: SocketAddr) -> Vec<u32> {
    let mut connection = connect(via).unwrap();
    let text: String = redis::cmd("CLUSTER").arg("NODES").query(&mut connection).unwrap();
    let number = |line: &str| u32::from_str_radix(&line[36..40], 16).unwrap();
    let mut numbers: Vec<u32> = text.lines().map(number).collect();
    numbers.sort_unstable();
    numbers
}

fn get(via: SocketAddr, key: &str) -> Option<String> {
    wait_until(&format!("GET {key} of {via}"), || {
        redis::cmd("GET").arg(key).query(&mut connect(via).ok()?).ok()
    })
}

fn set(via: SocketAddr, key: &str, value: &str) {
    redis::cmd("SET").arg(key).arg(value).exec(&mut connect(via).unwrap()).unwrap();
}

/// Waits for a removed node to exit and returns its log.
fn ended(cluster: &mut Cluster, node: usize) -> String {
    let process = cluster.running[node].take().expect("it runs");
    assert_eq!(process.wait(), Some(REMOVED), "{}", cluster.log(node));
    cluster.log(node)
}

/// A group grows from three nodes to five, then drops two founders including the leader. Clients
/// use all nodes meanwhile. The history must be linearizable, and all data must survive a full
/// restart.
fn a_group_grows_from_three_to_five_and_back_under_load(engine: Engine) {
    let mut cluster = Cluster::of(engine, 3).fixed("one group's members");
    // Small enough that new nodes must fetch a checkpoint.
    cluster.configs.iter_mut().for_each(|config| config.log_bytes_max = 32 * 1024);
    cluster.start_all();
    let mut four = Joiner::new(&cluster, "four");
    let mut five = Joiner::new(&cluster, "five");
    let founders: Vec<SocketAddr> = (0..3).map(|i| cluster.resp(i)).collect();
    let all: Vec<SocketAddr> = founders.iter().copied().chain([four.resp, five.resp]).collect();
    let load = Load::new();
    let clients = clients(&load, 5, &all, 11, 6);
    let progress = |what: &str| {
        let before = load.acknowledged.load(SeqCst);
        wait_until(what, || (load.acknowledged.load(SeqCst) > before + 100).then_some(()));
    };
    progress("writes at three");
    four.start(founders[0]);
    five.start(founders[1]);
    let mut numbers = [four.wait_member(cluster.debug(0)), five.wait_member(cluster.debug(0))];
    numbers.sort_unstable();
    assert_eq!(numbers, [4, 5]);
    progress("writes at five");
    for via in [founders[0], founders[2], four.resp, five.resp] {
        wait_until("all know all", || (cluster_nodes(via) == [1, 2, 3, 4, 5]).then_some(()));
        assert_eq!(voters(via), ["n1", "n2", "n3", "n4.1", "n5.1"]);
    }
    // Remove the leader through itself, then another founder through a new node.
    let leads = || status(cluster.debug(0))?["leader"].as_u64();
    let leader = (wait_until("a leader", leads) as usize - 1).min(2);
    let other = (leader + 1) % 3;
    let stays = (leader + 2) % 3;
    for (gone, via) in [(leader, founders[leader]), (other, five.resp)] {
        let number = (gone + 1).to_string();
        change(via, &["remove", &number]);
        let said = ended(&mut cluster, gone);
        assert!(
            said.contains(&format!("n{number} is no longer a member: it was removed")),
            "{said}"
        );
        assert!(said.contains("let a new node join"), "{said}");
        progress("writes after a removal");
    }
    let rest = [founders[stays], four.resp, five.resp];
    let left = [stays as u32 + 1, 4, 5];
    for via in rest {
        wait_until("all know who is left", || (cluster_nodes(via) == left).then_some(()));
    }
    // A removed node reports its removal at every start.
    let said_before = cluster.log(leader).len();
    cluster.start(leader);
    let said = ended(&mut cluster, leader).split_off(said_before);
    assert!(said.contains("is no longer a member: it was removed"), "{said}");
    load.stop.store(true, SeqCst);
    clients.into_iter().for_each(|client| client.join().unwrap());
    // Restart the remaining nodes. They must find each other, although the initial configuration
    // lacks two of them.
    cluster.kill(stays);
    four.kill();
    five.kill();
    // Alone, a removed node never becomes ready. It must still stop on request.
    let stop_at_once = ["node", "--stop-with-stdin", "--config"];
    let (code, _, said) = run(quorate().args(stop_at_once).arg(cluster.config_file(leader)));
    assert!(matches!(code, Some(0 | REMOVED)), "{code:?}: {said}");
    cluster.start(stays);
    four.start(founders[leader]);
    five.start(founders[leader]);
    for via in rest {
        for key in 0..6 {
            let key = format!("key{key}");
            let invoked = load.micros();
            let output = match get(via, &key) {
                Some(value) => Output::Value { value: blob(&value), version: None },
                None => Output::Absent,
            };
            let outcome = Outcome::Returned { at: load.micros(), output };
            let op = Operation { client: 99, key: blob(&key), input: Input::Get, invoked, outcome };
            load.ops.lock().unwrap().push(op);
        }
    }
    judge(&load);
}

/// Membership changes while a node is down. It finds the new members on restart, even if all peers
/// that it knew are gone.
fn restarted_node_finds_members_that_joined_while_it_was_down(engine: Engine) {
    let mut cluster = Cluster::of(engine, 3).fixed("one group's members").ready();
    set(cluster.resp(0), "k", "a");
    cluster.kill(2);
    let mut four = Joiner::new(&cluster, "four");
    four.start(cluster.resp(0));
    assert_eq!(four.wait_member(cluster.debug(0)), 4);
    let mut five = Joiner::new(&cluster, "five");
    five.start(four.resp);
    assert_eq!(five.wait_member(cluster.debug(0)), 5);
    // Removing n1 leaves n2 to n5. n3 is down, so three of four are up.
    change(four.resp, &["remove", "1"]);
    ended(&mut cluster, 0);
    cluster.start(2);
    assert_eq!(get(cluster.resp(2), "k").as_deref(), Some("a"));
    wait_until("it is told who is there", || {
        (cluster_nodes(cluster.resp(2)) == [2, 3, 4, 5]).then_some(())
    });
    change(five.resp, &["remove", "2"]);
    ended(&mut cluster, 1);
    set(five.resp, "k", "b");
    for _ in 0..2 {
        cluster.kill(2);
        cluster.start(2);
        assert_eq!(get(cluster.resp(2), "k").as_deref(), Some("b"));
    }
    assert_eq!(voters(cluster.resp(2)), ["n3", "n4.1", "n5.1"]);
}

/// A joining node is killed at various points and restarted with the same command. It gets one
/// number, becomes a member, and never blocks the group.
fn node_killed_while_joining_completes_its_join(engine: Engine) {
    let cluster = Cluster::of(engine, 3).fixed("one group's members").ready();
    set(cluster.resp(0), "k", "a");
    let mut four = Joiner::new(&cluster, "four");
    for ms in [5, 15, 30, 45, 60, 90, 130, 200] {
        four.start(cluster.resp(1));
        pause(ms);
        four.kill();
        set(cluster.resp(0), "k", &ms.to_string());
    }
    four.start(cluster.resp(1));
    assert_eq!(four.wait_member(cluster.debug(0)), 4);
    assert_eq!(get(four.resp, "k").as_deref(), Some("200"));
    assert_eq!(list(four.resp).len(), 4, "nobody else is expected: {:?}", list(four.resp));
    // After its removal the node exits, and reports the removal again on restart.
    change(cluster.resp(2), &["remove", "4"]);
    wait_until("the removed node is no longer listed", || {
        let groups = http_get(cluster.debug(0), "/debug/v1/groups")?;
        (serde_json::from_str::<Json>(&groups).ok()?["nodes"].as_array()?.len() == 3).then_some(())
    });
    for _ in 0..2 {
        assert_eq!(four.ended(), Some(REMOVED), "{}", four.log());
        assert!(
            four.log().contains("n4.1 is no longer a member: it was removed"),
            "{}",
            four.log()
        );
        four.start(cluster.resp(1));
    }
}

/// The leader is killed during a removal. The caller gets a definite or an unknown outcome, and a
/// retry succeeds.
fn removal_can_be_retried_after_the_leader_is_killed(engine: Engine) {
    let mut cluster = Cluster::of(engine, 5).fixed("one group's members").ready();
    set(cluster.resp(0), "k", "a");
    for (round, ms) in [(0, 0), (1, 3)] {
        let leader = cluster.leader();
        let members_now = voters(cluster.resp(leader));
        let running = |node: &usize| cluster.running[*node].is_some() && *node != leader;
        let others: Vec<usize> = (0..5).filter(running).collect();
        let (victim, via) = (others[0], cluster.resp(others[1]));
        let number = (victim + 1).to_string();
        let asked = std::thread::spawn({
            let number = number.clone();
            move || members(via, &["remove", &number])
        });
        pause(ms);
        cluster.kill(leader);
        let (code, said) = asked.join().unwrap();
        assert!(matches!(code, Some(0 | 1 | 3)), "{said}");
        cluster.start(leader);
        change(via, &["remove", &number]);
        ended(&mut cluster, victim);
        let (code, said) = members(via, &["remove", &number]);
        assert!(code == Some(0) && said.contains("nothing changed"), "{said}");
        assert_eq!(voters(via).len(), members_now.len() - 1);
        set(via, "k", &round.to_string());
    }
    for node in (0..5).filter(|node| cluster.running[*node].is_some()) {
        assert_eq!(get(cluster.resp(node), "k").as_deref(), Some("1"));
    }
}

/// An invalid change is refused with a reason and advice.
fn invalid_membership_changes_are_refused_with_a_reason(engine: Engine) {
    let mut cluster = Cluster::of(engine, 3).fixed("one group's members").ready();
    let via = cluster.resp(0);
    let refused = |(code, said): (Option<i32>, String), expected: i32, part: &str| {
        assert!(code == Some(expected) && said.contains(part), "{code:?} {said}");
    };
    let joins = |joiner: &Joiner, via: SocketAddr| {
        let (code, out, err) = run(&mut joiner.command(via));
        (code, out + &err)
    };
    refused(members(via, &["remove", "9"]), 1, "n9 is not a member; the members are n1,n2,n3");
    refused(members(via, &["remove", "x"]), 1, "is not a node");
    refused(members(via, &["replace", "9"]), 1, "n9 is not a member");
    refused(members(via, &["add", "3", "127.0.0.1:1"]), 1, "n3 is a member already");
    refused(members(via, &["add", "7", "nowhere"]), 1, "is not an address");
    let taken = cluster.configs[1].listen_peer.to_string();
    refused(members(via, &["add", "7", &taken]), 1, "n2 is at");
    refused(members(free_address(), &["list"]), 4, "cannot be reached");
    // Join through an unused address, the debug port and the peer port.
    let four = Joiner::new(&cluster, "four");
    refused(joins(&four, free_address()), 4, "address for clients");
    refused(joins(&four, cluster.configs[0].listen_debug), 3, "address for clients");
    let http = cluster.configs[0].listen_peer;
    refused(joins(&four, http), 3, "address for clients");
    // Join with unsuitable directories.
    let foreign = Joiner::new(&cluster, "foreign");
    fs::create_dir_all(&foreign.dir).unwrap();
    fs::write(foreign.dir.join("letters.txt"), "dear").unwrap();
    refused(joins(&foreign, via), 1, "holds \"letters.txt\"");
    let mut data = Joiner::new(&cluster, "data");
    data.dir.clone_from(&cluster.configs[0].dir);
    refused(joins(&data, via), 1, "not the directory of a joined node");
    let file = Joiner::new(&cluster, "file");
    fs::write(&file.dir, "a file").unwrap();
    refused(joins(&file, via), 1, "cannot be used");
    assert_eq!(list(via).len(), 3, "nobody is expected: {:?}", list(via));
    // A reachable majority must remain and agree.
    cluster.kill(2);
    wait_until("n3 is missed", || {
        let (code, said) = members(via, &["remove", "2"]);
        assert_eq!(code, Some(1), "{said}");
        said.contains("n3 cannot be reached").then_some(())
    });
    change(via, &["remove", "3"]);
    assert_eq!(voters(via), ["n1", "n2"]);
    cluster.kill(1);
    // The refusal takes nearly as long as the command waits, which may therefore end with an unknown outcome.
    let said = wait_until("the removal is refused", || {
        let (code, said) = members(via, &["remove", "2"]);
        assert!(matches!(code, Some(1 | 3)), "{said}");
        (code == Some(1)).then_some(said)
    });
    assert!(said.contains("was not executed"), "{said}");
    cluster.start(1);
    change(via, &["remove", "2"]);
    ended(&mut cluster, 1);
    refused(members(via, &["remove", "1"]), 1, "it is the last member");
    // A node that was removed while down learns of it on restart.
    cluster.start(2);
    assert!(ended(&mut cluster, 2).contains("n3 is no longer a member"));
    set(via, "k", "still there");
}

/// A node that cannot bind its address is not registered. It can retry with another address and
/// keeps its identity, whether or not it already has a number.
fn joiner_that_cannot_bind_its_address_uses_up_no_node_number(engine: Engine) {
    let cluster = Cluster::of(engine, 3).fixed("one group's members").ready();
    let via = cluster.resp(0);
    let foreign = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = foreign.local_addr().unwrap();
    let mut four = Joiner::new(&cluster, "four");
    let free = [four.resp, four.peer, four.debug];
    for place in 0..3 {
        let mut named = free;
        named[place] = taken;
        [four.resp, four.peer, four.debug] = named;
        let (code, out, err) = run(&mut four.command(via));
        assert!(code == Some(1) && err.contains(&taken.to_string()), "{code:?} {out}{err}");
        assert_eq!(list(via).len(), 3, "nobody is expected: {:?}", list(via));
    }
    [four.resp, four.peer, four.debug] = free;
    four.start(via);
    assert_eq!(four.wait_member(cluster.debug(0)), 4);
    // After a restart with new addresses, the node keeps its number and its peers find it.
    four.kill();
    let taken = [four.resp, four.debug].map(|address| TcpListener::bind(address).unwrap());
    (four.resp, four.peer, four.debug) = (free_address(), free_address(), free_address());
    four.start(via);
    assert_eq!(four.wait_member(cluster.debug(0)), 4);
    set(four.resp, "k", "a");
    assert_eq!(list(via).len(), 4, "{:?}", list(via));
    drop(taken);
}

/// Concurrent joiners get distinct numbers. Two nodes cannot join with the same directory or
/// address.
fn concurrent_joiners_get_distinct_node_numbers(engine: Engine) {
    let cluster = Cluster::of(engine, 3).fixed("one group's members").ready();
    let mut joiners: Vec<Joiner> =
        (0..3).map(|i| Joiner::new(&cluster, &format!("joiner{i}"))).collect();
    for (joiner, via) in joiners.iter_mut().zip([0, 1, 1]) {
        joiner.start(cluster.resp(via));
    }
    let numbers = joiners.iter().map(|joiner| joiner.wait_member(cluster.debug(0)));
    let mut numbers: Vec<u64> = numbers.collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [4, 5, 6]);
    for joiner in &joiners {
        wait_until("it says so", || joiner.log().contains("is a member now").then_some(()));
    }
    let (code, out, err) = run(&mut joiners[0].command(cluster.resp(0)));
    assert!(code == Some(1) && err.contains("a node runs in"), "{out}{err}");
    // The dead node's port is free, but the cluster still reserves the address.
    joiners[0].kill();
    let mut same = Joiner::new(&cluster, "same");
    same.peer = joiners[0].peer;
    let (code, out, err) = run(&mut same.command(cluster.resp(0)));
    assert!(code == Some(1) && err.contains("give each node an address of its own"), "{out}{err}");
}

/// Adds a manually configured node, and replaces a lost machine with one at another address.
fn members_are_added_and_replaced_by_hand(engine: Engine) {
    let mut cluster = Cluster::of(engine, 3).fixed("one group's members").ready();
    set(cluster.resp(0), "k", "a");
    let mut config = cluster.configs[0].clone();
    let (peer, resp) = (free_address(), free_address());
    let entry = quorate_node::config::Peer {
        node: 7,
        peer: peer.to_string(),
        resp: resp.to_string(),
        joined: true,
    };
    config.nodes.push(entry);
    config.node = 7;
    config.bootstrap = false;
    config.dir = cluster.dir.path().join("n7");
    (config.listen_peer, config.listen_resp, config.listen_debug) = (peer, resp, free_address());
    cluster.configs.push(config);
    cluster.running.push(None);
    // The config file is n4.toml, because this is the test's fourth node.
    let client = resp.to_string();
    let add = ["add", "n7", &peer.to_string(), "--client", &client];
    change(cluster.resp(1), &add);
    assert!(list(cluster.resp(1)).contains(&("n7".into(), "expected".into())));
    let (code, said) = members(cluster.resp(1), &add);
    assert!(code == Some(0) && said.contains("nothing changed"), "{said}");
    cluster.start(3);
    assert_eq!(get(resp, "k").as_deref(), Some("a"));
    wait_until("it votes", || (voters(resp) == ["n1", "n2", "n3", "n7.1"]).then_some(()));
    // n3's machine is lost.
    cluster.wipe(2);
    let peer = free_address();
    let client = cluster.resp(2).to_string();
    change(cluster.resp(0), &["replace", "3", &peer.to_string(), "--client", &client]);
    cluster.configs[2].listen_peer = peer;
    cluster.configs[2].nodes[2].peer = peer.to_string();
    cluster.start(2);
    wait_until("it is a member again", || {
        (voters(cluster.resp(0)) == ["n1", "n2", "n3.1", "n7.1"]).then_some(())
    });
    assert_eq!(get(cluster.resp(2), "k").as_deref(), Some("a"));
    set(cluster.resp(2), "k", "b");
    assert_eq!(get(resp, "k").as_deref(), Some("b"));
}

/// The log has the old addresses, and changing them needs a majority. Nodes must therefore also try
/// the addresses in `node.toml`.
fn nodes_find_each_other_after_all_addresses_change(engine: Engine) {
    let mut cluster = Cluster::of(engine, 3).fixed("one group's members").ready();
    set(cluster.resp(0), "k", "a");
    for config in cluster.configs.clone() {
        let (node, peer) = (config.node.to_string(), config.listen_peer.to_string());
        let client = config.listen_resp.to_string();
        change(cluster.resp(0), &["replace", &node, &peer, "--client", &client]);
    }
    (0..3).for_each(|node| cluster.kill(node));
    let moved = [(); 3].map(|()| free_address());
    for (config, own) in cluster.configs.iter_mut().zip(moved) {
        config.listen_peer = own;
        config.nodes.iter_mut().zip(moved).for_each(|(node, at)| node.peer = at.to_string());
    }
    (0..3).for_each(|node| cluster.start(node));
    assert_eq!(get(cluster.resp(1), "k").as_deref(), Some("a"));
}

/// Operators wait for this log line before they replace the next disk, so it must imply full
/// redundancy.
fn node_logs_its_membership_only_once_it_is_a_voter(engine: Engine) {
    let mut cluster = Cluster::of(engine, 3).fixed("one group's members").ready();
    for key in 0..30 {
        set(cluster.resp(0), &key.to_string(), &"v".repeat(1_000_000));
    }
    cluster.wipe(1);
    cluster.start(1);
    wait_until("the line", || cluster.log(1).contains("node 2 is a member now").then_some(()));
    assert_eq!(voters(cluster.resp(1)), ["n1", "n3", "n2.1"]);
}

/// Behind a container or a router, a node's public address differs from its listen address.
#[test]
fn node_is_listed_under_its_advertised_address() {
    let mut cluster = Cluster::new(3).fixed("one group's members").ready();
    let mut joiner = Joiner::new(&cluster, "four");
    let SocketAddr::V4(own) = joiner.resp else { panic!("{}", joiner.resp) };
    // The resolver accepts an IP address written as one integer. That form can only come from the
    // advertised name.
    for host in [u32::from(*own.ip()).to_string(), own.ip().to_string()] {
        joiner.advertise = Some(host.clone());
        joiner.start(cluster.resp(0));
        let at = format!(" {host}:{}@{} ", joiner.resp.port(), joiner.peer.port());
        wait_until(&format!("{at}: {}", joiner.log()), || {
            let ask = redis::cmd("CLUSTER").arg("NODES").clone();
            let nodes: String = ask.query(&mut connect(cluster.resp(1)).ok()?).ok()?;
            nodes.contains(&at).then_some(())
        });
        assert_eq!(joiner.wait_member(cluster.debug(0)), 4);
        joiner.kill();
    }
    // The address is unchanged, so the node can start without contacting its peers.
    (0..3).for_each(|node| cluster.kill(node));
    joiner.start(cluster.resp(0));
    wait_until("it goes on alone", || joiner.log().matches("node 4 resumes").nth(1).map(|_| ()));
}

/// The other nodes may remove a node before it checks its own request. A stall forces that order.
fn node_confirms_a_request_for_its_own_removal(engine: Engine) {
    let mut cluster = Cluster::of(engine, 3).fixed("one group's members").ready();
    let mut four = Joiner::new(&cluster, "four");
    four.start(cluster.resp(0));
    four.wait_member(cluster.debug(0));
    let (first, third) = (cluster.resp(0), cluster.resp(2));
    let shards = |word: &str| {
        let (code, out, err) = run(quorate().args(["shards", word, "--node", &first.to_string()]));
        (code == Some(0)).then_some(out + &err)
    };
    wait_until("the moves pause", || shards("pause"));
    let asked = std::thread::spawn(move || members(third, &["remove", "3"]));
    wait_until("n3 is leaving", || shards("status").filter(|said| said.contains("leaving")));
    cluster.freeze(2, true);
    wait_until("the moves resume", || shards("resume"));
    wait_until("n3 is removed", || (cluster_nodes(first) == [1, 2, 4]).then_some(()));
    cluster.freeze(2, false);
    let (code, said) = asked.join().unwrap();
    assert!(code == Some(0) && said.starts_with("the members are n1,n2,n4.1."), "{said}");
    ended(&mut cluster, 2);
}

/// A test for each engine.
macro_rules! on_either_engine {
    ($($name:ident)*) => {
        $(
            mod $name {
                #[test]
                fn on_either_engine() {
                    crate::common::on_either_engine(super::$name);
                }
            }
        )*
    };
}

on_either_engine! {
    a_group_grows_from_three_to_five_and_back_under_load
    restarted_node_finds_members_that_joined_while_it_was_down
    node_killed_while_joining_completes_its_join
    removal_can_be_retried_after_the_leader_is_killed
    node_confirms_a_request_for_its_own_removal
    invalid_membership_changes_are_refused_with_a_reason
    concurrent_joiners_get_distinct_node_numbers
    joiner_that_cannot_bind_its_address_uses_up_no_node_number
    members_are_added_and_replaced_by_hand
    nodes_find_each_other_after_all_addresses_change
    node_logs_its_membership_only_once_it_is_a_voter
}

#[test]
fn concurrent_joins_leave_every_group_with_three_replicas() {
    let cluster = Cluster::new(1).fixed("joins").ready();
    await_level(cluster.debug(0));
    let mut connections = [1, 2, 3, 4].map(|ticket| (ticket, cluster.connect(0)));
    // The node finds all requests waiting when it continues.
    cluster.freeze(0, true);
    for (ticket, connection) in &mut connections {
        let addresses = [(); 2].map(|()| free_address().to_string());
        let mut join = redis::cmd("MEMBERS");
        join.arg("JOIN").arg(format!("{ticket:016x}")).arg(&addresses);
        connection.send_packed_command(&join.get_packed_command()).unwrap();
    }
    cluster.freeze(0, false);
    for (_, connection) in &mut connections {
        connection.recv_response().unwrap().extract_error().unwrap();
    }
    assert_eq!(progress(cluster.resp(0)).map(|now| now.replicas), Some(3));
}
