//! The layout group across releases: stored formats and feature levels.

mod format_0;
mod levels;
