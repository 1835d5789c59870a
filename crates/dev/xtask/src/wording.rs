//! Words that hide the subject of a sentence, counted.
//!
//! *Who*, *what* and their relatives take the place of a coordinator, a replica or a caller. The table below
//! has today's numbers. They may only fall.

use std::path::Path;

use anyhow::{Result, bail};

use crate::book;
use crate::crates::{self, Crate};
use crate::tidy::{collect, production};
use xtask::shell::root;

/// Words and phrases to write differently; see also `docs/reference/glossary.md`.
#[rustfmt::skip]
const WORDS: &[&[&str]] = &[
    &["who"], &["whom"], &["whose"], &["whoever"], &["whomever"], &["what"], &["whatever"],
    &["somebody"], &["anybody"], &["nobody"], &["everybody"], &["anew"], &["meanwhile"],
    &["for", "ever"], &["out", "of", "turn"], &["by", "now"], &["it", "all"],
];
const TEST_NAME_LETTERS_MAX: usize = 60;

/// The counts of one crate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    /// `WORDS` in documentation and in texts that a program prints.
    shown: usize,
    /// `WORDS` in other comments, in names and in tests.
    inner: usize,
    /// Tests with names longer than `TEST_NAME_LETTERS_MAX`.
    long_names: usize,
}

/// `WORDS` in Markdown files.
const MARKDOWN: usize = 0;
const CRATES: &[(&str, Counts)] = &[
    ("harness", Counts { shown: 0, inner: 1, long_names: 0 }),
    ("redis", Counts { shown: 0, inner: 2, long_names: 0 }),
    ("scripts", Counts { shown: 0, inner: 1, long_names: 0 }),
    ("service", Counts { shown: 1, inner: 0, long_names: 0 }),
    ("storage", Counts { shown: 1, inner: 1, long_names: 0 }),
];

/// Fails if a count differs from the table.
pub(crate) fn check() -> Result<()> {
    let mut wrong = Vec::new();
    for Crate { name, folder, .. } in crates::all()? {
        let counts = count_crate(&folder)?;
        let allowed = CRATES.iter().find(|(known, _)| *known == name).map(|(_, counts)| *counts);
        if counts != allowed.unwrap_or_default() {
            let Counts { shown, inner, long_names } = counts;
            wrong.push(format!(
                r#"("{name}", Counts {{ shown: {shown}, inner: {inner}, long_names: {long_names} }}),"#
            ));
        }
    }
    wrong.sort();
    let markdown = count_markdown()?;
    if markdown != MARKDOWN {
        wrong.push(format!("const MARKDOWN: usize = {markdown};"));
    }
    if wrong.is_empty() {
        return Ok(());
    }
    bail!(
        "the wording differs from the table in wording.rs. Rephrase if a number rose; write it down if it fell:\n    {}",
        wrong.join("\n    ")
    )
}

fn count_crate(folder: &Path) -> Result<Counts> {
    let mut files = Vec::new();
    collect(folder, &mut files)?;
    let mut sum = Counts::default();
    // This file has to contain the words.
    let is_skipped = |path: &Path| path.iter().any(|part| part == "generated" || part == "wording.rs");
    for path in files.iter().filter(|path| !is_skipped(path)) {
        let text = std::fs::read_to_string(path)?;
        let is_test = path.strip_prefix(folder)?.iter().any(|part| part == "tests" || part == "tests.rs");
        let counts = count_file(&text, is_test);
        sum.shown += counts.shown;
        sum.inner += counts.inner;
        sum.long_names += counts.long_names;
    }
    Ok(sum)
}

fn count_markdown() -> Result<usize> {
    book::pages()?.iter().map(|page| Ok(count_words(&std::fs::read_to_string(root().join(page))?))).sum()
}

fn count_file(text: &str, is_test: bool) -> Counts {
    let production = if is_test { String::new() } else { production(text) };
    let (shown, inner) = split(&production);
    let tests = text.get(production.len()..).unwrap_or_default();
    let inner = count_words(&inner) + count_words(tests);
    Counts { shown: count_words(&shown), inner, long_names: long_test_names(text) }
}

/// Divides a source text into documentation with string literals, and the rest.
fn split(text: &str) -> (String, String) {
    let (mut shown, mut inner, mut rest) = (String::new(), String::new(), text);
    while let Some(letter) = rest.chars().next() {
        let (length, is_shown) = match letter {
            '/' if rest.starts_with("//") => {
                let length = rest.find('\n').unwrap_or(rest.len());
                (length, rest.starts_with("///") || rest.starts_with("//!"))
            }
            '\'' if rest.starts_with("'\"'") => (3, false),
            'r' if rest.starts_with("r#\"") => (rest.find("\"#").map_or(rest.len(), |end| end + 2), true),
            '"' => (string_length(rest), true),
            _ => (letter.len_utf8(), false),
        };
        let (piece, behind) = rest.split_at(length);
        if is_shown {
            shown.extend([piece, "\n"]);
        } else {
            inner.push_str(piece);
        }
        rest = behind;
    }
    (shown, inner)
}

/// The length of the string literal at the start of a text, with both quotes.
fn string_length(text: &str) -> usize {
    let mut is_escaped = false;
    let end = text.char_indices().skip(1).find(|(_, letter)| {
        let is_end = *letter == '"' && !is_escaped;
        is_escaped = *letter == '\\' && !is_escaped;
        is_end
    });
    end.map_or(text.len(), |(at, _)| at + 1)
}

/// Counts `WORDS`, also as parts of a `snake_case` name.
fn count_words(text: &str) -> usize {
    let text = text.to_lowercase();
    let words: Vec<&str> =
        text.split(|letter: char| !letter.is_alphanumeric()).filter(|w| !w.is_empty()).collect();
    WORDS.iter().map(|phrase| words.windows(phrase.len()).filter(|words| words == phrase).count()).sum()
}

fn long_test_names(text: &str) -> usize {
    let tests = text.split("test]\n").skip(1).chain(text.split("::test(").skip(1));
    let names = tests.filter_map(|test| test.split("fn ").nth(1)?.split('(').next());
    names.filter(|name| name.len() > TEST_NAME_LETTERS_MAX).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_counted_in_prose_and_in_names() {
        assert_eq!(count_words("Who asks for\n/// ever? fn who_asks(whole, somewhat)"), 3);
    }

    #[test]
    fn docs_and_strings_are_shown_and_the_rest_is_inner() {
        let text = concat!(
            "/// Who.\n// what\nlet who = ('\"', \"what \\\" who\", r#\"who\"#);\n",
            "#[cfg(test)]\n/// What\n#[test]\nfn a() {}\n"
        );
        assert_eq!(count_file(text, false), Counts { shown: 4, inner: 3, long_names: 0 });
        assert_eq!(count_file(text, true), Counts { shown: 0, inner: 7, long_names: 0 });
    }

    #[test]
    fn long_names_of_tests_are_counted() {
        let name = "a".repeat(TEST_NAME_LETTERS_MAX + 1);
        let text = format!(
            "#[test]\nfn {name}() {{}}\n#[tokio::test(start_paused)]\nasync fn {name}() {{}}\nfn {name}() {{}}"
        );
        assert_eq!(long_test_names(&text), 2);
    }
}
