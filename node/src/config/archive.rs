//! The table `[archive]` of `node.toml`.

use std::{num::NonZeroU16, path::PathBuf};

use quorate_archive::{ArchiveError, KEEP_MS_MIN, Key, Location, Setting};
use serde::{Deserialize, Serialize};

const DAY_MS: u64 = 86_400_000;
/// For how long a new archive keeps its moments.
const KEEP_MS: u64 = 7 * DAY_MS;

/// The store's archive. The credentials for S3 come from the node's environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Written", into = "Written")]
#[non_exhaustive]
pub struct ArchiveConfig {
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub place: PathBuf,
    /// For how many days moments are kept, rounded up. It is 7 if the file does not say, but a running archive then keeps its days.
    pub keep_days: NonZeroU16,
    /// The URL of the S3 service.
    pub endpoint: Option<String>,
    /// The region of the bucket.
    pub region: Option<String>,
    /// The file with the key that encrypts the archive.
    pub encryption_key: Option<PathBuf>,
    /// What the file says.
    written_ms: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    place: PathBuf,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    keep_days: Option<Days>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    endpoint: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    region: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    encryption_key: Option<PathBuf>,
}

/// Older versions read only whole days.
#[derive(Serialize, Deserialize)]
#[serde(untagged, expecting = "a number of days, such as 30 or 0.5")]
enum Days {
    Whole(u16),
    Any(f64),
}

fn whole_days(ms: Option<u64>) -> NonZeroU16 {
    NonZeroU16::new(ms.unwrap_or(KEEP_MS).div_ceil(DAY_MS) as u16).unwrap_or(NonZeroU16::MIN)
}

impl TryFrom<Written> for ArchiveConfig {
    type Error = &'static str;

    fn try_from(written: Written) -> Result<Self, Self::Error> {
        let Written { place, keep_days, endpoint, region, encryption_key } = written;
        let written_ms = keep_days.map(|days| match days {
            Days::Whole(days) => u64::from(days) * DAY_MS,
            Days::Any(days) => (days * DAY_MS as f64) as u64,
        });
        if written_ms.is_some_and(|ms| !(KEEP_MS_MIN..=u64::from(u16::MAX) * DAY_MS).contains(&ms))
        {
            return Err("keep_days must be a number of days up to 65535, such as 30 or 0.5");
        }
        let keep_days = whole_days(written_ms);
        Ok(ArchiveConfig { place, keep_days, endpoint, region, encryption_key, written_ms })
    }
}

impl From<ArchiveConfig> for Written {
    fn from(config: ArchiveConfig) -> Written {
        let keep_days = config.keep_ms().map(|ms| match ms % DAY_MS {
            0 => Days::Whole((ms / DAY_MS) as u16),
            _ => Days::Any(ms as f64 / DAY_MS as f64),
        });
        let ArchiveConfig { place, endpoint, region, encryption_key, .. } = config;
        Written { place, keep_days, endpoint, region, encryption_key }
    }
}

impl ArchiveConfig {
    /// The time to keep, if it is configured.
    pub(crate) fn keep_ms(&self) -> Option<u64> {
        match self.keep_days == whole_days(self.written_ms) {
            true => self.written_ms,
            false => Some(u64::from(self.keep_days.get()) * DAY_MS),
        }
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
    fn days_are_kept_as_they_are_written() {
        let read = |days: &str| toml::from_str::<ArchiveConfig>(&format!("place = \"/a\"\n{days}"));
        for (days, hours) in [("", 1), ("keep_days = 7\n", 168), ("keep_days = 7.5\n", 180)] {
            let config = read(days).unwrap();
            assert_eq!(config.setting(Some(3_600_000)).unwrap().keep_ms, hours * 3_600_000);
            assert_eq!(toml::to_string(&config).unwrap(), format!("place = \"/a\"\n{days}"));
        }
        for days in ["0", "-1", "nan", "1e9", "\"7\""] {
            assert!(read(&format!("keep_days = {days}")).is_err(), "{days}");
        }
    }
}
