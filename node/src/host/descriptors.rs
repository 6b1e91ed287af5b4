//! Budgets the node's file descriptors.
//!
//! A process without free descriptors cannot open its journal, so clients never get the last ones.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::error::{FileLimitError, NodeError};

/// Descriptors reserved for the disk, peer links, debug endpoints and backups.
const RESERVED: u64 = 256;
/// The minimum number of descriptors that must remain for clients.
const CLIENTS_MIN: u64 = 16;

/// Raises the soft limit of open files to fit `wanted` clients, as far as the system allows.
/// Returns the number of clients that fit, and a warning if that is fewer.
///
/// # Errors
/// The limit is too low to run a node.
pub(crate) fn clients_max(wanted: usize) -> Result<(usize, Option<String>), NodeError> {
    let needed = wanted as u64 + RESERVED;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let (mut limit, allowed) =
        (current.unwrap_or(u64::MAX), needed.min(maximum.unwrap_or(u64::MAX)));
    if limit < allowed {
        let raised = setrlimit(Resource::Nofile, Rlimit { current: Some(allowed), maximum });
        limit = raised.map(|()| allowed).map_err(|error| NodeError::FileLimit(error.into()))?;
    }
    Ok(clients_within(wanted, limit)?)
}

/// Returns how many of `wanted` clients fit within `limit` open files, and a warning if that is
/// fewer.
///
/// # Errors
/// The limit is too low to run a node.
pub fn clients_within(
    wanted: usize,
    limit: u64,
) -> Result<(usize, Option<String>), FileLimitError> {
    let left = limit.saturating_sub(RESERVED);
    if left < CLIENTS_MIN {
        return Err(FileLimitError { limit, needed: RESERVED + CLIENTS_MIN });
    }
    if left >= wanted as u64 {
        return Ok((wanted, None));
    }
    let note = format!(
        "at most {left} clients can be connected, not {wanted} (`clients_max`): this process may open \
         {limit} files. Raise the hard limit (`ulimit -Hn`, or LimitNOFILE= of its service) for more"
    );
    Ok((left as usize, Some(note)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptor_budget_reserves_enough_for_the_disk_and_the_links() {
        assert_eq!(clients_within(10_000, 524_288), Ok((10_000, None)));
        let (clients, note) = clients_within(10_000, 1024).unwrap();
        assert_eq!(clients, 768);
        assert!(note.unwrap().starts_with("at most 768 clients"));
        assert!(
            clients_within(10_000, 100).unwrap_err().to_string().contains("needs 272 at least")
        );
    }
}
