//! The keys that a scan or a query selects, and the slots in which they can be.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Pattern, SLOT_COUNT, Slot};
use slipring_service::IntoBytes;

use crate::events::Partition;

/// Selects keys for a scan or a query.
///
/// Keys are stored by their hash, so a filter still reads the names of all keys. Only [`KeyFilter::within`] and a prefix with a
/// whole hash tag, such as `{team}`, read fewer.
#[derive(Clone, Debug, Default)]
pub struct KeyFilter {
    prefix: Bytes,
    pattern: Option<Bytes>,
    partition: Option<Partition>,
}

/// A filter with its parsed pattern.
pub(super) struct KeyMatcher {
    prefix: Bytes,
    pattern: Option<Pattern>,
}

impl KeyFilter {
    /// Every key.
    #[must_use]
    pub fn all() -> Self {
        Self::default()
    }

    /// The keys that begin with these bytes.
    #[must_use]
    pub fn prefix(prefix: impl IntoBytes) -> Self {
        Self { prefix: prefix.into_bytes(), ..Self::default() }
    }

    /// The keys that match a pattern as in Redis' `SCAN`, such as `user:*:mail`.
    #[must_use]
    pub fn pattern(pattern: impl IntoBytes) -> Self {
        Self { pattern: Some(pattern.into_bytes()), ..Self::default() }
    }

    /// The same filter, but only for the keys of one partition.
    #[must_use]
    pub fn within(self, partition: Partition) -> Self {
        Self { partition: Some(partition), ..self }
    }

    /// Divides the slots in which the keys can be into at most `count` ranges.
    pub(super) fn slots(&self, count: u16) -> Vec<RangeInclusive<u16>> {
        let (mut first, mut last) = self.partition.map_or(0..=SLOT_COUNT - 1, Partition::slots).into_inner();
        if Slot::is_fixed_by(&self.prefix) {
            let slot = Slot::of(&self.prefix).0;
            first = first.max(slot);
            last = last.min(slot);
        }
        let width = last.saturating_sub(first) / count + 1;
        (first..=last).step_by(width.into()).map(|start| start..=last.min(start + width - 1)).collect()
    }

    pub(super) fn matcher(&self) -> Result<KeyMatcher, Error> {
        let pattern = self.pattern.as_deref().map(Pattern::read).transpose();
        let pattern = pattern.map_err(|error| Error::new(ErrorKind::Invalid, error.to_string()))?;
        Ok(KeyMatcher { prefix: self.prefix.clone(), pattern })
    }
}

impl KeyMatcher {
    pub(super) fn matches(&mut self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix) && self.pattern.as_mut().is_none_or(|pattern| pattern.matches(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_contain_each_slot_once() {
        for count in 1..=9 {
            let ranges = KeyFilter::prefix("{a").slots(count);
            assert_eq!(ranges.len(), usize::from(count));
            assert!(ranges.into_iter().flatten().eq(0..SLOT_COUNT));
        }
        let slot = Slot::of(b"team").0;
        assert_eq!(KeyFilter::prefix("{team}a").slots(8), std::slice::from_ref(&(slot..=slot)));
    }
}
