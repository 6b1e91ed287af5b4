//! Loads or issues the node's certificate, and renews it.

use std::{fs, path::Path, time::Duration};

use quorate_protocol::NodeId;
use quorate_tls::{Authority, Credentials, Encryption, KeyPair, LOCAL_HOSTS, Tls};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};

use crate::{
    config::{AuthorityConfig, Enrollment, NodeConfig, TlsConfig, TlsMode},
    error::NodeError,
    host::threads::wall_ms,
    members::peer_directory::saved_address,
};

/// The interval between checks for changed files.
const LOOK: Duration = Duration::from_secs(60);
/// The interval between checks of an issued certificate's age, hosts and CA.
const LOOK_AT_ISSUED: Duration = Duration::from_secs(1);

/// The TLS settings of the client and peer ports.
#[derive(Clone)]
pub(crate) struct Encryptions {
    pub(crate) clients: Encryption,
    pub(crate) nodes: Encryption,
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, NodeError> {
    fs::read(path).map_err(|error| NodeError::Unreadable { path: path.into(), error })
}

/// The hosts that an issued certificate names. They include the node's address as the cluster last knew it.
fn hosts(config: &NodeConfig) -> Vec<String> {
    let own = config.nodes.iter().filter(|peer| peer.node == config.node);
    let own = own.map(|peer| peer.resp.clone()).chain(saved_address(config).map(|it| it.client));
    let own = own.filter_map(|at| Some(at.rsplit_once(':')?.0.trim_matches(['[', ']']).into()));
    let further = config.authority.iter().flat_map(|authority| authority.hosts.iter().cloned());
    let mut hosts: Vec<String> = own.chain(LOCAL_HOSTS.map(String::from)).chain(further).collect();
    hosts.dedup();
    hosts
}

/// What an issued certificate depends on, apart from the time.
fn sources(file: &NodeConfig, tls: &TlsConfig) -> (Vec<String>, [Option<Vec<u8>>; 2]) {
    let key = file.authority.as_ref().and_then(|authority| fs::read(&authority.key).ok());
    (hosts(file), [fs::read(&tls.ca).ok(), key])
}

/// Reads the node's certificate, or issues a new one.
pub(super) fn credentials(file: &NodeConfig, tls: &TlsConfig) -> Result<Credentials, NodeError> {
    let authorities = read(&tls.ca)?;
    let Some(AuthorityConfig { key, lifetime_s, .. }) = &file.authority else {
        let (certificate, key) = (read(&tls.certificate)?, read(&tls.key)?);
        return Ok(Credentials { authorities, certificate, key });
    };
    let KeyPair { certificate, key } = Authority::from_pem(&authorities, &read(key)?)?.issue_for(
        NodeId(file.node),
        &hosts(file),
        Duration::from_secs(*lifetime_s),
    )?;
    Ok(Credentials { authorities, certificate: certificate.into(), key: key.into() })
}

/// Adds the CA of `own` to the `file` of a node that joins.
pub(crate) fn enrollment(own: &NodeConfig, mut file: NodeConfig) -> Result<Enrollment, NodeError> {
    let text = |path: &Path| read(path).map(|pem| String::from_utf8_lossy(&pem).into_owned());
    file.authority.clone_from(&own.authority);
    Ok(Enrollment {
        settings: file.to_toml()?,
        ca: own.tls.as_ref().map(|tls| text(&tls.ca)).transpose()?,
        ca_key: own.authority.as_ref().map(|it| text(&it.key)).transpose()?,
    })
}

/// Sets up TLS if configured. Renewed certificates apply to new connections.
///
/// # Errors
/// The files are unreadable or invalid.
pub(crate) fn start(file: &NodeConfig) -> Result<Option<Encryptions>, NodeError> {
    let Some(files) = file.tls.clone() else { return Ok(None) };
    let named = |error| NodeError::Encryption(Box::new(error));
    let first = credentials(file, &files).map_err(named)?;
    let tls = Tls::from_credentials(NodeId(file.node), first);
    let tls = tls.map_err(|error| named(error.into()))?;
    let of = |is_required| {
        Encryption::new(tls.clone(), is_required).map_err(|error| named(error.into()))
    };
    let trusts_loopback = files.clients == TlsMode::Remote;
    let clients = of(trusts_loopback || files.clients == TlsMode::Require)?;
    let clients = Encryption { trusts_loopback, ..clients };
    let encryptions = Encryptions { clients, nodes: of(files.nodes == TlsMode::Require)? };
    actix_rt::spawn(renew(file.clone(), files, tls));
    Ok(Some(encryptions))
}

/// Whether an issued certificate has used a third of its lifetime, or the clock was set back.
fn is_due(tls: &Tls, lifetime_s: u64) -> bool {
    let left = tls.expires().unwrap_or_default().saturating_sub(wall_ms() / 1000);
    !(lifetime_s * 2 / 3..=lifetime_s).contains(&left)
}

/// Reloads the files periodically, or issues a certificate when one is due. SIGHUP does either at once.
async fn renew(file: NodeConfig, files: TlsConfig, tls: Tls) {
    let lifetime_s = file.authority.as_ref().map(|authority| authority.lifetime_s);
    let pause = lifetime_s.map_or(LOOK, |_| LOOK_AT_ISSUED);
    let Ok(mut hang_up) = signal(SignalKind::hangup()) else { return };
    let (mut last_error, mut named) = (String::new(), sources(&file, &files));
    loop {
        tokio::select! {
            _ = hang_up.recv() => {}
            () = sleep(pause) => {
                if lifetime_s.is_some_and(|seconds| !is_due(&tls, seconds) && named == sources(&file, &files)) {
                    continue;
                }
            }
        }
        named = sources(&file, &files);
        let renewed = credentials(&file, &files).and_then(|new| Ok(tls.replace_credentials(new)?));
        match renewed.map_err(|error| error.to_string()) {
            Ok(is_new) => {
                if is_new {
                    tracing::info!("new connections use the renewed certificate");
                }
                last_error.clear();
            }
            Err(error) if error != last_error => {
                tracing::warn!("the former certificate stays in use: {error}");
                last_error = error;
            }
            Err(_) => {}
        }
    }
}
