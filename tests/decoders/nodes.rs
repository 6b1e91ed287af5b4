//! Decoders of peer traffic: frames, handshakes and messages.

use std::fmt::Debug;

use bytes::{BufMut, Bytes};
use quorate_acceptor::{
    Answer, Ballot, Message as ToAcceptor, Progress, Record, Round, Slot, Vote, VoterState,
};
use quorate_clerk::Message as ToClerk;
use quorate_cluster::frame::{self, FRAME_BYTES_MAX, Frame, FrameError, Hello, Welcome};
use quorate_cluster::lineage::Lineage;
use quorate_dashboard::{Figures, GroupFigures, History, Message as ToMonitor};
use quorate_kvserver::{KvError, Message as ToKvServer, Op, Reply, Served, Version, Versioned};
use quorate_learner::{Message as ToLearner, Notice};
use quorate_membership::Message as ToMembership;
use quorate_proposer::{Message as ToProposer, PendingProposal};
use quorate_protocol::{
    Change, Configuration, Fenced, Generation, GroupId, Incarnation, Member, Name, NodeId,
    Protocol, Role, decode, encode,
    log::{Index, Position, Proposal, ProposalId, Testimony},
};
use quorate_raft::{
    Entry, LogIndex, Match, Message as ToRaft, Payload, Record as RaftRecord, ReplyWithRequests,
    Term, VoterState as LogEnd,
};
use quorate_rsm::{Outcome, Request};
use quorate_runtime::{Class, Envelope};
use quorate_snapshots::{Message as ToSnapshots, Part};
use serde::{Serialize, de::DeserializeOwned};

use crate::damage::{Bound, Target};

fn ballot() -> Ballot {
    Ballot::new(7, member())
}

fn member() -> Member {
    Member { node: NodeId(2), incarnation: Incarnation(0xfeed_f00d) }
}

fn proposal(seq: u64) -> Proposal {
    let id = ProposalId { node: NodeId(2), life: u64::MAX, seq };
    Proposal::new(id, Bytes::from_static(b"a command, of which an engine knows nothing"))
}

/// Decodes frames into owned values that do not borrow from the decoder.
fn frames(pieces: &[&[u8]]) -> (Vec<String>, Vec<Vec<u8>>, Option<FrameError>) {
    let (mut decoder, mut found, mut again) =
        (frame::Decoder::new(FRAME_BYTES_MAX), vec![], vec![]);
    for piece in pieces {
        let mut piece = *piece;
        while !piece.is_empty() {
            let mut room = decoder.room();
            let (now, rest) = piece.split_at(room.remaining_mut().min(piece.len()));
            room.put_slice(now);
            piece = rest;
            loop {
                match decoder.next_frame() {
                    Ok(Some(frame)) => {
                        found.push(format!("{frame:?}"));
                        again.push(frame_encoded(&frame));
                    }
                    Ok(None) => break,
                    Err(error) => return (found, again, Some(error)),
                }
            }
        }
    }
    (found, again, None)
}

fn frame_encoded(frame: &Frame<'_>) -> Vec<u8> {
    let mut out = vec![];
    match frame {
        Frame::Hello(hello) => frame::encode_hello(hello, &mut out),
        Frame::Welcome(welcome) => frame::encode_welcome(welcome, &mut out),
        Frame::Refuse { reason } => frame::encode_refuse(reason, &mut out),
        Frame::Outdated(outdated) => frame::encode_outdated(outdated, &mut out),
        Frame::Stamp(stamp_ms) => frame::encode_stamp(NodeId(1), *stamp_ms, &mut out),
        Frame::Commits(commits) => frame::encode_commits(*commits, &mut out),
        Frame::Clocks(clocks) => frame::encode_clocks(*clocks, &mut out),
        Frame::Envelope { from, to, class, body } => {
            let body = Bytes::copy_from_slice(body);
            let (class, protocol) = (*class, Protocol::OLDEST);
            let envelope =
                Envelope { from: *from, to: *to, class, kind: "?", protocol, urgent: false, body };
            frame::encode_envelope(&envelope, &mut out);
        }
    }
    out
}

