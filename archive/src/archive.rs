//! Opens an archive, and writes and reads its single files.

use std::sync::Arc;

use quorate_persistence::Writer;
use quorate_protocol::{
    GroupId,
    cold::Pager,
    decode, encode,
    log::{Chosen, Index, Proposal},
};
use quorate_rsm::core::Batch;
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};

use crate::{
    ARCHIVE_FORMAT, ArchiveError, BaseName, Damage, Key, Place, Sealer, SegmentName, Timeline,
    error::is_done,
    names::{BASES, LOG, PARTS},
    recent::Recent,
};

const MARKER: &str = "archive.json";

/// The content of [`MARKER`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Marker {
    format: u32,
    /// A random name of this archive.
    id: String,
    /// A random name of the store that writes it.
    owner: String,
    /// The store's cluster id, for people.
    cluster: String,
    engine: String,
    /// See [`Key::check`].
    key_check: Option<String>,
}

/// A log entry with its stamp.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entry {
    /// 0 if it has none. It then belongs to the moments of the entry before it.
    pub stamp_ms: u64,
    /// `None` for an entry of the engine.
    pub proposal: Option<Proposal>,
}

impl Entry {
    /// Reads the stamp of a chosen entry.
    pub fn of(proposal: Option<Proposal>) -> Entry {
        let batch = proposal.as_ref().and_then(|it| decode::<Batch<IgnoredAny>>(&it.command).ok());
        Entry { stamp_ms: batch.map_or(0, |batch| batch.stamp_ms()), proposal }
    }

    /// The size of its command.
    pub fn bytes(&self) -> u64 {
        self.proposal.as_ref().map_or(0, |it| it.command.len() as u64)
    }
}

/// Consecutive entries of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Segment {
    /// The index of the first entry.
    pub first: Index,
    /// The entries, at least one.
    pub entries: Vec<Entry>,
    /// The group's newest base that the writer knew to be complete.
    pub base: Option<BaseName>,
    /// The groups of the store when the segment was written.
    pub groups: Vec<Mention>,
}

/// What the writer of a segment knew of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Mention {
    /// The group.
    pub group: GroupId,
    /// It had no keys in this timeline before this moment.
    pub since_ms: u64,
    /// Its last archived entry.
    pub archived: Option<Index>,
}

impl Mention {
    /// Creates a mention from its fields.
    pub fn new(group: GroupId, since_ms: u64, archived: Option<Index>) -> Mention {
        Mention { group, since_ms, archived }
    }
}

impl Segment {
    /// Makes a segment of consecutive entries.
    pub fn of(entries: Vec<Chosen>) -> Segment {
        let first = entries.first().map_or(Index(0), |entry| entry.index);
        let entries = entries.into_iter().map(|entry| Entry::of(entry.proposal)).collect();
        Segment { first, entries, ..Segment::default() }
    }

    pub(crate) fn numbered(&self) -> impl Iterator<Item = (Index, &Entry)> {
        (self.first.0..).map(Index).zip(&self.entries)
    }

    /// Returns its name.
    pub fn name(&self) -> SegmentName {
        let last = Index((self.first.0 + self.entries.len() as u64).saturating_sub(1));
        let stamp_ms = self.entries.iter().map(|entry| entry.stamp_ms).max().unwrap_or(0);
        SegmentName { first: self.first, last, stamp_ms }
    }
}

/// The content of a base's own file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BaseHeading {
    pub(crate) parts: u64,
    /// The earlier timeline, if the base is a bridge.
    #[serde(default)]
    pub(crate) continues: Option<Timeline>,
}

impl BaseHeading {
    /// Returns the names of the base's parts.
    pub(crate) fn parts(
        &self,
        (timeline, group): (Timeline, GroupId),
        base: BaseName,
    ) -> Vec<String> {
        let dir = timeline.dir(group, PARTS);
        (0..self.parts.min(1 << 24)).map(|number| format!("{dir}/{}", base.part(number))).collect()
    }
}

/// An archive whose key is known.
#[derive(Clone)]
pub struct Archive {
    pub(crate) place: Arc<dyn Place>,
    marker: Marker,
    sealer: Sealer,
    pub(crate) pager: Option<Arc<dyn Pager>>,
    recent: Arc<Recent>,
}

