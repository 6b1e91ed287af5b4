//! Where an archive's files are: a directory, or a prefix in a bucket.

use std::{
    env, fmt,
    path::{self, Path, PathBuf},
    sync::{Arc, mpsc},
};

use quorate_persistence::{Disk, DiskError, disk::TEMP_PREFIX};
use serde::{Deserialize, Serialize};

use crate::{ArchiveError, Bucket, S3, credentials::Source};

const NO_CREDENTIALS: &str = "S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
    AWS_SHARED_CREDENTIALS_FILE, or AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN";

/// A store of whole files. Names have `/` between their parts. All calls block.
pub trait Place: Send + Sync {
    /// Writes a file durably. Readers see all of it or nothing.
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), ArchiveError>;

    /// Reads a file; `None` if it does not exist.
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, ArchiveError>;

    /// Lists the files and directories in `dir`, sorted. Their names lie above `after`, and below `before` if there is one.
    fn list(
        &self,
        dir: &str,
        after: &str,
        before: Option<&str>,
    ) -> Result<Vec<String>, ArchiveError>;

    /// Removes a file, if it exists.
    fn remove(&self, name: &str) -> Result<(), ArchiveError>;

    /// Whether requests mostly wait for a network, so that many should run at once.
    fn is_remote(&self) -> bool {
        false
    }
}

/// The address of a place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Location {
    /// A directory that all nodes have mounted at this path.
    Directory(PathBuf),
    /// A prefix in a bucket.
    S3(Bucket),
}

pub(crate) fn variable(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| env::var(name).ok().filter(|value| !value.is_empty()))
}

impl Location {
    /// Reads a place as people write it. What S3 needs and is not given comes from the usual `AWS_` variables.
    ///
    /// # Errors
    /// The place is invalid, or the credentials are lacking.
    pub fn of(
        place: &Path,
        endpoint: Option<String>,
        region: Option<String>,
    ) -> Result<Location, ArchiveError> {
        let text = place.to_string_lossy();
        let Some(rest) = text.strip_prefix("s3://") else {
            let is_like_url =
                text.contains("://") || text.split('/').next().is_some_and(|it| it.contains(':'));
            let whole = path::absolute(place).ok().filter(|_| !is_like_url);
            let invalid = ArchiveError::Location("a place is a directory, or s3://BUCKET/PREFIX");
            return Ok(Location::Directory(whole.ok_or(invalid)?.components().collect()));
        };
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let fixed = variable(&["AWS_ACCESS_KEY_ID"]).zip(variable(&["AWS_SECRET_ACCESS_KEY"]));
        let token = variable(&["AWS_SESSION_TOKEN"]).filter(|_| fixed.is_some());
        let renewed = || Source::of_environment("").map(|_| Default::default());
        let (key_id, secret) =
            fixed.or_else(renewed).ok_or(ArchiveError::Location(NO_CREDENTIALS))?;
        Ok(Location::S3(Bucket {
            name: name.into(),
            prefix: prefix.trim_matches('/').into(),
            endpoint: endpoint.or_else(|| variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"])),
            region: region
                .or_else(|| variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]))
                .unwrap_or("us-east-1".into()),
            key_id,
            secret,
            token,
        }))
    }

    /// Returns the place. It tries each request to S3 this often.
    ///
    /// # Errors
    /// The address is invalid.
    pub fn open(&self, disk: Arc<dyn Disk>, attempts: u32) -> Result<Arc<dyn Place>, ArchiveError> {
        Ok(match self {
            Location::Directory(root) if root.is_absolute() => Arc::new(Directory::new(disk, root)),
            Location::Directory(_) => {
                return Err(ArchiveError::Location("the path of a directory must be absolute"));
            }
            Location::S3(bucket) => Arc::new(S3::new(bucket, attempts)?),
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(root) => root.display().fmt(f),
            Location::S3(bucket) => bucket.fmt(f),
        }
    }
}

/// A place in a directory.
#[derive(Clone)]
pub struct Directory {
    disk: Arc<dyn Disk>,
    root: PathBuf,
}

impl Directory {
    /// The place in `root`, which need not exist yet.
    pub fn new(disk: Arc<dyn Disk>, root: &Path) -> Directory {
        Directory { disk, root: root.into() }
    }
}

fn if_present<T>(result: Result<T, DiskError>) -> Result<Option<T>, ArchiveError> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => Ok(Some(result?)),
    }
}

impl Place for Directory {
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), ArchiveError> {
        let path = self.root.join(name);
        let dir = path.parent().unwrap_or(&self.root);
        if !self.disk.exists(dir)? {
            self.disk.create_dir_all(dir)?;
        }
        let mut file = self.disk.create_temp(dir)?;
        file.write_at(0, bytes)?;
        file.sync_data()?;
        file.persist(&path)?;
        Ok(self.disk.sync_dir(dir)?)
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, ArchiveError> {
        if_present(self.disk.read(&self.root.join(name)))
    }

    fn list(
        &self,
        dir: &str,
        after: &str,
        before: Option<&str>,
    ) -> Result<Vec<String>, ArchiveError> {
        let mut names = if_present(self.disk.list(&self.root.join(dir)))?.unwrap_or_default();
        names.retain(|name| is_between(name, after, before) && !name.starts_with(TEMP_PREFIX));
        Ok(names)
    }

    fn remove(&self, name: &str) -> Result<(), ArchiveError> {
        if_present(self.disk.remove(&self.root.join(name))).map(drop)
    }
}

pub(crate) fn is_between(name: &str, after: &str, before: Option<&str>) -> bool {
    name > after && before.is_none_or(|before| name < before)
}

/// How many requests to a remote place run at once.
const AT_ONCE: usize = 16;

/// How many files wait for their consumer.
const AHEAD: usize = 4;

/// Maps `items` in their order, several at once if the place is remote. The work is done as the iterator advances.
pub(crate) fn in_order<'a, T: Sync, R: Send + 'a>(
    place: &dyn Place,
    items: &'a [T],
    work: impl Fn(&T) -> R + Send + Sync + 'a,
) -> impl Iterator<Item = R> + Send + 'a {
    items.chunks(if place.is_remote() { AT_ONCE } else { 1 }).flat_map(move |chunk| match chunk {
        [only] => vec![work(only)],
        several => std::thread::scope(|scope| {
            let threads = Vec::from_iter(several.iter().map(|item| scope.spawn(|| work(item))));
            let results = threads.into_iter().map(|thread| thread.join());
            results.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
        }),
    })
}

/// Hands `items` to `consume`, while another thread makes the next ones.
pub(crate) fn ahead<T: Send, R>(
    mut items: impl Iterator<Item = T> + Send,
    consume: impl FnOnce(mpsc::IntoIter<T>) -> R,
) -> R {
    std::thread::scope(|scope| {
        let (send, made) = mpsc::sync_channel(AHEAD);
        scope.spawn(move || items.try_for_each(|item| send.send(item).ok()));
        consume(made.into_iter())
    })
}
