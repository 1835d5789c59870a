//! Patterns with the syntax of Redis: `*`, `?`, `[a-z]`, `[^x]` and `\`.
//!
//! A pattern becomes an automaton, with the positions in the pattern as its states. Each byte of a text updates 64
//! states with one step. So the time depends only on the length of the text and of the pattern, and no pattern can make
//! a match slow.
//!
//! Invariant: one byte of a text costs at most `PATTERN_BYTES_MAX / 64 + 1` steps.

use std::fmt;
use std::ops::RangeInclusive;

use crate::limits;

/// The number of values of a byte.
const BYTES: usize = 256;
const BITS: usize = u64::BITS as usize;

/// A parsed pattern.
pub struct Pattern {
    /// The number of elements that match one byte each. Stars do not count.
    elements: usize,
    /// For each value of a byte, one bit for each state that follows a matching element.
    behind: Vec<u64>,
    /// The states with a star, which remain active for any byte.
    stars: Vec<u64>,
    /// The active states.
    places: Vec<u64>,
}

/// A pattern is longer than [`limits::PATTERN_BYTES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLong;

impl fmt::Display for TooLong {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "the pattern is longer than {} bytes", limits::PATTERN_BYTES_MAX)
    }
}

impl std::error::Error for TooLong {}

/// An element of a pattern, which matches one byte.
enum Element {
    Byte(u8),
    Class { listed: Vec<RangeInclusive<u8>>, is_negated: bool },
}

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// If the pattern is too long.
    pub fn read(pattern: &[u8]) -> Result<Self, TooLong> {
        if pattern.len() > limits::PATTERN_BYTES_MAX {
            return Err(TooLong);
        }
        let (mut elements, mut stars) = (Vec::new(), vec![0; pattern.len() / BITS + 1]);
        let mut at = 0;
        while let Some(first) = pattern.get(at) {
            if *first == b'*' {
                set(&mut stars, elements.len());
                at += 1;
            } else {
                let (element, next) = element(pattern, at);
                elements.push(element);
                at = next;
            }
        }
        let words = elements.len() / BITS + 1;
        stars.truncate(words);
        let (mut behind, mut negated) = (vec![0; BYTES * words], vec![0; words]);
        for (index, element) in elements.iter().enumerate() {
            let mut add = |byte: u8| set(&mut behind, usize::from(byte) * words * BITS + index + 1);
            match element {
                Element::Byte(byte) => add(*byte),
                Element::Class { listed, is_negated } => {
                    listed.iter().cloned().flatten().for_each(add);
                    if *is_negated {
                        set(&mut negated, index + 1);
                    }
                }
            }
        }
        // One step negates 64 elements. Bit by bit, a long pattern of `?` would hold its thread for milliseconds.
        behind.iter_mut().zip(negated.iter().cycle()).for_each(|(word, negated)| *word ^= negated);
        Ok(Self { elements: elements.len(), behind, stars, places: vec![0; words] })
    }

    /// The most memory of a pattern of `length` bytes.
    #[must_use]
    pub fn bytes_for(length: usize) -> usize {
        (length / BITS + 1) * (BYTES + 2) * size_of::<u64>()
    }

    /// Whether the whole text matches.
    pub fn matches(&mut self, text: &[u8]) -> bool {
        let words = self.places.len();
        self.places.fill(0);
        set(&mut self.places, 0);
        let is_open = is_set(&self.stars, self.elements);
        for byte in text {
            if is_open && is_set(&self.places, self.elements) {
                return true;
            }
            let behind = self.behind.chunks_exact(words).nth(usize::from(*byte)).unwrap_or_default();
            let (mut carried, mut any) = (0, 0);
            for ((place, behind), star) in self.places.iter_mut().zip(behind).zip(&self.stars) {
                let moved = *place << 1 | carried;
                carried = *place >> (BITS - 1);
                *place = moved & behind | *place & star;
                any |= *place;
            }
            if any == 0 {
                return false;
            }
        }
        is_set(&self.places, self.elements)
    }
}

fn set(bits: &mut [u64], at: usize) {
    if let Some(word) = bits.get_mut(at / BITS) {
        *word |= 1 << (at % BITS);
    }
}

fn is_set(bits: &[u64], at: usize) -> bool {
    bits.get(at / BITS).is_some_and(|word| word >> (at % BITS) & 1 == 1)
}

/// The element at `at`, which must not be a star, and the position of the next one.
fn element(pattern: &[u8], at: usize) -> (Element, usize) {
    match (pattern.get(at).copied().unwrap_or_default(), pattern.get(at + 1)) {
        (b'?', _) => (Element::Class { listed: Vec::new(), is_negated: true }, at + 1),
        (b'\\', Some(escaped)) => (Element::Byte(*escaped), at + 2),
        (b'[', _) => class(pattern, at + 1),
        (byte, _) => (Element::Byte(byte), at + 1),
    }
}

