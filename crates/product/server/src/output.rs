//! Output of the command line: results go to standard output, messages to standard error.
//!
//! The reader of a pipe may stop early, as `grep -q` does. Then the output is discarded, and the command still ends
//! with its ordinary exit code.

use std::fmt;
use std::io::{self, Write};

use anyhow::Context;

/// Writes a line to standard output. Returns from the function if that fails.
macro_rules! say {
    ($($text:tt)*) => { $crate::output::line(format_args!($($text)*))? };
}

/// Writes a line to standard error.
macro_rules! note {
    ($($text:tt)*) => { $crate::output::message(format_args!($($text)*)) };
}

pub(crate) use {note, say};

/// Writes a line to standard output.
///
/// # Errors
/// If the line cannot be written. A closed pipe is no error.
pub(crate) fn line(text: fmt::Arguments<'_>) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    is_open(writeln!(out, "{text}").and_then(|()| out.flush())).map(drop)
}

/// Writes bytes to standard output.
///
/// # Errors
/// As for [`line()`].
pub(crate) fn bytes(text: &[u8]) -> anyhow::Result<()> {
    is_written(text).map(drop)
}

/// Writes bytes to standard output. Returns `false` if its reader has closed the pipe.
///
/// # Errors
/// As for [`line()`].
pub(crate) fn is_written(text: &[u8]) -> anyhow::Result<bool> {
    let mut out = io::stdout().lock();
    is_open(out.write_all(text).and_then(|()| out.flush()))
}

/// A text without control characters, which could control the terminal.
pub(crate) fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter.is_control() {
            true => shown.extend(letter.escape_unicode()),
            false => shown.push(letter),
        }
    }
    shown
}

/// Writes a line to standard error. Ignores errors, as there is no other place to report them.
pub(crate) fn message(text: fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr().lock(), "{text}");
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
    fn closed_pipe_is_no_error() {
        assert!(is_open(Ok(())).expect("no error"));
        assert!(!is_open(Err(io::ErrorKind::BrokenPipe.into())).expect("no error"));
        let error = is_open(Err(io::ErrorKind::StorageFull.into())).expect_err("an error");
        assert!(error.to_string().contains("standard output"), "{error}");
    }
}
