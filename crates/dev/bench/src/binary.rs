//! The binary that a benchmark measures.

use std::path::PathBuf;

use anyhow::{Context, Result};

/// The path of the given binary, or of a new release.
pub(crate) fn binary(given: Option<&PathBuf>) -> Result<String> {
    let path = match given {
        Some(path) => path.canonicalize().with_context(|| format!("{} cannot be run", path.display()))?,
        None => xtask::build::release()?,
    };
    Ok(path.to_str().context("the path of the binary is not text")?.to_owned())
}