pub(super) fn frames_and_handshakes() -> Target {
    let name = |node, role| Name::new(NodeId(node), GroupId(1), role);
    let envelope = Frame::Envelope {
        from: name(2, Role::Proposer),
        to: name(1, Role::Acceptor),
        class: Class::Answer,
        body: b"a message",
    };
    let (cluster_id, from, founder, protocol) = ("test", member(), true, Protocol::NEWEST);
    let hello = Hello {
        cluster_id: cluster_id.into(),
        from,
        founder,
        to: NodeId(1),
        protocol,
        history: Some(Lineage::default().opened_by(7).with_run(9).history()),
    };
    let welcome = Welcome { cluster_id: cluster_id.into(), from, founder, protocol, history: None };
    let expel = Frame::Outdated(frame::Outdated { by: welcome.clone(), is_expelled: true });
    let refuse = Frame::Refuse { reason: "another cluster".into() };
    let mut samples: Vec<Vec<u8>> =
        [Frame::Hello(hello), Frame::Welcome(welcome), refuse, expel, Frame::Commits(9), envelope]
            .iter()
            .map(frame_encoded)
            .collect();
    samples.push(samples.concat());
    Target::new(samples, &[b"QRT1"], Bound { base: 1 << 20, per_byte: 100 }, |input, rng| {
        let (found, again, error) = frames(&[input]);
        let (in_pieces, _, error_then) = frames(&rng.pieces(input));
        assert_eq!((&in_pieces, error_then), (&found, error.clone()), "pieces make a difference");
        for (frame, again) in found.iter().zip(again) {
            let (then, _, error) = frames(&[&again]);
            // Encoding truncates a very long refusal reason.
            let same = then == [frame.clone()] || (then.len() == 1 && frame.starts_with("Refuse"));
            assert!(same && error.is_none(), "{frame} becomes {then:?}, {error:?}");
        }
        error.is_none() && !found.is_empty()
    })
}

/// Decodes as the inbox of an actor does.
fn message<M: DeserializeOwned>(bytes: &[u8]) -> Option<M> {
    decode(bytes).ok()
}

fn encoded<M: Serialize>(message: &M) -> Vec<u8> {
    rmp_serde::to_vec(message).expect("plain data always encodes")
}

pub(super) fn messages<M: Serialize + DeserializeOwned + Debug + 'static>(
    samples: Vec<M>,
) -> Target {
    let bytes: Vec<Vec<u8>> = samples.iter().map(encoded).collect();
    for (sample, bytes) in samples.iter().zip(&bytes) {
        let again: M = message(bytes).expect("its own encoding");
        assert_eq!(format!("{again:?}"), format!("{sample:?}"));
    }
    // Headers of lists, maps and byte strings with huge lengths.
    let words: &[&[u8]] = &[
        &[0xdd, 0xff, 0xff, 0xff, 0xff],
        &[0xdf, 0xff, 0xff, 0xff, 0xff],
        &[0xc6, 0xff, 0xff, 0xff, 0xff],
        &[0xdc, 0xff, 0xff],
        &[0x91; 40],
    ];
    Target::new(bytes, words, Bound::SERDE, |input, _| {
        let Some(found) = message::<M>(input) else { return false };
        let again: M = message(&encoded(&found)).expect("what was accepted is accepted again");
        assert_eq!(format!("{again:?}"), format!("{found:?}"));
        true
    })
}

pub(super) fn entries() -> Vec<(Slot, Option<Proposal>)> {
    vec![(Slot(1), Some(proposal(1))), (Slot(2), None), (Slot(u64::MAX), Some(proposal(3)))]
}

fn progress() -> Progress {
    Progress { through: Round(3), below: Slot(9) }
}

pub(super) fn acceptors() -> Target {
    messages(vec![
        ToAcceptor::Prepare { ballot: ballot(), from: Slot(1) },
        ToAcceptor::Accept {
            ballot: ballot(),
            round: Round(4),
            entries: entries(),
            progress: progress(),
        },
        ToAcceptor::Confirm { ballot: ballot(), id: 300 },
        ToAcceptor::KeepTime { ballot: ballot(), time_ms: 1 },
    ])
}

pub(super) fn proposers() -> Target {
    let vote = |value| Vote { ballot: ballot(), round: Round(2), value };
    let votes = entries().into_iter().map(|(slot, value)| (slot, vote(value))).collect();
    let promise = Answer::Promise {
        ballot: ballot(),
        from: Slot(1),
        below: Some(Slot(70_000)),
        votes,
        forgotten: Slot(0),
    };
    let id = proposal(1).id;
    messages(vec![
        ToProposer::Answer(promise),
        ToProposer::Answer(Answer::Accepted { ballot: ballot(), round: Round(1) }),
        ToProposer::Answer(Answer::Nack { refused: Ballot::NONE, promised: ballot() }),
        ToProposer::Answer(Answer::Confirmed { ballot: ballot(), id: 1 }),
        ToProposer::Answer(Answer::Counted { ballot: ballot(), time_ms: 1 }),
        ToProposer::Notice(Notice::Known { ballot: ballot(), progress: progress() }),
        ToProposer::Forward {
            proposals: vec![PendingProposal { slot: None, proposal: proposal(1) }],
            barrier: Some(id),
            change: Some(Change::Replace(member())),
            appeal: Some(ballot()),
        },
        ToProposer::Redirect { ballot: ballot() },
        ToProposer::Barrier { id, ballot: ballot(), progress: progress(), from: Slot(5) },
    ])
}

