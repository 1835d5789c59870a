//! House rules that no compiler checks: module headers, file names, markers of unfinished work, and the names of planted bugs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use xtask::shell::root;

/// The folders with the project's own source.
const FOLDERS: [&str; 2] = ["crates", "fuzz/fuzz_targets"];

/// Lists every broken rule, and fails if there is one.
pub(crate) fn check() -> Result<()> {
    let mut files = Vec::new();
    for folder in FOLDERS {
        collect(&root().join(folder), &mut files)?;
    }
    files.sort();
    let mut wrong = Vec::new();
    let mut bugs = BugNames::default();
    for path in files {
        let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let name = path.strip_prefix(root()).unwrap_or(&path).display();
        wrong.extend(complaints(&path, &text).iter().map(|complaint| format!("{name}: {complaint}")));
        bugs.read(&text);
    }
    wrong.extend(bugs.complaints());
    if wrong.is_empty() { Ok(()) } else { bail!("untidy:\n  {}", wrong.join("\n  ")) }
}

/// Adds all Rust files of a folder.
pub(crate) fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    let entries = std::fs::read_dir(folder).with_context(|| folder.display().to_string())?;
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            collect(&entry.path(), files)?;
        } else if entry.path().extension().is_some_and(|extension| extension == "rs") {
            files.push(entry.path());
        }
    }
    Ok(())
}

/// A file without its inline tests.
pub(crate) fn production(text: &str) -> String {
    text.split_inclusive('\n').take_while(|line| line.trim_end() != "#[cfg(test)]").collect()
}

fn complaints(path: &Path, text: &str) -> Vec<String> {
    let file = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let mut found = Vec::new();
    if !text.starts_with("//!") {
        found.push("has no description: begin with `//!`".to_owned());
    }
    if file == "mod.rs" {
        found.push("is a mod.rs: name the file like its module".to_owned());
    }
    let banned = [concat!("FIX", "ME"), concat!("TO", "DO"), concat!("dbg", "!("), concat!("#[ign", "ore")];
    for word in banned {
        if let Some(line) = text.lines().position(|line| line.contains(word)) {
            found.push(format!("line {}: `{word}` must not stay", line + 1));
        }
    }
    found
}

/// The names of planted bugs. They are strings, so the compiler finds no misspelling.
#[derive(Default)]
struct BugNames {
    in_code: BTreeSet<String>,
    in_tests: BTreeSet<String>,
}

impl BugNames {
    fn read(&mut self, text: &str) {
        self.in_code.extend(string_arguments(text, "planted"));
        self.in_tests.extend(string_arguments(text, "Bug"));
    }

    fn complaints(&self) -> Vec<String> {
        let mut found = Vec::new();
        for name in self.in_code.difference(&self.in_tests) {
            found.push(format!("no test plants the bug {name}: add a hunt, or correct the name"));
        }
        for name in self.in_tests.difference(&self.in_code) {
            found.push(format!("a test plants the bug {name}, but no code asks for it: correct the name"));
        }
        found
    }
}

/// The string literal in each call of `function` that begins with one.
fn string_arguments(text: &str, function: &str) -> Vec<String> {
    let call = format!("{function}(");
    let literals = text.split(&call).skip(1).filter_map(|rest| rest.trim_start().strip_prefix('"'));
    literals.filter_map(|rest| rest.split_once('"')).map(|(literal, _)| literal.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_bug_is_reported_from_both_sides() {
        let mut bugs = BugNames::default();
        bugs.read("if planted(\"LoseVote\") || planted(\n    \"SkipSync\",\n) {}");
        bugs.read("hunt(Bug(\"LoseVote\")); hunt(Bug(\"SkipSnyc\"));");
        let found = bugs.complaints();
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains("SkipSync") && found[1].contains("SkipSnyc"), "{found:?}");
    }

    #[test]
    fn broken_rules_are_reported() {
        assert_eq!(complaints(Path::new("mod.rs"), "fn x() {}").len(), 2);
        assert!(complaints(Path::new("a.rs"), "//! A file.").is_empty());
        assert_eq!(
            complaints(Path::new("a.rs"), &format!("//! A file.\n// {}", concat!("FIX", "ME"))).len(),
            1
        );
    }
}
