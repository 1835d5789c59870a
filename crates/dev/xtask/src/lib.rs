//! The parts of `cargo xtask` that the other programs for developers use too: they run programs, install them, and build.

pub mod build;
pub mod shell;
pub mod steps;
pub mod tally;
pub mod tools;
pub mod workspace;
