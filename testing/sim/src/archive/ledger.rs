//! Transfers between accounts, and what a restored moment must show of them.
//!
//! An account is the list of its postings. A transfer appends its number to two accounts in one transaction.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use quorate_archive::Moment;
use quorate_clerk::Outcome;
use quorate_kvserver::{Op, Reply, backup::Decoder};

use super::SKEW_MS_MAX;
use crate::{checkers::Violation, clients::Client, world::World};

const ACCOUNTS: u64 = 24;

struct Transfer {
    accounts: [String; 2],
    sent_ms: u64,
    acknowledged_ms: Option<u64>,
    /// The teller's last transfer that was acknowledged before this one was sent.
    follows: Option<usize>,
}

/// All transfers of a world, by their numbers.
#[derive(Clone, Default)]
pub(super) struct Ledger(Rc<RefCell<Vec<Transfer>>>);

fn now_ms(world: &World) -> u64 {
    world.elapsed().as_millis() as u64
}

impl Ledger {
    /// Makes one transfer after the other.
    pub(super) async fn tell(self, world: World, client: Client) {
        let mut follows = None;
        loop {
            let first = world.below(ACCOUNTS);
            let accounts = [first, first + 1 + world.below(ACCOUNTS - 1)]
                .map(|it| format!("account{}", it % ACCOUNTS));
            let number = self.0.borrow().len();
            let ops = accounts
                .clone()
                .map(|account| Op::command(["append".into(), account, format!("{number} ")]));
            self.0.borrow_mut().push(Transfer {
                accounts,
                sent_ms: now_ms(&world),
                acknowledged_ms: None,
                follows,
            });
            let outcome =
                client.attempt_on(1, Op::Atomic { conditions: vec![], ops: ops.into() }).await;
            if let Some(Outcome::Done(Reply::Each(_))) = outcome {
                (self.0.borrow_mut()[number].acknowledged_ms, follows) =
                    (Some(now_ms(&world)), Some(number));
            }
            // Bursts put dependent transfers closer together than the clocks are.
            world.sleep_ms(if world.permille(250) { world.below(400) } else { 0 }).await;
        }
    }

    /// The times at which transfers were acknowledged.
    pub(super) fn acknowledgements(&self) -> Vec<u64> {
        self.0.borrow().iter().filter_map(|transfer| transfer.acknowledged_ms).collect()
    }

    /// Checks that a moment has whole transfers: all earlier ones, no later ones, and those that each follows.
    pub(super) fn check(&self, moment: Moment) -> Result<(), Violation> {
        let at_ms = moment.at_ms();
        let broken =
            |what: String| Violation::new("moments-are-real", format!("at {at_ms} ms {what}"));
        let postings =
            postings(moment).map_err(|error| broken(format!("the backup is invalid: {error}")))?;
        for (number, transfer) in self.0.borrow().iter().enumerate() {
            let what = match postings.get(&number) {
                Some(found)
                    if found.len() != 2
                        || BTreeSet::from_iter(found)
                            != BTreeSet::from_iter(&transfer.accounts) =>
                {
                    format!("is in {found:?}")
                }
                Some(_) if transfer.sent_ms > at_ms => {
                    format!("was not sent before {} ms", transfer.sent_ms)
                }
                Some(_) if transfer.follows.is_some_and(|it| !postings.contains_key(&it)) => {
                    "lacks its cause".into()
                }
                None if transfer.acknowledged_ms.is_some_and(|ms| ms + SKEW_MS_MAX < at_ms) => {
                    "is lost".into()
                }
                _ => continue,
            };
            return Err(broken(format!("transfer {number} {what}")));
        }
        Ok(())
    }
}

/// The accounts that have each transfer.
fn postings(moment: Moment) -> Result<BTreeMap<usize, Vec<String>>, Box<dyn std::error::Error>> {
    let mut postings = BTreeMap::<usize, Vec<String>>::new();
    let (mut decoder, _) = Decoder::begin(moment.backup()?.into_reader())?;
    while let Some(block) = decoder.next_block()? {
        for pair in block.pairs {
            for number in str::from_utf8(&pair.value)?.split_whitespace() {
                postings
                    .entry(number.parse()?)
                    .or_default()
                    .push(str::from_utf8(&pair.key)?.into());
            }
        }
    }
    Ok(postings)
}