/// The class with its first byte at `at`. Without a closing bracket, it ends with the pattern.
fn class(pattern: &[u8], mut at: usize) -> (Element, usize) {
    let is_negated = pattern.get(at) == Some(&b'^');
    at += usize::from(is_negated);
    let mut listed = Vec::new();
    let mut add = |from: u8, to: u8| listed.push(from..=to);
    let next = loop {
        match (pattern.get(at), pattern.get(at + 1), pattern.get(at + 2)) {
            (None, ..) => break at,
            (Some(b']'), ..) => break at + 1,
            (Some(b'\\'), Some(escaped), _) => {
                add(*escaped, *escaped);
                at += 2;
            }
            (Some(from), Some(b'-'), Some(to)) if *to != b']' => {
                add(*from.min(to), *from.max(to));
                at += 3;
            }
            (Some(other), ..) => {
                add(*other, *other);
                at += 1;
            }
        }
    };
    (Element::Class { listed, is_negated }, next)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches(pattern: &[u8], text: &[u8]) -> bool {
        Pattern::read(pattern).expect("short enough").matches(text)
    }

    /// A simple matcher that backtracks after each star. Some patterns make it slow.
    fn naive(pattern: &[u8], text: &[u8]) -> bool {
        let (mut p, mut t) = (0, 0);
        // The positions to retry from if the elements after the last star do not match here.
        let mut retry: Option<(usize, usize)> = None;
        loop {
            match (pattern.get(p), text.get(t)) {
                (Some(b'*'), _) => {
                    retry = Some((p + 1, t + 1));
                    p += 1;
                }
                (None, None) => return true,
                (Some(_), Some(byte)) if single(pattern, p, *byte).0 => {
                    p = single(pattern, p, *byte).1;
                    t += 1;
                }
                _ => match retry {
                    Some((after, from)) if from <= text.len() => {
                        (p, t) = (after, from);
                        retry = Some((after, from + 1));
                    }
                    _ => return false,
                },
            }
        }
    }

    /// Whether the element at `at` matches one byte, and the position of the next element.
    fn single(pattern: &[u8], at: usize, byte: u8) -> (bool, usize) {
        match pattern.get(at) {
            Some(b'?') => (true, at + 1),
            Some(b'\\') if at + 1 < pattern.len() => (pattern.get(at + 1) == Some(&byte), at + 2),
            Some(b'[') => class(pattern, at + 1, byte),
            other => (other == Some(&byte), at + 1),
        }
    }

    fn class(pattern: &[u8], mut at: usize, byte: u8) -> (bool, usize) {
        let is_negated = pattern.get(at) == Some(&b'^');
        at += usize::from(is_negated);
        let mut is_in = false;
        loop {
            match (pattern.get(at), pattern.get(at + 1), pattern.get(at + 2)) {
                (None, ..) => return (is_in != is_negated, at),
                (Some(b']'), ..) => return (is_in != is_negated, at + 1),
                (Some(b'\\'), Some(escaped), _) => {
                    is_in |= *escaped == byte;
                    at += 2;
                }
                (Some(from), Some(b'-'), Some(to)) if *to != b']' => {
                    is_in |= (*from.min(to)..=*from.max(to)).contains(&byte);
                    at += 3;
                }
                (Some(other), ..) => {
                    is_in |= *other == byte;
                    at += 1;
                }
            }
        }
    }

    #[test]
    fn patterns_match_as_redis_matches_them() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("h?llo", "hello", true),
            ("h*llo", "heeeello", true),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("user:*:x", "user:1:2:x", true),
            ("user:*:x", "user:1:2:y", false),
            ("a\\*b", "a*b", true),
            ("a\\*b", "axb", false),
            ("", "a", false),
            ("a*", "b", false),
            ("[", "a", false),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
        }
    }

    proptest! {
        #[test]
        fn patterns_match_as_a_plain_matcher_says(
            pattern in prop::collection::vec(prop::sample::select(&b"ab*?[]^-\\c\xff"[..]), 0..24),
            text in prop::collection::vec(prop::sample::select(&b"abc*]\\^-\xff"[..]), 0..24),
        ) {
            prop_assert_eq!(matches(&pattern, &text), naive(&pattern, &text));
        }

        #[test]
        fn patterns_of_several_words_match_as_a_plain_matcher_says(
            parts in prop::collection::vec(prop::sample::select(&["a", "*", "?", "[ab]", "[^a]", "ab", "b"][..]), 60..140),
            text in prop::collection::vec(prop::sample::select(&b"ab"[..]), 50..160),
        ) {
            let pattern = parts.concat().into_bytes();
            prop_assert_eq!(matches(&pattern, &text), naive(&pattern, &text));
        }
    }

    /// A long random pattern rarely matches a random text, so this one is made to.
    #[test]
    fn class_is_negated_at_each_place_of_a_long_pattern() {
        for place in 0..3 * BITS {
            let around = |middle: &str| format!("{}{middle}aaa", "a".repeat(place)).into_bytes();
            assert!(matches(&around("[^a]"), &around("b")), "{place}");
            assert!(!matches(&around("[^a]"), &around("a")), "{place}");
            assert!(matches(&around("?"), &around("b")), "{place}");
        }
    }

    #[test]
    fn patterns_have_a_limit() {
        let read = |bytes: usize| Pattern::read(&vec![b'a'; bytes]);
        let max = limits::PATTERN_BYTES_MAX;
        assert!(read(max - 1).is_ok() && read(max).expect("as long as may be").matches(&vec![b'a'; max]));
        assert!(read(max + 1).is_err_and(|error| error.to_string().contains("4096 bytes")));
    }

    /// Steps, not time: each byte of a text moves each word of places once, and nothing goes back.
    #[test]
    fn long_patterns_have_few_words() {
        for pattern in ["a*".repeat(2048), "?".repeat(4096), format!("*[{}]", "b".repeat(4093))] {
            let mut read = Pattern::read(pattern.as_bytes()).expect("short enough");
            assert!(read.places.len() <= limits::PATTERN_BYTES_MAX / BITS + 1);
            assert_eq!(read.behind.len(), BYTES * read.places.len());
            assert_eq!(read.stars.len(), read.places.len());
            assert!(!read.matches(&[b'c'; 4095]));
        }
    }
}
