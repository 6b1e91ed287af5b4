//! The credit that a group gives its senders, in bytes a second: the least that any of its replicas gives.
//!
//! A replica with values on disk frees memory only by checkpoints, and it has to apply all that the group commits. So it announces
//! its credit in its batches. A credit is no replicated state: it only delays proposals, and lapses unless it is repeated.

use std::{collections::BTreeMap, time::Duration};

use quorate_protocol::NodeId;

/// A replica that gives less is far behind.
pub(crate) const LOW: u64 = 1 << 20;
/// The announcement that ends a limit.
const UNLIMITED: u64 = u64::MAX;
/// A change is announced after this time. A sender can save up the credit of as long.
const REVISED_AFTER: Duration = Duration::from_millis(100);
/// Announcements lengthen the very log whose length lowers the credit, so one without a change is rare.
const REPEATED_AFTER: Duration = Duration::from_secs(1);
/// A credit has to outlast an election.
const LAPSES_AFTER: Duration = Duration::from_secs(5);
/// The progress of a replica that catches up is judged over this time, which spans several of its checkpoints.
const PERIOD: Duration = Duration::from_secs(5);

/// The credits of a group's replicas, as one of them knows them.
#[derive(Default)]
pub(crate) struct Credit {
    pub(crate) own: Option<u64>,
    /// The own credit that was last announced and when, unless its end was too.
    announced: Option<(u64, Duration)>,
    /// The credit of each node, and when it lapses.
    learned: BTreeMap<NodeId, (u64, Duration)>,
    /// The bytes that this sender may propose, and the time of that count. A large command leaves a debt.
    balance: (f64, Duration),
}

impl Credit {
    /// Returns the announcement that is due.
    pub(crate) fn news(&self, now: Duration) -> Option<u64> {
        match (self.own, self.announced) {
            (Some(own), Some((former, at))) => {
                let pause = if own == former { REPEATED_AFTER } else { REVISED_AFTER };
                (now >= at + pause).then_some(own)
            }
            (own, announced) => own.or(announced.map(|_| UNLIMITED)),
        }
    }

    /// Notes an own batch with requests of this size, and whether it has the announcement.
    pub(crate) fn on_proposed(&mut self, bytes: usize, has_news: bool, now: Duration) {
        if has_news {
            self.announced = self.own.map(|own| (own, now));
        }
        self.balance.0 -= bytes as f64;
    }

    /// Notes the announcement in a batch that was applied.
    pub(crate) fn learn(&mut self, node: NodeId, credit: u64, now: Duration) {
        self.learned.insert(node, (credit, now + LAPSES_AFTER));
    }

    /// Returns the bytes that the next batch may have, or else when to ask again.
    pub(crate) fn available(&mut self, now: Duration) -> Result<usize, Duration> {
        let rate = self.elsewhere(now).min(self.own.unwrap_or(UNLIMITED));
        if rate == UNLIMITED {
            self.balance = (0.0, now);
            return Ok(usize::MAX);
        }
        let (rate, step, (bytes, since)) = (rate as f64, REVISED_AFTER.as_secs_f64(), self.balance);
        let bytes = (bytes + rate * (now - since).as_secs_f64()).min(rate * step);
        self.balance = (bytes, now);
        match bytes >= 1.0 {
            true => Ok((rate * step) as usize),
            false => Err(now + Duration::from_secs_f64(((1.0 - bytes) / rate).clamp(0.001, step))),
        }
    }

    /// The least credit that another replica gives.
    pub(crate) fn elsewhere(&self, now: Duration) -> u64 {
        let valid = self.learned.values().filter(|(_, lapses_at)| now < *lapses_at);
        valid.fold(UNLIMITED, |least, (credit, _)| least.min(*credit))
    }
}

/// Finds a credit at which a replica that is behind gains on its group.
#[derive(Default)]
pub(crate) struct CatchUpCredit {
    pub(crate) credit: Option<u64>,
    /// The start of the period, with the lag and the written bytes then.
    start: Option<(Duration, u64, u64)>,
}

