//! Protected mode: limits access from other machines.
//!
//! A cluster formed by a version with protected mode requires protection to listen beyond loopback,
//! unless its configuration opts out. Older clusters run as configured and warn about exposed
//! ports.

use std::{net::SocketAddr, path::Path, sync::Arc};

use quorate_dashboard::{LatestUsers, LocalToken};
use quorate_kvserver::users::Users;
use quorate_persistence::{
    DEBUG_TOKEN_FILE, DataDir, Disk, FileError, FileEvent, FilesMessage, Identity, PROTECTED,
    RealDisk, Writer, read_atomic, write_atomic,
};
use quorate_runtime::{Mailbox, Sender};

use crate::{
    config::{NodeConfig, TlsMode},
    error::{NodeError, OpenPort},
    host::resources::random,
    published::Publisher,
};

/// The content of the mark in a cluster whose remote clients have needed TLS from the start.
const NEEDS_TLS: &[u8] = b"tls";

/// Sets which clients need TLS, unless the configuration says so. Joining nodes inherit that.
pub(crate) fn choose_client_tls(disk: &dyn Disk, config: &mut NodeConfig) {
    let mark = read_atomic(disk, &config.dir.join(PROTECTED));
    let is_new = mark.is_ok_and(|mark| mark.as_deref() == Some(NEEDS_TLS));
    if let Some(tls) = config.tls.as_mut().filter(|tls| tls.clients == TlsMode::Unset) {
        tls.clients = if is_new { TlsMode::Remote } else { TlsMode::Prefer };
    }
}

/// Whether other machines may use plaintext, although nobody has said that the network is private.
pub(crate) fn risks_plaintext(config: &NodeConfig) -> bool {
    let mut ports = [config.listen_resp].into_iter().chain(config.listen_sentinel);
    ports.any(|port| !port.ip().is_loopback())
        && config.protected_mode != Some(false)
        && config.tls.as_ref().is_none_or(|tls| tls.clients == TlsMode::Prefer)
}

/// Returns whether the directory is marked as protected, and whether it is about to be marked. If
/// `forms` is set, an empty directory will be marked when it is bootstrapped.
fn marks(disk: &dyn Disk, config: &NodeConfig, forms: bool) -> Result<(bool, bool), FileError> {
    let is_marked = disk.kind(&config.dir.join(PROTECTED))?.is_some();
    // Read errors are reported when the directory is opened.
    let forms = !is_marked && forms && matches!(Identity::read(disk, &config.dir), Ok(None));
    Ok((is_marked, forms))
}

/// Whether protected mode applies to a node that is about to open its directory. If `forms` is set,
/// an empty directory is bootstrapped and marked as protected.
pub(crate) fn is_protected(
    disk: &dyn Disk,
    config: &NodeConfig,
    forms: bool,
) -> Result<bool, FileError> {
    let (is_marked, forms) = marks(disk, config, forms)?;
    if forms && check(config, config.protected_mode.unwrap_or(true)).is_ok() {
        disk.create_dir_all(&config.dir)?;
        // Clients of a cluster that begins without TLS must be able to move to it later.
        write_atomic(
            disk,
            &config.dir.join(PROTECTED),
            if config.tls.is_some() { NEEDS_TLS } else { b"" },
        )?;
    }
    Ok(config.protected_mode.unwrap_or(is_marked || forms))
}

/// The ports of a node that other machines would reach without authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Exposure {
    /// The unprotected ports.
    pub ports: Vec<OpenPort>,
    /// Whether protected mode keeps the node from starting because of them.
    pub is_refused: bool,
}

impl Exposure {
    /// Examines a node's configuration and data directory. Changes nothing.
    pub fn of(config: &NodeConfig) -> Exposure {
        let marks = marks(&RealDisk, config, config.bootstrap);
        let is_protected = marks.is_ok_and(|(is_marked, forms)| is_marked || forms);
        let ports = open_ports(config);
        let is_refused = !ports.is_empty() && config.protected_mode.unwrap_or(is_protected);
        Exposure { ports, is_refused }
    }
}

fn open_ports(config: &NodeConfig) -> Vec<OpenPort> {
    let is_open = |address: SocketAddr| !address.ip().is_loopback();
    let encrypts = config.tls.as_ref().is_some_and(|tls| tls.nodes == TlsMode::Require);
    let mut ports = vec![];
    if is_open(config.listen_peer) && !encrypts {
        ports.push(OpenPort::Peer(config.listen_peer));
    }
    if is_open(config.listen_debug) && config.debug_token.is_none() {
        ports.push(OpenPort::Debug(config.listen_debug));
    }
    ports
}

/// Fails if a protected node would expose a port. An unprotected node only warns.
pub(crate) fn check(config: &NodeConfig, is_protected: bool) -> Result<(), NodeError> {
    let ports = open_ports(config);
    if is_protected && let Some(port) = ports.first() {
        return Err(NodeError::Exposed(*port));
    }
    if config.protected_mode.is_none() {
        ports.iter().for_each(|port| tracing::warn!("{port}"));
    }
    Ok(())
}

