//! Examines the configuration, its addresses, and how exposed they are.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use quorate_node::config::{ConfigError, NodeConfig};
use quorate_node::{Exposure, OpenPort};

use super::finding::Finding;
use crate::{formed_marker, log_filter};

const CONFIGURATION: &str = "configuration";
const PORTS: &str = "ports";
const PROTECTION: &str = "protection";

pub(super) fn examine(file: &Path, config: &NodeConfig, is_up: bool) -> Vec<Finding> {
    let is_remembered = formed_marker::is_on_its_disk(file, config).is_some();
    let is_formed = config.dir.join("identity").exists();
    let mut findings = judge(config, is_formed && !is_remembered);
    let listens = [
        ("listen_resp", Some(config.listen_resp)),
        ("listen_sentinel", config.listen_sentinel),
        ("listen_peer", Some(config.listen_peer)),
        ("listen_debug", Some(config.listen_debug)),
    ];
    let ports = listens.into_iter().filter_map(|(key, address)| {
        let address = address?;
        let taken = TcpListener::bind(address).err().map(|error| error.kind());
        Some(Port { key, address, taken })
    });
    let ports: Vec<Port> = ports.collect();
    findings.extend(judge_ports(&ports, is_up));
    let Exposure { ports: openings, is_refused, .. } = Exposure::of(config);
    findings.extend(judge_exposure(openings, is_refused, config.protected_mode));
    findings
}

/// Returns the finding for an unreadable or invalid configuration.
pub(super) fn unreadable(error: &ConfigError) -> Finding {
    let advice = match error {
        ConfigError::Unreadable(_, error) if error.kind() == io::ErrorKind::PermissionDenied => {
            "examine it as root: `sudo quorate doctor`"
        }
        ConfigError::Unreadable(..) => "--config names another file",
        _ => "correct it: docs/reference/configuration.md lists every key",
    };
    Finding::wrong(CONFIGURATION, error.to_string().trim_end(), advice)
}

/// `is_forgotten` means that the cluster is formed, but no marker outside the data directory
/// records it.
fn judge(config: &NodeConfig, is_forgotten: bool) -> Vec<Finding> {
    let look = |text: String, advice: &str| Finding::look(CONFIGURATION, text, advice);
    let mut findings = vec![];
    if let Some(Err(why)) = config.log.as_deref().map(log_filter::parse) {
        findings.push(Finding::wrong(
            CONFIGURATION,
            why.to_string(),
            "correct it: the node does not start",
        ));
    }
    if config.bootstrap && is_forgotten {
        findings.push(look(
            "it has `bootstrap = true`, but the cluster is already formed".into(),
            "remove that line: with an unmounted disk it would form a new, empty cluster",
        ));
    }
    // A node that has joined does not list the later ones.
    if config.nodes.len() == 2 && config.nodes.iter().all(|peer| !peer.joined) {
        findings.push(look(
            "the cluster has two nodes, so it stops if either fails".into(),
            "add a third node: three nodes tolerate one failure",
        ));
    }
    let own = config.nodes.iter().find(|peer| peer.node == config.node);
    let port = own.and_then(|own| own.peer.rsplit_once(':')?.1.parse::<u16>().ok());
    if let Some(port) = port.filter(|port| *port != config.listen_peer.port()) {
        findings.push(look(
            format!("other nodes expect it at port {port}, but it listens at {}", config.listen_peer),
            "make `peer` in its entry of `nodes` and `listen_peer` agree, unless something forwards the port",
        ));
    }
    if findings.is_empty() {
        findings.push(Finding::well(CONFIGURATION, "it is valid"));
    }
    findings
}

/// An address to listen on.
struct Port {
    key: &'static str,
    address: SocketAddr,
    /// The error from binding the address, if any.
    taken: Option<io::ErrorKind>,
}

