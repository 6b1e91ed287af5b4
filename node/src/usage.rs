//! What this process takes of the machine, and what memory is left there.

use std::{env::consts::ARCH, fs, path::Path, sync::Arc, time::Duration};

use quorate_dashboard::Host;
use quorate_gateway::Usage;

use crate::resources::Resources;

/// A part of all memory stays free for what a node needs besides its data: the sixteenth.
const SPARE_PART: u64 = 16;

/// How many of them the system counts in a second, on every machine that runs Linux.
const TICKS: u64 = 100;

/// As far as the system tells.
pub(crate) fn usage() -> Usage {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let status = read("/proc/self/status");
    let bytes = |name: &str| kibibytes(&status, name).unwrap_or_default();
    let [user, system] = of_processors(&read("/proc/self/stat"));
    Usage {
        memory: bytes("VmRSS:"),
        memory_peak: bytes("VmHWM:"),
        memory_of_machine: of_machine(&read("/proc/meminfo")).map_or(0, |machine| machine.all),
        is_memory_short: memory("self").iter().any(Room::is_short),
        user,
        system,
    }
}

/// The system that the machine runs, as far as it tells.
pub(crate) fn system() -> String {
    let read = |name: &str| fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok();
    let release = read("osrelease").unwrap_or_default();
    format!("{} {} {}", read("ostype").unwrap_or_default().trim(), release.trim(), ARCH)
}

/// What the metrics tell of the host of a node. To look may take long, if the disk does not answer.
pub(crate) fn host_usage(resources: &Resources) -> Arc<dyn Fn() -> Host + Send + Sync> {
    let (disk, dir) = (resources.disk.clone(), resources.config.dir.clone());
    let tls = resources.encryptions.as_ref().map(|both| both.nodes.tls.clone());
    Arc::new(move || Host {
        usage: usage(),
        disk_available: disk.available_bytes(&dir).ok(),
        certificate_expires: tls.as_ref().and_then(|tls| tls.expires()),
    })
}

/// Time in the process' own code, and in the system's.
fn of_processors(stat: &str) -> [Duration; 2] {
    // The name before them may have spaces and brackets in it.
    let numbers = stat.rsplit(')').next().unwrap_or_default();
    let ticks = |at: usize| numbers.split_whitespace().nth(at)?.parse::<u64>().ok();
    [11, 12].map(|at| Duration::from_millis(ticks(at).unwrap_or_default() * 1000 / TICKS))
}

/// How much memory there is, and how much of it is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Bytes that can be had.
    pub left: u64,
    /// Bytes in all.
    pub all: u64,
}

impl Room {
    /// Whether so little is left that writes are refused which take more.
    pub fn is_short(&self) -> bool {
        self.left < self.all / SPARE_PART
    }
}

/// The memory of the machine, then that of each control group around a process which has a limit. `process` is its
/// number, or `self`.
pub fn memory(process: &str) -> Vec<Room> {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let groups = of_control_groups(&read(&format!("/proc/{process}/cgroup")), |group, name| {
        fs::read_to_string(Path::new("/sys/fs/cgroup").join(group).join(name)).ok()
    });
    of_machine(&read("/proc/meminfo")).into_iter().chain(groups).collect()
}

fn kibibytes(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

fn of_machine(meminfo: &str) -> Option<Room> {
    let (left, all) = (kibibytes(meminfo, "MemAvailable:")?, kibibytes(meminfo, "MemTotal:")?);
    Some(Room { left, all })
}

/// The limits of the control group that the process is in, and of those around it. `read` gives a file of one.
fn of_control_groups(own: &str, read: impl Fn(&Path, &str) -> Option<String>) -> Vec<Room> {
    let of_version_1 = own.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        controllers.split(',').any(|name| name == "memory").then(|| Path::new("memory").join(group))
    });
    let of_version_2 = own.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let (own, files) =
        of_version_1.map_or((of_version_2.into(), &VERSION_2), |own| (own, &VERSION_1));
    // A container sees its own group as the root.
    own.ancestors().filter_map(|group| of_control_group(files, |name| read(group, name))).collect()
}