impl CatchUpCredit {
    /// Notes the bytes by which a replica lags, if any does, and all bytes that the group has written.
    pub(crate) fn observe(&mut self, lag: Option<u64>, written: u64, now: Duration) {
        let Some(lag) = lag else { return *self = CatchUpCredit::default() };
        let (since, former_lag, before) = *self.start.get_or_insert((now, lag, written));
        if now < since + PERIOD {
            return;
        }
        let (gained, new) = (former_lag.saturating_sub(lag), written - before);
        if gained < new / 4 {
            let rate = new / (now - since).as_secs();
            self.credit = Some((rate.min(self.credit.unwrap_or(rate)) / 2).max(LOW / 2));
        } else if gained > new {
            self.credit = self.credit.and_then(|credit| credit.checked_add(credit / 2));
        }
        self.start = Some((now, lag, written));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn writes_are_slowed_only_for_a_replica_that_does_not_gain() {
        // Returns the seconds to close a lag of 1000 MiB beside 20 MiB of writes a second, and the slowest writes.
        let chase = |replayed_mib: u64| {
            let (mut credit, mut lag, mut written, mut slowest) =
                (CatchUpCredit::default(), 1000 << 20, 0, 20);
            let seconds = (0..1000).find(|second| {
                credit.observe(Some(lag), written, Duration::from_secs(*second));
                let new = credit.credit.unwrap_or(u64::MAX).min(20 << 20);
                (written, slowest) = (written + new, slowest.min(new >> 20));
                lag = (lag + new).saturating_sub(replayed_mib << 20);
                lag == 0
            });
            credit.observe(None, written, Duration::MAX);
            assert_eq!(credit.credit, None);
            (seconds, slowest)
        };
        assert_eq!([30, 20, 10].map(chase), [(Some(99), 20), (Some(104), 10), (Some(219), 5)]);
    }

    #[test]
    fn credit_is_announced_repeated_and_ended() {
        let mut credit = Credit::default();
        assert_eq!(credit.news(ms(0)), None);
        credit.own = Some(1000);
        assert_eq!(credit.news(ms(0)), Some(1000));
        credit.on_proposed(0, true, ms(0));
        assert_eq!((credit.news(ms(999)), credit.news(ms(1000))), (None, Some(1000)));
        credit.own = Some(900);
        assert_eq!((credit.news(ms(99)), credit.news(ms(100))), (None, Some(900)));
        credit.own = None;
        assert_eq!(credit.news(ms(1)), Some(UNLIMITED));
        credit.on_proposed(0, true, ms(1));
        assert_eq!(credit.news(ms(500)), None);
    }

    #[test]
    fn least_credit_holds_until_it_ends_or_lapses() {
        let mut credit = Credit::default();
        credit.learn(NodeId(2), 4000, ms(0));
        credit.learn(NodeId(3), 1000, ms(0));
        assert_eq!(credit.available(ms(50)), Ok(100));
        credit.learn(NodeId(3), UNLIMITED, ms(60));
        assert_eq!(credit.available(ms(60)), Ok(400));
        credit.learn(NodeId(2), 0, ms(70));
        assert_eq!(credit.available(ms(900)), Err(ms(1000)));
        assert_eq!(credit.available(ms(70) + LAPSES_AFTER), Ok(usize::MAX));
    }

    #[test]
    fn large_command_leaves_a_debt_that_a_higher_credit_pays_sooner() {
        let mut credit = Credit { own: Some(1000), ..Credit::default() };
        assert_eq!(credit.available(ms(1000)), Ok(100));
        credit.on_proposed(3000, false, ms(1000));
        assert_eq!(credit.available(ms(2000)), Err(ms(2100)));
        credit.own = Some(10_000);
        assert_eq!([2100, 2200].map(|now| credit.available(ms(now)).is_ok()), [false, true]);
    }
}
