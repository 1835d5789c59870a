//! The layout group from outside: stored formats, feature levels, and its log.

mod format_0;
mod levels;
mod logging;
