//! The reports of a part: its progress, and whether it meets a goal.

use anyhow::Result;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// A bar for one step. It disappears when it is dropped.
pub(super) fn bar(step: impl Into<String>, length: u64) -> Result<ProgressBar> {
    let style = ProgressStyle::with_template("{elapsed_precise} {bar:30} {pos}/{len} {prefix} {msg}")?;
    let bar = ProgressBar::new(length).with_style(style).with_prefix(step.into());
    bar.tick();
    Ok(bar.with_finish(ProgressFinish::AndClear))
}

/// The word for the result of a goal.
pub(super) fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "**missed**" }
}
