//! The TTL of a cell: a register beside the value, in which the longest of concurrent writes wins.
//!
//! An overwrite writes value and TTL in one sibling, and a change of the TTL alone is a sibling of its own. Increments and writes of
//! members only remember the TTL that they saw, so that they undo no concurrent change of it.
//!
//! Invariant: a replica that has dropped a value before a renewal arrived has another digest than one with the bytes.

use super::notes::{Note, Role};
use super::{Cell, Content, Sibling};

/// The latest of some deadlines, if there are any. A deadline of `None` never comes.
fn longest(deadlines: impl Iterator<Item = Option<u64>>) -> Option<Option<u64>> {
    deadlines.max_by_key(|deadline| (deadline.is_none(), *deadline))
}

impl Sibling<'_> {
    fn remembers_ttl(&self) -> bool {
        self.has_role() && self.content != Content::Tombstone
    }

    /// Whether it has written a value and a TTL, and no later write has replaced the TTL.
    pub(super) fn has_own_ttl(&self) -> bool {
        !self.has_role() && matches!(self.content, Content::Register(_) | Content::Expired)
    }

    /// The deadline under which its value was dropped.
    pub(super) fn dropped_at(&self) -> Option<u64> {
        let own = self.expires_at.filter(|_| self.content == Content::Expired);
        self.note(Note::Dropped).map(i64::cast_unsigned).or(own)
    }
}

impl Cell<'_> {
    /// The Unix time in milliseconds at which the value of the cell expires.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        if self.siblings.iter().all(|sibling| sibling.expires_at.is_none()) {
            return None;
        }
        self.deadline_with(self.base())
    }

    /// The Unix time in milliseconds at which one of its siblings expires.
    #[must_use]
    #[inline]
    pub fn deadline_of(&self, sibling: &Sibling<'_>) -> Option<u64> {
        match self.siblings.len() {
            1 => sibling.expires_at,
            _ if sibling.is_candidate() => self.deadline_with(Some(sibling)),
            _ => self.deadline(),
        }
    }

    fn deadline_with(&self, base: Option<&Sibling<'_>>) -> Option<u64> {
        let written = || {
            let alone = self.siblings.iter().filter(|sibling| sibling.is_ttl());
            alone.chain(base.filter(|base| base.has_own_ttl()))
        };
        let remembered = self.siblings.iter().filter(|sibling| sibling.remembers_ttl());
        let Some(deadline) = longest(written().map(|sibling| sibling.expires_at)) else {
            // A deletion has removed the TTL. The writes that survive it must not live for ever.
            let emptied = self.siblings.iter().filter(|sibling| sibling.is(Role::Emptied));
            let deadline = longest(remembered.map(|sibling| sibling.expires_at));
            return deadline.or_else(|| longest(emptied.map(|sibling| sibling.expires_at))).flatten();
        };
        let deadline = deadline?;
        // The author of a write after the deadline knew nothing of this TTL, and its write must not vanish on arrival.
        let is_late = |write: &&Sibling<'_>| {
            write.stamp.unix_ms() >= deadline && written().all(|ttl| ttl.stamp < write.stamp)
        };
        longest(remembered.filter(is_late).map(|write| write.expires_at).chain([Some(deadline)])).flatten()
    }

    /// Whether a sibling was dropped under its present deadline.
    #[inline]
    pub(super) fn is_dropped(&self, sibling: &Sibling<'_>) -> bool {
        let Some(deadline) = self.deadline_of(sibling) else { return false };
        let covers = |dropped_at| deadline <= dropped_at;
        // Increments end with the value beneath them.
        let beneath = || self.base().filter(|_| sibling.is_sum())?.dropped_at();
        sibling.dropped_at().is_some_and(covers) || sibling.is_sum() && beneath().is_some_and(covers)
    }

    /// Whether a sibling has lost its bytes, and a longer TTL has arrived since.
    pub(super) fn lacks_bytes(&self, sibling: &Sibling<'_>) -> bool {
        sibling.content == Content::Expired && self.has_roles() && !self.is_dropped(sibling)
    }

    /// The time from which a sibling can be dropped, unless it is dropped already.
    #[inline(always)]
    fn due_at(&self, sibling: &Sibling<'_>) -> Option<u64> {
        match sibling.content {
            Content::Register(_) => self.deadline_of(sibling),
            Content::Tombstone => None,
            _ if !self.has_roles() || self.is_dropped(sibling) => None,
            _ => self.deadline_of(sibling),
        }
    }

    /// The Unix time in milliseconds at which the first of the values expires.
    #[must_use]
    #[inline(always)]
    pub fn first_end(&self) -> Option<u64> {
        match &*self.siblings {
            [only] => self.due_at(only),
            several => several.iter().filter_map(|sibling| self.due_at(sibling)).min(),
        }
    }

    /// Whether the latest value has expired at `now_ms`.
    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        let has_passed = self.deadline().is_some_and(|at| at <= now_ms);
        has_passed || self.base().is_some_and(|base| base.content == Content::Expired) && !self.has_value()
    }

    /// The same cell without the bytes of values that expired by `now_ms`; `None` if none has.
    #[must_use]
    pub fn expired(mut self, now_ms: u64) -> Option<Self> {
        self.first_end().filter(|at| *at <= now_ms)?;
        let has_roles = self.has_roles();
        let deadlines: Vec<_> = self.siblings.iter().map(|sibling| self.due_at(sibling)).collect();
        for (sibling, deadline) in self.siblings.iter_mut().zip(deadlines) {
            let Some(deadline) = deadline.filter(|at| *at <= now_ms) else { continue };
            // A sum stays, because the next write needs it as a baseline.
            if !sibling.is_sum() {
                sibling.content = Content::Expired;
            }
            if has_roles {
                sibling.set_note(Note::Dropped, Some(deadline.cast_signed()));
            }
        }
        Some(self)
    }

    /// Whether a TTL from a concurrent write extends the value that wins.
    #[must_use]
    pub fn has_foreign_ttl(&self) -> bool {
        self.base().is_some_and(|base| base.has_own_ttl() && self.deadline() != base.expires_at)
    }
}
