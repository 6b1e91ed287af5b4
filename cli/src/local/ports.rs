//! Which ports the nodes of a local cluster use.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

pub(crate) use quorate_tools::tcp::reached;

use crate::exit::Failure;

/// The default base port. Node `i` serves clients on `BASE + i`.
pub(crate) const BASE: u16 = 7000;
/// The offset from a client port to its debug port.
const DEBUG: u16 = 100;
/// The offset from a client port to its peer port.
const PEER: u16 = 200;
/// The distance between candidate base ports.
const STEP: u16 = 300;
/// The range to search for arbitrary free ports. It is below the ephemeral range, so that a
/// restarted node finds its port still free.
const ANY: std::ops::Range<u16> = 20_000..32_000;

/// A node's listen addresses. They are on loopback unless the node's configuration says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ports {
    /// For clients.
    pub(crate) resp: SocketAddr,
    /// For the debug endpoints.
    pub(crate) debug: SocketAddr,
    /// For other nodes.
    pub(crate) peer: SocketAddr,
}

impl Ports {
    /// Creates loopback addresses with these ports.
    pub(crate) fn local(resp: u16, debug: u16, peer: u16) -> Ports {
        let [resp, debug, peer] = [resp, debug, peer].map(on_loopback);
        Ports { resp, debug, peer }
    }

    /// Whether all three ports are currently free.
    pub(crate) fn are_free(self) -> bool {
        [self.resp, self.debug, self.peer].into_iter().all(is_free)
    }
}

/// A node's addresses and state before startup.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PreviousState {
    /// The listen addresses in the node's configuration.
    pub(crate) ports: Option<Ports>,
    /// The peer address that an operator announced, if any. It is stored in the log and overrides
    /// all configuration files.
    pub(crate) announced: Option<SocketAddr>,
    /// The node is already running, and this process did not start it.
    pub(crate) is_external: bool,
}

/// The address of a port on loopback.
pub(crate) fn on_loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Whether the address can be bound now.
pub(crate) fn is_free(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_ok()
}

/// Chooses listen addresses. Nodes keep their previous ports if those are free and `base` does not
/// override them. Also returns notices for the user.
///
/// # Errors
/// Requested ports are in use. The message suggests free ones.
pub(crate) fn settle(
    base: Option<u16>,
    former: &[PreviousState],
    is_free: &dyn Fn(SocketAddr) -> bool,
) -> Result<(Vec<Ports>, Vec<String>), Failure> {
    let held = former.iter().filter(|former| former.is_external).filter_map(|former| former.ports);
    let mut taken: BTreeSet<u16> =
        held.flat_map(|ports| [ports.resp, ports.debug, ports.peer]).map(|at| at.port()).collect();
    taken.extend(former.iter().filter_map(|former| former.announced).map(|at| at.port()));
    let is_open = |port: u16| !taken.contains(&port) && is_free(on_loopback(port));
    let goes_on = |former: &PreviousState| {
        former.is_external || former.ports.is_some_and(|ports| is_free(ports.resp))
    };
    let (mut ports, mut notes) = match base.is_none() && former.iter().any(goes_on) {
        true => keep(former, is_free, &is_open).ok_or_else(none_left)?,
        false => {
            let (ports, note) = choose(base, former.len() as u16, &is_open)?;
            (ports, note.into_iter().collect())
        }
    };
    for ((ports, former), node) in ports.iter_mut().zip(former).zip(1..) {
        match (former.is_external, former.ports, former.announced) {
            (true, Some(own), _) => *ports = own,
            (_, _, Some(announced)) if reached(ports.peer) != announced => match is_free(announced) {
                true => ports.peer = announced,
                false => notes.push(format!(
                    "the other nodes look for n{node} at {announced}, where it cannot listen now. To keep it at {}, \
                     tell them: quorate members replace {node} {}",
                    ports.peer, ports.peer
                )),
            },
            _ => {}
        }
    }
    Ok((ports, notes))
}

