//! Detects duplicate messages from a clerk.

/// A sliding anti-replay window over message numbers (RFC 4303, section 3.4.3). It drops duplicates
/// even if the original was rejected. Messages older than the window count as lost.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Window {
    highest: u64,
    /// Bit i is set if message `highest - i` was received.
    received: u64,
}

impl Window {
    /// Records a message number and returns whether it is new. Numbers start at 1.
    pub(crate) fn admits(&mut self, number: u64) -> bool {
        if number > self.highest {
            let further = u32::try_from(number - self.highest).unwrap_or(u32::MAX);
            self.received = self.received.checked_shl(further).unwrap_or(0) | 1;
            self.highest = number;
            return true;
        }
        let bit = u32::try_from(self.highest - number).ok().and_then(|i| 1_u64.checked_shl(i));
        let is_new = bit.is_some_and(|bit| self.received & bit == 0);
        self.received |= bit.unwrap_or(0);
        is_new && number > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_window_admits_each_message_once_in_any_order() {
        let mut window = Window::default();
        let mut received = |number| window.admits(number);
        assert!([1, 2, 5, 3].into_iter().all(&mut received));
        assert!(![5, 1, 3, 2, 0].into_iter().any(&mut received));
        assert!(received(4) && !received(4));
        assert!(received(68) && !received(68) && !received(4), "64 are remembered");
        assert!(received(6) && !received(5), "what is older counts as lost");
        assert!(received(u64::MAX) && !received(u64::MAX) && !received(68));
    }
}
