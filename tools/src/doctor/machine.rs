//! Checks system resources: file descriptors, memory and the clock.

use std::process::{Command, Stdio};

use procfs_core::{
    FromRead,
    process::{LimitValue, Limits},
};
use quorate_node::config::NodeConfig;
use quorate_node::{Room, clients_within, memory};

use super::finding::Finding;

const FILES: &str = "open files";
const MEMORY: &str = "memory";
const CLOCK: &str = "clock";

/// Examines the machine. `process` is the pid of a node that runs on it.
pub(super) fn examine(process: Option<u32>) -> Vec<Finding> {
    let name = process.map_or_else(|| "self".into(), |process| process.to_string());
    let mut findings = vec![judge_memory(&memory(&name))];
    findings.push(judge_clock(is_synchronised()));
    findings
}

/// Checks that the open file limit allows `clients_max` connections. If the node is down, it uses
/// the limit of this process.
pub(super) fn open_files(config: &NodeConfig, process: Option<u32>) -> Option<Finding> {
    let name = process.map_or_else(|| "self".into(), |process| process.to_string());
    // A node raises its soft limit up to the hard one.
    let limit =
        match Limits::from_file(format!("/proc/{name}/limits")).ok()?.max_open_files.hard_limit {
            LimitValue::Unlimited => u64::MAX,
            LimitValue::Value(limit) => limit,
        };
    Some(judge_files(config.clients_max, limit, process.is_some()))
}

fn judge_files(clients_max: usize, limit: u64, is_of_node: bool) -> Finding {
    let of = if is_of_node { "the node" } else { "a node that is started from here" };
    let raise = "raise the hard limit: LimitNOFILE= of its service, or `ulimit -Hn`";
    match clients_within(clients_max, limit) {
        Ok((clients, None)) => Finding::well(FILES, format!("enough for {clients} clients")),
        Ok((clients, Some(_))) => Finding::look(
            FILES,
            format!("{of} can serve {clients} clients, not {clients_max} (`clients_max`)"),
            raise,
        ),
        Err(_) => {
            Finding::wrong(FILES, format!("{of} may open only {limit}, too few to start"), raise)
        }
    }
}

fn judge_memory(rooms: &[Room]) -> Finding {
    // Find the tightest limit among the machine and the node's control groups.
    let tightest = rooms.iter().enumerate().min_by_key(|(_, room)| (!room.is_short(), room.left));
    let Some((at, room)) = tightest else {
        return Finding::well(MEMORY, "this system does not report available memory");
    };
    let of = if at == 0 { "the machine" } else { "the control group" };
    let text = format!("{} of {} MiB of {of} are left", room.left >> 20, room.all >> 20);
    match room.is_short() {
        false => Finding::well(MEMORY, text),
        true => Finding::wrong(
            MEMORY,
            format!("{text}: clients get OOM for writes that need more memory"),
            "end other programs, give the node more (MemoryMax= of its service), or `CONFIG SET maxmemory`",
        ),
    }
}

/// Whether systemd reports the clock as synchronised.
fn is_synchronised() -> Option<bool> {
    let mut ask = Command::new("timedatectl");
    ask.args(["show", "--property=NTPSynchronized", "--value"]).stdin(Stdio::null());
    match ask.output().ok()?.stdout.trim_ascii() {
        b"yes" => Some(true),
        b"no" => Some(false),
        _ => None,
    }
}

fn judge_clock(is_synchronised: Option<bool>) -> Finding {
    match is_synchronised {
        Some(true) => Finding::well(CLOCK, "it is synchronised"),
        Some(false) => Finding::look(
            CLOCK,
            "it is not synchronised",
            "synchronise it with chrony or systemd-timesyncd. No data depends on it, but logs and certificates do",
        ),
        None => Finding::well(CLOCK, "this system does not report whether it is synchronised"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::finding::State;
    use super::*;

    #[test]
    fn doctor_flags_an_open_file_limit_below_the_client_limit() {
        assert_eq!(judge_files(10_000, 524_288, true).state, State::Well);
        assert_eq!(judge_files(10_000, 1024, true).state, State::Look);
        assert_eq!(judge_files(10_000, 100, false).state, State::Wrong);
    }

    #[test]
    fn doctor_judges_memory_by_the_tightest_limit() {
        let room = |left: u64, all: u64| Room { left: left << 20, all: all << 20 };
        assert_eq!(judge_memory(&[room(9000, 16_000)]).state, State::Well);
        let tight = judge_memory(&[room(9000, 16_000), room(10, 512)]);
        assert_eq!(tight.state, State::Wrong);
        assert!(tight.text.starts_with("10 of 512 MiB of the control group"), "{}", tight.text);
    }
}
