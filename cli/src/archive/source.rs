//! Opens the archive that the command line names, and turns a moment of it into a backup.

use std::{
    env, fs,
    io::Write,
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::Args as ClapArgs;
use quorate_archive::{Archive, ArchiveError, Key, Location, Moment, Span, Timeline};
use quorate_kvserver::backup::{End, Heading};
use quorate_persistence::RealDisk;

use super::time::{self, Time};
use crate::{
    exit::{Failure, warn},
    progress::Progress,
};

/// How often a request to S3 is tried. The pauses add up to about ten seconds.
const ATTEMPTS: u32 = 9;
/// The logs of the groups of a sound store end within this time of each other.
const LAG_MS_MAX: u64 = 5000;
const KEY_VARIABLE: &str = "QUORATE_ENCRYPTION_KEY";

/// How to reach an archive.
#[derive(Debug, ClapArgs)]
#[command(
    next_help_heading = "Reaching an archive (S3 also needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY)"
)]
pub(crate) struct Access {
    /// The file with the key of an encrypted archive [env: QUORATE_ENCRYPTION_KEY]
    #[arg(long, value_name = "FILE")]
    encryption_key: Option<PathBuf>,
    /// The URL of the S3 service [env: AWS_ENDPOINT_URL] [default: Amazon's]
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// The region of the bucket [env: AWS_REGION] [default: us-east-1]
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
}

/// Which moment of an archive is meant.
#[derive(Debug, ClapArgs)]
#[command(next_help_heading = "Choosing a moment of an archive")]
pub(crate) struct When {
    /// The moment, in RFC 3339 or such as "10 minutes ago" [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    pub(crate) at: Option<Time>,
    /// The timeline, if several have the moment
    #[arg(long, value_name = "NAME")]
    pub(crate) timeline: Option<Timeline>,
    /// Take each group as far as it is archived, although the store may never have had that state
    #[arg(long, conflicts_with = "at")]
    pub(crate) salvage: bool,
}

/// Whether a path names a bucket, or a directory with an archive.
pub(crate) fn is_archive(place: &Path) -> bool {
    // An archive that has lost its marker still has its timelines.
    let is_part = |name: &str| name == "archive.json" || name.parse::<Timeline>().is_ok();
    let mut entries = fs::read_dir(place).into_iter().flatten().flatten();
    place.starts_with("s3://")
        || entries.any(|entry| entry.file_name().to_str().is_some_and(is_part))
}

impl Access {
    pub(crate) fn location(&self, place: &Path) -> Result<Location, Failure> {
        Location::of(place, self.endpoint.clone(), self.region.clone()).map_err(Failure::usage)
    }

    pub(crate) fn key(&self) -> Result<Option<Key>, Failure> {
        let named = env::var_os(KEY_VARIABLE).filter(|file| !file.is_empty()).map(PathBuf::from);
        self.encryption_key
            .clone()
            .or(named)
            .map(|file| Key::read(&file))
            .transpose()
            .map_err(Failure::usage)
    }

    pub(crate) fn open(&self, place: &Path) -> Result<Archive, Failure> {
        let (location, key) = (self.location(place)?, self.key()?);
        let opened =
            location.open(Arc::new(RealDisk), ATTEMPTS).and_then(|files| Archive::open(files, key));
        opened
            .map(|archive| archive.with_pager(quorate_node::scratch()))
            .map_err(|error| failure(place, error))
    }
}

/// Describes spans, such as `from A to B, and from C to D`.
pub(crate) fn from_to(spans: &[Span]) -> String {
    let one = |span: &Span| {
        format!("from {} to {}", time::show(span.oldest_ms), time::show(span.newest_ms))
    };
    Vec::from_iter(spans.iter().map(one)).join(", and ")
}

/// Explains an error of the archive in `place`.
pub(crate) fn failure(place: &Path, error: ArchiveError) -> Failure {
    let names = |names: Vec<String>| names.join(", ");
    let advice = match &error {
        ArchiveError::Location(_) => return Failure::usage(error),
        ArchiveError::NoMoment(spans) if spans.is_empty() => {
            ". It has none: its first copy is not complete, or `quorate verify` names what is missing".into()
        }
        ArchiveError::NoMoment(spans) => format!(". It has the moments {}", from_to(spans)),
        ArchiveError::Unfinished(spans) => format!(". Choose with --at among the moments {}", from_to(spans)),
        ArchiveError::Ambiguous(all) => {
            format!(": choose one of {} with --timeline", names(all.iter().map(ToString::to_string).collect()))
        }
        ArchiveError::Incomplete(groups) if groups.is_empty() => ": try an earlier moment, and see `quorate verify`".into(),
        ArchiveError::Incomplete(groups) => format!(
            " ({}): try an earlier moment, and see `quorate verify`",
            names(groups.iter().map(ToString::to_string).collect())
        ),
        ArchiveError::File(..) => "; `quorate verify` lists all damage, and other moments may not need this file".into(),
        _ => String::new(),
    };
    Failure::of_file(place, format!("{error}{advice}"))
}

/// Returns a callback that shows how much was replayed.
pub(crate) fn replay_progress(json: bool) -> impl FnMut(u64) {
    let (mut progress, mut bytes) = (Progress::new("replayed", 0, json).counting("MB"), 0);
    move |more| {
        if (bytes + more) / 1_000_000 > bytes / 1_000_000 {
            progress.at((bytes + more) / 1_000_000);
        }
        bytes += more;
    }
}

/// Replays the archive in `place` up to a moment.
pub(crate) fn replay(
    (place, access, when): (&Path, &Access, &When),
    json: bool,
) -> Result<Moment, Failure> {
    let (archive, mut progress) = (access.open(place)?, replay_progress(json));
    let moment = match when.salvage {
        true => archive.salvage(when.timeline, &mut progress),
        false => archive.restore(when.at.map(|at| at.ms), when.timeline, &mut progress),
    };
    drop(progress);
    let moment = moment.map_err(|error| failure(place, error))?;
    if when.at.is_none() && moment.end_ms() > moment.at_ms() + LAG_MS_MAX {
        let end = time::show(moment.end_ms());
        warn(&format!(
            "some groups have writes up to {end}, after the newest moment of all; --salvage takes them too"
        ));
    }
    Ok(moment)
}

/// Writes a backup of a moment of an archive.
pub(crate) fn extract(
    moment: (&Path, &Access, &When),
    out: &mut impl Write,
    json: bool,
) -> Result<(Heading, End), Failure> {
    let backup = replay(moment, json)?.backup().map_err(Failure::refused)?;
    let (heading, mut progress) = (backup.heading.clone(), Progress::new("saved", 0, json));
    let end = backup.write(out, |keys| progress.at(keys)).and_then(|end| out.flush().map(|()| end));
    Ok((
        heading,
        end.map_err(|error| Failure::refused(format!("the backup cannot be written: {error}")))?,
    ))
}
