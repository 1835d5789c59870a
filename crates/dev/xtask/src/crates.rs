//! The crates of the workspace, in their groups.

use std::path::PathBuf;

use anyhow::{Context, Result};
use xtask::shell::root;

/// The folders in `crates`, from the lowest to the highest. Programs name the crates without a group by their paths.
const GROUPS: [&str; 11] = [
    "logic", "services", "system", "cluster", "gateways", "apps", "core", "product", "slipring", "sim", "dev",
];

/// One crate.
pub(crate) struct Crate {
    /// The name of its folder.
    pub(crate) name: String,
    pub(crate) folder: PathBuf,
    /// The place of its group among all groups.
    pub(crate) rank: usize,
}

/// All crates in `crates`.
pub(crate) fn all() -> Result<Vec<Crate>> {
    let mut crates = Vec::new();
    for group in std::fs::read_dir(root().join("crates"))? {
        let group = group?.path();
        let rank = GROUPS.iter().position(|name| group.ends_with(name));
        let rank = rank.with_context(|| format!("{} is no group of crates.rs", group.display()))?;
        let mut folders = vec![group.clone()];
        for entry in std::fs::read_dir(&group)? {
            folders.push(entry?.path());
        }
        for folder in folders.into_iter().filter(|folder| folder.join("Cargo.toml").exists()) {
            let name = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
            crates.push(Crate { name, folder, rank });
        }
    }
    crates.sort_by_key(|one| (one.rank, one.name.clone()));
    Ok(crates)
}
