//! When each server last answered an earlier operation. An operation is not late while the queue before it moves (CLERK-11).

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use crate::submission::Server;

/// For each server, answered serials with their times. Both ascend.
#[derive(Default)]
pub(crate) struct Progress(BTreeMap<Server, VecDeque<(u64, Duration)>>);

impl Progress {
    /// Notes an answer. No serial below `oldest` is pending.
    pub(crate) fn note(&mut self, server: Server, serial: u64, oldest: u64, now: Duration) {
        let answers = self.0.entry(server).or_default();
        while answers.back().is_some_and(|(last, _)| *last >= serial) {
            answers.pop_back();
        }
        if answers.back().is_none_or(|(_, at)| *at < now) {
            answers.push_back((serial, now));
        }
        while answers.get(1).is_some_and(|(second, _)| *second < oldest) {
            answers.pop_front();
        }
    }

    /// When this server last answered a lower serial.
    pub(crate) fn at(&self, server: Server, serial: u64) -> Option<Duration> {
        let answers = self.0.get(&server)?;
        let lower = answers.partition_point(|(other, _)| *other < serial);
        Some(answers[lower.checked_sub(1)?].1)
    }

    /// When any server did.
    pub(crate) fn anywhere(&self, serial: u64) -> Option<Duration> {
        self.0.keys().filter_map(|server| self.at(*server, serial)).max()
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::{GroupId, NodeId};

    use super::*;

    #[test]
    fn only_answers_to_earlier_operations_count_as_progress() {
        let (mut progress, second) = (Progress::default(), Duration::from_secs(1));
        let [one, other] = [1, 2].map(|node| (GroupId(1), NodeId(node)));
        for (server, serial, at) in [(one, 2, 1), (one, 6, 2), (other, 4, 3), (one, 8, 4)] {
            progress.note(server, serial, 1, second * at);
        }
        let seconds = |at: Option<Duration>| at.map_or(0, |at| at.as_secs());
        assert_eq!([1, 3, 5, 7, 9].map(|it| seconds(progress.at(one, it))), [0, 1, 1, 2, 4]);
        assert_eq!([1, 3, 5, 7, 9].map(|it| seconds(progress.anywhere(it))), [0, 1, 3, 3, 4]);
        progress.note(one, 9, 9, second * 5);
        assert_eq!(progress.0[&one].len(), 2);
    }
}
