//! The header `Range`, by RFC 9110, 14.

use std::ops::Range;

/// The part of a blob that a request asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Wanted {
    /// Also for several ranges or a malformed header, which a server may ignore.
    Whole,
    /// Some bytes.
    Part(Range<u64>),
    /// No byte that the blob has.
    Beyond,
}

impl Wanted {
    /// Reads the header for a blob of this size.
    #[must_use]
    pub fn of(header: &str, size: u64) -> Self {
        let number = |text: &str| {
            (!text.is_empty() && text.bytes().all(|digit| digit.is_ascii_digit()))
                .then(|| text.parse().unwrap_or(u64::MAX))
        };
        let ends = header.split_once('=').filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"));
        let Some((first, last)) = ends.and_then(|(_, range)| range.trim().split_once('-')) else {
            return Self::Whole;
        };
        let range = match (number(first), number(last)) {
            (Some(first), Some(last)) if first <= last => first..size.min(last.saturating_add(1)),
            (Some(first), None) if last.is_empty() => first..size,
            (None, Some(count)) if first.is_empty() => size.saturating_sub(count)..size,
            _ => return Self::Whole,
        };
        if range.is_empty() { Self::Beyond } else { Self::Part(range) }
    }
}

#[cfg(test)]
mod tests {
    use super::Wanted::{self, Beyond, Part, Whole};

    #[test]
    fn ranges_follow_the_specification() {
        let huge = "bytes=3-99999999999999999999999";
        let parts = [
            ("bytes=0-0", 0..1),
            ("Bytes=2-", 2..10),
            ("bytes=-3", 7..10),
            ("bytes=-30", 0..10),
            (huge, 3..10),
        ];
        for (header, range) in parts {
            assert_eq!(Wanted::of(header, 10), Part(range), "{header}");
        }
        for header in ["bytes=10-", "bytes=11-12", "bytes=-0"] {
            assert_eq!(Wanted::of(header, 10), Beyond, "{header}");
        }
        for header in ["", "bytes=5-2", "bytes=-", "bytes=0-1,3-4", "lines=1-2", "bytes=+1-2"] {
            assert_eq!(Wanted::of(header, 10), Whole, "{header}");
        }
    }
}
