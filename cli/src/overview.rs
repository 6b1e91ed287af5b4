//! Asks one node's debug endpoints for the replicas of all nodes, which it reaches over its links.

use quorate_dashboard::{Answers, GroupStatus, NodeAnswer, Replicas};

use crate::http;

/// A node's number, and its replicas or the reason why it does not answer.
pub(crate) type NodeReplicas = (u32, Result<Vec<GroupStatus>, String>);

/// Returns the replicas of every node, or nothing if this version cannot ask the others.
///
/// # Errors
/// The node does not answer.
pub(crate) fn replicas(url: &str) -> Result<Vec<NodeReplicas>, String> {
    let answer = http::request("GET", url, "/debug/v1/groups")?;
    let answers: Answers<Replicas> = match answer.status {
        200 => serde_json::from_str(&answer.body)
            .map_err(|error| format!("{url} sent an unexpected response: {error}"))?,
        404 => return Ok(vec![]),
        status => return Err(format!("{url} answered {status}")),
    };
    let of_node = |NodeAnswer { node, error, view }: NodeAnswer<Replicas>| {
        let replicas = view.map(|view| view.replicas.into_iter().map(|one| one.status).collect());
        (node.0, replicas.ok_or(error.unwrap_or(format!("{node} does not answer"))))
    };
    Ok(answers.nodes.into_iter().map(of_node).collect())
}
