//! The rules by which a bucket keeps keys in one slot, although they have no common hash tag.
//!
//! Rules are separated by commas. A pattern matches the beginning of a key, and `*` stands for the shortest run of any bytes. That
//! beginning then acts as the key's hash tag. Patterns that are joined by `|` share one tag instead.
//!
//! The slot of a matching key becomes a part of its [record's name](crate::record_name). So only the code that turns a key into a name
//! needs the rules, and a position still follows from the name alone.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Error, ErrorKind, Position, Slot, limits, record_name};

/// The rules of one bucket, such as `bull:*:, queue:|queues`. The default has none.
///
/// ```
/// use slipring_model::Together;
///
/// let together: Together = "bull:*:".parse()?;
/// assert_eq!(together.slot(b"bull:mail:wait"), together.slot(b"bull:mail:17"));
/// assert_ne!(together.slot(b"bull:mail:wait"), together.slot(b"bull:video:wait"));
/// # Ok::<(), slipring_model::Error>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Together(Option<Arc<Rules>>);

#[derive(Debug, PartialEq, Eq)]
struct Rules {
    text: String,
    patterns: Vec<KeyPattern>,
}

#[derive(Debug, PartialEq, Eq)]
struct KeyPattern {
    /// The text before, between and after its stars. Only the first piece may be empty.
    pieces: Vec<Vec<u8>>,
    /// The slot of all its keys, if it shares a tag with other patterns.
    shared_slot: Option<Slot>,
}

impl Together {
    /// No rules.
    pub const NONE: &Self = &Self(None);

    /// Whether it has no rule.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// A hash of the rules, for the cursors of scans. It is 0 only without rules.
    #[must_use]
    #[doc(hidden)]
    pub fn stamp(&self) -> u16 {
        self.0.as_ref().map_or(0, |rules| (xxhash_rust::xxh3::xxh3_64(rules.text.as_bytes()) as u16).max(1))
    }

    /// The slot in which the bucket stores a key.
    #[must_use]
    #[inline]
    pub fn slot(&self, key: &[u8]) -> Slot {
        self.slot_by_rule(key).unwrap_or_else(|| Slot::of(key))
    }

    /// Whether a rule decides the slot of a key. A key with a hash tag follows that tag instead.
    #[must_use]
    #[inline]
    pub fn matches(&self, key: &[u8]) -> bool {
        self.slot_by_rule(key).is_some()
    }

    /// The name of the header of a key.
    #[must_use]
    #[doc(hidden)]
    #[inline]
    pub fn name<'k>(&self, key: &'k [u8]) -> Cow<'k, [u8]> {
        let name = record_name::of_key(key);
        match self.slot_by_rule(key) {
            Some(slot) => Cow::Owned(record_name::in_slot(slot, &name)),
            None => name,
        }
    }

    /// The position of the header of a key.
    #[must_use]
    #[doc(hidden)]
    #[inline]
    pub fn position(&self, key: &[u8]) -> Position {
        Position::of(&self.name(key))
    }

    /// The name that a record of any bucket has under these rules. `None` if it has that name already.
    #[must_use]
    #[doc(hidden)]
    pub fn rename(&self, name: &[u8]) -> Option<Vec<u8>> {
        let (present, rest) = record_name::split_slot(name);
        let is_of_key = !self.is_empty() && !record_name::is_of_object(name);
        let wanted = is_of_key.then(|| self.slot_by_rule(&record_name::key_of(rest))).flatten();
        (wanted != present)
            .then(|| wanted.map_or_else(|| rest.to_vec(), |slot| record_name::in_slot(slot, rest)))
    }

    #[inline]
    fn slot_by_rule(&self, key: &[u8]) -> Option<Slot> {
        self.0.as_ref()?.slot(key)
    }
}

impl Rules {
    fn slot(&self, key: &[u8]) -> Option<Slot> {
        // The bucket's own record has a key that begins with this byte, which no text contains.
        if Slot::is_fixed_by(key) || key.first() == Some(&0xff) {
            return None;
        }
        self.patterns.iter().find_map(|pattern| {
            let beginning = pattern.beginning_of(key)?;
            Some(pattern.shared_slot.unwrap_or_else(|| Slot::of(beginning)))
        })
    }
}

impl KeyPattern {
    /// The shortest beginning of a key that matches.
    fn beginning_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let (first, others) = self.pieces.split_first()?;
        let mut rest = key.strip_prefix(first.as_slice())?;
        for piece in others {
            let at = rest.windows(piece.len()).position(|window| window == piece)?;
            rest = rest.get(at + piece.len()..)?;
        }
        key.get(..key.len() - rest.len())
    }

    fn parse(text: &str) -> Result<Self, Error> {
        if text.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
            return Err(invalid(format!(
                "the pattern \"{text}\" ends with a backslash: remove it, or double it"
            )));
        }
        let mut pieces: Vec<Vec<u8>> = split_at(text, '*').into_iter().map(unescaped).collect();
        // The shortest run at the end, or before another star, is empty.
        let first = pieces.remove(0);
        pieces.retain(|piece| !piece.is_empty());
        if first.is_empty() && pieces.is_empty() {
            return Err(invalid(format!(
                "the pattern \"{text}\" would put all keys into one shard: name the beginning of some keys, such as bull:*:, or use \
                 shards=1"
            )));
        }
        pieces.insert(0, first);
        Ok(Self { pieces, shared_slot: None })
    }
}

