//! Measures the activity of an idle cluster and the cost of one put, using the nodes' metrics.

use std::time::Duration;

use crate::common::{Cluster, http_get, metric, now, pause, wait_until};
use quorate_node::config::Engine;

/// Returns the totals over all nodes: envelopes sent, syncs, bytes written and files replaced.
fn counted(cluster: &Cluster) -> (f64, f64, f64, f64) {
    let mut sum = (0.0, 0.0, 0.0, 0.0);
    for node in 0..cluster.configs.len() {
        let text = wait_until("metrics", || http_get(cluster.debug(node), "/metrics"));
        sum.0 += metric(&text, "quorate_cluster_sent_parcels_total", "");
        sum.1 += metric(&text, "quorate_journal_syncs_total", "");
        sum.2 += metric(&text, "quorate_journal_bytes_total", "");
        sum.3 += metric(&text, "quorate_actor_messages_handled_total", "files\",kind=\"Save\"");
    }
    sum
}

/// Messages of a kind that actors with this role have handled, on all nodes together.
fn handled(cluster: &Cluster, role: &str, kind: &str) -> f64 {
    let of = |node: usize| {
        let text = wait_until("metrics", || http_get(cluster.debug(node), "/metrics"));
        let label = format!("{role}\",kind=\"{kind}\"");
        metric(&text, "quorate_actor_messages_handled_total", &label)
    };
    (0..cluster.configs.len()).map(of).sum()
}

/// Waits until the counters are unchanged for longer than the retransmission timeout.
fn settle(cluster: &Cluster) {
    wait_until("silence", || {
        let before = counted(cluster);
        pause(2500);
        (counted(cluster) == before).then_some(())
    });
}

#[test]
fn an_idle_group_sends_nothing_and_writes_nothing() {
    let cluster = Cluster::new(3).fixed("one group's messages").ready();
    let mut connection = cluster.connect(0);
    for i in 0..100 {
        redis::cmd("SET").arg(i).arg("v").exec(&mut connection).unwrap();
    }
    settle(&cluster);
    let before = counted(&cluster);
    assert!(before.0 > 0.0 && before.1 > 0.0, "something was counted: {before:?}");
    pause(Duration::from_secs(10).as_millis() as u64);
    assert_eq!(counted(&cluster), before, "parcels, syncs, bytes in 10 s of idleness");
    // The idle cluster responds at once.
    redis::cmd("SET").arg("after").arg("v").exec(&mut connection).unwrap();
}

/// An idle Raft leader only sends ten heartbeats a second.
#[test]
fn idle_raft_group_sends_only_heartbeats_and_writes_nothing() {
    let cluster = Cluster::of(Engine::Raft, 3).fixed("one group's messages").ready();
    let mut connection = cluster.connect(0);
    for i in 0..100 {
        redis::cmd("SET").arg(i).arg("v").exec(&mut connection).unwrap();
    }
    let quiet = |counted: (f64, f64, f64, f64)| (counted.1, counted.2, counted.3);
    // A starved leader causes an election, which is not idleness.
    let campaigns = || handled(&cluster, "raft", "RequestVote");
    let (before, after, seconds) = wait_until("10 s without a campaign", || {
        let (earlier, written) = (campaigns(), quiet(counted(&cluster)));
        pause(2500);
        // Heartbeats go on while the nodes are asked in turn, so that time counts.
        let (begin, before) = (now(), counted(&cluster));
        if quiet(before) != written {
            return None;
        }
        pause(10_000);
        let after = counted(&cluster);
        let seconds = begin.elapsed().as_secs_f64();
        (campaigns() == earlier).then_some((before, after, seconds))
    });
    assert_eq!(quiet(after), quiet(before), "syncs, bytes, files in 10 s of idleness");
    let envelopes = after.0 - before.0;
    println!("{envelopes} parcels in {seconds:.1} s of idleness");
    // Ten round trips a second to each of two followers, plus one round of slack.
    assert!(envelopes > 0.0 && envelopes <= 40.0 * (seconds + 0.1), "{envelopes} parcels");
}

#[test]
fn a_put_costs_one_message_each_way_and_one_sync_per_replica() {
    const PUTS: u32 = 500;
    let cluster = Cluster::new(3).fixed("one group's messages").ready();
    let mut connection = cluster.connect(0);
    redis::cmd("SET").arg("k").arg("v").exec(&mut connection).unwrap();
    let leader = cluster.leader();
    let mut connection = cluster.connect(leader);
    settle(&cluster);
    let announced = handled(&cluster, "learner", "Announce");
    let before = counted(&cluster);
    for i in 0..PUTS {
        redis::cmd("SET").arg("k").arg(i).exec(&mut connection).unwrap();
    }
    settle(&cluster);
    let after = counted(&cluster);
    let (envelopes, syncs) = (after.0 - before.0, after.1 - before.1);
    let announced = handled(&cluster, "learner", "Announce") - announced;
    println!("{PUTS} puts: {envelopes} parcels, of {announced} announcements; {syncs} syncs");
    // A put costs one Accept and one Accepted per follower. The last put, and any stall between
    // puts, adds an announcement and its acknowledgement per follower.
    let puts = f64::from(PUTS);
    assert!(envelopes >= 4.0 * puts, "{envelopes} parcels for {PUTS} puts");
    assert!(envelopes <= 4.1 * puts + 2.0 * announced, "{envelopes} parcels for {PUTS} puts");
    // Each replica syncs once per put. A lagging replica may sync two puts together. A majority
    // cannot, because the next put is sent only after the previous one is durable. These puts fill a
    // segment, and the next one takes a few syncs.
    assert!((2.0 * puts..=3.1 * puts).contains(&syncs), "{syncs} syncs for {PUTS} puts");
}
