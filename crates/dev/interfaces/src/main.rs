//! Generates the gRPC code, the OpenAPI documents and the reference pages, and checks that they are current.
//!
//! `openapi` and `proto` read source files. `pages` writes the reference of settings, metrics and limits; it asks a binary
//! and its `node`, so it has the view of users.

mod generated;
mod markdown;
mod node;
mod openapi;
mod pages;
mod proto;
mod tree;

use std::path::PathBuf;

use anyhow::Result;
use clap::Parser;
use xtask::shell::root;

use node::Node;
use pages::Page;
use tree::Tree;

#[derive(Parser)]
enum Task {
    /// Write the code that is generated from the protos, and the OpenAPI documents.
    Generate,
    /// Write the reference pages. The binary must contain the current generated code.
    Pages { binary: PathBuf },
    /// Fail if generated code or a generated page is out of date.
    Check { binary: PathBuf },
}

fn main() -> Result<()> {
    match Task::parse() {
        Task::Generate => generated::write(&Tree::of_workspace(&root())?),
        Task::Pages { binary } => {
            pages::generate(&binary, &Node::start(&binary)?)?.iter().try_for_each(Page::write)
        }
        Task::Check { binary } => {
            generated::check(&Tree::of_workspace(&root())?)?;
            pages::check(&pages::generate(&binary, &Node::start(&binary)?)?)
        }
    }
}
