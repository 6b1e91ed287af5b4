//! Plain TCP connections, for HTTP requests and reachability checks.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::time::Duration;

/// Connects to the first reachable address of `host:port`.
///
/// # Errors
/// No address is reachable.
pub fn connect(address: &str, limit: Duration) -> io::Result<TcpStream> {
    let mut last = io::Error::other("the name has no address");
    for address in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, limit) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Returns the local address at which to connect to `listen`.
pub fn reached(listen: SocketAddr) -> SocketAddr {
    match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => (Ipv4Addr::LOCALHOST, listen.port()).into(),
        IpAddr::V6(ip) if ip.is_unspecified() => (Ipv6Addr::LOCALHOST, listen.port()).into(),
        _ => listen,
    }
}

/// Returns the address at which other machines probably reach this one: that of the default route, or else the only one.
pub fn own_ip() -> Option<IpAddr> {
    let routed = || -> io::Result<IpAddr> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        // This only looks up a route, and sends nothing. The address is reserved for examples.
        socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9))?;
        Ok(socket.local_addr()?.ip())
    };
    routed().ok().or_else(|| {
        let mut all = if_addrs::get_if_addrs().ok()?;
        all.retain(|one| !one.is_loopback() && !one.is_link_local());
        let ips = all.iter().map(if_addrs::Interface::ip);
        let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = ips.partition(IpAddr::is_ipv4);
        if let ([only], _) | ([], [only]) = (&v4[..], &v6[..]) { Some(*only) } else { None }
    })
}
