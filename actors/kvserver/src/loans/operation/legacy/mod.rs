//! At feature level 5, an operation takes a turn for the replies that it is expected to move. Its logs replay only by that rule.

use std::sync::Arc;

use quorate_protocol::GroupId;
use quorate_redis::Forecast;

use super::{Needs, Operation};
use crate::{Key, KvError, Need, Op, RedisCall};

impl Operation {
    /// Adds the expected replies to the bytes that are copied.
    pub(in crate::loans) fn with_forecast(
        &self,
        copied: usize,
        needs: &Needs,
        coordinator: GroupId,
        bytes_max: usize,
    ) -> Result<usize, KvError> {
        let replies = self.moving_replies(needs, coordinator, bytes_max as u64);
        if replies.certain_bytes > bytes_max as u64 {
            return Err(KvError::TooMuchToBorrow);
        }
        Ok(copied.saturating_add(replies.likely_bytes as usize).min(bytes_max))
    }

    /// Foresees the replies that the next attempt moves between groups.
    fn moving_replies(&self, needs: &Needs, coordinator: GroupId, bytes_max: u64) -> Forecast {
        let named = || self.job.op().into_iter().flat_map(Op::calls);
        let has_script = named().any(RedisCall::is_script);
        let scripted = Vec::from_iter(needs.calls.commands().take_while(|_| has_script));
        let copies = |with_executor: bool| {
            let lent = self
                .loans
                .iter()
                .filter(move |(group, _)| with_executor || **group != self.executor);
            lent.filter_map(|(_, loan)| loan.copies().map(Arc::as_ref))
        };
        let is_called =
            |key: &Key, is_omitted| is_omitted && self.claim.keys.get(key) != Some(&Need::Whole);
        // Another executor sends all replies back. Otherwise only those of remote calls move.
        let is_remote = self.executor != coordinator;
        let mut all =
            Forecast::of(named().chain(&scripted), copies(is_remote), |key, _, is_omitted| {
                is_remote || is_called(key, is_omitted)
            });
        // A lender leaves out a key beyond the limit, which a script may have read only after a wrong guess.
        let called = Forecast::of(scripted.iter(), copies(false), |key, bytes, is_omitted| {
            has_script && bytes <= bytes_max && is_called(key, is_omitted)
        });
        all.certain_bytes = all.certain_bytes.max(called.certain_bytes);
        all
    }
}
