//! Changes the files of the CA with which the node issues its certificate: for a rotation, and after the node's removal.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use quorate_dashboard::{AuthorityChange, AuthorityFiles, ChangeAuthority};
use quorate_persistence::layout::ARCHIVE_FILE;
use quorate_protocol::NodeId;
use quorate_tls::{Authority, Credentials, Tls, TlsError};

use super::encryption::{credentials, read};
use crate::{config::NodeConfig, error::NodeError};

/// What a removed node leaves in the place of the CA's key.
const DELETED: &str =
    "This node is no longer a member, so it has deleted the key of its cluster's CA.\n";
/// Where the package's service has the key.
const PACKAGED_KEY: &str = "/etc/quorate/certs/ca.key";
/// The file beside the data directory in which the first node has the URL with the password.
const URL_FILE: &str = "url";
/// The file beside that one, with the first token.
const TOKEN_FILE: &str = "token";

#[derive(Debug, thiserror::Error)]
enum ChangeError {
    #[error("this node does not issue its certificate: see docs/operate/encryption.md")]
    NoAuthority,
    #[error("its CA has just changed: another rotation may be under way")]
    Changed,
    #[error(
        "{0} cannot be replaced: {1}. Let the node's user write that directory, or see docs/operate/encryption.md"
    )]
    Unwritable(PathBuf, io::Error),
    #[error(transparent)]
    Invalid(#[from] TlsError),
    #[error(transparent)]
    Unreadable(#[from] NodeError),
}

/// Replaces a file atomically and durably.
fn replace(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    quorate_persistence::write_file(path, text.as_bytes(), mode, None)
}

/// Returns what the debug endpoints call in order to read or replace the files.
pub(crate) fn changer(file: NodeConfig, tls: Tls) -> ChangeAuthority {
    let file = Mutex::new(file);
    Arc::new(move |wanted| {
        let file = file.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        change(&file, &tls, wanted).map_err(Into::into)
    })
}

fn change(
    file: &NodeConfig,
    tls: &Tls,
    wanted: Option<AuthorityChange>,
) -> Result<AuthorityFiles, ChangeError> {
    let (paths, own) =
        file.tls.as_ref().zip(file.authority.as_ref()).ok_or(ChangeError::NoAuthority)?;
    let text = |path| read(path).map(|pem| String::from_utf8_lossy(&pem).into_owned());
    let now = AuthorityFiles { ca: text(&paths.ca)?, key: text(&own.key)? };
    let Some(AuthorityChange { former_key, next }) = wanted else { return Ok(now) };
    if now.key != former_key && now.key != next.key {
        return Err(ChangeError::Changed);
    }
    // The certificates are written first, so the node must be able to start with either key.
    for key in [&now.key, &next.key] {
        let node = NodeId(file.node);
        let pair = Authority::from_pem(next.ca.as_bytes(), key.as_bytes())?.issue(node, &[], 1)?;
        let (certificate, key) = (pair.certificate.into(), pair.key.into());
        Tls::from_credentials(
            node,
            Credentials { authorities: next.ca.clone().into(), certificate, key },
        )?;
    }
    for (path, text, mode) in [(&paths.ca, &next.ca, 0o644), (&own.key, &next.key, 0o600)] {
        replace(path, text, mode).map_err(|error| ChangeError::Unwritable(path.clone(), error))?;
    }
    let former = tls.authority();
    tls.replace_credentials(credentials(file, paths)?)?;
    if let (Some((path, url)), Some(former), Some(own)) = (saved_url(file), former, tls.authority())
        && let Err(error) =
            replace(&path, &url.replace(&former.to_string(), &own.to_string()), 0o600)
    {
        tracing::warn!("{} still names the former CA: {error}", path.display());
    }
    tracing::info!("the files of the CA have changed");
    Ok(next)
}

/// The file that `quorate init` has written, and its text.
fn saved_url(file: &NodeConfig) -> Option<(PathBuf, String)> {
    let path = file.dir.with_file_name(URL_FILE);
    let url = fs::read_to_string(&path).ok()?;
    (url.starts_with("quorate://") && path.with_file_name("node.toml").exists())
        .then_some((path, url))
}

/// Whether the CA's key is where `quorate join` puts it. A key elsewhere may serve others too.
pub(crate) fn has_key_on_its_disk(config: &NodeConfig) -> bool {
    let own = [config.dir.with_file_name("certs").join("ca.key"), PACKAGED_KEY.into()];
    config.authority.as_ref().is_some_and(|authority| own.contains(&authority.key))
}

/// Deletes the secrets that the store has given a node.
pub(crate) fn delete_secrets(config: &NodeConfig) {
    let archive = config.dir.join(ARCHIVE_FILE);
    let mut results = vec![(&archive, fs::remove_file(&archive))];
    let url = saved_url(config);
    let files = Vec::from_iter(
        url.iter().flat_map(|(path, _)| [path.clone(), path.with_file_name(TOKEN_FILE)]),
    );
    results.extend(files.iter().map(|path| (path, fs::remove_file(path))));
    if let Some(key) = config.authority.as_ref().map(|authority| &authority.key) {
        let other = || Err(io::Error::other("it is not in the node's own directory"));
        results.push((
            key,
            if has_key_on_its_disk(config) { replace(key, DELETED, 0o600) } else { other() },
        ));
    }
    for (path, error) in
        results.into_iter().filter_map(|(path, result)| Some((path, result.err()?)))
    {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!("{} has a secret of the cluster, and stays: {error}", path.display());
        }
    }
}

/// Says why the node cannot start, if it has deleted its secrets.
pub(crate) fn removal(file: &NodeConfig) -> Option<String> {
    let key = fs::read(&file.authority.as_ref()?.key).ok()?;
    (key == DELETED.as_bytes()).then(|| {
        format!(
            "n{} is no longer a member of its cluster, and its directory is obsolete",
            file.node
        )
    })
}
