//! The resource usage of this process, and the machine's available memory.

use std::{
    env::consts::ARCH,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use procfs_core::{
    FromRead, Meminfo, ProcessCGroup, ProcessCGroups,
    process::{Stat, Status},
};
use quorate_dashboard::Host;
use quorate_gateway::Usage;
use quorate_shardmaster::Site;

use crate::{config::NodeConfig, host::resources::Resources};

/// One sixteenth of all memory is reserved for uses other than stored data.
const SPARE_PART: u64 = 16;

/// Clock ticks per second in Linux's process statistics.
const TICKS: u64 = 100;

/// Returns this process's resource usage, as far as the system reports it.
pub(crate) fn usage() -> Usage {
    let status = Status::from_file("/proc/self/status").ok();
    let kibibytes =
        |of: fn(&Status) -> Option<u64>| status.as_ref().and_then(of).unwrap_or(0) << 10;
    let ticks = Stat::from_file("/proc/self/stat").map_or([0; 2], |stat| [stat.utime, stat.stime]);
    let [user, system] = ticks.map(|ticks| Duration::from_millis(ticks * 1000 / TICKS));
    Usage {
        memory: kibibytes(|status| status.vmrss),
        memory_peak: kibibytes(|status| status.vmhwm),
        memory_of_machine: of_machine().map_or(0, |machine| machine.all),
        is_memory_short: memory("self").iter().any(Room::is_short),
        user,
        system,
    }
}

/// Returns the memory that the node may use: the configured one, or that of its machine. It is 0 if unknown.
pub(crate) fn memory_bytes(configured: Option<u64>) -> u64 {
    configured.or_else(|| memory("self").iter().map(|room| room.all).min()).unwrap_or_default()
}

/// Returns the node's zone, and the memory that it may use.
pub(crate) fn site(config: &NodeConfig) -> Site {
    Site::new(config.zone.clone(), memory_bytes(config.memory_bytes))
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
    let own =
        ProcessCGroups::from_file(format!("/proc/{process}/cgroup")).map_or(vec![], |own| own.0);
    let groups = of_control_groups(&own, |group, name| {
        fs::read_to_string(Path::new("/sys/fs/cgroup").join(group).join(name)).ok()
    });
    of_machine().into_iter().chain(groups).collect()
}

fn of_machine() -> Option<Room> {
    let machine = Meminfo::from_file("/proc/meminfo").ok()?;
    Some(Room { left: machine.mem_available?, all: machine.mem_total })
}

/// Returns the limits of the process's control group and its ancestors. `read` returns a file of a
/// group.
fn of_control_groups(
    own: &[ProcessCGroup],
    read: impl Fn(&Path, &str) -> Option<String>,
) -> Vec<Room> {
    let path = |group: &ProcessCGroup| PathBuf::from(group.pathname.trim_start_matches('/'));
    let has_memory = |group: &&ProcessCGroup| group.controllers.iter().any(|it| it == "memory");
    let of_version_1 =
        own.iter().find(has_memory).map(|group| Path::new("memory").join(path(group)));
    let of_version_2 = own.iter().find(|group| group.hierarchy == 0).map(path).unwrap_or_default();
    let (own, files) = of_version_1.map_or((of_version_2, &VERSION_2), |own| (own, &VERSION_1));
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

    fn of_control_groups(own: &str, read: impl Fn(&Path, &str) -> Option<String>) -> Vec<Room> {
        super::of_control_groups(&ProcessCGroups::from_read(own.as_bytes()).unwrap().0, read)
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