impl FromStr for Together {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        if text.len() > limits::TOGETHER_BYTES_MAX {
            let most = limits::TOGETHER_BYTES_MAX;
            return Err(invalid(format!(
                "together has at most {most} bytes: use shorter patterns, or a * in them"
            )));
        }
        let rules: Vec<&str> =
            split_at(text, ',').into_iter().map(str::trim).filter(|rule| !rule.is_empty()).collect();
        let mut patterns = Vec::new();
        for rule in &rules {
            let texts = split_at(rule, '|');
            let shared_slot =
                texts.first().filter(|_| texts.len() > 1).map(|first| Slot::of(first.trim().as_bytes()));
            for text in texts {
                patterns.push(KeyPattern { shared_slot, ..KeyPattern::parse(text.trim())? });
            }
        }
        Ok(Self((!patterns.is_empty()).then(|| Arc::new(Rules { text: rules.join(","), patterns }))))
    }
}

impl fmt::Display for Together {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.0.as_ref().map_or("", |rules| &rules.text))
    }
}

impl TryFrom<String> for Together {
    type Error = Error;

    fn try_from(text: String) -> Result<Self, Error> {
        text.parse()
    }
}

impl From<Together> for String {
    fn from(together: Together) -> Self {
        together.to_string()
    }
}

/// Splits a text at each separator that follows no backslash. The parts keep their backslashes.
fn split_at(text: &str, separator: char) -> Vec<&str> {
    let mut is_escaped = false;
    let is_separator = |next: char| {
        let is_literal = is_escaped;
        is_escaped = !is_literal && next == '\\';
        !is_literal && next == separator
    };
    text.split(is_separator).collect()
}

fn unescaped(text: &str) -> Vec<u8> {
    let mut bytes = text.bytes();
    std::iter::from_fn(|| {
        bytes.next().map(|byte| if byte == b'\\' { bytes.next().unwrap_or(byte) } else { byte })
    })
    .collect()
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::Invalid, message)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rules(text: &str) -> Together {
        text.parse().expect("the rules are valid")
    }

    #[test]
    fn match_acts_as_the_hash_tag() {
        let together = rules(r"bull:*:, queue: | queues|stat:*:, a\,b\*, jobs:*");
        let slot = |key: &str| together.slot(key.as_bytes());
        assert_eq!(slot("bull:mail:17:lock"), Slot::of(b"bull:mail:"));
        assert_eq!([slot("queues"), slot("stat:failed:2027")], [slot("queue:default"); 2]);
        assert_eq!([slot("a,b*c"), slot("jobs:7")], [Slot::of(b"a,b*"), Slot::of(b"jobs:")]);
        assert_eq!(slot("bull:{own}:wait"), Slot::of(b"own"), "a real tag wins");
        for other in ["bull:mail", "stat:failed", "my:bull:mail:1", "a,bc", ""] {
            assert!(!together.matches(other.as_bytes()), "{other}");
        }
    }

    #[test]
    fn rules_for_all_keys_and_long_ones_are_rejected() {
        for text in ["*", "a:,**", "a:|", r"a\ ,b", &"a".repeat(limits::TOGETHER_BYTES_MAX + 1)] {
            assert!(text.parse::<Together>().is_err(), "{text}");
        }
        assert_eq!(&rules(" , "), Together::NONE);
        assert_eq!(rules(" a: , b:, ").to_string(), "a:,b:");
    }

    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop::sample::select(b"ab:{}\xff\0\x01\x04".to_vec()), 0..9)
    }

    proptest! {
        #[test]
        fn names_keep_key_and_slot_through_any_change_of_rules(key in bytes(), subkey in bytes()) {
            let all = [rules(""), rules("a"), rules("*:,b|a")];
            for from in &all {
                let header = from.name(&key);
                let cell = record_name::of_cell(&header, &subkey);
                prop_assert!(record_name::is_key(&header));
                prop_assert_eq!(record_name::split(&cell), (&*header, Some(&subkey[..])));
                prop_assert_eq!(&*record_name::key_of(&cell), &key[..]);
                prop_assert_eq!(Position::of(&cell).slot(), from.slot(&key));
                prop_assert!(from.position(&key).of_cells().contains(&Position::of(&cell)));
                for to in &all {
                    prop_assert_eq!(to.rename(&cell).unwrap_or(cell.clone()), record_name::of_cell(&to.name(&key), &subkey));
                }
            }
        }

        #[test]
        fn printed_rules_mean_the_same(text in r"[a:*,|\\ ]{0,12}") {
            if let Ok(together) = text.parse::<Together>() {
                prop_assert_eq!(together.to_string().parse(), Ok(together));
            }
        }
    }
}
