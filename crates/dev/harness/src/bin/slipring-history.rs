//! Checks a recorded history, and prints a verdict for each key.

use std::path::PathBuf;

use anyhow::Context;
use clap::Parser;

/// Decides for each key of a history whether it is linearizable.
#[derive(Parser)]
struct Cli {
    /// The history, in the format of tests/e2e/recording.py.
    file: PathBuf,
}

fn main() -> anyhow::Result<()> {
    let Cli { file } = Cli::parse();
    let history = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
    for (key, verdict) in slipring_harness::verdicts(&history)? {
        println!("{key} {verdict}");
    }
    Ok(())
}
