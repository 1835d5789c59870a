//! A control group that limits the memory of a node, with the cached pages of its files.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The group. It is removed when this is dropped, so its processes must end first.
pub(crate) struct Group(PathBuf);

impl Group {
    pub(crate) fn create(bytes: u64) -> Result<Self> {
        let (root, limit) = match Path::new("/sys/fs/cgroup/memory") {
            version_1 if version_1.is_dir() => (own_group(version_1), "memory.limit_in_bytes"),
            // In version 2, a group with processes cannot limit the groups below it.
            _ => (PathBuf::from("/sys/fs/cgroup"), "memory.max"),
        };
        let folder = root.join(format!("slipring-bench-{}", std::process::id()));
        let refusal = || {
            format!("cannot limit memory with the control group {}; run this row as root", folder.display())
        };
        std::fs::create_dir(&folder).with_context(refusal)?;
        let group = Self(folder.clone());
        std::fs::write(folder.join(limit), bytes.to_string()).with_context(refusal)?;
        Ok(group)
    }

    /// The words that run the program after them in the group.
    pub(crate) fn wrapper(&self) -> Vec<String> {
        let members = self.0.join("cgroup.procs").display().to_string();
        ["sh", "-c", "echo $$ > \"$0\" && exec \"$@\"", &members].map(str::to_owned).into()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // An empty group that stays behind limits nothing.
        let _ = std::fs::remove_dir(&self.0);
    }
}

/// The group of this process in version 1. Below it, the limit of the caller holds for the node too.
fn own_group(root: &Path) -> PathBuf {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own = groups.lines().find_map(|line| line.split_once(":memory:/")).map(|(_, path)| root.join(path));
    // Inside a container, the visible root is that group.
    own.filter(|folder| folder.is_dir()).unwrap_or_else(|| root.to_owned())
}
