//! The server binary under test: cargo builds it once.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};

/// How the server is built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// Quick to build.
    Debug,
    /// As users run it.
    Release,
}

/// Builds the server. Returns the path of the binary.
///
/// # Errors
/// Cargo cannot be run, or the server does not build.
pub fn build(profile: Profile) -> anyhow::Result<PathBuf> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let root = here.ancestors().nth(3).context("the crate is not three folders below the root")?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.current_dir(root).args(match profile {
        // With the features of the workspace's tests, cargo has nothing to build again.
        Profile::Debug => {
            ["build", "--quiet", "--package=slipring-features", "--package=slipring", "--bin=slipring"]
        }
        Profile::Release => ["build", "--quiet", "--release", "--package=slipring", "--bins"],
    });
    let status = command.status().context("cargo cannot be run")?;
    if !status.success() {
        bail!("the server does not build: {status}");
    }
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    let folder = if profile == Profile::Debug { "debug" } else { "release" };
    let binary = target.join(folder).join("slipring");
    binary.is_file().then_some(()).with_context(|| format!("{} does not exist", binary.display()))?;
    Ok(binary)
}
