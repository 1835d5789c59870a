//! The syntax of `redis.conf`: one directive on each line, quotes as in inline commands, and includes.
//!
//! Invariant: an error quotes no argument but a path, because any other may be a password.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use slipring_model::Pattern;
use slipring_security::read_small_text;

/// The largest included file, and the most of them.
const FILE_BYTES_MAX: usize = 1024 * 1024;
const FILES_MAX: usize = 100;

/// One line.
pub(super) struct Directive {
    /// In lower case.
    pub(super) name: String,
    pub(super) arguments: Vec<Bytes>,
    /// The file and the line.
    pub(super) place: String,
}

/// The directives of a file and its includes. The reader takes out those that it uses.
#[derive(Default)]
pub(super) struct Directives {
    pub(super) unused: Vec<Directive>,
    /// The base of relative paths. Redis enters each `dir` as soon as it reads that line.
    pub(super) folder: PathBuf,
    included_files: usize,
}

/// The meaning of quotes in a file.
#[derive(Clone, Copy)]
pub(super) enum Quotes {
    /// They enclose a word.
    Enclosing,
    /// They are part of the word, as in an ACL file.
    Literal,
}

impl Directive {
    pub(super) fn error(&self, problem: impl Display) -> anyhow::Error {
        anyhow!("{}: {} {problem}", self.place, self.name)
    }

    /// The only argument.
    pub(super) fn bytes(&self) -> anyhow::Result<&[u8]> {
        match self.arguments.as_slice() {
            [one] => Ok(one),
            _ => {
                Err(self.error("needs one value; quote a value with spaces, and give a comment its own line"))
            }
        }
    }

    pub(super) fn text(&self) -> anyhow::Result<&str> {
        str::from_utf8(self.bytes()?).map_err(|_| self.error("must be text in UTF-8"))
    }

    pub(super) fn choice(&self, choices: &[&'static str]) -> anyhow::Result<&'static str> {
        let text = self.text()?;
        let found = choices.iter().copied().find(|choice| choice.eq_ignore_ascii_case(text));
        found.ok_or_else(|| self.error(format!("must be one of: {}", choices.join(", "))))
    }

    pub(super) fn is_yes(&self) -> anyhow::Result<bool> {
        Ok(self.choice(&["yes", "no"])? == "yes")
    }

    pub(super) fn number(&self) -> anyhow::Result<u64> {
        self.text()?.parse().map_err(|_| self.error("must be a whole number, 0 or more"))
    }

    pub(super) fn port(&self) -> anyhow::Result<u16> {
        self.text()?.parse().map_err(|_| self.error("must be a port, from 0 to 65535"))
    }

    /// A number of bytes. Unlike in the flags, `1m` is a power of ten and `1mb` a power of two.
    pub(super) fn size(&self) -> anyhow::Result<u64> {
        slipring_formats::resp::memory_size(self.text()?).ok_or_else(|| {
            self.error("must be a whole number of bytes, k, kb, m, mb, g or gb, such as 512mb")
        })
    }

    /// The directives of a file that this one names.
    pub(super) fn read_file(&self, path: &Path, quotes: Quotes) -> anyhow::Result<Vec<Self>> {
        let text = read_small_text(path, FILE_BYTES_MAX).map_err(|error| self.unreadable(path, &error))?;
        parse(path, &text, quotes)
    }

    fn unreadable(&self, path: &Path, error: &std::io::Error) -> anyhow::Error {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        self.error(format!("cannot read {}: {error}; correct the path or its permissions", path.display()))
    }
}

impl Directives {
    pub(super) fn of(path: &Path, text: &str) -> anyhow::Result<Self> {
        let mut directives = Self::default();
        directives.extend(parse(path, text, Quotes::Enclosing)?)?;
        Ok(directives)
    }

    /// Takes a directive. The last of its lines counts.
    pub(super) fn take(&mut self, name: &str) -> Option<Directive> {
        self.take_all(name).pop()
    }

    /// As [`Self::take`], for a directive that `""` turns off.
    pub(super) fn take_unless_empty(&mut self, name: &str) -> Option<Directive> {
        self.take(name).filter(|line| line.arguments != [""])
    }

    pub(super) fn take_all(&mut self, name: &str) -> Vec<Directive> {
        self.unused.extract_if(.., |line| line.name == name).collect()
    }

    fn extend(&mut self, lines: Vec<Directive>) -> anyhow::Result<()> {
        for line in lines {
            match line.name.as_str() {
                "include" => self.include(&line)?,
                "dir" => {
                    self.folder.push(line.text()?);
                    self.unused.push(line);
                }
                _ => self.unused.push(line),
            }
        }
        Ok(())
    }

    fn include(&mut self, line: &Directive) -> anyhow::Result<()> {
        for path in expand(line, &self.folder.join(line.text()?))? {
            self.included_files += 1;
            ensure!(
                self.included_files <= FILES_MAX,
                line.error(format!(
                    "leads to more than {FILES_MAX} files; check that no file includes itself"
                ))
            );
            self.extend(line.read_file(&path, Quotes::Enclosing)?)?;
        }
        Ok(())
    }
}

/// The lines that are neither blank nor comments, with their numbers.
pub(super) fn statements(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..)
        .zip(text.lines().map(str::trim_ascii))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

fn parse(path: &Path, text: &str, quotes: Quotes) -> anyhow::Result<Vec<Directive>> {
    let mut directives = Vec::new();
    for (number, line) in statements(text) {
        let place = format!("{}, line {number}", path.display());
        let copy = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let words = match quotes {
            Quotes::Enclosing => slipring_formats::resp::words(&copy(line)),
            Quotes::Literal => Some(line.split_ascii_whitespace().map(copy).collect()),
        };
        let mut words = words
            .with_context(|| format!("{place}: the quotes are unbalanced; close each one before a space"))?
            .into_iter();
        // Redis 5 renamed these directives, and Valkey has further synonyms.
        let name = String::from_utf8_lossy(&words.next().unwrap_or_default())
            .to_lowercase()
            .replace("slave", "replica")
            .replace("primary", "master");
        directives.push(Directive { name, arguments: words.collect(), place });
    }
    Ok(directives)
}

/// The files that a path with wildcards in its last part stands for, sorted.
fn expand(line: &Directive, path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let has_wildcard = |text: &str| text.contains(['*', '?', '[']);
    if line.text()?.rsplit_once('/').is_some_and(|(folder, _)| has_wildcard(folder)) {
        return Err(line.error("may have wildcards only in the file name; write one line for each folder"));
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if !has_wildcard(&name) {
        return Ok(vec![path.to_owned()]);
    }
    let mut pattern = Pattern::read(name.as_bytes()).map_err(|error| line.error(error))?;
    let folder = path.with_file_name(".");
    let entries = match folder.read_dir().and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        entries => entries.map_err(|error| line.unreadable(&folder, &error))?,
    };
    let mut paths = Vec::new();
    for entry in entries {
        let found = entry.file_name();
        let is_hidden = found.as_encoded_bytes().starts_with(b".") && !name.starts_with('.');
        if !is_hidden && pattern.matches(found.as_encoded_bytes()) {
            paths.push(path.with_file_name(found));
        }
    }
    paths.sort();
    Ok(paths)
}
