//! The limit of open files and connections, and how a node divides it.
//!
//! A process that has none left cannot open its own journal, so clients never get the last ones.

use std::io;

/// Kept for the disk, the links to other nodes, the debug endpoints and backups.
const RESERVED: u64 = 256;
/// Clients get as many as this at least, however few there are.
const CLIENTS_MIN: u64 = 16;

/// Raises the soft limit of open files as far as the system allows, and answers how many clients can be
/// connected at one time if `wanted` are to be; and what an operator should know.
///
/// # Errors
/// So few files may be open that a node cannot work.
pub(crate) fn clients_max(wanted: usize) -> Result<(usize, Option<String>), String> {
    let needed = wanted as u64 + RESERVED;
    let limit = match rlimit::increase_nofile_limit(needed) {
        Ok(limit) => limit,
        // Nobody forbids anything where there are no limits.
        Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok((wanted, None)),
        Err(error) => return Err(format!("the limit of open files cannot be read: {error}")),
    };
    share(wanted, limit)
}

/// The same for a limit that is known, and left as it is.
///
/// # Errors
/// So few files may be open that a node cannot work.
pub fn share(wanted: usize, limit: u64) -> Result<(usize, Option<String>), String> {
    let left = limit.saturating_sub(RESERVED);
    if left < CLIENTS_MIN {
        return Err(format!(
            "this process may open {limit} files, and a node needs {} at least: raise the hard limit \
             (`ulimit -Hn`, or LimitNOFILE= of its service)",
            RESERVED + CLIENTS_MIN
        ));
    }
    if left >= wanted as u64 {
        return Ok((wanted, None));
    }
    let note = format!(
        "at most {left} clients can be connected, and not {wanted} (`clients_max`): this process may open \
         {limit} files. Raise the hard limit (`ulimit -Hn`, or LimitNOFILE= of its service) for more"
    );
    Ok((left as usize, Some(note)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_never_get_what_the_disk_and_the_links_need() {
        assert_eq!(share(10_000, 524_288), Ok((10_000, None)));
        let (clients, note) = share(10_000, 1024).unwrap();
        assert_eq!(clients, 768);
        assert!(note.unwrap().starts_with("at most 768 clients"));
        assert!(share(10_000, 100).unwrap_err().contains("needs 272 at least"));
    }
}
