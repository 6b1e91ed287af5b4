//! Reads and writes a `node.toml`, and checks its keys about certificates.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::{ConfigError, NodeConfig, TlsConfig, is_unset};

/// The maximum length of a zone's name, as for a label of Kubernetes.
const ZONE_BYTES_MAX: usize = 63;
const DAY_S: u64 = 24 * 60 * 60;
/// The range of `lifetime_s`.
const LIFETIMES_S: std::ops::RangeInclusive<u64> = 10..=3650 * DAY_S;

/// How a node issues its certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AuthorityConfig {
    /// The private key of a CA in [`TlsConfig::ca`] (PEM).
    pub key: PathBuf,
    /// The seconds for which a certificate is valid. The node renews it after a third of them.
    #[serde(default = "lifetime_s")]
    pub lifetime_s: u64,
    /// Further names for the certificate, such as that of a load balancer.
    #[serde(default)]
    pub hosts: Vec<String>,
}

fn lifetime_s() -> u64 {
    90 * DAY_S
}

impl AuthorityConfig {
    /// The default settings, with the key in this file.
    pub fn new(key: PathBuf) -> AuthorityConfig {
        AuthorityConfig { key, lifetime_s: lifetime_s(), hosts: vec![] }
    }
}

/// What a cluster sends a node that joins it with `MEMBERS ENROLL`, as JSON.
#[derive(Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Enrollment {
    /// The node's `node.toml`, still with the paths and listen addresses of the node that answers.
    pub settings: String,
    /// The certificates of the CAs, if the cluster has TLS (PEM).
    pub ca: Option<String>,
    /// The key of the first CA, if nodes issue their own certificates (PEM).
    pub ca_key: Option<String>,
}

/// Expands a leading `~/` as a shell does, unless the literal path exists.
fn in_home(path: PathBuf, home: Option<PathBuf>) -> PathBuf {
    match (path.strip_prefix("~"), home) {
        (Ok(rest), Some(home)) if !path.exists() => home.join(rest),
        _ => path,
    }
}

/// If the file at `path` was copied or moved with the directory that `init` or `join` made: its former place, and its present one.
fn former_place(file: &NodeConfig, path: &Path) -> Option<(PathBuf, PathBuf)> {
    let former =
        file.dir.parent().filter(|_| file.dir.is_absolute() && file.dir.ends_with("data"))?;
    let here = fs::canonicalize(path).ok()?.parent()?.to_path_buf();
    // Otherwise an operator has put only the data elsewhere.
    let was_whole = former.join("node.toml").exists()
        || file.tls.as_ref().is_some_and(|tls| tls.ca.starts_with(former.join("certs")));
    (was_whole && here.join("data").is_dir()).then(|| (former.into(), here))
}

impl NodeConfig {
    /// Reads and validates a file.
    ///
    /// # Errors
    /// The file is unreadable, malformed or invalid.
    pub fn read(path: &Path) -> Result<NodeConfig, ConfigError> {
        let unreadable = |error| ConfigError::Unreadable(path.into(), error);
        // UTF-16 without a byte order mark is valid UTF-8, with a zero beside each letter.
        let text = String::from_utf8(fs::read(path).map_err(unreadable)?)
            .ok()
            .filter(|text| !text.contains('\0'));
        let other_encoding = "it is in UTF-16 or another encoding; save it as UTF-8";
        let text = text.ok_or_else(|| {
            unreadable(io::Error::new(io::ErrorKind::InvalidData, other_encoding))
        })?;
        let mut file: NodeConfig = toml::from_str(&text)
            .map_err(|error| ConfigError::Malformed(path.into(), Box::new(error)))?;
        let moved = former_place(&file, path);
        let NodeConfig { dir, log_file, tls, authority, .. } = &mut file;
        let tls = tls
            .iter_mut()
            .flat_map(|TlsConfig { ca, certificate, key, .. }| [ca, certificate, key]);
        let authority = authority.iter_mut().map(|authority| &mut authority.key);
        for path in [dir].into_iter().chain(log_file).chain(tls).chain(authority) {
            *path = in_home(std::mem::take(path), std::env::var_os("HOME").map(PathBuf::from));
            if let Some((former, here)) = &moved
                && let Ok(rest) = path.strip_prefix(former)
            {
                *path = here.join(rest);
            }
        }
        file.check()?;
        Ok(file)
    }

    /// Parses a file's text without validating it.
    ///
    /// # Errors
    /// The text is malformed.
    pub fn of_toml(text: &str) -> Result<NodeConfig, ConfigError> {
        toml::from_str(text).map_err(invalid)
    }

