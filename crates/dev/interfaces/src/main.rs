//! The interfaces that a release offers: generates their gRPC code, and compares them with their record in `tests/offered`.
//!
//! `library` and `proto` read source files. `commands` and `node` ask a binary, so they have the view of users.

mod commands;
mod library;
mod node;
mod proto;
mod record;

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Parser;
use xtask::shell::root;

use record::Record;

#[derive(Parser)]
enum Task {
    /// Write the code that is generated from the protos.
    Generate,
    /// Fail if generated code is out of date, or if the offer differs from the record.
    Check { binary: PathBuf },
    /// Add new entries to the record. No entry is ever removed.
    Add {
        binary: PathBuf,
        /// The source of the binary, if it is not this checkout.
        checkout: Option<PathBuf>,
    },
}

fn main() -> Result<()> {
    match Task::parse() {
        Task::Generate => proto::write(),
        Task::Check { binary } => {
            proto::check()?;
            record::check(&offered(&binary, &root())?)
        }
        Task::Add { binary, checkout } => {
            offered(&binary, &checkout.unwrap_or_else(root))?.iter().try_for_each(Record::add)
        }
    }
}

fn offered(binary: &Path, checkout: &Path) -> Result<Vec<Record>> {
    let node = node::Node::start(binary)?;
    Ok(vec![
        Record { name: "library", entries: library::offered(checkout)? },
        Record { name: "grpc", entries: proto::offered(checkout)? },
        Record { name: "commands", entries: commands::offered(binary)? },
        Record { name: "redis", entries: node.redis()? },
        Record { name: "http", entries: node.http()? },
        Record { name: "metrics", entries: node.metrics()? },
    ])
}
