//! The value that a reader sees in a cell, if any.
//!
//! Among concurrent registers and tombstones the latest stamp wins, and the dot breaks ties, so every replica
//! chooses the same one. Only a write to a collection wins over a later tombstone. Running sums are added as far as they grew beyond the recorded baselines.

use std::borrow::Cow;

use slipring_model::{Dot, Mutant};

use super::notes::Note;
use super::{Cell, Content, Sibling};

/// The value of a cell at one instant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value<'c> {
    /// The bytes; a decimal integer if increments are part of the value.
    pub bytes: Cow<'c, [u8]>,
    /// The Unix time in milliseconds at which the value expires.
    pub expires_at: Option<u64>,
    /// The origin of the value.
    pub kind: ValueKind,
}

/// Whether the value is the content of one write or a sum of increments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    /// The bytes of one write.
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
                only.expires_at.is_none_or(|at| at > now_ms).then(|| register(bytes, only))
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

    fn resolved(&self, now_ms: u64) -> Option<Value<'_>> {
        let base = self.base();
        let sums = self.grown();
        let is_over = base.is_some_and(|base| base.expires_at.is_some_and(|at| at <= now_ms));
        match (base.map(|base| (base, &base.content)), sums) {
            _ if is_over => None,
            (Some((_, Content::Expired)), _) => None,
            (Some((base, Content::Register(bytes))), None) => Some(register(bytes, base)),
            (Some((base, Content::Register(bytes))), Some(sum)) => Some(
                integer(bytes)
                    .map_or_else(|| register(bytes, base), |start| counter(start, sum, base.expires_at)),
            ),
            (_, Some(sum)) => Some(counter(0, sum, None)),
            (_, None) => None,
        }
    }

    /// Whether the cell has a value, or an expired one with its bytes still stored.
    #[must_use]
    #[inline]
    pub fn has_value(&self) -> bool {
        let is_dropped = || self.base().is_some_and(|base| matches!(base.content, Content::Expired));
        self.only_register().is_some() || !self.is_bare() && !is_dropped()
    }

    /// Whether only deletions, expired values, and increments of those are left.
    #[must_use]
    pub fn is_spent(&self) -> bool {
        let mut contents = self.siblings.iter().map(|sibling| &sibling.content);
        !self.has_value() && !contents.any(|content| matches!(content, Content::Register(_)))
    }

    /// The Unix time in milliseconds at which the first of the values expires.
    #[must_use]
    #[inline]
    pub fn first_end(&self) -> Option<u64> {
        let is_kept = |sibling: &&Sibling<'_>| matches!(sibling.content, Content::Register(_));
        self.siblings.iter().filter(is_kept).filter_map(|sibling| sibling.expires_at).min()
    }

    /// Every surviving register at `now_ms`, for buckets in which clients resolve conflicts.
    pub fn values(&self, now_ms: u64) -> impl Iterator<Item = &[u8]> {
        self.siblings.iter().filter_map(move |sibling| match &sibling.content {
            Content::Register(bytes) if sibling.expires_at.is_none_or(|at| at > now_ms) => {
                Some(bytes.as_ref())
            }
            _ => None,
        })
    }

    /// The register or tombstone that wins among the siblings.
    pub(crate) fn base(&self) -> Option<&Sibling<'_>> {
        let is_base = |sibling: &&Sibling<'_>| !matches!(sibling.content, Content::Sum(_));
        let bases = self.siblings.iter().filter(is_base);
        let order = |sibling: &&Sibling<'_>| (sibling.stamp, sibling.dot);
        let latest = bases.clone().max_by_key(order)?;
        if latest.content != Content::Tombstone || Mutant::RemovalWins.is_planted() {
            return Some(latest);
        }
        let additions = bases.filter(|base| base.content != Content::Tombstone && base.has_kind());
        additions.max_by_key(order).or(Some(latest))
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
        let is_base = |sibling: &&Sibling<'_>| !matches!(sibling.content, Content::Sum(_));
        let mut bases = self.siblings.iter().filter(is_base).map(|base| base.dot);
        self.winner() == Some(write)
            || self.context.covers(write) && bases.clone().count() == 1 && bases.all(|base| base != write)
    }

    /// Whether the latest value has expired at `now_ms`.
    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        let is_over = |base: &Sibling<'_>| {
            matches!(base.content, Content::Expired) || base.expires_at.is_some_and(|at| at <= now_ms)
        };
        self.base().is_some_and(is_over)
    }

    /// The growth of the running sums beyond their recorded baselines; `None` if there are no sums.
    ///
    /// A baseline of a losing register counts as well: the writes that this register replaced came before it,
    /// and so before the winner.
    fn grown(&self) -> Option<i64> {
        let mut total = None;
        for sibling in self.siblings.iter() {
            if let Content::Sum(sum) = sibling.content {
                let first = sibling.note(Note::Origin).unwrap_or(0).cast_unsigned();
                let notes = self
                    .baselines()
                    .filter(|(dot, _)| dot.actor == sibling.dot.actor && dot.counter >= first);
                let noted = notes.max_by_key(|(dot, _)| dot.counter).map_or(0, |(_, sum)| sum);
                total = Some(total.unwrap_or(0_i64).wrapping_add(sum.wrapping_sub(noted)));
            }
        }
        total
    }
}

#[inline]
fn register<'c>(bytes: &'c [u8], base: &Sibling<'_>) -> Value<'c> {
    Value { bytes: Cow::Borrowed(bytes), expires_at: base.expires_at, kind: ValueKind::Register }
}

fn counter<'c>(start: i64, sum: i64, expires_at: Option<u64>) -> Value<'c> {
    let total = start.wrapping_add(sum);
    Value { bytes: Cow::Owned(total.to_string().into_bytes()), expires_at, kind: ValueKind::Counter(total) }
}

/// Parses a canonical decimal integer, as Redis accepts it: no sign but `-`, no leading zeros, no spaces.
#[must_use]
pub fn integer(bytes: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(bytes).ok()?.parse().ok()?;
    let is_canonical = !matches!(bytes, [b'+', ..] | [b'0', _, ..] | [b'-', b'0', ..]);
    is_canonical.then_some(number)
}
