//! Log tests: log indexes, command indexes, terms and the effective configuration.

use quorate_protocol::{
    Configuration, NodeId,
    log::{Index, Position, Proposal, ProposalId},
};
use quorate_raft::{Entry, Log, LogIndex, Payload, Term};

fn command(term: u64, seq: u64) -> Entry {
    let id = ProposalId { node: NodeId(1), life: 1, seq };
    let command = vec![0; 10].into();
    Entry { term: Term(term), payload: Payload::Command(Proposal::new(id, command)) }
}

fn log() -> Log {
    let mut log = Log::new(Position::default());
    for (term, is_command) in [(1, false), (1, true), (1, true), (3, false), (3, true)] {
        match is_command {
            true => log.append(command(term, log.last().0)),
            false => log.append(Entry { term: Term(term), payload: Payload::NoOp }),
        }
    }
    log
}

#[test]
fn command_indexes_skip_the_log_entries_that_hold_no_command() {
    let log = log();
    let indexes: Vec<u64> = (0..=5).map(|log_index| log.index_at(LogIndex(log_index)).0).collect();
    assert_eq!(indexes, [0, 0, 1, 2, 2, 3]);
    assert_eq!(log.place_of(Index(1)), LogIndex(2));
    assert_eq!(log.place_of(Index(3)), LogIndex(5));
    assert_eq!(log.place_of(Index(4)), LogIndex(6));
    assert_eq!(log.position(LogIndex(4)).to_string(), "2@4t3");
}

#[test]
fn term_lookup_works_after_compaction_and_truncation() {
    let mut log = log();
    assert_eq!(log.first_of_term(LogIndex(3)), LogIndex(1));
    assert_eq!(log.first_of_term(LogIndex(5)), LogIndex(4));
    assert_eq!(log.last_of_term(Term(1)), Some(LogIndex(3)));
    assert_eq!(log.last_of_term(Term(2)), None);
    assert_eq!(log.last_of_term(Term(3)), Some(LogIndex(5)));
    let all = log.bytes();
    log.compact(LogIndex(3));
    assert_eq!((log.base().to_string(), log.last()), ("2@3t1".into(), LogIndex(5)));
    assert_eq!(log.term_at(LogIndex(2)), None);
    assert_eq!(log.last_of_term(Term(1)), Some(LogIndex(3)));
    assert_eq!(log.index_at(LogIndex(5)), Index(3));
    assert!(log.bytes() < all);
    log.truncate(LogIndex(4));
    assert_eq!((log.last(), log.last_term(), log.bytes()), (LogIndex(3), Term(1), 0));
}

#[test]
fn newest_configuration_applies_until_it_is_truncated() {
    let mut log = log();
    let first = Configuration::of([NodeId(1)]);
    let second = Configuration::of([NodeId(2)]);
    for configuration in [&first, &second] {
        let payload = Payload::Configuration(configuration.clone());
        log.append(Entry { term: Term(3), payload });
    }
    assert_eq!(log.configuration(), (&second, LogIndex(7)));
    log.truncate(LogIndex(7));
    assert_eq!(log.configuration(), (&first, LogIndex(6)));
    log.compact(LogIndex(6));
    assert_eq!(log.configuration(), (&first, LogIndex(6)));
    assert_eq!(log.base().configuration, first);
}

#[test]
fn batch_holds_at_least_one_entry_despite_the_byte_limit() {
    let log = log();
    assert_eq!(log.batch_end(LogIndex(2), 2, 1000), LogIndex(3));
    assert_eq!(log.batch_end(LogIndex(2), 9, 1), LogIndex(2));
    assert_eq!(log.batch_end(LogIndex(6), 9, 1000), LogIndex(5));
    assert_eq!(log.slice(LogIndex(3), LogIndex(5)).len(), 2);
}
