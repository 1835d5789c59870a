//! The memory that this process may use: the limit of its control group, or the memory of the machine.

use std::path::Path;
use std::sync::LazyLock;

/// The root directory, the file name and the start of the line of control group limits, for versions 2 and 1.
///
/// Above `memory.high`, the system slows a process until it hardly runs. Only `memory.stat` shows the limit of a parent group that
/// a container cannot see.
const GROUP_LIMITS: [(&str, &str, &str); 4] = [
    ("/sys/fs/cgroup", "memory.max", ""),
    ("/sys/fs/cgroup", "memory.high", ""),
    ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", ""),
    ("/sys/fs/cgroup/memory", "memory.stat", "hierarchical_memory_limit "),
];

/// The bytes that this process may use, or `None` if unknown. The first call reads them.
#[must_use]
pub fn memory_of_process() -> Option<u64> {
    static BYTES: LazyLock<Option<u64>> = LazyLock::new(read);
    *BYTES
}

fn read() -> Option<u64> {
    let machine = std::fs::read_to_string("/proc/meminfo").ok().and_then(|text| total(&text));
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits = GROUP_LIMITS
        .iter()
        .flat_map(|(root, file, label)| group_limits(Path::new(root), file, label, &groups));
    limits.chain(machine).min()
}

/// The total memory of the machine in `/proc/meminfo`.
fn total(meminfo: &str) -> Option<u64> {
    let kilobytes = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"));
    kilobytes?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// The limits of the process's control groups and of their parents. Inside a container, the visible root is the
/// process's own group.
fn group_limits(root: &Path, file: &str, label: &str, groups: &str) -> Vec<u64> {
    let mut limits = Vec::new();
    for group in groups.lines().filter_map(|line| line.splitn(3, ':').nth(2)).chain(["/"]) {
        for folder in Path::new(group.trim_start_matches('/')).ancestors() {
            let text = std::fs::read_to_string(root.join(folder).join(file)).unwrap_or_default();
            let limit = text.lines().find_map(|line| line.strip_prefix(label)).unwrap_or_default();
            // The text "max" means no limit.
            limits.extend(limit.parse::<u64>().ok().filter(|limit| *limit > 0));
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_total_is_read_from_meminfo() {
        assert_eq!(total("MemFree: 1 kB\nMemTotal:       24689764 kB\n"), Some(24_689_764 * 1024));
        for text in ["", "MemTotal: many kB", "MemTotal: 99999999999999999999 kB"] {
            assert_eq!(total(text), None);
        }
    }

    #[test]
    fn lowest_limit_of_a_group_and_its_parents_applies() {
        let root = tempfile::tempdir().expect("a directory");
        let group = root.path().join("a/b");
        std::fs::create_dir_all(&group).expect("made");
        let limits = || {
            let mut limits = group_limits(root.path(), "memory.max", "", "1:cpu:/other\n0::/a/b\n");
            limits.sort_unstable();
            limits
        };
        assert!(limits().is_empty());
        std::fs::write(group.join("memory.max"), "max\n").expect("written");
        std::fs::write(root.path().join("a/memory.max"), "500\n").expect("written");
        assert_eq!(limits(), [500]);
        std::fs::write(root.path().join("memory.max"), "400\n").expect("written");
        assert_eq!(limits().first(), Some(&400));
    }

    #[test]
    fn limit_of_an_invisible_parent_applies() {
        let root = tempfile::tempdir().expect("a directory");
        let (_, file, label) = GROUP_LIMITS[3];
        let statistics = "rss 7\nhierarchical_memory_limit 300\nhierarchical_memsw_limit 200\n";
        std::fs::write(root.path().join(file), statistics).expect("written");
        assert_eq!(group_limits(root.path(), file, label, ""), [300]);
    }
}