fn read_marker(place: &dyn Place) -> Result<Marker, ArchiveError> {
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let text = place.get(MARKER)?.ok_or(ArchiveError::Absent)?;
    let damaged = |_| ArchiveError::File(MARKER.into(), Damage::Changed);
    match serde_json::from_slice::<Format>(&text).map_err(damaged)?.format {
        newer if newer > ARCHIVE_FORMAT => Err(ArchiveError::Newer(newer)),
        _ => serde_json::from_slice(&text).map_err(damaged),
    }
}

impl Archive {
    /// Lets replays keep their values with a pager, so that they need not fit in memory.
    #[must_use]
    pub fn with_pager(self, pager: Arc<dyn Pager>) -> Archive {
        Archive { pager: Some(pager), ..self }
    }

    /// Opens the archive in a place.
    ///
    /// # Errors
    /// There is none, or the key does not fit.
    pub fn open(place: Arc<dyn Place>, key: Option<Key>) -> Result<Archive, ArchiveError> {
        let marker = read_marker(place.as_ref())?;
        match (&marker.key_check, key.as_ref().map(|key| key.check(&marker.id))) {
            (Some(_), None) => Err(ArchiveError::NoKey),
            (None, Some(_)) => Err(ArchiveError::NotEncrypted),
            (Some(wanted), Some(given)) if *wanted != given => Err(ArchiveError::WrongKey),
            _ => {
                // Every file is bound to all of the marker, so a change to it cannot go unnoticed.
                let Marker { format, id, owner, cluster, engine, .. } = &marker;
                let sealer = Sealer::new(&format!("{format} {id} {owner} {cluster} {engine}"), key);
                Ok(Archive { place, marker, sealer, pager: None, recent: Arc::default() })
            }
        }
    }

    /// Opens the archive of the store `owner`, or begins one in an empty place. `id` is a random name for a new one.
    ///
    /// # Errors
    /// The place has other files or cannot be written, or the key does not fit.
    pub fn claim(
        place: Arc<dyn Place>,
        key: Option<Key>,
        (owner, id): (&str, &str),
        (cluster, engine): (&str, &str),
    ) -> Result<Archive, ArchiveError> {
        let marker = match read_marker(place.as_ref()) {
            Err(ArchiveError::Absent) => None,
            marker => Some(marker?),
        };
        if marker.as_ref().is_none_or(|marker| marker.owner != owner) {
            // A file system or a desktop may have made these. A marker alone is left by a start that has failed.
            let is_nothing =
                |name: &String| name.starts_with('.') || ["lost+found", MARKER].contains(&&**name);
            if let Some(name) = place.list("", "", None)?.into_iter().find(|name| !is_nothing(name))
            {
                return Err(
                    marker.map_or(ArchiveError::NotEmpty(name), |_| ArchiveError::OtherStore)
                );
            }
            let key_check = key.as_ref().map(|key| key.check(id));
            let [id, owner, cluster, engine] = [id, owner, cluster, engine].map(String::from);
            let marker = Marker { format: ARCHIVE_FORMAT, id, owner, cluster, engine, key_check };
            let text =
                serde_json::to_string_pretty(&marker).map_err(|_| ArchiveError::Unsealable)?;
            place.put(MARKER, format!("{text}\n").as_bytes())?;
        }
        let archive = Archive::open(place, key)?;
        // The days of a full directory may be lowered.
        is_done(archive.probe(id))?;
        Ok(archive)
    }

    /// The random name of this archive.
    pub fn id(&self) -> &str {
        &self.marker.id
    }

    /// The cluster id and the engine of the store that began it.
    pub fn cluster(&self) -> (&str, &str) {
        (&self.marker.cluster, &self.marker.engine)
    }

