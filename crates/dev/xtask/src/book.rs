//! The manual as a book, and the check of its links.
//!
//! People read the pages in the book and in a web view of the repository. The two make different anchors from a heading, and the
//! book has only the files in `docs`. So each link is checked twice: in the Markdown file and in the built page.
//!
//! Invariant: no check uses the network. Links to other sites are not checked.

use anyhow::{Context, Result, bail};
use xtask::shell::{root, run_with, words};
use xtask::tools;

use crate::git;

/// The source and the output, as `book.toml` names them.
const SOURCE: &str = "docs/";
const OUTPUT: &str = "target/book";
const SUMMARY: &str = "SUMMARY.md";

/// As [`run`], but compiles the tools if no package has them.
pub(crate) fn run_on_request() -> Result<()> {
    tools::LYCHEE.install_or_compile()?;
    tools::MDBOOK.install_or_compile()?;
    run()
}

/// Builds the book. Fails if it lacks a page, or if a link or an anchor leads nowhere.
pub(crate) fn run() -> Result<()> {
    let mut pages = git::files()?;
    pages.retain(|file| file.ends_with(".md"));
    let summary = std::fs::read_to_string(root().join(SOURCE).join(SUMMARY)).context(SUMMARY)?;
    let unlisted = unlisted(&pages, &summary);
    if !unlisted.is_empty() {
        bail!("the book lacks these pages; add them to {SOURCE}{SUMMARY}: {}", unlisted.join(", "));
    }
    check_links(&words(&pages))?;
    run_with(&tools::MDBOOK.install()?, &["build"], &[])?;
    // A web view lists the files of a folder, but the book does not.
    check_links(&["--index-files=index.html", &format!("{OUTPUT}/**/*.html")]).context(
        "a link fails only in the book, which has no list of a folder and no file outside of docs",
    )?;
    println!("the book is in {}", root().join(OUTPUT).join("index.html").display());
    Ok(())
}

/// The pages of the manual without a link in the summary. mdBook would leave them out without a message.
fn unlisted<'p>(pages: &'p [String], summary: &str) -> Vec<&'p str> {
    let of_manual = pages.iter().filter_map(|page| page.strip_prefix(SOURCE));
    of_manual.filter(|page| *page != SUMMARY && !summary.contains(&format!("]({page})"))).collect()
}

fn check_links(arguments: &[&str]) -> Result<()> {
    let line = ["--offline", "--include-fragments", "--no-progress"];
    run_with(&tools::LYCHEE.install()?, &[&line[..], arguments].concat(), &[])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_without_a_link_in_the_summary_are_named() {
        let pages = ["README.md", "docs/SUMMARY.md", "docs/use/a.md", "docs/a.md", "docs/use/b.md"];
        let summary = "- [A](use/a.md)\n\nuse/b.md\n";
        assert_eq!(unlisted(&pages.map(str::to_owned), summary), ["a.md", "use/b.md"]);
    }
}