/// Loads the users saved by the previous run.
pub(crate) fn remembered_users(disk: &dyn Disk, path: &Path) -> Result<Arc<Users>, NodeError> {
    let text = match read_atomic(disk, path) {
        Err(error @ FileError::Corrupt { .. }) => {
            tracing::warn!("{error}; asking the other nodes for the users");
            None
        }
        read => read?,
    };
    let users = text.map(|text| Users::try_from(bytes::Bytes::from(text))).transpose();
    let users = users.map_err(|why| NodeError::content(path, why))?;
    Ok(Arc::new(users.unwrap_or_default()))
}

/// Makes this run's token for the debug port at `listen`, and saves it for the node's own tools.
///
/// The token begins with the port's address, and the tools send it nowhere else. So another program that listens on this machine
/// cannot draw it out of them.
pub(crate) fn local_token(
    disk: &dyn Disk,
    dir: &DataDir,
    listen: SocketAddr,
) -> Result<LocalToken, NodeError> {
    let token = format!("{listen}/{:016x}{:016x}", random()?, random()?);
    if let Err(error) = dir.write_debug_token(disk, &token) {
        tracing::warn!("{error}; until the next start, the tools need a login for the debug port");
    }
    Ok(LocalToken { token, file: std::path::absolute(dir.path().join(DEBUG_TOKEN_FILE))? })
}

/// Returns a sender that publishes the users, and saves them for a start without a majority.
pub(crate) fn remember_users(
    files: Mailbox<FilesMessage>,
    path: &Path,
    latest: Publisher<LatestUsers>,
) -> Sender<Arc<Users>> {
    let path = path.to_path_buf();
    Sender::from_fn(move |from, users: Arc<Users>| {
        let is_saved = latest.get().users == users;
        latest.set(LatestUsers { users: users.clone(), is_confirmed: true });
        if is_saved {
            return;
        }
        let writer = Writer::of(bytes::Bytes::from(Users::clone(&users)).to_vec());
        // The save is best effort: without the file, the node asks its peers before it serves
        // clients.
        let reply = Sender::from_fn(|_, _: FileEvent| {});
        files.send(from, FilesMessage::Save { path: path.clone(), id: 0, writer, reply });
    })
}

#[cfg(test)]
mod tests {
    use quorate_persistence::Expected;

    use super::*;

    fn config(more: &str) -> NodeConfig {
        let text = format!(
            "cluster_id = 'c'\nnode = 1\ndir = 'd'\nlisten_peer = '10.0.0.1:1'\nlisten_resp = '10.0.0.1:2'\n\
             listen_debug = '127.0.0.1:3'\n{more}\n[[nodes]]\nnode = 1\npeer = '10.0.0.1:1'\nresp = '10.0.0.1:2'\n"
        );
        NodeConfig::of_toml(&text).expect("it is in order")
    }

    #[test]
    fn protected_mode_requires_tls_and_a_token_beyond_loopback() {
        let tls =
            |nodes| format!("tls = {{ca = 'a', certificate = 'b', key = 'c', nodes = '{nodes}'}}");
        assert!(check(&config(""), false).is_ok());
        assert!(check(&config(""), true).is_err_and(|why| why.to_string().contains("listen_peer")));
        assert!(check(&config(&tls("prefer")), true).is_err());
        assert!(check(&config(&tls("require")), true).is_ok());
        let mut open = config(&tls("require"));
        open.listen_debug = ([0, 0, 0, 0], 3).into();
        assert!(check(&open, true).is_err_and(|why| why.to_string().contains("debug_token")));
        open.debug_token = Some("t".into());
        assert!(check(&open, true).is_ok());
    }

    #[test]
    fn only_newly_formed_clusters_are_protected_by_default() {
        let home = tempfile::tempdir().expect("a directory");
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let of =
            |name: &str, more: &str| NodeConfig { dir: home.path().join(name), ..config(more) };
        let protected = |config: &NodeConfig, forms| {
            is_protected(disk.as_ref(), config, forms).expect("the disk is in order")
        };
        let open = "protected_mode = false";
        assert!(!protected(&of("lost", ""), false), "a disk was lost, of whatever cluster");
        let founder = NodeConfig { bootstrap: true, ..of("refused", "") };
        assert!(Exposure::of(&founder).is_refused && !Exposure::of(&of("refused", "")).is_refused);
        assert!(protected(&of("refused", ""), true));
        assert!(
            !home.path().join("refused").exists(),
            "nothing is left where the node does not begin"
        );
        for (name, is_marked) in [("founder", true), ("older", false)] {
            let config = of(name, "");
            if is_marked {
                assert!(!protected(&of(name, open), true));
            }
            let expected =
                Expected { cluster_id: "c".into(), node: 1, incarnation: 1, initial: true };
            drop(DataDir::open(&disk, &config.dir, &expected).expect("it is made"));
            assert_eq!(protected(&config, true), is_marked);
            assert!(protected(&NodeConfig { protected_mode: Some(true), ..config }, false));
        }
    }
}