    /// Whether its files are encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.marker.key_check.is_some()
    }

    /// Checks that the place still has this archive.
    ///
    /// # Errors
    /// It has none, or another one.
    pub fn check(&self) -> Result<(), ArchiveError> {
        let is_same = read_marker(self.place.as_ref())? == self.marker;
        is_same.then_some(()).ok_or(ArchiveError::OtherStore)
    }

    /// Checks that files can be written and removed. `id` is a random name.
    ///
    /// # Errors
    /// The place refuses either.
    pub fn probe(&self, id: &str) -> Result<(), ArchiveError> {
        let name = format!(".probe-{id}");
        self.put(&name, &[])?;
        self.place.remove(&name)
    }

    /// Returns the size of the file.
    pub(crate) fn put(&self, name: &str, content: &[u8]) -> Result<u64, ArchiveError> {
        // A directory that is no longer mounted would fill the node's own disk.
        if !self.place.is_remote() {
            self.check()?;
        }
        let file = self.sealer.seal(name, content)?;
        self.place.put(name, &file).map(|()| file.len() as u64)
    }

    pub(crate) fn get(&self, name: &str) -> Result<Vec<u8>, ArchiveError> {
        let file = self.place.get(name)?.ok_or(Damage::Missing);
        let content = file.and_then(|file| self.sealer.open(name, file));
        content.map_err(|damage| ArchiveError::File(name.into(), damage))
    }

    fn decode<T: DeserializeOwned>(&self, name: &str) -> Result<T, ArchiveError> {
        decode(&self.get(name)?).map_err(|why| ArchiveError::Content(name.into(), why.to_string()))
    }

    /// Writes a segment, and returns the size of its file.
    ///
    /// # Errors
    /// The place refuses it.
    pub fn put_segment(
        &self,
        (timeline, group): (Timeline, GroupId),
        segment: &Segment,
    ) -> Result<u64, ArchiveError> {
        let joined = self.place.is_remote().then(|| self.recent.add((timeline, group), segment));
        let segment = joined.as_ref().and_then(Option::as_ref).unwrap_or(segment);
        self.put(&format!("{}/{}", timeline.dir(group, LOG), segment.name()), &encode(segment))
    }

    pub(crate) fn segment(
        &self,
        (timeline, group): (Timeline, GroupId),
        name: SegmentName,
    ) -> Result<Segment, ArchiveError> {
        self.decode(&format!("{}/{name}", timeline.dir(group, LOG)))
    }

    pub(crate) fn heading(
        &self,
        (timeline, group): (Timeline, GroupId),
        base: BaseName,
    ) -> Result<BaseHeading, ArchiveError> {
        let name = format!("{}/{base}", timeline.dir(group, BASES));
        let heading: BaseHeading = self.decode(&name)?;
        match heading.continues < Some(timeline) {
            true => Ok(heading),
            false => Err(ArchiveError::Content(name, "it continues a later timeline".into())),
        }
    }

    /// Completes a base, and returns the size of its files.
    pub(crate) fn put_heading(
        &self,
        (timeline, group): (Timeline, GroupId),
        base: BaseName,
        heading: &BaseHeading,
    ) -> Result<u64, ArchiveError> {
        let bytes =
            self.put(&format!("{}/{base}", timeline.dir(group, BASES)), &encode(heading))?;
        Ok(bytes + self.put(&timeline.witness(), &[])?)
    }
}

/// Writes a base, one file at a time.
pub struct BaseWriter {
    place: (Timeline, GroupId),
    name: BaseName,
    state: Writer,
    part_bytes: usize,
    parts: u64,
    /// The content of the next part. It stays until that is written.
    part: Vec<u8>,
}

impl BaseWriter {
    /// Prepares a base with this state, in parts of about `part_bytes`.
    pub fn new(
        place: (Timeline, GroupId),
        name: BaseName,
        state: Writer,
        part_bytes: usize,
    ) -> Self {
        BaseWriter { place, name, state, part_bytes, parts: 0, part: vec![] }
    }

    /// Writes the next file. Returns its size, and whether the base is now complete.
    ///
    /// # Errors
    /// The place refuses the file. The next call tries it again.
    pub fn step(&mut self, archive: &Archive) -> Result<(u64, bool), ArchiveError> {
        let (timeline, group) = self.place;
        while self.part.len() < self.part_bytes
            && let Some(piece) = self.state.next()
        {
            self.part.extend_from_slice(&piece);
        }
        if self.part.is_empty() {
            let heading = BaseHeading { parts: self.parts, continues: None };
            return archive.put_heading(self.place, self.name, &heading).map(|bytes| (bytes, true));
        }
        let name = format!("{}/{}", timeline.dir(group, PARTS), self.name.part(self.parts));
        let bytes = archive.put(&name, &self.part)?;
        self.part.clear();
        self.parts += 1;
        Ok((bytes, false))
    }
}
