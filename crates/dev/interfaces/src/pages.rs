//! The pages of the manual that are generated from the code: `docs/reference`.
//!
//! Invariant: a page depends only on the source, never on the machine that writes it.

mod limits;
mod metrics;
mod settings;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use xtask::shell::root;

use crate::node::Node;

const NOTE: &str = "<!-- Generated from the code by `cargo xtask fix`. Do not edit this page. -->";

/// A page with the text that it should have.
pub(crate) struct Page {
    name: &'static str,
    text: String,
}

impl Page {
    /// Writes the page.
    pub(crate) fn write(&self) -> Result<()> {
        std::fs::create_dir_all(folder())?;
        std::fs::write(self.path(), &self.text).with_context(|| self.path().display().to_string())
    }

    fn is_current(&self) -> bool {
        std::fs::read_to_string(self.path()).is_ok_and(|text| text == self.text)
    }

    fn path(&self) -> PathBuf {
        folder().join(self.name)
    }
}

/// All pages for a binary of this checkout, which also runs as `node`.
pub(crate) fn generate(binary: &Path, node: &Node) -> Result<Vec<Page>> {
    let texts = [
        ("settings.md", settings::page(&describe_settings(binary)?)?),
        ("metrics.md", metrics::page(&node.metrics_text()?)),
        ("limits.md", limits::page(&root())?),
    ];
    Ok(texts.into_iter().map(|(name, text)| Page { name, text: format!("{NOTE}\n{text}") }).collect())
}

/// Fails if a page differs from its file.
pub(crate) fn check(pages: &[Page]) -> Result<()> {
    let stale: Vec<&str> = pages.iter().filter(|page| !page.is_current()).map(|page| page.name).collect();
    if stale.is_empty() {
        return Ok(());
    }
    bail!("out of date in docs/reference: {}; `cargo xtask fix` writes these pages", stale.join(", "))
}

fn folder() -> PathBuf {
    root().join("docs/reference")
}

/// The description of each setting, with its default.
fn describe_settings(binary: &Path) -> Result<Vec<Value>> {
    let done = Command::new(binary).args(["config", "--json"]).env_clear().output()?;
    ensure!(done.status.success(), "`slipring config` failed: {}", String::from_utf8_lossy(&done.stderr));
    Ok(serde_json::from_slice(&done.stdout)?)
}
