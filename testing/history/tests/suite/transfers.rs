//! The checker of transfers accepts correct histories, and names each kind of anomaly.

use quorate_history::transfers::{Bank, Outcome, Transfer, posting};

/// Transfers 1 and 2 both move money between the accounts `a` and `b`.
fn bank(transfers: [(u64, Outcome); 2]) -> Bank {
    let mut bank = Bank::default();
    for (id, (invoked, outcome)) in (1..).zip(transfers) {
        let accounts = vec!["a".into(), "b".into()];
        bank.transfer(id, Transfer { accounts, invoked, outcome, follows: None });
    }
    bank
}

fn read(bank: &mut Bank, times: (u64, u64), accounts: &[(&str, &[u64])]) {
    let text = |ids: &[u64]| ids.iter().map(|id| posting(*id, 0, 8)).collect::<String>();
    let accounts = accounts.iter().map(|(name, ids)| (name.to_string(), text(ids).into_bytes()));
    bank.read(times, &accounts.collect::<Vec<_>>(), false);
}

const CONCURRENT: [(u64, Outcome); 2] = [(0, Outcome::Done(10)), (0, Outcome::Done(10))];

#[test]
fn checker_accepts_any_consistent_order_of_concurrent_and_unknown_transfers() {
    let mut bank = bank([(0, Outcome::Unknown), (5, Outcome::Done(10))]);
    read(&mut bank, (10, 12), &[("a", &[]), ("b", &[])]);
    read(&mut bank, (20, 30), &[("a", &[2]), ("b", &[2])]);
    read(&mut bank, (40, 50), &[("a", &[2, 1])]);
    assert_eq!(bank.check(), Ok(()));
}

#[test]
fn transfer_checker_detects_each_kind_of_anomaly() {
    type Reads<'a> = &'a [((u64, u64), &'a [(&'a str, &'a [u64])])];
    let unknown = [(0, Outcome::Unknown); 2];
    let cases: [(&str, _, Reads<'_>); 8] = [
        ("precede", CONCURRENT, &[((1, 5), &[("a", &[1]), ("b", &[])])]),
        ("precede", CONCURRENT, &[((20, 30), &[("a", &[1, 2]), ("b", &[2, 1])])]),
        ("precede", CONCURRENT, &[((20, 30), &[("a", &[1])])]),
        ("precede", unknown, &[((1, 2), &[("a", &[1])]), ((3, 4), &[("b", &[])])]),
        ("precede", [(0, Outcome::Done(1)), (2, Outcome::Done(3))], &[((4, 5), &[("a", &[2, 1])])]),
        ("twice", CONCURRENT, &[((20, 30), &[("a", &[1, 2, 1])])]),
        ("refused", [(0, Outcome::Refused); 2], &[((20, 30), &[("a", &[1])])]),
        ("one place", unknown, &[((1, 9), &[("a", &[1])]), ((1, 9), &[("a", &[2])])]),
    ];
    for (word, transfers, reads) in cases {
        let mut bank = bank(transfers);
        reads.iter().for_each(|(times, accounts)| read(&mut bank, *times, accounts));
        let verdict = bank.check();
        assert!(
            verdict.as_ref().is_err_and(|anomaly| anomaly.to_string().contains(word)),
            "{reads:?}: {verdict:?}"
        );
    }
}

#[test]
fn a_read_of_all_accounts_must_sum_to_zero() {
    let mut bank = bank(CONCURRENT);
    bank.read((1, 2), &[("a".into(), posting(1, -5, 0).into()), ("b".into(), vec![])], true);
    assert!(bank.check().is_err_and(|anomaly| anomaly.to_string().contains("the sum is -5")));
}
