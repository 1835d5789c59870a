//! A control group that limits the memory of a node, with the cached pages of its files.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The group. It is removed when this is dropped, so its processes must end first.
pub(super) struct Group(PathBuf);

impl Group {
    pub(super) fn create(bytes: u64) -> Result<Self> {
        let (root, limit) = match Path::new("/sys/fs/cgroup/memory") {
            version_1 if version_1.is_dir() => (version_1, "memory.limit_in_bytes"),
            _ => (Path::new("/sys/fs/cgroup"), "memory.max"),
        };
        let folder = root.join(format!("slipring-bench-{}", std::process::id()));
        let refusal = || {
            format!("cannot limit memory with the control group {}; run this part as root", folder.display())
        };
        std::fs::create_dir(&folder).with_context(refusal)?;
        let group = Self(folder.clone());
        std::fs::write(folder.join(limit), bytes.to_string()).with_context(refusal)?;
        Ok(group)
    }

    /// The words that run a binary in the group.
    pub(super) fn program(&self, binary: &str) -> Vec<String> {
        let members = self.0.join("cgroup.procs").display().to_string();
        ["sh", "-c", "echo $$ > \"$0\" && exec \"$@\"", &members, binary].map(str::to_owned).into()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // An empty group that stays behind limits nothing.
        let _ = std::fs::remove_dir(&self.0);
    }
}
