//! Answers a `WATCH` without asking the store if its whole transaction has arrived with it.
//!
//! Such a `WATCH` takes effect right before its `EXEC`, so no key can change in between. That is true only if the client
//! does not see its reply any earlier.

use super::{
    Connection,
    chains::{bytes_of, is},
};
use crate::limits::{CHAIN_BYTES_MAX, CHAIN_REQUESTS_MAX};

impl Connection {
    /// Whether the `WATCH` that was just read belongs to a transaction that has arrived. Replies are then withheld.
    pub(super) fn joins_exec(&mut self) -> bool {
        if self.until_exec.is_none() {
            self.until_exec = self.requests_until_exec();
            self.until_exec.inspect(|_| self.replies.withhold());
        }
        self.until_exec.is_some()
    }

    /// Counts the next requests up to `EXEC`, if they are further `WATCH` commands and one transaction.
    fn requests_until_exec(&mut self) -> Option<usize> {
        let (mut is_open, mut bytes) = (false, 0);
        for at in 0..CHAIN_REQUESTS_MAX {
            let args = self.peek(at)?;
            let is = |name: &str| is(args, name);
            bytes += bytes_of(args);
            match is_open {
                _ if bytes > CHAIN_BYTES_MAX => return None,
                false if is("multi") => is_open = true,
                false if is("watch") => {}
                false => return None,
                true if is("exec") => return Some(at + 1),
                // A second `MULTI` takes effect if the first is refused.
                true if ["discard", "multi", "reset", "quit"].into_iter().any(is) => return None,
                true => {}
            }
        }
        None
    }

    /// Takes note that a request has been read.
    pub(super) fn approach_exec(&mut self) {
        self.until_exec.iter_mut().for_each(|left| *left -= 1);
        if self.until_exec == Some(0) && self.session.transaction.is_none() {
            // `MULTI` was refused, so the watch stays. Its versions are unknown.
            self.session.watched.add(None);
        }
    }

    /// Lets the withheld replies follow the outcome of `EXEC`, once that is under way or answered.
    pub(super) fn pass_exec(&mut self) {
        let has_passed = |left: &mut usize| self.ending || *left == 0 && self.again.is_none();
        if self.until_exec.take_if(has_passed).is_some() {
            self.replies.release_after_last();
            if self.session.transaction.is_some() {
                // `EXEC` was refused.
                self.session.watched.add(None);
            }
        }
    }
}
