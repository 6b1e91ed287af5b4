//! The content and encoding of a checkpoint.
//!
//! ```text
//! manifest   format, images (see `persistence`) | heading | one session for each client of each scope |
//!            the machine's head, or its whole state if that is small
//! images     the parts of the machine, each in a file of its own
//! ```
//! The heading and each session are rmp-serde with a length prefix (u32, little-endian). The
//! state in a checkpoint is a function of the log up to its index (RSM-6).
//! Implicit changes, such as session expiry, take effect with the next entry for that
//! scope. They are stored in the manifest, which every checkpoint rewrites.
//!
//! Format 4 stored the whole machine in one file, without marks. Every part restored from it counts
//! as changed at the checkpoint's index. The part had that content at that index, so its image name
//! is valid.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use quorate_persistence::{
    CHECKPOINT_FORMAT, Consumer, Head, Image, Reader, Writer, manifest_head,
};
use quorate_protocol::{
    FeatureLevel, Name,
    cold::{Hole, Pager},
    decode,
    log::{Index, Position},
};
use quorate_runtime::Sender;
use serde::{Deserialize, Serialize};

use crate::{
    batch_sources::Origins,
    machine::{self, Decoder, OpenImage, ReplicatedMachine, RestoreError},
    replica::{Replica, Restored},
    sessions::{Scopes, Session, Sessions},
    wall_clock::Origin,
};

/// The older format without images, which is still readable.
const FORMAT_OF_ONE_FILE: u32 = 4;

/// Why a checkpoint's own sections cannot be read.
#[derive(Debug, thiserror::Error)]
enum CheckpointError {
    #[error("format {0}, this version reads {FORMAT_OF_ONE_FILE} to {CHECKPOINT_FORMAT}")]
    Format(u32),
    #[error("it is cut short")]
    Truncated,
}

impl<M: ReplicatedMachine> Restored<M> {
    /// Returns a reader that decodes a checkpoint and sends the state to `to`.
    pub fn reader(to: Sender<Restored<M>>) -> Box<dyn Reader> {
        Restored::paging_reader(to, None)
    }

    /// Like `reader`. With a pager, the state need not fit in memory.
    pub fn paging_reader(
        to: Sender<Restored<M>>,
        pager: Option<Arc<dyn Pager>>,
    ) -> Box<dyn Reader> {
        Box::new(CheckpointReader::<M>::new(to, None, pager))
    }

    /// Returns a writer that encodes this state as a single-file checkpoint.
    pub fn writer(&self) -> Writer {
        let Restored { machine, scopes, origins, time_ms, origin, position, level, .. } = self;
        let (origins, scopes) = (origins.clone(), scopes.clone());
        let (position, time_ms, origin, level) = (position.clone(), *time_ms, *origin, *level);
        one_file(
            Metadata { position, time_ms, origin, origins, scopes, marks: vec![], level },
            machine,
        )
    }
}

/// Returns a replica's last index, and a writer of its state as a single-file checkpoint. No engine can resume from it.
pub(crate) fn base<M: ReplicatedMachine>(replica: &Replica<M>) -> (Index, Writer) {
    let index = Index(replica.next().0 - 1);
    let metadata = Metadata {
        position: Position { index, ..Position::default() },
        time_ms: replica.time_ms(),
        origin: replica.origin(),
        origins: replica.origins().clone(),
        scopes: replica.scopes().clone(),
        marks: vec![],
        level: replica.level(),
    };
    (index, one_file(metadata, replica.machine()))
}

fn one_file<M: ReplicatedMachine>(metadata: Metadata<M::Reply>, machine: &M) -> Writer {
    // The marks do not depend on the size of the parts.
    let metadata = Metadata { marks: machine.layout(u32::MAX.into()).marks, ..metadata };
    let head = std::iter::once(manifest_head(&[]));
    Writer::new(head.chain(writer(metadata, machine.snapshot(machine::Section::Whole))))
}

