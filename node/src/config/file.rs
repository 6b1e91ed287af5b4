//! A whole `node.toml`. Programs build a [`NodeConfig`] field by field, so newer keys stand beside it.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use toml::de::{DeTable, Deserializer};

pub use super::archive::ArchiveConfig;
use super::{ConfigError, NodeConfig, TlsConfig, is_unset};

/// The maximum length of a zone's name, as for a label of Kubernetes.
const ZONE_BYTES_MAX: usize = 63;
const DAY_S: u64 = 24 * 60 * 60;
/// The range of `lifetime_s`.
const LIFETIMES_S: std::ops::RangeInclusive<u64> = 10..=3650 * DAY_S;

/// All that a `node.toml` holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NodeFile {
    /// The keys that every release knows.
    #[serde(flatten)]
    pub config: NodeConfig,
    /// The others.
    #[serde(flatten)]
    pub extras: Extras,
}

/// The keys of a `node.toml` that [`NodeConfig`] lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Extras {
    /// The node's zone. The store keeps a group's replicas in different zones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The memory by which the node gets its share of the data. Defaults to that of its machine or control group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// Whether the node drops values from memory once its snapshot files have them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub values_on_disk: bool,
    /// Lets the node issue and renew its own certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<AuthorityConfig>,
    /// Makes the node start the store's archive, as `quorate archive start` does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveConfig>,
}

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

/// Expands a leading `~/` as a shell does, unless an older version has created the literal path.
fn in_home(path: PathBuf, home: Option<PathBuf>) -> PathBuf {
    match (path.strip_prefix("~"), home) {
        (Ok(rest), Some(home)) if !path.exists() => home.join(rest),
        _ => path,
    }
}

impl From<NodeConfig> for NodeFile {
    fn from(config: NodeConfig) -> NodeFile {
        NodeFile { config, extras: Extras::default() }
    }
}

impl NodeFile {
    /// Reads and validates a file.
    ///
    /// # Errors
    /// The file is unreadable, malformed or invalid.
    pub fn read(path: &Path) -> Result<NodeFile, ConfigError> {
        let unreadable = |error| ConfigError::Unreadable(path.into(), error);
        // UTF-16 without a byte order mark is valid UTF-8, with a zero beside each letter.
        let text = String::from_utf8(fs::read(path).map_err(unreadable)?)
            .ok()
            .filter(|text| !text.contains('\0'));
        let other_encoding = "it is in UTF-16 or another encoding; save it as UTF-8";
        let text = text.ok_or_else(|| {
            unreadable(io::Error::new(io::ErrorKind::InvalidData, other_encoding))
        })?;
        let mut file =
            parse(&text).map_err(|error| ConfigError::Malformed(path.into(), Box::new(error)))?;
        let NodeConfig { dir, log_file, tls, .. } = &mut file.config;
        let tls = tls
            .iter_mut()
            .flat_map(|TlsConfig { ca, certificate, key, .. }| [ca, certificate, key]);
        let authority = file.extras.authority.iter_mut().map(|authority| &mut authority.key);
        for path in [dir].into_iter().chain(log_file).chain(tls).chain(authority) {
            *path = in_home(std::mem::take(path), std::env::var_os("HOME").map(PathBuf::from));
        }
        file.check()?;
        Ok(file)
    }

    /// Parses a file's text without validating it.
    ///
    /// # Errors
    /// The text is malformed.
    pub fn of_toml(text: &str) -> Result<NodeFile, ConfigError> {
        parse(text).map_err(invalid)
    }

    /// Returns the text that [`NodeFile::read`] understands.
    ///
    /// # Errors
    /// Never for a file that passes [`NodeFile::check`] and whose paths are UTF-8.
    pub fn to_toml(&self) -> Result<String, ConfigError> {
        toml::to_string(self).map_err(invalid)
    }

    /// Returns the file with the keys that the TOML of `changes` sets. Tables are merged.
    ///
    /// # Errors
    /// The changes are malformed, or the result is invalid.
    pub fn with(&self, changes: &str) -> Result<NodeFile, ConfigError> {
        let mut table: toml::Table = self.to_toml()?.parse().map_err(invalid)?;
        for (key, value) in changes.parse::<toml::Table>().map_err(invalid)? {
            match (table.get_mut(&key), value) {
                (Some(toml::Value::Table(known)), toml::Value::Table(more)) => known.extend(more),
                (_, value) => _ = table.insert(key, value),
            }
        }
        let file = NodeFile::of_toml(&table.to_string())?;
        file.check().map(|()| file)
    }

    /// Validates the file.
    ///
    /// # Errors
    /// Returns the first invalid value and how to fix it.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.config.check()?;
        let Extras { zone, memory_bytes, authority, archive: _, values_on_disk: _ } = &self.extras;
        zone.as_deref().map_or(Ok(()), Extras::check_zone)?;
        if *memory_bytes == Some(0) {
            return Err(invalid("`memory_bytes` = 0; remove it, or write the node's memory"));
        }
        let files = self
            .config
            .tls
            .as_ref()
            .map(|tls| [&tls.certificate, &tls.key].map(|it| !is_unset(it)));
        match (files, authority) {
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
}

impl Extras {
    /// The keys at the top of the file.
    pub const KEYS: &[&str] = &["zone", "memory_bytes", "values_on_disk", "authority", "archive"];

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

fn parse(text: &str) -> Result<NodeFile, toml::de::Error> {
    let (extras, mut table) = (toml::from_str(text)?, DeTable::parse(text)?);
    for key in Extras::KEYS {
        table.get_mut().remove(*key);
    }
    let config = NodeConfig::deserialize(Deserializer::from(table)).map_err(|mut error| {
        error.set_input(Some(text));
        error
    })?;
    Ok(NodeFile { config, extras })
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
    fn newer_keys_are_written_only_if_they_are_set() {
        let plain = NodeFile::of_toml(PLAIN).unwrap();
        assert_eq!(plain.to_toml().unwrap(), plain.config.to_toml().unwrap());
        let full =
            plain.with("zone = 'a'\nmemory_bytes = 7\ntls.ca = 'ca'\nauthority.key = 'k'").unwrap();
        let full = full.with("tls.nodes = 'require'").unwrap();
        assert_eq!(NodeFile::of_toml(&full.to_toml().unwrap()).unwrap(), full);
        assert_eq!(full.extras.zone.as_deref(), Some("a"));
    }

    #[test]
    fn wrong_keys_are_named() {
        let plain = NodeFile::of_toml(PLAIN).unwrap();
        for (changes, part) in [
            ("zone = 'a b'", "one word"),
            ("zone = 1", "zone = 1"),
            ("zones = 'a'", "zones = "),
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
