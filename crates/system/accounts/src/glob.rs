//! Patterns for keys and channels that many threads match at the same time.

use std::fmt;

use parking_lot::Mutex;
use slipring_model::{Pattern, TooLong};

/// The characters with a meaning in patterns.
const SPECIAL: [char; 4] = ['*', '?', '[', '\\'];

/// A pattern in the syntax of Redis.
pub(crate) struct Glob {
    text: String,
    form: Form,
}

enum Form {
    /// The text without its last character, which is a star.
    Prefix(usize),
    /// The text itself.
    Exact,
    /// Matching changes the state of the automaton.
    Other(Mutex<Pattern>),
}

impl Glob {
    pub(crate) fn read(text: &str) -> Result<Self, TooLong> {
        let form = match text.find(SPECIAL) {
            None => Form::Exact,
            Some(at) if at + 1 == text.len() && text.ends_with('*') => Form::Prefix(at),
            Some(_) => Form::Other(Mutex::new(Pattern::read(text.as_bytes())?)),
        };
        Ok(Self { text: text.to_owned(), form })
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn is_any(&self) -> bool {
        self.text == "*"
    }

    /// Whether all names that begin like this match. Some patterns are not understood, and cover nothing.
    pub(crate) fn covers(&self, begin: &[u8]) -> bool {
        matches!(self.form, Form::Prefix(_)) && self.matches(begin)
    }

    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        match &self.form {
            Form::Prefix(length) => name.starts_with(self.text.as_bytes().get(..*length).unwrap_or_default()),
            Form::Exact => name == self.text.as_bytes(),
            Form::Other(pattern) => pattern.lock().matches(name),
        }
    }
}

impl Clone for Glob {
    fn clone(&self) -> Self {
        Self::read(&self.text).expect("the same text was short enough before")
    }
}

impl PartialEq for Glob {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl fmt::Debug for Glob {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{:?}", self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_with_a_star_at_the_end_covers_longer_prefixes() {
        let covers = |text, begin: &str| Glob::read(text).expect("short").covers(begin.as_bytes());
        assert!(covers("*", "") && covers("app:*", "app:") && covers("app:*", "app:1"));
        assert!(!covers("app:*", "app") && !covers("app:*", "") && !covers("app", "app"));
    }

    #[test]
    fn every_form_matches_as_its_pattern_does() {
        for text in ["*", "app:*", "app", "a*b", "a?c", "a\\*", "", "**", "[ab]*"] {
            let (glob, mut pattern) =
                (Glob::read(text).expect("short"), Pattern::read(text.as_bytes()).expect("short"));
            for name in ["", "a", "app", "app:", "app:1", "ab", "abc", "a*", "b", "x"] {
                assert_eq!(glob.matches(name.as_bytes()), pattern.matches(name.as_bytes()), "{text} {name}");
            }
        }
    }
}