#[derive(Serialize, Deserialize)]
struct Heading {
    position: Position,
    time_ms: u64,
    origins: Arc<Origins>,
    /// For each scope: its number, the time of its last sweep, and its session count.
    scopes: VecDeque<(u16, u64, u64)>,
    /// The state machine's marks. `None` in format 4.
    #[serde(default)]
    marks: Option<Vec<(u32, Index)>>,
    /// Omitted at the first level, so that versions without feature levels can read the checkpoint.
    #[serde(default, skip_serializing_if = "FeatureLevel::is_first")]
    level: FeatureLevel,
    /// Requires feature level 14.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    origin: Option<Origin>,
}

/// The replica's state apart from its machine. Shared with the rsm, copy-on-write.
pub(crate) struct Metadata<R> {
    pub(crate) position: Position,
    pub(crate) time_ms: u64,
    pub(crate) origin: Option<Origin>,
    pub(crate) origins: Arc<Origins>,
    pub(crate) scopes: Scopes<R>,
    pub(crate) marks: Vec<(u32, Index)>,
    pub(crate) level: FeatureLevel,
}

fn framed(what: &impl Serialize) -> Bytes {
    let encoded = quorate_protocol::encode(what);
    let mut bytes = Vec::with_capacity(4 + encoded.len());
    bytes.extend_from_slice(&(encoded.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&encoded);
    bytes.into()
}

/// Encodes the body of a manifest: the replica's metadata, then the output of `machine`.
pub(crate) fn writer<R>(metadata: Metadata<R>, machine: Writer) -> Writer
where
    R: Serialize + Send + Sync + 'static,
{
    let Metadata { position, time_ms, origin, origins, scopes, marks, level } = metadata;
    let sizes = scopes.0.iter();
    let sizes =
        sizes.map(|(scope, sessions)| (*scope, sessions.swept_ms, sessions.clients.len() as u64));
    let (scopes_of, marks) = (sizes.collect(), Some(marks));
    let heading = Heading { position, time_ms, origins, scopes: scopes_of, marks, level, origin };
    // Encoded lazily, on the file I/O thread.
    let heading = std::iter::once_with(move || framed(&heading));
    let sessions = scopes.0.into_values().flat_map(|sessions| sessions.clients);
    let sessions = sessions.map(|(client, session)| framed(&(client, session.as_ref())));
    Writer::new(heading.chain(sessions).chain(machine))
}

/// The checkpoint section that the reader is parsing.
enum Section {
    Format,
    Heading,
    Sessions(Heading),
    Machine(Heading),
}

/// Decodes a checkpoint and sends the state to `to`.
pub(crate) struct CheckpointReader<M: ReplicatedMachine> {
    section: Section,
    /// Buffered bytes of an incomplete item.
    partial: Vec<u8>,
    scopes: BTreeMap<u16, Sessions<M::Reply>>,
    machine: Box<dyn Decoder<M>>,
    /// The images listed in the manifest, and the number requested so far.
    images: Vec<Image>,
    asked: usize,
    /// `Some` if values may stay in the images.
    open: Option<OpenImage>,
    to: Sender<Restored<M>>,
}

impl<M: ReplicatedMachine> CheckpointReader<M> {
    pub(crate) fn new(
        to: Sender<Restored<M>>,
        open: Option<OpenImage>,
        pager: Option<Arc<dyn Pager>>,
    ) -> Self {
        let (section, partial, scopes) = (Section::Format, vec![], BTreeMap::new());
        let (mut machine, images) = (M::restore(), vec![]);
        pager.into_iter().for_each(|pager| machine.use_pager(pager));
        CheckpointReader { section, partial, scopes, machine, images, asked: 0, open, to }
    }

    /// Parses one item from `bytes`. Returns false if it is incomplete.
    fn piece(&mut self, bytes: &mut &[u8]) -> Result<bool, RestoreError> {
        if let Section::Format = self.section {
            let used = match Head::parse(bytes)? {
                Head::Short => return Ok(false),
                Head::Manifest(images, used) => {
                    self.images = images;
                    self.machine.sort(&mut self.images);
                    used
                }
                Head::Other(FORMAT_OF_ONE_FILE) => 4,
                Head::Other(found) => return Err(CheckpointError::Format(found).into()),
            };
            (*bytes, self.section) = (&bytes[used..], Section::Heading);
            return Ok(true);
        }
        let Some((len, rest)) = bytes.split_first_chunk::<4>() else { return Ok(false) };
        let Some((frame, rest)) = rest.split_at_checked(u32::from_le_bytes(*len) as usize) else {
            return Ok(false);
        };
        *bytes = rest;
        match &mut self.section {
            Section::Heading => {
                let heading: Heading = decode(frame)?;
                match &heading.marks {
                    Some(marks) => self.machine.set_marks(Index(0), marks),
                    None => self.machine.set_marks(heading.position.index, &[]),
                }
                for (scope, swept_ms, _) in &heading.scopes {
                    let sessions = Sessions { clients: BTreeMap::new(), swept_ms: *swept_ms };
                    self.scopes.insert(*scope, sessions);
                }
                self.section = Section::Sessions(heading);
            }
            Section::Sessions(heading) => {
                let (client, session): (u64, Session<M::Reply>) = decode(frame)?;
                let Some((scope, _, missing)) = heading.scopes.front_mut() else { return Ok(true) };
                *missing -= 1;
                if let Some(sessions) = self.scopes.get_mut(scope) {
                    sessions.clients.insert(client, Arc::new(session));
                }
            }
            Section::Format | Section::Machine(_) => {}
        }
        Ok(true)
    }

    /// Advances to the machine section once all sessions are read.
    fn pass_sessions(&mut self) {
        if let Section::Sessions(heading) = &mut self.section {
            while heading.scopes.front().is_some_and(|(_, _, missing)| *missing == 0) {
                heading.scopes.pop_front();
            }
        }
        self.section = match std::mem::replace(&mut self.section, Section::Format) {
            Section::Sessions(heading) if heading.scopes.is_empty() => Section::Machine(heading),
            section => section,
        };
    }
}

impl<M: ReplicatedMachine> Consumer for CheckpointReader<M> {
    fn consume(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        if let Section::Machine(_) = self.section {
            return self.machine.feed(bytes);
        }
        let mut all = std::mem::take(&mut self.partial);
        all.extend_from_slice(bytes);
        let mut rest = all.as_slice();
        while !matches!(self.section, Section::Machine(_)) && self.piece(&mut rest)? {
            self.pass_sessions();
        }
        match self.section {
            Section::Machine(_) => self.machine.feed(rest),
            _ => {
                self.partial = rest.to_vec();
                Ok(())
            }
        }
    }

    fn skip(&mut self, hole: Hole) -> Result<(), RestoreError> {
        self.machine.skip(hole)
    }

    fn end_file(&mut self) -> Result<Option<Image>, RestoreError> {
        if !matches!(self.section, Section::Machine(_)) {
            return Err(CheckpointError::Truncated.into());
        }
        let next = self.images.get(self.asked).copied();
        if let Some(image) = next {
            self.asked += 1;
            self.machine.begin_part(image.part)?;
            if let Some(open) = &self.open {
                self.machine.leave_values_in(open(image.part, image.index));
            }
        }
        Ok(next)
    }

    fn upcoming(&self) -> &[Image] {
        &self.images[self.asked..]
    }

    fn end(self: Box<Self>, me: Name) -> Result<(), RestoreError> {
        let CheckpointReader { section, scopes, machine, mut images, to, .. } = *self;
        images.sort_unstable();
        let Section::Machine(heading) = section else {
            return Err(CheckpointError::Truncated.into());
        };
        let Heading { position, time_ms, origins, level, origin, .. } = heading;
        let machine = machine.finish()?;
        let scopes = Scopes(scopes);
        to.send(
            me,
            Restored { machine, scopes, origins, time_ms, origin, position, images, level },
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use quorate_protocol::{
        Configuration, NodeId,
        log::{Index, ProposalId},
    };

    use super::*;
    use crate::text_machine::Text;

    fn bytes(state: &Restored<Text>) -> Vec<u8> {
        state.writer().flatten().collect()
    }

    fn state() -> Restored<Text> {
        let mut scopes: BTreeMap<u16, Sessions<String>> = BTreeMap::new();
        for scope in [0, 7, 9] {
            // A scope is restored even if it has no clients.
            let sessions = scopes.entry(scope).or_default();
            for client in 0..u64::from(scope) {
                sessions.applied(client, 3, 2, format!("{scope}.{client}"), 50);
            }
        }
        let mut origins = Origins::default();
        origins.admit(ProposalId { node: NodeId(1), life: 5, seq: 1 }, false, 40);
        let configuration = Configuration::of([NodeId(1), NodeId(2), NodeId(3)]);
        let position = Position { index: Index(70), log_index: 70, term: 0, configuration };
        let machine = Text("some text of the machine".into());
        let (scopes, origins) = (Scopes(scopes), Arc::new(origins));
        let (images, level) = (vec![], FeatureLevel::FIRST);
        Restored { machine, scopes, origins, time_ms: 60, origin: None, position, images, level }
    }

    fn read(pieces: impl Iterator<Item = Vec<u8>>) -> Result<Restored<Text>, RestoreError> {
        let found = Arc::new(Mutex::new(None));
        let place = found.clone();
        let to = Sender::from_fn(move |_, restored| *place.lock().unwrap() = Some(restored));
        let mut reader = Restored::<Text>::reader(to);
        for piece in pieces {
            reader.feed(&piece)?;
        }
        reader.finish(Name::of_node(NodeId(1), quorate_protocol::Role::Files))?;
        Ok(found.lock().unwrap().take().unwrap())
    }

    #[test]
    fn checkpoint_round_trips_byte_for_byte_in_any_chunking() {
        let written = bytes(&state());
        for cut in [1, 2, 3, 7, 50, written.len()] {
            let restored = read(written.chunks(cut).map(<[u8]>::to_vec)).unwrap();
            assert_eq!(restored.machine.0, "some text of the machine");
            assert_eq!(restored.position, state().position);
            assert_eq!((restored.scopes.0.len(), restored.scopes.0[&9].len()), (3, 9));
            assert_eq!(restored.origins.last_seq(NodeId(1), 5), 1);
            assert_eq!(bytes(&restored), written, "cut every {cut} bytes");
        }
    }

    #[test]
    fn truncated_or_unknown_format_checkpoint_is_rejected() {
        let written = bytes(&state());
        let machine = written.len() - "some text of the machine".len();
        for len in [0, 3, 4, 7, 8, 20, machine - 1] {
            let error = read([written[..len].to_vec()].into_iter()).err().unwrap().to_string();
            assert_eq!(error, "it is cut short", "{len} bytes");
        }
        let old = [&2_u32.to_le_bytes(), &written[4..]].concat();
        let error = read([old].into_iter()).err().unwrap().to_string();
        assert_eq!(error, "format 2, this version reads 4 to 5");
    }

    #[test]
    fn checkpoint_without_clients_restores_no_sessions() {
        let empty = Restored { scopes: Scopes::default(), ..state() };
        let restored = read([bytes(&empty)].into_iter()).unwrap();
        assert_eq!(restored.machine.0, "some text of the machine");
        assert!(restored.scopes.0.is_empty());
    }

    #[test]
    fn checkpoint_ignores_changes_made_after_it_began() {
        let mut state = state();
        let before = bytes(&state);
        let writer = state.writer();
        state.scopes.0.entry(7).or_default().applied(1, 4, 4, "later".into(), 70);
        let id = ProposalId { node: NodeId(1), life: 5, seq: 2 };
        Arc::make_mut(&mut state.origins).admit(id, false, 70);
        assert_eq!(writer.flatten().collect::<Vec<u8>>(), before);
        assert_ne!(bytes(&state), before);
    }
}
