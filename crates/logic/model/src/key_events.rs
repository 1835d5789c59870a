//! Events of keys, such as `set` and `expired`: their classes, and the selection for which the cluster publishes messages.
//!
//! A selection is written in the letters of the setting `notify-keyspace-events` of Redis.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The letter of each class, in the order of [`EventClass`]. After them come the two forms of messages, and missing keys.
const LETTERS: &str = "g$lshzxetdnKEm";
/// The number of classes that the letter `A` means.
const ALL: u16 = 10;
const BY_KEY: u16 = 11;
const BY_EVENT: u16 = 12;

/// The class of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventClass {
    /// Commands for keys of any type, such as `DEL`.
    Generic = 0,
    /// Commands for strings.
    String = 1,
    /// Commands for lists.
    List = 2,
    /// Commands for sets.
    Set = 3,
    /// Commands for hashes.
    Hash = 4,
    /// Commands for sorted sets.
    SortedSet = 5,
    /// A key has expired.
    Expired = 6,
    /// A key was removed for lack of memory.
    Evicted = 7,
    /// Commands for streams.
    Stream = 8,
    /// Commands of other services.
    Module = 9,
    /// A key was created.
    New = 10,
    /// A client has read a key without a value.
    Missing = 13,
}

/// The events for which the cluster publishes messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEvents(u16);

impl KeyEvents {
    /// Whether nothing is selected.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0 == 0
    }

    /// Whether there are messages for this class.
    #[must_use]
    pub fn has(self, class: EventClass) -> bool {
        self.contains(class as u16) && (self.by_key() || self.by_event())
    }

    /// Whether there are messages for anything.
    #[must_use]
    pub fn are_on(self) -> bool {
        self.by_key() || self.by_event()
    }

    /// Whether the channel of a message names the key.
    #[must_use]
    pub fn by_key(self) -> bool {
        self.contains(BY_KEY)
    }

    /// Whether the channel of a message names the event.
    #[must_use]
    pub fn by_event(self) -> bool {
        self.contains(BY_EVENT)
    }

    /// The events of both selections.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    fn contains(self, at: u16) -> bool {
        self.0 & (1 << at) != 0
    }
}

/// A letter that names no class of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownClass;

impl fmt::Display for UnknownClass {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    }
}

impl std::error::Error for UnknownClass {}

impl FromStr for KeyEvents {
    type Err = UnknownClass;

    fn from_str(letters: &str) -> Result<Self, UnknownClass> {
        letters.chars().try_fold(Self::default(), |selected, letter| {
            let bits = match (letter, LETTERS.find(letter)) {
                ('A', _) => (1 << ALL) - 1,
                (_, Some(at)) => 1 << at,
                (_, None) => return Err(UnknownClass),
            };
            Ok(Self(selected.0 | bits))
        })
    }
}

impl fmt::Display for KeyEvents {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = (0..ALL).all(|at| self.contains(at));
        if has_all {
            out.write_str("A")?;
        }
        let from = if has_all { BY_KEY } else { 0 };
        let shown = (from..).zip(LETTERS.chars().skip(from.into())).filter(|(at, _)| self.contains(*at));
        shown.map(|(_, letter)| letter).try_for_each(|letter| write!(out, "{letter}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_is_shown_as_redis_shows_it() {
        for (letters, shown) in [
            ("", ""),
            ("KEA", "AKE"),
            ("Kg$lshzxetd", "AK"),
            ("Kgn", "gnK"),
            ("KEAmn", "AKEm"),
            ("mK", "Km"),
            ("KEg$x", "g$xKE"),
        ] {
            assert_eq!(letters.parse::<KeyEvents>().expect("a selection").to_string(), shown, "{letters}");
        }
        for wrong in ["Q", "kea", "K E", "\u{e9}"] {
            assert_eq!(wrong.parse::<KeyEvents>(), Err(UnknownClass), "{wrong}");
        }
    }

    #[test]
    fn class_needs_a_form_of_messages() {
        let has = |letters: &str, class| letters.parse::<KeyEvents>().expect("a selection").has(class);
        assert!(
            has("K$", EventClass::String) && has("EA", EventClass::Expired) && has("Em", EventClass::Missing)
        );
        assert!(
            !has("A", EventClass::String) && !has("EA", EventClass::Missing) && !has("EA", EventClass::New)
        );
    }
}
