//! A model of one order for the commands on several groups. It checks a design: the store itself borrows keys for all of them.
//!
//! After Calvin (Thomson et al., 2012) and SLOG (Ren et al., 2019).
//!
//! 1. A command within one group goes to that group's log. All others go to the log of a *sequencer*, which commits them.
//! 2. Each group copies its parts into its own log, in the sequencer's order.
//! 3. A part runs once no earlier part holds its keys. Only a part that needs values of other groups holds them, until those
//!    arrive. All groups queue in one order, so nothing deadlocks. A move is such a command, in which the new owner waits.
//! 4. A reply waits until its command is *stable*: all its parts are logged, and the earlier commands that conflict with them are
//!    stable. That is certain once all commands up to its position are logged. Otherwise each of its groups has to say so.
//! 5. A read of several keys conflicts with later writes, also within one group. So it needs an entry if it meets a key that is not
//!    stable. A read of one key needs none.

mod model;

use model::{
    Command::{self, Mix, Move, Read, Write},
    FINISHED, LINEARIZABLE, Planted, SERVED, World,
};
use stateright::{Checker, HasDiscoveries, Model};

/// Key 0 is in group 0, keys 1 and 2 are in group 1, and key 3 is in group 2.
type Commands = &'static [Command];

const CHAIN: Commands = &[Write(&[0, 1]), Write(&[1, 3]), Read(&[0]), Read(&[3]), Write(&[0, 1])];
const TIED_BY_A_GROUP: Commands =
    &[Write(&[0, 1]), Write(&[1, 2]), Write(&[2, 3]), Read(&[3]), Read(&[0])];
const TIED_BY_A_READ: Commands = &[Write(&[0, 1]), Read(&[1, 2]), Write(&[2]), Read(&[0])];
const READS: Commands = &[Read(&[0, 1]), Write(&[0]), Write(&[1]), Read(&[1, 3]), Write(&[2, 3])];
const LOANS: Commands = &[Mix(&[0, 1]), Mix(&[1, 3]), Mix(&[0, 3]), Write(&[1, 2]), Read(&[1])];
const MOVES: Commands = &[Write(&[0, 1]), Move(&[1], 2), Read(&[1]), Read(&[0]), Mix(&[1, 3])];

#[test]
fn sequenced_commands_are_linearizable_and_a_dead_group_holds_up_only_its_own() {
    for commands in [CHAIN, TIED_BY_A_GROUP, TIED_BY_A_READ, READS, LOANS, MOVES] {
        let checker = World { commands, planted: None }.checker().spawn_dfs().join();
        println!("{commands:?}: {} states", checker.unique_state_count());
        checker.assert_no_discovery(LINEARIZABLE);
        checker.assert_no_discovery(SERVED);
        checker.assert_any_discovery(FINISHED);
    }
}

#[test]
fn each_rule_of_the_sequencer_is_needed() {
    for (planted, commands, broken) in [
        (Planted::AnyOrder, CHAIN, LINEARIZABLE),
        (Planted::CopiedTwice, CHAIN, LINEARIZABLE),
        (Planted::OwnCommandsDoNotWait, CHAIN, LINEARIZABLE),
        (Planted::OnlyOwnPartsCount, TIED_BY_A_GROUP, LINEARIZABLE),
        (Planted::ReadsHoldNothing, TIED_BY_A_READ, LINEARIZABLE),
        (Planted::ReadsHoldNothing, READS, LINEARIZABLE),
        (Planted::MoveForgetsConflicts, MOVES, LINEARIZABLE),
        (Planted::LoanHoldsNothing, LOANS, LINEARIZABLE),
        (Planted::AllGroupsCount, READS, SERVED),
    ] {
        let checker = World { commands, planted: Some(planted) }.checker();
        let checker =
            checker.finish_when(HasDiscoveries::AllOf([broken].into())).spawn_bfs().join();
        let run = checker.discovery(broken).unwrap_or_else(|| panic!("{planted:?} does no harm"));
        println!("{planted:?}: {:?}", run.into_actions());
    }
}