pub(super) fn learners() -> Target {
    messages(vec![
        ToLearner::Announce { ballot: ballot(), progress: progress() },
        ToLearner::Inform { ballot: ballot(), progress: progress() },
        ToLearner::Learn { from: Slot(1), below: Slot(1000) },
        ToLearner::Taught {
            from: Slot(1),
            entries: entries(),
            forgotten: Slot(0),
            before: Some(position()),
        },
        ToLearner::Done { below: Slot(3) },
        ToLearner::DoneToo { heard: Slot(3), below: Slot(4) },
    ])
}

pub(super) fn position() -> Position {
    let generation = Generation { number: 2, incarnation: Incarnation(0xfeed), address: None };
    let configuration = Configuration {
        division: None,
        lives: [(NodeId(4), generation)].into(),
        voters: [1, 2, 3].map(NodeId).into(),
        outgoing: [3, 4].map(NodeId).into(),
        learners: [NodeId(9)].into(),
    };
    Position { index: Index(5), log_index: 7, term: 2, configuration }
}

fn raft_entries() -> Vec<Entry> {
    let configuration = position().configuration;
    [Payload::NoOp, Payload::Command(proposal(2)), Payload::Configuration(configuration)]
        .map(|payload| Entry { term: Term(3), payload })
        .into()
}

pub(super) fn rafts() -> Target {
    let conflict = Match::Conflict {
        prev_log_index: LogIndex(7),
        conflict_term: Some(Term(2)),
        conflict_index: LogIndex(3),
    };
    let appeal = ReplyWithRequests {
        term: Term(4),
        round: 9,
        result: conflict,
        proposals: vec![proposal(1)],
        barrier: Some(proposal(4).id),
    };
    messages(vec![
        ToRaft::RequestVote {
            term: Term(4),
            last_log_index: LogIndex(7),
            last_log_term: Term(3),
            pre_vote: true,
            transfer: false,
        },
        ToRaft::Vote { term: Term(4), pre_vote: false, granted: true, fenced: fenced() },
        ToRaft::AppendEntries {
            term: Term(4),
            prev_log_index: LogIndex(7),
            prev_log_term: Term(3),
            entries: raft_entries(),
            leader_commit: LogIndex(6),
            round: 1000,
        },
        ToRaft::Appended { term: Term(4), round: 9, result: Match::Through(LogIndex(8)) },
        ToRaft::Appended { term: Term(4), round: 9, result: conflict },
        ToRaft::InstallSnapshot { term: Term(4), position: position(), round: 10 },
        ToRaft::TimeoutNow { term: Term(4) },
        ToRaft::Forward { proposals: vec![proposal(1)], barrier: Some(proposal(4).id) },
        ToRaft::Barrier { id: proposal(4).id, from: Index(7) },
        ToRaft::Appeal(appeal.clone()),
        ToRaft::PassOn { of: NodeId(3), appeal },
    ])
}

pub(super) fn snapshots() -> Target {
    let part = Part {
        number: 3,
        index: Index(9),
        offset: 1 << 20,
        total: 3 << 20,
        sum: 0xdead_beef,
        crc: 1,
        bytes: Bytes::from_static(b"a part of a checkpoint"),
    };
    messages(vec![
        ToSnapshots::Ask { number: 3, index: Index(9), having: Some(Index(8)), offset: 77 },
        ToSnapshots::Part(part),
        ToSnapshots::Gone { number: 3 },
        ToSnapshots::AskImage {
            number: 3,
            index: Index(9),
            part: 5,
            changed: Index(7),
            offset: 77,
        },
        ToSnapshots::Done { number: 3 },
    ])
}

fn ops() -> Vec<Op> {
    let lines = ["vget key", "mget key other", "vput key value 3", "append key value", "del key"];
    let more = ["rpush key value", "eval 0 0"];
    // A decoded operation remembers its encoding.
    let read = |op: Op| decode(&encode(&op)).expect("it was just written");
    lines.into_iter().chain(more).map(|line| read(Op::command(line.split(' ')))).collect()
}

pub(super) fn kvservers() -> Target {
    let request =
        |command| Request { client_id: 1 << 60, serial: 9, acked_below: 8, after: 7, command };
    let requests = ops().into_iter().map(request).map(|request| (request.serial << 16, request));
    let serve = ToKvServer::Serve { number: 1, requests: requests.collect(), expires_ms: 0 };
    messages([vec![serve], super::loans::exchange().messages].concat())
}

