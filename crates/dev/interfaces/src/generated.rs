//! The generated files that the product compiles in. They are committed, so that its build needs no generator.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};

use crate::tree::Tree;
use crate::{openapi, proto};

/// Writes the generated files.
pub(crate) fn write(tree: &Tree) -> Result<()> {
    for (path, bytes) in generate(tree)? {
        // An unchanged file must keep its time, or cargo would build its crate again.
        if fs::read(&path).ok().as_ref() != Some(&bytes) {
            fs::write(&path, bytes).with_context(|| path.display().to_string())?;
        }
    }
    Ok(())
}

/// Fails if a generated file differs from its source.
pub(crate) fn check(tree: &Tree) -> Result<()> {
    proto::check_parts()?;
    let differs = |(path, bytes): &(PathBuf, Vec<u8>)| fs::read(path).ok().as_ref() != Some(bytes);
    let stale: Vec<String> = generate(tree)?
        .iter()
        .filter(|file| differs(file))
        .map(|(path, _)| path.display().to_string())
        .collect();
    if !stale.is_empty() {
        bail!("differs from its source; run `cargo xtask fix`:\n  {}", stale.join("\n  "));
    }
    Ok(())
}

fn generate(tree: &Tree) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    Ok(proto::generate()?.into_iter().chain(openapi::generate(tree)?).collect())
}
