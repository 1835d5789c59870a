//! The value that a reader sees in a cell, if any.
//!
//! Among concurrent registers and tombstones the latest stamp wins, and the dot breaks ties, so every replica
//! chooses the same one. Only a write to a collection wins over a later tombstone, and only a score over a later one with a condition
//! (`extremes`). Running sums are added as far as they grew beyond the recorded baselines.

use std::borrow::Cow;

use slipring_model::{Dot, planted};

use super::amount::Amount;
use super::notes::{Note, Role};
use super::{Cell, Content, Kind, Sibling};

/// The value of a cell at one instant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value<'c> {
    /// The bytes; a decimal number if increments are part of the value.
    pub bytes: Cow<'c, [u8]>,
    /// The Unix time in milliseconds at which the value expires.
    pub expires_at: Option<u64>,
    /// The origin of the value.
    #[doc(hidden)]
    pub kind: ValueKind,
}

/// Whether the value is the content of one write or a sum of increments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    /// The bytes of one write, or a sum that is no 64-bit integer.
    Register,
    /// A number: the register beneath, if there is one, plus all increments.
    Counter(i64),
}

impl Cell<'_> {
    /// The value at `now_ms`; `None` when deleted, expired or never written.
    #[must_use]
    #[inline]
    pub fn value(&self, now_ms: u64) -> Option<Value<'_>> {
        match self.only_register() {
            Some((only, bytes)) => {
                only.expires_at.is_none_or(|at| at > now_ms).then(|| register(bytes, only.expires_at))
            }
            None => self.resolved(now_ms),
        }
    }

    /// The sibling and its bytes, if the cell is a single register. Nearly all cells are.
    #[inline]
    fn only_register(&self) -> Option<(&Sibling<'_>, &[u8])> {
        match &*self.siblings {
            [only @ Sibling { content: Content::Register(bytes), .. }] => Some((only, bytes)),
            _ => None,
        }
    }

    /// The number, if the cell is a single running sum with no TTL and no baseline. Most counters are.
    #[inline]
    pub(crate) fn only_sum(&self) -> Option<i64> {
        match &*self.siblings {
            [only @ Sibling { content: Content::Sum(sum), expires_at: None, .. }] => {
                (only.notes(Note::Origin).count() == only.baselines.len()).then_some(*sum)
            }
            _ => None,
        }
    }

    fn resolved(&self, now_ms: u64) -> Option<Value<'_>> {
        let expires_at = self.deadline();
        if expires_at.is_some_and(|at| at <= now_ms) || !self.has_value() {
            return None;
        }
        let Some(mut total) = self.total() else {
            return self
                .winning_bytes()
                .or_else(|| self.placeholder())
                .map(|bytes| register(bytes, expires_at));
        };
        if !self.has_exact_sums() {
            total = total.wrapped();
        }
        let prefix = self.placeholder().unwrap_or_default();
        let mut bytes = total.to_bytes(self.kind_of_sums());
        if !prefix.is_empty() {
            bytes.splice(..0, prefix.iter().copied());
        }
        let kind = match total {
            Amount::Integer(total) if prefix.is_empty() && self.kind_of_sums() != Kind::SortedSet => {
                ValueKind::Counter(total)
            }
            _ => ValueKind::Register,
        };
        Some(Value { bytes: Cow::Owned(bytes), expires_at, kind })
    }

    fn winning_bytes(&self) -> Option<&[u8]> {
        self.base().filter(|base| base.is_candidate())?.bytes()
    }

    fn placeholder(&self) -> Option<&[u8]> {
        self.siblings.iter().filter(|sibling| sibling.is(Role::Placeholder)).find_map(Sibling::bytes)
    }

    /// The winning number plus all increments. `None` without sums, and under a value that is no number.
    pub(super) fn total(&self) -> Option<Amount> {
        let grown = self.grown()?;
        let Some(bytes) = self.winning_bytes() else { return Some(grown) };
        let start = if self.has_exact_sums() {
            Amount::parse(bytes.strip_prefix(self.placeholder().unwrap_or_default())?, self.kind_of_sums())?
        } else {
            Amount::Integer(integer(bytes)?)
        };
        Some(start + grown)
    }

    /// The increments that a concurrent value hides because it is no number: the latest of them, and their sum as a value.
    #[must_use]
    pub fn hidden_increments(&self) -> Option<(&Sibling<'_>, Vec<u8>)> {
        self.sums().next()?;
        self.winning_bytes().filter(|_| self.total().is_none())?;
        self.increments()
    }

    /// The latest increment, and the sum of all as a value.
    pub(crate) fn increments(&self) -> Option<(&Sibling<'_>, Vec<u8>)> {
        let last = self.sums().max_by_key(|sum| (sum.stamp, sum.dot))?;
        let sum = self.grown().filter(|sum| *sum != Amount::ZERO)?.to_bytes(self.kind_of_sums());
        Some((last, [self.placeholder().unwrap_or_default(), &sum].concat()))
    }

    /// Whether the cell has a value, or an expired one with its bytes still stored.
    #[must_use]
    #[inline]
    pub fn has_value(&self) -> bool {
        self.only_register().is_some() || !self.is_bare() && self.has_undropped_value()
    }

    fn has_undropped_value(&self) -> bool {
        let has_sum = || self.sums().any(|sum| !self.is_dropped(sum));
        match self.base().filter(|base| base.content == Content::Expired) {
            Some(base) => self.lacks_bytes(base) && (has_sum() || self.placeholder().is_some()),
            None => self.siblings.iter().any(|sibling| sibling.bytes().is_some()) || has_sum(),
        }
    }

    /// Whether only deletions, expired values, and increments of those are left.
    #[must_use]
    pub fn is_spent(&self) -> bool {
        let mut contents = self.siblings.iter().map(|sibling| &sibling.content);
        !self.has_value() && !contents.any(|content| matches!(content, Content::Register(_)))
    }

    /// Every surviving register at `now_ms`, for buckets in which clients resolve conflicts.
    pub fn values(&self, now_ms: u64) -> impl Iterator<Item = &[u8]> {
        self.registers(now_ms).map(|(_, bytes)| bytes)
    }

    /// As [`Cell::values`], each with its write.
    pub(crate) fn registers(&self, now_ms: u64) -> impl Iterator<Item = (&Sibling<'_>, &[u8])> {
        let counts = move |sibling: &&Sibling<'_>| {
            (sibling.is_candidate() || self.winner() == Some(sibling.dot))
                && self.deadline_of(sibling).is_none_or(|at| at > now_ms)
        };
        self.siblings.iter().filter(counts).filter_map(|sibling| Some((sibling, sibling.bytes()?)))
    }

    /// As [`Cell::values`], with the increments: as a part of the winner, or as a value of their own.
    pub(crate) fn alternatives(&self, now_ms: u64) -> Vec<Cow<'_, [u8]>> {
        let Some(shown) = self.sums().next().and_then(|_| self.value(now_ms)) else {
            return self.values(now_ms).map(Cow::Borrowed).collect();
        };
        let is_rival = |sibling: &&Sibling<'_>| {
            sibling.is_candidate()
                && self.winner() != Some(sibling.dot)
                && self.deadline_of(sibling).is_none_or(|at| at > now_ms)
        };
        let rivals = self.siblings.iter().filter(is_rival).filter_map(Sibling::bytes).map(Cow::Borrowed);
        let hidden = self.hidden_increments().map(|(_, sum)| Cow::Owned(sum));
        rivals.chain(hidden).chain([shown.bytes]).collect()
    }

    /// The number of registers and deletions that compete for the value.
    pub(crate) fn candidates(&self) -> usize {
        self.siblings.iter().filter(|sibling| sibling.is_candidate()).count()
    }

    /// The number of siblings without TTLs and placeholders, but at least 1 unless the cell is empty.
    pub(crate) fn concurrent_writes(&self) -> usize {
        (self.candidates() + self.sums().count()).max(self.siblings.len().min(1))
    }

    /// The register or tombstone that wins among the siblings.
    #[inline]
    pub(crate) fn base(&self) -> Option<&Sibling<'_>> {
        match &*self.siblings {
            // A counter asks many times for each increment.
            [only] if only.is_sum() && !only.is(Role::Placeholder) => None,
            _ => self.choose_base(),
        }
    }

    fn choose_base(&self) -> Option<&Sibling<'_>> {
        let order = |sibling: &&Sibling<'_>| (!sibling.is(Role::Emptied), sibling.stamp, sibling.dot);
        let latest = self.siblings.iter().filter(|sibling| sibling.is_candidate()).max_by_key(order);
        // Planted bug: a write to a collection loses to a concurrent removal with a later timestamp.
        if latest.is_some_and(|latest| latest.content != Content::Tombstone || planted("RemovalWins")) {
            return latest.map(|latest| self.winner_beside(latest));
        }
        let is_addition = |sibling: &&Sibling<'_>| {
            sibling.is_candidate() && sibling.content != Content::Tombstone && sibling.has_kind()
        };
        let placeholder =
            || self.siblings.iter().filter(|sibling| sibling.is(Role::Placeholder)).max_by_key(order);
        let addition = self.siblings.iter().filter(is_addition).max_by_key(order);
        addition.map(|latest| self.winner_beside(latest)).or_else(placeholder).or(latest)
    }

    /// The write of the register or tombstone that wins among the siblings.
    #[must_use]
    pub fn winner(&self) -> Option<Dot> {
        self.base().map(|base| base.dot)
    }

    /// Whether no write older than the one with this dot can win here. True if this write wins itself, or if
    /// the only sibling replaced it.
    #[must_use]
    pub fn is_after(&self, write: Dot) -> bool {
        if self.winner() == Some(write) {
            return !self.has_foreign_ttl();
        }
        self.context.covers(write)
            && self.candidates() == 1
            && self.siblings.iter().all(|sibling| sibling.dot != write)
    }
}

impl Sibling<'_> {
    pub(super) fn bytes(&self) -> Option<&[u8]> {
        if let Content::Register(bytes) = &self.content { Some(bytes) } else { None }
    }
}

#[inline]
fn register(bytes: &[u8], expires_at: Option<u64>) -> Value<'_> {
    Value { bytes: Cow::Borrowed(bytes), expires_at, kind: ValueKind::Register }
}

/// Parses a canonical decimal integer, as Redis accepts it: no sign but `-`, no leading zeros, no spaces.
#[must_use]
pub fn integer(bytes: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(bytes).ok()?.parse().ok()?;
    let is_canonical = !matches!(bytes, [b'+', ..] | [b'0', _, ..] | [b'-', b'0', ..]);
    is_canonical.then_some(number)
}