pub(super) fn replies() -> Vec<Reply> {
    let value = Versioned { value: Bytes::from_static(b"v"), version: Version(1) };
    vec![
        Reply::Value(Some(value)),
        Reply::Values(vec![None, Some(Bytes::new())]),
        Reply::Stored { version: Version(2), old: None },
        Reply::NotStored { old: Some(Bytes::from_static(b"o")) },
        Reply::Integer(-1),
        Reply::Error(KvError::Version { stored: Version(7) }),
    ]
}

fn fenced() -> Fenced {
    let mut fenced = Fenced::default();
    fenced.fence(NodeId(3).in_generation(1));
    fenced
}

fn known() -> VoterState {
    let votes = vec![(Slot(3), Slot(9), ballot()), (Slot(11), Slot(11), ballot())];
    VoterState { promised: ballot(), forgotten: Slot(2), votes, fenced: fenced() }
}

/// A voter's testimony, which is nested in membership messages.
pub(super) fn known_votes() -> Target {
    messages(vec![known()])
}

pub(super) fn known_logs() -> Target {
    let (last_log_index, last_log_term) = (LogIndex(7), Term(3));
    messages(vec![LogEnd { term: Term(4), last_log_index, last_log_term, fenced: fenced() }])
}

pub(super) fn memberships() -> Target {
    let incarnation = Incarnation(7);
    let (by, lost, known) = (NodeId(1), NodeId(3), encode(&known()));
    messages(vec![
        ToMembership::JoinRequest { incarnation, wants: Some(2) },
        ToMembership::Members { configuration: position().configuration },
        ToMembership::ChangeRequest { change: Change::Remove(NodeId(3)) },
        ToMembership::Short { short: true },
        ToMembership::Testify { incarnation, life: 2 },
        ToMembership::Testimony(Testimony { by, lost, known }),
    ])
}

pub(super) fn clerks() -> Target {
    let answers = replies().into_iter().map(Outcome::Done);
    let answers = answers.chain([Outcome::Forgotten, Outcome::Busy]);
    let answers = answers.enumerate().map(|(serial, outcome)| (serial as u64, outcome)).collect();
    messages(vec![ToClerk::Served(Served { client_id: 7, answers })])
}

pub(super) fn monitors() -> Target {
    let group = GroupFigures { group: 1, leader: Some(2), applied: 7, ..GroupFigures::default() };
    let history = History {
        interval_ms: 2000,
        operations_per_s: vec![3, 0],
        errors_per_s: vec![0, 0],
        latency_median_us: vec![Some(900), None],
        latency_p99_us: vec![Some(1900), None],
    };
    let (version, groups) = ("0.1.0".to_string(), vec![group]);
    let figures = Figures { version, groups, history, ..Figures::default() };
    messages(vec![ToMonitor::Ask, ToMonitor::Told(figures)])
}

pub(super) fn placements() -> Target {
    use quorate_placement::{Message, ReplicaReport, Report, ShardsReport, Size};
    let size = Size { total: 900, heaviest: 80 };
    let sizes = vec![(quorate_shardmaster::ShardId(3), size)];
    let shards =
        Some(ShardsReport { sizes, large_keys: vec!["big".into()], ..ShardsReport::default() });
    let replica =
        ReplicaReport { name: Some(NodeId(2)), applied: 7, shards, ..ReplicaReport::default() };
    let (replicas, lost) = ([(GroupId(1), replica)].into(), [NodeId(3)].into());
    let report = Report { plan: 5, replicas, load: vec![size], lost, ..Report::default() };
    messages(vec![Message::Report(report.into())])
}

// Records of acceptors, Raft peers and node services use the same encoding as messages.

pub(super) fn votes() -> Target {
    messages(vec![
        Record::HardState {
            promised: ballot(),
            marks: vec![(ballot(), Round(8))],
            forgotten: Slot(2),
            intact: true,
        },
        Record::StandingWithout {
            promised: ballot(),
            marks: vec![(ballot(), Round(8))],
            forgotten: Slot(2),
            fenced: fenced(),
        },
        Record::Promised(ballot()),
        Record::Voted { ballot: ballot(), round: Round(1), entries: entries(), through: Round(0) },
    ])
}

pub(super) fn terms() -> Target {
    messages(vec![
        RaftRecord::HardState {
            term: Term(3),
            voted_for: Some(NodeId(1)),
            base: position(),
            fenced: fenced(),
        },
        RaftRecord::Voted { term: Term(4), voted_for: None },
        RaftRecord::Appended { from: LogIndex(8), entries: raft_entries() },
        RaftRecord::Installed { base: position() },
    ])
}
