//! Output of the command line: results go to standard output, messages to standard error.
//!
//! The reader of a pipe may stop early, as `grep -q` does. Then the output is discarded, and the command still ends
//! with its ordinary exit code.
//!
//! Invariant: a line has no character that could control the terminal, wherever its text comes from.

use std::fmt::{self, Write as _};
use std::io::{self, Write};

use anyhow::Context;
use slipring_discovery::without_password;

/// Writes a line to standard output. Returns from the function if that fails.
#[macro_export]
macro_rules! say {
    ($($text:tt)*) => { $crate::output::line(format_args!($($text)*))? };
}

/// As [`say`], for a sentence: it is wrapped between words in a narrow terminal.
#[macro_export]
macro_rules! explain {
    ($($text:tt)*) => { $crate::output::say!("{}", $crate::output::wrapped(&format!($($text)*))) };
}

/// Writes a line to standard error.
#[macro_export]
macro_rules! note {
    ($($text:tt)*) => { $crate::output::message(format_args!($($text)*)) };
}

pub use {explain, note, say};

/// The width of a terminal that does not report its size, as under `script` or at the start of `docker exec -t`.
const ASSUMED_COLUMNS: u16 = 120;

/// The columns of the terminal: those of the variable `COLUMNS`, or those of standard output. `None` for a pipe or a file.
pub fn width() -> Option<u16> {
    let set = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
    let reported = || {
        let columns = rustix::termios::tcgetwinsize(io::stdout()).ok()?.ws_col;
        Some(if columns == 0 { ASSUMED_COLUMNS } else { columns })
    };
    set.or_else(reported).filter(|width| *width > 0)
}

/// A sentence in lines that fit the terminal. Further lines are indented.
pub fn wrapped(text: &str) -> String {
    let Some(width) = width() else { return text.to_owned() };
    let (mut lines, mut column) = (String::new(), 0);
    for word in text.split_inclusive(' ') {
        if column > 0 && column + word.trim_end().chars().count() > width.into() {
            lines.truncate(lines.trim_end().len());
            lines.push_str("\n  ");
            column = 2;
        }
        lines.push_str(word);
        column += word.chars().count();
    }
    lines
}

/// Writes a line to standard output.
///
/// # Errors
/// If the line cannot be written. A closed pipe is no error.
pub fn line(text: fmt::Arguments<'_>) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    is_open(writeln!(out, "{}", harmless(&text.to_string())).and_then(|()| out.flush())).map(drop)
}

/// Writes bytes to standard output.
///
/// # Errors
/// As for [`line()`].
pub fn bytes(text: &[u8]) -> anyhow::Result<()> {
    is_written(text).map(drop)
}

/// Writes bytes to standard output. Returns `false` if its reader has closed the pipe.
///
/// # Errors
/// As for [`line()`].
pub fn is_written(text: &[u8]) -> anyhow::Result<bool> {
    let mut out = io::stdout().lock();
    is_open(out.write_all(text).and_then(|()| out.flush()))
}

/// A text without control characters, which could control the terminal.
pub fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        match is_control(letter) {
            true => shown.extend(letter.escape_unicode()),
            false => shown.push(letter),
        }
    }
    shown
}

/// As [`visible`], but keeps lines and tabs. JSON stays valid, and keeps its meaning.
pub fn harmless(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        if is_control(letter) && !matches!(letter, '\n' | '\t') {
            let _ = write!(shown, "\\u{:04x}", u32::from(letter));
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// Characters that change the direction of text count too, because they can reorder a line.
fn is_control(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes a line to standard error. Ignores errors, as there is no other place to report them.
pub fn message(text: fmt::Arguments<'_>) {
    // An error repeats the URL that has caused it, and a URL may have a password.
    let hidden = |word: &str| if word.contains("://") { without_password(word) } else { word.to_owned() };
    let words: Vec<String> = text.to_string().split(' ').map(hidden).collect();
    let _ = writeln!(io::stderr().lock(), "{}", harmless(&words.join(" ")));
}

fn is_open(written: io::Result<()>) -> anyhow::Result<bool> {
    match written {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        other => other.map(|()| true).context("cannot write to standard output"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_its_meaning_without_control_characters() {
        let text: String = ('\0'..'\u{2100}').collect();
        let shown = harmless(&serde_json::to_string(&text).expect("JSON"));
        assert!(!shown.chars().any(is_control));
        assert_eq!(serde_json::from_str::<String>(&shown).expect("JSON"), text);
    }

    #[test]
    fn closed_pipe_is_no_error() {
        assert!(is_open(Ok(())).expect("no error"));
        assert!(!is_open(Err(io::ErrorKind::BrokenPipe.into())).expect("no error"));
        let error = is_open(Err(io::ErrorKind::StorageFull.into())).expect_err("an error");
        assert!(error.to_string().contains("standard output"), "{error}");
    }
}