/// Keeps each node's previous ports, and replaces those that are in use.
fn keep(
    former: &[PreviousState],
    is_free: &dyn Fn(SocketAddr) -> bool,
    is_open: &dyn Fn(u16) -> bool,
) -> Option<(Vec<Ports>, Vec<String>)> {
    let known = former.iter().filter_map(|former| former.ports);
    let used = known.flat_map(|ports| [ports.resp, ports.debug, ports.peer]).map(|at| at.port());
    let mut free = PortAllocator { is_free: is_open, used: used.collect(), next: start() };
    let mut notes = Vec::new();
    let mut all = Vec::new();
    for (former, node) in former.iter().zip(1..) {
        let Some(own) = former.ports else {
            all.push(free.anywhere()?);
            continue;
        };
        let mut or_any = |own: SocketAddr| match former.is_external || is_free(own) {
            true => Some(own),
            false => free.any().map(on_loopback),
        };
        let Ports { resp, debug, peer } = own;
        let ports = Ports { resp: or_any(resp)?, debug: or_any(debug)?, peer: or_any(peer)? };
        if ports.resp != resp {
            let now = ports.resp;
            notes.push(format!("{resp} is in use by another program: n{node} serves at {now}"));
        }
        all.push(ports);
    }
    Some((all, notes))
}

/// Chooses ports for `nodes` nodes, starting after `base`, which defaults to [`BASE`]. A base of 0
/// picks any free ports. Also returns a notice for the user.
///
/// # Errors
/// Requested ports are in use. The message suggests free ones.
fn choose(
    base: Option<u16>,
    nodes: u16,
    is_free: &dyn Fn(u16) -> bool,
) -> Result<(Vec<Ports>, Option<String>), Failure> {
    let mut free = PortAllocator { is_free, used: BTreeSet::new(), next: start() };
    if base == Some(0) {
        let ports = (0..nodes).map(|_| free.anywhere()).collect::<Option<Vec<_>>>();
        return ports.map(|ports| (ports, None)).ok_or_else(none_left);
    }
    let wanted = base.unwrap_or(BASE);
    if wanted.checked_add(PEER + nodes).is_none() {
        return Err(Failure::usage(format!(
            "--port {wanted} is too high for {nodes} nodes; use a port below 65000"
        )));
    }
    let taken = |base: u16| (1..=nodes).map(|i| base + i).find(|&port| !is_free(port));
    let Some(in_use) = taken(wanted) else {
        return free.after(wanted, nodes).map(|ports| (ports, None)).ok_or_else(none_left);
    };
    let others = (BASE + STEP..ANY.start).step_by(usize::from(STEP));
    let other = others.filter(|&other| other != wanted).find(|&other| taken(other).is_none());
    let other = other.ok_or_else(none_left)?;
    if base.is_some() {
        return Err(Failure::usage(format!(
            "port {in_use} is in use by another program, and --port {wanted} needs {} to {}: stop \
             that program, or use --port {other}, which is free, or --port 0 for any",
            wanted + 1,
            wanted + nodes
        )));
    }
    let ports = free.after(other, nodes).ok_or_else(none_left)?;
    let mut note = format!("port {in_use} is in use by another program: using {}", other + 1);
    if nodes > 1 {
        note += &format!(" to {}", other + nodes);
    }
    Ok((ports, Some(note)))
}

/// Derives the first candidate port from the pid, so that concurrent processes rarely collide.
fn start() -> u16 {
    let width = u32::from(ANY.end - ANY.start);
    ANY.start + (std::process::id().wrapping_mul(97) % width) as u16
}

fn none_left() -> Failure {
    Failure::usage("no free ports are left on loopback; free some, or choose ports with --port")
}

/// Allocates free ports, each at most once.
struct PortAllocator<'a> {
    is_free: &'a dyn Fn(u16) -> bool,
    used: BTreeSet<u16>,
    next: u16,
}

