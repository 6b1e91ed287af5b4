//! Fetches the replicas of all nodes through one node's debug endpoints. That node asks the others
//! over its links.

use quorate_dashboard::{Answers, GroupStatus, NodeAnswer, Replicas};

use crate::exit::Failure;
use crate::http;

/// A node's number, and its replicas or the reason why it does not answer.
pub(crate) type NodeReplicas = (u32, Result<Vec<GroupStatus>, Failure>);

/// Returns the replicas of every node, or nothing if this version cannot ask the others.
///
/// # Errors
/// The node does not answer.
pub(crate) fn replicas(url: &str) -> Result<Vec<NodeReplicas>, Failure> {
    let answers: Answers<Replicas> = match http::get(url, "/debug/v1/groups") {
        Err(http::Error::Status(_, 404, _)) => return Ok(vec![]),
        answers => answers.map_err(Failure::unreachable)?,
    };
    let of_node = |NodeAnswer { node, error, view }: NodeAnswer<Replicas>| {
        let replicas = view.map(|view| view.replicas.into_iter().map(|one| one.status).collect());
        let why = error.unwrap_or(format!("{node} does not answer"));
        (node.0, replicas.ok_or(Failure::unreachable(why)))
    };
    Ok(answers.nodes.into_iter().map(of_node).collect())
}
