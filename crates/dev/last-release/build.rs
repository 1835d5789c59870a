//! Takes the Rust programs of the last release from its commit, and writes each as a module of `programs.rs`.
//!
//! Invariant: their text changes only as nesting them in one crate requires, and as [`EXCEPTIONS`] lists.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

const RELEASE_FILE: &str = "../xtask/src/release.rs";
const CHANGELOG: &str = "../../../CHANGELOG.md";

/// A break of the promise: users must edit their program as the changelog tells them.
struct Exception {
    file: &'static str,
    old: &'static str,
    new: &'static str,
    /// A part of its line in the changelog.
    announcement: &'static str,
}

const EXCEPTIONS: &[Exception] = &[
    Exception {
        file: "examples/scores/src/lib.rs",
        old: "slipring_service::",
        new: "slipring::service::",
        announcement: "replace `slipring_service` with `slipring::service`",
    },
    Exception {
        file: "examples/leaderboard/tests/slow/storms.rs",
        old: "slipring_model::bucket::",
        new: "slipring::policy::",
        announcement: "`slipring_model::bucket` with `slipring::policy`",
    },
    Exception {
        file: "examples/leaderboard/tests/slow/storms.rs",
        old: "slipring_model::",
        new: "slipring::",
        announcement: "`slipring_model` with `slipring`",
    },
];

/// Each module with its file. The tutorial shows the files of `tickets`.
const EXAMPLES: &[(&str, &str)] = &[
    ("embedded", "examples/embedded/src/main.rs"),
    ("leaderboard", "examples/leaderboard/src/lib.rs"),
    ("leaderboard_main", "examples/leaderboard/src/main.rs"),
    ("leaderboard_ports", "examples/leaderboard/tests/ports.rs"),
    ("leaderboard_storms", "examples/leaderboard/tests/slow/storms.rs"),
    ("own_server", "crates/slipring/examples/own_server.rs"),
    ("scores", "examples/scores/src/lib.rs"),
    ("scores_storms", "examples/scores/tests/storms.rs"),
    ("tickets", "examples/tickets/src/main.rs"),
    ("tickets_v2", "examples/tickets/v2/main.rs"),
];

struct Release {
    commit: String,
}

impl Release {
    /// The last release, if this clone has its commit.
    fn last() -> Option<Self> {
        let source = fs::read_to_string(RELEASE_FILE).expect("xtask names the last release");
        let (_, definition) = source.split_once("const LAST_RELEASE").expect("the constant exists");
        let (_, rest) = definition.split_once("commit: \"").expect("it has a commit");
        let (commit, _) = rest.split_once('"').expect("the text ends");
        git(&["cat-file", "-e", commit])?;
        Some(Self { commit: commit.to_owned() })
    }

    fn file(&self, path: &str) -> String {
        let shown = git(&["show", &format!("{}:{path}", self.commit)]);
        let mut text = shown.unwrap_or_else(|| panic!("the last release has no file {path}"));
        for exception in EXCEPTIONS.iter().filter(|exception| exception.file == path) {
            assert!(text.contains(exception.old), "delete the exception for `{}` in {path}", exception.old);
            text = text.replace(exception.old, exception.new);
        }
        text
    }

    /// The pages for users that contain Rust.
    fn pages(&self) -> Vec<String> {
        let places = ["README.md", "docs", ":!docs/develop", ":!docs/use/tutorial.md"];
        let found = git(&[&["grep", "-l", "^```rust", &self.commit, "--"], &places[..]].concat());
        let found = found.expect("the manual has programs");
        found.lines().filter_map(|line| line.split_once(':')).map(|(_, page)| page.to_owned()).collect()
    }

    /// A file of an example, with the modules that it declares.
    fn example(&self, path: &str) -> String {
        let (folder, _) = path.rsplit_once('/').expect("it is in a folder");
        let mut text = self.file(path);
        // Git stores a symbolic link as its target.
        if let Some(target) = text.strip_prefix("../") {
            let (parent, _) = folder.rsplit_once('/').expect("the target is in the repository");
            text = self.file(&format!("{parent}/{target}"));
        }
        let mut source = String::new();
        for line in text.lines() {
            match line.strip_prefix("mod ").and_then(|rest| rest.strip_suffix(';')) {
                Some(name) => {
                    let inner =
                        self.file(&format!("{folder}/{name}.rs")).replace("use crate::", "use super::");
                    source += &format!("mod {name} {{\n{inner}}}\n");
                }
                None => source += &format!("{line}\n"),
            }
        }
        source
    }
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir("../../..").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// A program as a module, whose functions the crate can call.
fn module(name: &str, source: &str) -> String {
    let source = source
        .replace("\nfn ", "\npub(crate) fn ")
        .replace("\nasync fn ", "\npub(crate) async fn ")
        .replace("#[tokio::test", "#[tokio::main")
        .replace("#[test]\n", "")
        .replace("slipring_example_", "crate::last::");
    format!("pub(crate) mod {name} {{\n{source}}}\n")
}

/// A block of the manual. Statements outside of a function get one, with the variable that they use.
fn completed(block: &str) -> String {
    match block.starts_with("let ") {
        true => {
            format!("async fn run(password: String) -> Result<(), slipring::Error> {{\n{block}Ok(())\n}}\n")
        }
        false => block.to_owned(),
    }
}

fn main() {
    println!("cargo::rustc-check-cfg=cfg(has_history)");
    println!("cargo::rerun-if-changed={RELEASE_FILE}");
    let Some(release) = Release::last() else {
        // No such file exists, so the next build looks for the commit again.
        println!("cargo::rerun-if-changed=history");
        return;
    };
    println!("cargo::rustc-cfg=has_history");

    let changelog = fs::read_to_string(CHANGELOG).expect("there is a changelog");
    for Exception { announcement, .. } in EXCEPTIONS {
        assert!(changelog.contains(announcement), "the changelog must say: {announcement}");
    }

    let mut programs = String::new();
    for (name, path) in EXAMPLES {
        programs += &module(name, &release.example(path));
    }
    for page in release.pages() {
        let stem = Path::new(&page).file_stem().expect("a file name").to_string_lossy();
        let name = stem.to_lowercase().replace('-', "_");
        for (index, rest) in release.file(&page).split("\n```rust").skip(1).enumerate() {
            let (_, rest) = rest.split_once('\n').expect("the block begins");
            let (block, _) = rest.split_once("```").expect("the block ends");
            programs += &module(&format!("{name}_{}", index + 1), &completed(block));
        }
    }
    let folder = env::var("OUT_DIR").expect("Cargo sets it");
    fs::write(Path::new(&folder).join("programs.rs"), programs).expect("the folder is writable");
}