impl PortAllocator<'_> {
    /// Allocates each node's ports after `base`, at the usual offsets if those are free.
    fn after(&mut self, base: u16, nodes: u16) -> Option<Vec<Ports>> {
        self.used.extend((1..=nodes).map(|i| base + i));
        let ports = (1..=nodes).map(|i| {
            let debug = self.this_or_any(base + DEBUG + i)?;
            let peer = self.this_or_any(base + PEER + i)?;
            Some(Ports::local(base + i, debug, peer))
        });
        ports.collect()
    }

    fn anywhere(&mut self) -> Option<Ports> {
        Some(Ports::local(self.any()?, self.any()?, self.any()?))
    }

    fn this_or_any(&mut self, port: u16) -> Option<u16> {
        if self.used.insert(port) && (self.is_free)(port) { Some(port) } else { self.any() }
    }

    fn any(&mut self) -> Option<u16> {
        for _ in ANY {
            let port = self.next;
            self.next = if port + 1 < ANY.end { port + 1 } else { ANY.start };
            if self.used.insert(port) && (self.is_free)(port) {
                return Some(port);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(base: Option<u16>, taken: &[u16]) -> Result<(Vec<Ports>, Option<String>), Failure> {
        choose(base, 3, &|port| !taken.contains(&port))
    }

    fn resp(ports: &[Ports]) -> Vec<u16> {
        ports.iter().map(|ports| ports.resp.port()).collect()
    }

    #[test]
    fn preferred_ports_are_used_when_free() {
        let (ports, note) = chosen(None, &[]).unwrap();
        assert_eq!(ports[0], Ports::local(7001, 7101, 7201));
        assert_eq!(ports[2], Ports::local(7003, 7103, 7203));
        assert_eq!(note, None);
        let (ports, _) = chosen(Some(9000), &[]).unwrap();
        assert_eq!(resp(&ports), [9001, 9002, 9003]);
    }

    #[test]
    fn occupied_default_port_moves_the_range_with_a_note() {
        let (ports, note) = chosen(None, &[7002, 7303]).unwrap();
        assert_eq!(resp(&ports), [7601, 7602, 7603]);
        let expected = "port 7002 is in use by another program: using 7601 to 7603";
        assert_eq!(note.as_deref(), Some(expected));
    }

    #[test]
    fn occupied_explicit_port_is_an_error() {
        let error = chosen(Some(7000), &[7003]).unwrap_err();
        assert!(error.text.contains("port 7003 is in use"), "{error}");
        assert!(error.text.contains("--port 7300"), "{error}");
        assert!(chosen(Some(65500), &[]).is_err());
    }

    #[test]
    fn occupied_debug_port_is_replaced_without_moving_the_others() {
        let (ports, note) = chosen(None, &[7102]).unwrap();
        assert_eq!(resp(&ports), [7001, 7002, 7003]);
        assert_eq!((ports[0].debug.port(), ports[2].debug.port()), (7101, 7103));
        assert!(ANY.contains(&ports[1].debug.port()), "{ports:?}");
        assert_eq!(note, None);
    }

    #[test]
    fn automatically_chosen_ports_are_distinct() {
        let (ports, _) = chosen(Some(0), &[]).unwrap();
        let all = ports.iter().flat_map(|p| [p.resp, p.debug, p.peer]);
        let all: BTreeSet<u16> = all.map(|at| at.port()).collect();
        assert_eq!(all.len(), 9);
        assert!(all.iter().all(|port| ANY.contains(port)), "{all:?}");
    }
    #[test]
    fn restarted_nodes_keep_their_previous_and_announced_ports() {
        let was = |resp: u16| Some(Ports::local(resp, resp + 100, resp + 200));
        let mut former = [7001, 7002, 7003]
            .map(|resp| PreviousState { ports: was(resp), ..PreviousState::default() });
        former[2].announced = Some(on_loopback(9000));
        let free = |taken: &'static [u16]| move |at: SocketAddr| !taken.contains(&at.port());
        let (ports, notes) = settle(None, &former, &free(&[])).unwrap();
        assert_eq!(ports[..2], [was(7001).unwrap(), was(7002).unwrap()]);
        assert_eq!((ports[2], notes.len()), (Ports::local(7003, 7103, 9000), 0));
        // Only the occupied port changes.
        let (ports, notes) = settle(None, &former, &free(&[7002])).unwrap();
        assert_eq!((ports[0], ports[1].peer), (was(7001).unwrap(), on_loopback(7202)));
        assert!(notes[0].contains("127.0.0.1:7002 is in use"), "{notes:?}");
        // Another cluster occupies the ports, so the base moves.
        let (ports, _) = settle(None, &former, &free(&[7001, 7002, 7003])).unwrap();
        assert_eq!((resp(&ports), ports[2].peer), (vec![7301, 7302, 7303], on_loopback(9000)));
        let (_, notes) = settle(None, &former, &free(&[9000])).unwrap();
        assert!(notes[0].contains("members replace 3 127.0.0.1:7203"), "{notes:?}");
        // A running node keeps its ports. The others use the requested base.
        former[0].is_external = true;
        let (ports, _) = settle(Some(8000), &former, &free(&[7001, 7101, 7201])).unwrap();
        assert_eq!(resp(&ports), [7001, 8002, 8003]);
    }
}
