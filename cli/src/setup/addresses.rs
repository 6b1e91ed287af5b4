//! Chooses and reserves the addresses of a new node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use serde::{Deserialize, Serialize};

use super::Place;
use crate::exit::Failure;

/// The default range of client ports. As in `quorate local`, the debug port is 100 higher and the
/// peer port 200 higher.
const PORTS: std::ops::Range<u16> = 7001..7100;
const DEBUG: u16 = 100;
const PEER: u16 = 200;

/// The addresses that a node listens at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Listens {
    pub(super) listen_resp: SocketAddr,
    pub(super) listen_peer: SocketAddr,
    pub(super) listen_debug: SocketAddr,
}

/// Returns the address that stands for all of a machine's, unless `ip` is on loopback.
pub(super) fn everywhere(ip: IpAddr) -> IpAddr {
    match ip {
        _ if ip.is_loopback() => ip,
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// Binds a requested address before it is announced.
pub(super) fn bind(flag: &str, address: SocketAddr) -> Result<TcpListener, Failure> {
    TcpListener::bind(address).map_err(|error| {
        Failure::refused(format!(
            "{flag} {address} cannot be used: {error}. The address was not announced: run the same command with another \
             {flag}"
        ))
    })
}

/// Binds the addresses that the flags name, or else the `former` ones, or else free ports of `ip`.
pub(super) fn reserve(
    place: &Place,
    ip: IpAddr,
    former: Option<Listens>,
) -> Result<(Listens, Vec<TcpListener>), Failure> {
    let debug_ip = IpAddr::from(Ipv4Addr::LOCALHOST);
    // Reuse the address of an earlier attempt if it is still free.
    let former = |flag: Option<SocketAddr>, of: fn(&Listens) -> SocketAddr| {
        flag.or_else(|| former.as_ref().map(of).filter(|at| TcpListener::bind(at).is_ok()))
    };
    let mut wanted = [
        ("--listen-resp", former(place.listen_resp, |it| it.listen_resp), ip, 0),
        ("--listen-peer", former(place.listen_peer, |it| it.listen_peer), ip, PEER),
        ("--listen-debug", former(place.listen_debug, |it| it.listen_debug), debug_ip, DEBUG),
    ];
    // Bind all ports first, so that the cluster never expects a node that cannot listen.
    let mut held = Vec::new();
    for (flag, known, ..) in &mut wanted {
        if let Some(address) = known {
            let port = bind(flag, *address)?;
            *address = port.local_addr().unwrap_or(*address);
            held.push(port);
        }
    }
    let free = PORTS.into_iter().find_map(|port| {
        let open = wanted.iter().filter(|(_, known, ..)| known.is_none());
        open.map(|(_, _, ip, above)| TcpListener::bind((*ip, port + above)).ok())
            .collect::<Option<Vec<TcpListener>>>()
            .map(|ports| (port, ports))
    });
    let (port, ports) = free.ok_or_else(|| {
        let text = "no free ports from 7001 on: name some with --listen-resp, --listen-peer and \
                    --listen-debug";
        Failure::refused(text)
    })?;
    held.extend(ports);
    for (_, known, ip, above) in &mut wanted {
        known.get_or_insert(SocketAddr::new(*ip, port + *above));
    }
    let [Some(listen_resp), Some(listen_peer), Some(listen_debug)] =
        wanted.map(|(_, known, ..)| known)
    else {
        return Err(Failure::refused("an address is missing"));
    };
    Ok((Listens { listen_resp, listen_peer, listen_debug }, held))
}

/// Returns the address to advertise for `listen`. The host is --advertise if given, else the listen
/// address. If peers cannot use that, it is the machine's address, which `own` finds.
pub(super) fn known_as(
    place: &Place,
    listen: SocketAddr,
    own: impl FnOnce() -> Result<IpAddr, Failure>,
) -> Result<String, Failure> {
    match &place.advertise {
        Some(host) if host.parse::<Ipv6Addr>().is_ok() => Ok(format!("[{host}]:{}", listen.port())),
        Some(host) => Ok(format!("{host}:{}", listen.port())),
        None => {
            let ip = own()?;
            let is_hidden = listen.ip().is_loopback() && !ip.is_loopback();
            let ip = if listen.ip().is_unspecified() || is_hidden { ip } else { listen.ip() };
            Ok(SocketAddr::new(ip, listen.port()).to_string())
        }
    }
}
