//! Loads the TLS files and reloads them when they change.

use std::{fs, path::Path, time::Duration};

use quorate_protocol::NodeId;
use quorate_tls::{Credentials, Encryption, Tls};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};

use crate::{
    config::{NodeConfig, TlsConfig, TlsMode},
    error::NodeError,
};

/// The interval between checks for changed files.
const LOOK: Duration = Duration::from_secs(60);

/// The TLS settings of the client and peer ports.
#[derive(Clone)]
pub(crate) struct Encryptions {
    pub(crate) clients: Encryption,
    pub(crate) nodes: Encryption,
}

fn read(config: &TlsConfig) -> Result<Credentials, NodeError> {
    let read = |path: &Path| {
        fs::read(path).map_err(|error| NodeError::Unreadable { path: path.into(), error })
    };
    Ok(Credentials {
        authorities: read(&config.ca)?,
        certificate: read(&config.certificate)?,
        key: read(&config.key)?,
    })
}

/// Sets up TLS if configured. Later changes to the files apply to new connections.
///
/// # Errors
/// The files are unreadable or invalid.
pub(crate) fn start(config: &NodeConfig) -> Result<Option<Encryptions>, NodeError> {
    let Some(files) = config.tls.clone() else { return Ok(None) };
    let named = |error| NodeError::Encryption(Box::new(error));
    let tls = Tls::from_credentials(NodeId(config.node), read(&files).map_err(named)?);
    let tls = tls.map_err(|error| named(error.into()))?;
    let of = |mode: TlsMode| {
        Encryption::new(tls.clone(), mode == TlsMode::Require).map_err(|error| named(error.into()))
    };
    let encryptions = Encryptions { clients: of(files.clients)?, nodes: of(files.nodes)? };
    actix_rt::spawn(renew(files, tls));
    Ok(Some(encryptions))
}

/// Reloads the files periodically and on SIGHUP.
async fn renew(files: TlsConfig, tls: Tls) {
    let Ok(mut hang_up) = signal(SignalKind::hangup()) else { return };
    let mut last_error = String::new();
    loop {
        tokio::select! {
            _ = hang_up.recv() => {}
            () = sleep(LOOK) => {}
        }
        let renewed =
            read(&files).and_then(|credentials| Ok(tls.replace_credentials(credentials)?));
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
