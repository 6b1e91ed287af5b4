//! The table `[archive]` of `node.toml`.

use std::path::PathBuf;

use quorate_archive::{ArchiveError, KEEP_MS_MIN, Key, Location, Setting};
use serde::{Deserialize, Serialize};

const DAY_MS: u64 = 86_400_000;
/// For how long a new archive keeps its moments.
const KEEP_MS: u64 = 7 * DAY_MS;

/// The store's archive. The credentials for S3 come from the node's environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArchiveConfig {
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub place: PathBuf,
    /// For how long moments are kept. Without it, a new archive keeps 7 days, and a running one keeps its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_days: Option<Days>,
    /// The URL of the S3 service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The region of the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The file with the key that encrypts the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption_key: Option<PathBuf>,
    /// Whether an archive may begin in a bucket without a key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_encryption: bool,
}

/// A time that is written as a number of days.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "f64", into = "f64")]
pub struct Days {
    ms: u64,
}

impl TryFrom<f64> for Days {
    type Error = &'static str;

    fn try_from(days: f64) -> Result<Days, Self::Error> {
        let ms = (days * DAY_MS as f64) as u64;
        match (KEEP_MS_MIN..=u64::from(u16::MAX) * DAY_MS).contains(&ms) {
            true => Ok(Days { ms }),
            false => Err("keep_days must be a number of days up to 65535, such as 30 or 0.5"),
        }
    }
}

impl From<Days> for f64 {
    fn from(days: Days) -> f64 {
        days.ms as f64 / DAY_MS as f64
    }
}

impl ArchiveConfig {
    /// The time to keep, if it is configured.
    pub(crate) fn keep_ms(&self) -> Option<u64> {
        self.keep_days.map(|days| days.ms)
    }

    /// Reads the key and the credentials. `running_ms` is what the store's archive keeps, if it has one.
    pub(crate) fn setting(&self, running_ms: Option<u64>) -> Result<Setting, ArchiveError> {
        let location = Location::of(&self.place, self.endpoint.clone(), self.region.clone())?;
        let key = self.encryption_key.as_deref().map(Key::read).transpose()?;
        Ok(Setting::new(location, key, self.keep_ms().or(running_ms).unwrap_or(KEEP_MS)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_may_be_whole_fractional_or_absent() {
        let read = |days: &str| toml::from_str::<ArchiveConfig>(&format!("place = \"/a\"\n{days}"));
        for (days, hours) in [("", 1), ("keep_days = 7\n", 168), ("keep_days = 7.5\n", 180)] {
            let config = read(days).unwrap();
            assert_eq!(config.setting(Some(3_600_000)).unwrap().keep_ms, hours * 3_600_000);
            assert_eq!(toml::from_str(&toml::to_string(&config).unwrap()), Ok(config));
        }
        for days in ["0", "-1", "nan", "1e9", "\"7\""] {
            assert!(read(&format!("keep_days = {days}")).is_err(), "{days}");
        }
    }
}
