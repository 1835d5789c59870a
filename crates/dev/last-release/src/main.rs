//! The promise to programs: the examples and the manual of the last release compile against today's library, and run.
//!
//! The build script takes them from that release's commit, so an edit of today's manual hides no break. All of them are in this
//! one program, because each would take seconds to link. The variable `PROGRAM` names the one to run, which gets the arguments.

#[cfg(has_history)]
mod dispatch;
mod prose;

/// A module for each example, and for each block of a page: `library_2` is the second block in library.md.
#[cfg(has_history)]
#[allow(
    warnings,
    unused,
    unreachable_pub,
    clippy::all,
    clippy::restriction,
    reason = "this text cannot change"
)]
mod last {
    include!(concat!(env!("OUT_DIR"), "/programs.rs"));
}

#[cfg(has_history)]
fn main() -> Result<std::process::ExitCode, Box<dyn std::error::Error>> {
    dispatch::run(&std::env::var("PROGRAM")?)
}

#[cfg(not(has_history))]
fn main() -> Result<(), &'static str> {
    Err("this clone lacks the commit of the last release; run `git fetch --unshallow`")
}
