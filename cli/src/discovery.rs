//! Finds the debug endpoints of a cluster when --debug does not name them.

use std::time::Duration;

use quorate_client::Value;
use quorate_node::client_id;
use quorate_tools::login;

use crate::http;
use crate::node_url::NodeUrl;
use crate::remote::Client;
use crate::status::{self, Status};

/// The offset from a node's client port to its debug port in `quorate local`.
const ABOVE: u16 = 100;
/// The default client ports of `quorate local`.
const USUAL: [u16; 3] = [7001, 7002, 7003];
/// The timeout for CLUSTER NODES.
const LIMIT: Duration = Duration::from_secs(2);

/// The debug endpoints of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) url: String,
    /// The expected node id, as clients see it; `None` accepts any node.
    id: Option<String>,
}

impl Endpoint {
    /// Creates an endpoint that accepts any node at `url`.
    pub(crate) fn at(url: String) -> Endpoint {
        Endpoint { url, id: None }
    }

    /// Fetches the node's status; `None` if nothing answers, or if a different node does.
    pub(crate) fn ask(&self) -> Option<Status> {
        status::ask(&self.url).ok().filter(|status| match (&self.id, &status.cluster) {
            (Some(id), Some(cluster)) => *id == client_id(cluster, status.node),
            _ => true,
        })
    }
}

/// Returns the debug endpoints of a whole cluster, given one node's client address.
pub(crate) fn endpoints(node: &str) -> Vec<Endpoint> {
    if uses_client_ports() { client_ports(node) } else { read(node, &cluster_nodes(node)) }
}

/// Returns the client addresses of a whole cluster, given one of them.
pub(crate) fn clients(node: &str) -> Vec<String> {
    addresses(node, &cluster_nodes(node))
        .into_iter()
        .map(|(_, host, port)| format!("{host}:{port}"))
        .collect()
}

/// Returns the output of CLUSTER NODES, which is empty if the node does not answer.
pub(crate) fn cluster_nodes(node: &str) -> String {
    let answer = Client::connect(node, LIMIT).and_then(|mut node| node.ask_cluster("NODES"));
    match answer {
        Ok(Value::Bytes(text)) => String::from_utf8_lossy(&text).into_owned(),
        _ => String::new(),
    }
}

/// Returns the default client addresses of `quorate local`.
pub(crate) fn local_clients() -> [String; 3] {
    USUAL.map(|port| format!("127.0.0.1:{port}"))
}

/// Returns the address of the URL that this process uses, if any.
pub(crate) fn of_url() -> Option<String> {
    NodeUrl::current().map(|url| url.address.clone())
}

/// Returns the URLs of the named debug ports and client ports. The default is the node in QUORATE_URL, or else the local cluster.
pub(crate) fn urls(mut debug: Vec<String>, nodes: &[String]) -> Vec<String> {
    debug.extend(nodes.iter().map(|node| http::of_node(node)));
    match of_url() {
        _ if !debug.is_empty() => debug,
        Some(node) => vec![http::of_node(&node)],
        None => local_endpoints().into_iter().map(|endpoint| endpoint.url).collect(),
    }
}

/// Whether this process reaches the endpoints through client ports. Only those get its login.
fn uses_client_ports() -> bool {
    of_url().is_some() || login::current().is_some()
}

/// Returns the endpoints on the client ports of a whole cluster, given one of them.
fn client_ports(node: &str) -> Vec<Endpoint> {
    clients(node).iter().map(|node| Endpoint::at(http::of_node(node))).collect()
}

/// Discovers the debug endpoints of the local cluster, or returns the defaults if no node answers.
fn local_endpoints() -> Vec<Endpoint> {
    let found = local_clients().map(|client| endpoints(&client));
    let usual = |port: &u16| Endpoint::at(format!("http://127.0.0.1:{}", port + ABOVE));
    found.into_iter().find(|found| !found.is_empty()).unwrap_or(USUAL.iter().map(usual).collect())
}

fn read(asked: &str, text: &str) -> Vec<Endpoint> {
    let endpoint = |(id, host, port): (String, String, u16)| {
        Some(Endpoint { url: format!("http://{host}:{}", port.checked_add(ABOVE)?), id: Some(id) })
    };
    addresses(asked, text).into_iter().filter_map(endpoint).collect()
}

/// Parses each node's id, host and port from the output of CLUSTER NODES. The queried node keeps the host in `asked`, since its debug
/// endpoints may listen on loopback only. Entries without a host use that host too.
fn addresses(asked: &str, text: &str) -> Vec<(String, String, u16)> {
    let asked = asked.rsplit_once(':').map_or(asked, |(host, _)| host);
    let address = |line: &str| {
        let (id, rest) = line.split_once(' ')?;
        let (host, port) = rest.split('@').next()?.rsplit_once(':')?;
        let is_asked = rest.split(' ').nth(1).is_some_and(|flags| flags.starts_with("myself"));
        let host = match host {
            _ if is_asked => asked.to_string(),
            "" => asked.to_string(),
            host if host.contains(':') && !host.starts_with('[') => format!("[{host}]"),
            host => host.to_string(),
        };
        Some((id.to_string(), host, port.parse().ok()?))
    };
    text.lines().filter_map(address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_endpoints_are_derived_from_cluster_nodes_output() {
        let id = client_id("c", 1);
        let text = format!(
            "{id} 127.0.0.1:7001@7201 myself,master - 0 0 1 connected 0-16383\n\
             {id} ::1:7002@7202 slave {id} 0 0 1 connected\n{id} :7003@7203 slave {id} 0 0 1 connected\nx\n"
        );
        let urls: Vec<String> =
            read("db.example:7001", &text).into_iter().map(|endpoint| endpoint.url).collect();
        assert_eq!(urls, ["http://db.example:7101", "http://[::1]:7102", "http://db.example:7103"]);
    }
}
