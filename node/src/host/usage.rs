//! The resource usage of this process, and the machine's available memory.

use std::{env::consts::ARCH, fs, path::Path, sync::Arc, time::Duration};

use quorate_dashboard::Host;
use quorate_gateway::Usage;
use quorate_shardmaster::Site;

use crate::{config::Extras, host::resources::Resources};

/// One sixteenth of all memory is reserved for uses other than stored data.
const SPARE_PART: u64 = 16;

/// Clock ticks per second in Linux's process statistics.
const TICKS: u64 = 100;

/// Returns this process's resource usage, as far as the system reports it.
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

/// Returns the node's zone, and the memory that it may use.
pub(crate) fn site(extras: &Extras) -> Site {
    let found = || memory("self").iter().map(|room| room.all).min();
    Site::new(extras.zone.clone(), extras.memory_bytes.or_else(found).unwrap_or_default())
}

/// Returns the operating system's name, release and architecture, if available.
pub(crate) fn system() -> String {
    let read = |name: &str| fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok();
    let release = read("osrelease").unwrap_or_default();
    format!("{} {} {}", read("ostype").unwrap_or_default().trim(), release.trim(), ARCH)
}

/// Returns a function that collects host metrics. It may block if the disk hangs.
pub(crate) fn host_usage(resources: &Resources) -> Arc<dyn Fn() -> Host + Send + Sync> {
    let (disk, dir) = (resources.disk.clone(), resources.config.dir.clone());
    let tls = resources.encryptions.as_ref().map(|both| both.nodes.tls.clone());
    Arc::new(move || Host {
        usage: usage(),
        disk_available: disk.available_bytes(&dir).ok(),
        certificate_expires: tls
            .as_ref()
            .and_then(|tls| tls.expires().into_iter().chain(tls.authority_expires()).min()),
    })
}

/// Parses the user and system CPU time.
fn of_processors(stat: &str) -> [Duration; 2] {
    // The process name before the numbers may contain spaces and parentheses.
    let numbers = stat.rsplit(')').next().unwrap_or_default();
    let ticks = |at: usize| numbers.split_whitespace().nth(at)?.parse::<u64>().ok();
    [11, 12].map(|at| Duration::from_millis(ticks(at).unwrap_or_default() * 1000 / TICKS))
}

/// Total and available memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Available bytes.
    pub left: u64,
    /// Total bytes.
    pub all: u64,
}

impl Room {
    /// Whether memory is low enough to refuse writes that need more.
    pub fn is_short(&self) -> bool {
        self.left < self.all / SPARE_PART
    }
}

/// Returns the memory of the machine, then of each enclosing control group that has a limit.
/// `process` is a pid or `self`.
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

/// Returns the limits of the process's control group and its ancestors. `read` returns a file of a
/// group.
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

/// The names of the memory files in one version of control groups.
struct MemoryFiles {
    limits: &'static [&'static str],
    taken: &'static str,
    /// The lines of `memory.stat` that count the page cache, which is reclaimable.
    cached: [&'static str; 2],
}

const VERSION_1: MemoryFiles = MemoryFiles {
    limits: &["memory.limit_in_bytes"],
    taken: "memory.usage_in_bytes",
    cached: ["total_active_file ", "total_inactive_file "],
};

const VERSION_2: MemoryFiles = MemoryFiles {
    // Above `memory.high`, the kernel throttles a process to a standstill.
    limits: &["memory.max", "memory.high"],
    taken: "memory.current",
    cached: ["active_file ", "inactive_file "],
};

/// Without a limit, version 1 reports a number above this value, and version 2 reports `max`.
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
    fn cpu_times_are_parsed_after_the_process_name_in_proc_stat() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 9 0 0 0 250 31 0 0 20 0 3 0 55";
        assert_eq!(of_processors(stat), [2500, 310].map(Duration::from_millis));
    }

    #[test]
    fn available_memory_is_parsed_from_meminfo() {
        let meminfo = "MemTotal:       24000 kB\nMemFree:  1 kB\nMemAvailable:    9000 kB\n";
        let expected = Room { left: 9000 * 1024, all: 24_000 * 1024 };
        assert_eq!(of_machine(meminfo), Some(expected));
        assert_eq!(of_machine("MemTotal: 5 kB"), None);
    }

    #[test]
    fn cgroup_v1_limit_and_memory_high_count_as_memory_limits() {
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
    fn every_ancestor_cgroup_with_a_memory_limit_is_counted() {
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