/// Where a version of control groups tells of memory.
struct MemoryFiles {
    limits: &'static [&'static str],
    taken: &'static str,
    /// The lines of `memory.stat` that count cached files. Those can go at any time.
    cached: [&'static str; 2],
}

const VERSION_1: MemoryFiles = MemoryFiles {
    limits: &["memory.limit_in_bytes"],
    taken: "memory.usage_in_bytes",
    cached: ["total_active_file ", "total_inactive_file "],
};

const VERSION_2: MemoryFiles = MemoryFiles {
    // Above the second one the kernel slows a process down until it stands still.
    limits: &["memory.max", "memory.high"],
    taken: "memory.current",
    cached: ["active_file ", "inactive_file "],
};

/// Without a limit version 1 says a number above this one, and version 2 says `max`.
const NO_LIMIT: u64 = 1 << 62;

fn of_control_group(files: &MemoryFiles, read: impl Fn(&str) -> Option<String>) -> Option<Room> {
    let number = |name: &str| read(name)?.trim().parse::<u64>().ok();
    let all =
        files.limits.iter().filter_map(|name| number(name)).min().filter(|all| *all < NO_LIMIT)?;
    let (taken, stat) = (number(files.taken)?, read("memory.stat")?);
    let line = |name: &&str| {
        stat.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok())
    };
    let cached: u64 = files.cached.iter().filter_map(line).sum();
    Some(Room { left: all.saturating_sub(taken.saturating_sub(cached)), all })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_processors_stands_behind_the_name() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 9 0 0 0 250 31 0 0 20 0 3 0 55";
        assert_eq!(of_processors(stat), [2500, 310].map(Duration::from_millis));
    }

    #[test]
    fn the_machine_tells_what_is_left() {
        let meminfo = "MemTotal:       24000 kB\nMemFree:  1 kB\nMemAvailable:    9000 kB\n";
        let expected = Room { left: 9000 * 1024, all: 24_000 * 1024 };
        assert_eq!(of_machine(meminfo), Some(expected));
        assert_eq!(of_machine("MemTotal: 5 kB"), None);
    }

    #[test]
    fn limits_of_version_1_count_and_so_does_memory_high() {
        let read = |group: &Path, name: &str| {
            let text = match (group.to_str()?, name) {
                ("memory/node", "memory.limit_in_bytes") | ("node", "memory.high") => "1000\n",
                ("memory", "memory.limit_in_bytes") => "9223372036854771712\n",
                ("node", "memory.max") => "max\n",
                (_, "memory.usage_in_bytes" | "memory.current") => "900\n",
                (_, "memory.stat") => {
                    "active_file 50\ntotal_active_file 100\ntotal_inactive_file 200\n"
                }
                _ => return None,
            };
            Some(text.to_string())
        };
        let both = "5:cpu:/other\n4:memory:/node\n0::/\n";
        assert_eq!(of_control_groups(both, read), [Room { left: 400, all: 1000 }]);
        assert_eq!(of_control_groups("0::/node\n", read), [Room { left: 150, all: 1000 }]);
    }

    #[test]
    fn every_control_group_counts_that_has_a_limit() {
        let read = |group: &Path, name: &str| {
            let max = match group.to_str()? {
                "system.slice/quorate.service" => "1000\n",
                "system.slice" => "max\n",
                "" => "5000\n",
                _ => return None,
            };
            let text = match name {
                "memory.max" => max,
                "memory.current" => "900\n",
                "memory.stat" => "anon 600\nactive_file 100\ninactive_file 200\n",
                _ => return None,
            };
            Some(text.to_string())
        };
        let (service, root) = (Room { left: 400, all: 1000 }, Room { left: 4400, all: 5000 });
        assert_eq!(of_control_groups("0::/system.slice/quorate.service\n", read), [service, root]);
        assert_eq!(of_control_groups("0::/\n", read), [root], "a container's own");
        assert_eq!(of_control_groups("", read), [root], "there is nothing to know");
    }
}