fn judge_ports(ports: &[Port], is_up: bool) -> Vec<Finding> {
    let judge = |Port { key, address, taken }: &Port| {
        let (text, advice) = match (taken, is_up) {
            (None, false) | (Some(io::ErrorKind::AddrInUse), true) => return None,
            (None, true) => {
                let text = format!("the node runs, but does not listen at {key} {address}");
                return Some(Finding::look(
                    PORTS,
                    text,
                    "restart the node, if its configuration has changed since it was started",
                ));
            }
            (Some(io::ErrorKind::AddrInUse), false) => (
                format!("another program uses {key} {address}"),
                format!(
                    "stop it, or choose another port: `ss -ltnp 'sport = :{}'` shows it",
                    address.port()
                ),
            ),
            (Some(io::ErrorKind::AddrNotAvailable), _) => (
                format!("this machine does not have the address of {key} {address}"),
                "use a local address, or 0.0.0.0 for all of them: `ip address` shows them".into(),
            ),
            (Some(io::ErrorKind::PermissionDenied), _) => (
                format!("this user may not listen at {key} {address}"),
                "choose a port above 1023".into(),
            ),
            (Some(other), _) => (
                format!("{key} {address} cannot be used: {other}"),
                "choose another address".into(),
            ),
        };
        Some(Finding::wrong(PORTS, text, advice))
    };
    let findings: Vec<Finding> = ports.iter().filter_map(judge).collect();
    match findings.is_empty() {
        true => {
            let ports: Vec<String> = ports.iter().map(|port| port.address.to_string()).collect();
            let how = if is_up { "the node listens at" } else { "free:" };
            vec![Finding::well(PORTS, format!("{how} {}", ports.join(", ")))]
        }
        false => findings,
    }
}

fn judge_exposure(
    openings: Vec<OpenPort>,
    is_refused: bool,
    protected_mode: Option<bool>,
) -> Vec<Finding> {
    if openings.is_empty() {
        return vec![Finding::well(
            PROTECTION,
            "links and debug endpoints are protected, or on loopback",
        )];
    }
    let judge = |port: OpenPort| {
        let (text, advice) = (port.risk(), port.advice());
        match (is_refused, protected_mode) {
            (true, _) => {
                Finding::wrong(PROTECTION, format!("the node does not start, since {text}"), advice)
            }
            (false, Some(false)) => Finding::well(PROTECTION, format!("{text}, as configured")),
            (false, _) => Finding::look(PROTECTION, text, advice),
        }
    };
    openings.into_iter().map(judge).collect()
}

#[cfg(test)]
mod tests {
    use super::super::finding::State;
    use super::*;

    fn config(more: &str) -> NodeConfig {
        let text = format!(
            "cluster_id = 'c'\nnode = 1\ndir = 'd'\nlisten_peer = '10.0.0.1:7201'\nlisten_resp = '10.0.0.1:7001'\n\
             listen_debug = '127.0.0.1:7101'\n{more}\n[[nodes]]\nnode = 1\npeer = '10.0.0.1:7201'\nresp = 'h:7001'"
        );
        NodeConfig::of_toml(&text).unwrap()
    }

    fn states(findings: &[Finding]) -> Vec<State> {
        findings.iter().map(|finding| finding.state).collect()
    }

    #[test]
    fn doctor_accepts_consistent_settings_and_flags_inconsistent_ones() {
        assert_eq!(states(&judge(&config("bootstrap = true"), false)), [State::Well]);
        assert_eq!(states(&judge(&config("bootstrap = true"), true)), [State::Look]);
        assert_eq!(states(&judge(&config("log = 'inof'"), true)), [State::Wrong]);
        let mut moved = config("");
        moved.listen_peer.set_port(7202);
        assert!(judge(&moved, true)[0].text.contains("at port 7201, but it listens"));
    }

    #[test]
    fn doctor_flags_ports_held_by_another_process() {
        let port =
            |taken| [Port { key: "listen_resp", address: ([127, 0, 0, 1], 7001).into(), taken }];
        for (taken, is_up, expected) in [
            (None, false, State::Well),
            (Some(io::ErrorKind::AddrInUse), true, State::Well),
            (None, true, State::Look),
            (Some(io::ErrorKind::AddrInUse), false, State::Wrong),
            (Some(io::ErrorKind::AddrNotAvailable), false, State::Wrong),
        ] {
            assert_eq!(states(&judge_ports(&port(taken), is_up)), [expected], "{taken:?} {is_up}");
        }
    }

    #[test]
    fn exposed_port_is_an_error_only_in_protected_mode() {
        let port = OpenPort::Peer(([10, 0, 0, 1], 7101).into());
        let openings = || vec![port];
        let refused = &judge_exposure(openings(), true, None)[0];
        assert_eq!((refused.state, refused.advice.as_deref()), (State::Wrong, Some(port.advice())));
        assert_eq!(states(&judge_exposure(openings(), false, None)), [State::Look]);
        assert_eq!(states(&judge_exposure(openings(), false, Some(false))), [State::Well]);
        assert_eq!(states(&judge_exposure(vec![], false, None)), [State::Well]);
    }
}
