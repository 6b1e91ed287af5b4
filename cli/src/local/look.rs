//! Probes the nodes to find out whether the cluster is available.
//!
//! The state of the child processes is not enough to tell. A node may have been started manually or
//! removed, and unknown nodes may have joined.

use std::time::Duration;

use quorate_client::{ErrorCode, Value};

use crate::discovery::cluster_nodes;
use crate::remote::Client;

/// The reply timeout. It is longer than a leader election.
const LIMIT: Duration = Duration::from_secs(2);
/// The timeout of the test write, once all nodes answer.
const WRITE: Duration = Duration::from_secs(10);
/// The key of the test write. Nothing else uses it, and the probe deletes it.
const KEY: &[u8] = b"quorate:local:ready";

/// The result of probing a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The node does not respond.
    Silent,
    /// The node is running but cannot serve a read, since it has no majority.
    Alone,
    /// The node served a read that needs a majority of every group.
    Serves,
}

/// The result of probing all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterView {
    /// One result per probed node.
    pub(crate) answers: Vec<Answer>,
    /// Other members that the probed nodes cannot reach.
    pub(crate) missing: Vec<String>,
}

impl ClusterView {
    /// Whether any node serves reads, which implies a majority.
    pub(crate) fn serves(&self) -> bool {
        self.answers.contains(&Answer::Serves)
    }
}

/// Probes all nodes concurrently. With `writes`, a value written to one node must also be readable
/// from another.
pub(crate) fn look(nodes: &[String], writes: bool) -> ClusterView {
    let mut answers: Vec<Answer> = std::thread::scope(|scope| {
        let asked: Vec<_> = nodes.iter().map(|node| scope.spawn(|| ask(node))).collect();
        asked.into_iter().map(|asked| asked.join().unwrap_or(Answer::Silent)).collect()
    });
    let of = |wanted: Answer| {
        let found = nodes.iter().zip(&answers).filter(move |(_, answer)| **answer == wanted);
        found.map(|(node, _)| node)
    };
    let serving: Vec<&String> = of(Answer::Serves).collect();
    let source = serving.first().copied().or_else(|| of(Answer::Alone).next());
    let missing = source.map_or(vec![], |node| missing_in(&cluster_nodes(node), nodes.len()));
    if let (Some(first), Some(last), true) = (serving.first(), serving.last(), writes)
        && !stores(first, last)
    {
        answers.iter_mut().filter(|answer| **answer == Answer::Serves).for_each(|answer| {
            *answer = Answer::Alone;
        });
    }
    ClusterView { answers, missing }
}

fn ask(node: &str) -> Answer {
    let Ok(mut client) = Client::connect(node, LIMIT) else { return Answer::Silent };
    match client.ask(&[b"PING"]) {
        Ok(Value::Bytes(_)) => {}
        // The node learned the password from a majority.
        Ok(Value::Error(text)) if ErrorCode::of(&text) == ErrorCode::NoAuth => {
            return Answer::Serves;
        }
        _ => return Answer::Silent,
    }
    match client.ask(&[b"DBSIZE"]) {
        Ok(Value::Integer(_)) => Answer::Serves,
        _ => Answer::Alone,
    }
}

/// Finds the unreachable members numbered above `nodes` in the output of CLUSTER NODES, which needs
/// no majority.
fn missing_in(text: &str, nodes: usize) -> Vec<String> {
    let missing = text.lines().filter_map(|line| {
        let mut words = line.split(' ');
        // The last 32 digits are the number, see `client_id` of a node.
        let number = u128::from_str_radix(words.next()?.get(8..)?, 16).ok()?;
        let at = words.next()?.split('@').next()?;
        let is_missing = words.next()?.contains("fail") && number > nodes as u128;
        is_missing.then(|| format!("n{number} at {at}"))
    });
    missing.collect()
}

/// Whether a value that one node stores can be read from another.
fn stores(first: &str, last: &str) -> bool {
    let set = |mut first| answers(&mut first, &[b"SET", KEY, b"yes"], &Value::Bytes("OK".into()));
    let take = |mut last| {
        answers(&mut last, &[b"GET", KEY], &Value::Bytes("yes".into()))
            && answers(&mut last, &[b"DEL", KEY], &Value::Integer(1))
    };
    Client::connect(first, WRITE).is_ok_and(set) && Client::connect(last, WRITE).is_ok_and(take)
}

fn answers(client: &mut Client, args: &[&[u8]], expected: &Value) -> bool {
    client.ask(args).is_ok_and(|answer| answer == *expected)
}

#[cfg(test)]
mod tests {
    use quorate_node::client_id;

    use super::*;

    #[test]
    fn unreachable_members_not_started_locally_are_reported_missing() {
        let line = |number, flags: &str| {
            let id = client_id("c", number);
            format!("{id} h:70{number}@72{number} {flags} - 0 0 1 connected\n")
        };
        let text = line(1, "myself,master") + &line(2, "master,fail") + &line(14, "master,fail");
        assert_eq!(missing_in(&(text + &line(15, "master")), 3), ["n14 at h:7014"]);
    }
}