    /// Returns the text that [`NodeConfig::read`] understands.
    ///
    /// # Errors
    /// Never for a file that passes [`NodeConfig::check`] and whose paths are UTF-8.
    pub fn to_toml(&self) -> Result<String, ConfigError> {
        toml::to_string(self).map_err(invalid)
    }

    /// Returns the file with the keys that the TOML of `changes` sets. Tables are merged.
    ///
    /// # Errors
    /// The changes are malformed, or the result is invalid.
    pub fn with(&self, changes: &str) -> Result<NodeConfig, ConfigError> {
        let mut table: toml::Table = self.to_toml()?.parse().map_err(invalid)?;
        for (key, value) in changes.parse::<toml::Table>().map_err(invalid)? {
            match (table.get_mut(&key), value) {
                (Some(toml::Value::Table(known)), toml::Value::Table(more)) => known.extend(more),
                (_, value) => _ = table.insert(key, value),
            }
        }
        let file = NodeConfig::of_toml(&table.to_string())?;
        file.check().map(|()| file)
    }

    pub(super) fn check_certificate(&self) -> Result<(), ConfigError> {
        let files =
            self.tls.as_ref().map(|tls| [&tls.certificate, &tls.key].map(|it| !is_unset(it)));
        match (files, &self.authority) {
            (Some([true, true]) | None, None) => Ok(()),
            (Some(_), None) => {
                Err(invalid("[tls] needs `certificate` and `key`, or an [authority]"))
            }
            (Some([false, false]), Some(AuthorityConfig { lifetime_s, .. })) => {
                let (least, most) = LIFETIMES_S.into_inner();
                let text = format!("`lifetime_s` = {lifetime_s}; expected {least} to {most}");
                LIFETIMES_S.contains(lifetime_s).then_some(()).ok_or(invalid(text))
            }
            (_, Some(_)) => Err(invalid(
                "[authority] needs [tls] with `ca`, and without `certificate` and `key`",
            )),
        }
    }

    /// Validates the name of a zone.
    ///
    /// # Errors
    /// It is empty, too long, or not one word.
    pub fn check_zone(zone: &str) -> Result<(), ConfigError> {
        let is_word = !zone.contains(|letter: char| letter.is_whitespace() || letter.is_control());
        let text = format!("the zone {zone:?} must be one word of 1 to {ZONE_BYTES_MAX} bytes");
        (is_word && (1..=ZONE_BYTES_MAX).contains(&zone.len())).then_some(()).ok_or(invalid(text))
    }
}

fn invalid(why: impl ToString) -> ConfigError {
    ConfigError::Invalid(why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "cluster_id = 'c'\nnode = 1\ndir = 'd'\nlisten_peer = '10.0.0.1:1'\n\
        listen_resp = '10.0.0.1:2'\nlisten_debug = '127.0.0.1:3'\nnodes = [{ node = 1, peer = 'h:1', resp = 'h:2' }]\n";

    #[test]
    fn leading_tilde_in_a_configured_path_expands_to_the_home_directory() {
        let home = || Some(PathBuf::from("/me"));
        assert_eq!(in_home("~/data".into(), home()), PathBuf::from("/me/data"));
        assert_eq!(in_home("~data".into(), home()), PathBuf::from("~data"));
        assert_eq!(in_home("~/data".into(), None), PathBuf::from("~/data"));
        assert_eq!(in_home("/data/~".into(), home()), PathBuf::from("/data/~"));
    }

    #[test]
    fn optional_keys_are_written_only_if_they_are_set() {
        let plain = NodeConfig::of_toml(PLAIN).unwrap();
        assert!(!plain.to_toml().unwrap().contains("zone"));
        let full =
            plain.with("zone = 'a'\nmemory_bytes = 7\ntls.ca = 'ca'\nauthority.key = 'k'").unwrap();
        let full = full.with("tls.nodes = 'require'").unwrap();
        assert_eq!(NodeConfig::of_toml(&full.to_toml().unwrap()).unwrap(), full);
        assert_eq!(full.zone.as_deref(), Some("a"));
    }

    #[test]
    fn wrong_keys_are_named() {
        let plain = NodeConfig::of_toml(PLAIN).unwrap();
        for (changes, part) in [
            ("zone = 'a b'", "one word"),
            ("zone = 1", "zone = 1"),
            ("zones = 'a'", "zones = "),
            ("feature_level_max = 12", "Set it to 13"),
            ("memory_bytes = 0", "memory_bytes"),
            ("tls.ca = 'ca'", "`certificate`"),
            ("authority.key = 'k'", "needs [tls]"),
            ("tls.ca = 'ca'\nauthority = { key = 'k', lifetime_s = 1 }", "lifetime_s"),
        ] {
            let error = plain.with(changes).unwrap_err().to_string();
            assert!(error.contains(part), "{changes}: {error}");
        }
    }
}
