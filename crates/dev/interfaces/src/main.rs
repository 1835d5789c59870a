//! The interfaces that a release offers: generates their gRPC code and OpenAPI documents, and compares them with
//! their record in `tests/offered`.
//!
//! `library`, `openapi` and `proto` read source files. `commands` and `node` ask a binary, so they have the view of users.
//! `pages` writes the reference of settings, metrics and limits.

mod commands;
mod generated;
mod library;
mod markdown;
mod node;
mod openapi;
mod pages;
mod proto;
mod record;
mod tree;

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Parser;
use xtask::shell::root;

use node::Node;
use pages::Page;
use record::Record;
use tree::Tree;

#[derive(Parser)]
enum Task {
    /// Write the code that is generated from the protos, and the OpenAPI documents.
    Generate,
    /// Fail if generated code or a generated page is out of date, or if the offer differs from the record.
    Check { binary: PathBuf },
    /// Add new entries to the record. No entry is ever removed. For this checkout, fail if an entry is gone, and also
    /// write the generated pages.
    Add {
        binary: PathBuf,
        /// The source of the binary, if it is not this checkout.
        checkout: Option<PathBuf>,
    },
}

fn main() -> Result<()> {
    let folder = root().join("tests/offered");
    match Task::parse() {
        Task::Generate => generated::write(&Tree::of_workspace(&root())?),
        Task::Check { binary } => {
            let tree = Tree::of_workspace(&root())?;
            generated::check(&tree)?;
            let node = Node::start(&binary)?;
            record::check(&offered(&binary, &node, &root(), &tree)?, &folder)?;
            pages::check(&pages::generate(&binary, &node)?)
        }
        Task::Add { binary, checkout } => {
            let node = Node::start(&binary)?;
            let tree = Tree::of_workspace(checkout.as_ref().unwrap_or(&root()))?;
            if let Some(checkout) = checkout {
                // An earlier release lacks the entries of later ones.
                return offered(&binary, &node, &checkout, &tree)?
                    .iter()
                    .try_for_each(|record| record.add(&folder));
            }
            record::update(&offered(&binary, &node, &root(), &tree)?, &folder)?;
            pages::generate(&binary, &node)?.iter().try_for_each(Page::write)
        }
    }
}

fn offered(binary: &Path, node: &Node, checkout: &Path, tree: &Tree) -> Result<Vec<Record>> {
    let recorded = std::fs::read_to_string(root().join("tests/offered/library.txt"))?;
    Ok(vec![
        Record { name: "library", entries: library::offered(tree, &recorded) },
        Record { name: "grpc", entries: proto::offered(checkout)? },
        Record { name: "commands", entries: commands::offered(binary)? },
        Record { name: "redis", entries: node.redis()? },
        Record { name: "http", entries: node.http()? },
        Record { name: "metrics", entries: node.metrics()? },
    ])
}
