//! Intents: the parts of a cell that a command names.
//!
//! A [`Change`] is the result of a command, which is all that a single copy needs. But `EXPIRE` and `SET` can have the same result, and
//! must merge differently. So a replica with concurrent writers stores a sibling for each part that the command names.
//!
//! Invariant: on the replica that writes, the cell reads as it would after the plain change, unless it has a value that the
//! request could not see.

use std::borrow::Cow;

use bytes::Bytes;
use slipring_model::{Dot, Timestamp, VersionVector, planted};

use super::amount::Amount;
use super::notes::{Note, Role};
use super::{CONTINUED, Cell, Content, Extreme, Kind, Sibling, integer};
use crate::Change;

/// The parts of a cell that a request changes. The default changes none, and only advances the context.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Intent {
    /// Whether it first replaces or removes the value.
    pub(crate) overwrites: bool,
    /// Whether it has found no value, so that an expired value and its TTL must not return.
    pub(crate) creates: bool,
    /// The condition under which its overwrite replaces a concurrent score.
    pub(crate) extreme: Option<Extreme>,
    /// Whether the stored value was hidden from the request, so that its overwrite is concurrent with that value.
    pub(crate) is_blind: bool,
    /// Whether it is a deletion that also removes the earlier writes that its author has not seen.
    pub(crate) is_by_clock: bool,
    pub(crate) increment: Option<Increment>,
    pub(crate) sets_ttl: bool,
    pub(crate) presence: Option<Presence>,
    /// Members that it clears, besides those that its change clears.
    pub(crate) clears: Option<Box<VersionVector>>,
}

/// The change of one cell, with its intent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The result.
    pub change: Change,
    /// The parts of it that the request names.
    pub intent: Intent,
}

/// One or more increments. Their sum is the difference to the value of the change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Increment {
    /// The number before the first one.
    pub(crate) before: Option<Bytes>,
    /// The bytes of the value in front of the number.
    pub(crate) prefix_bytes: usize,
}

/// The news about its members that a header gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The request has written a member.
    Added,
    /// The header was emptied, but a member is left.
    Found,
    /// No member is left on this replica.
    Emptied,
}

impl Intent {
    /// Replaces or removes the value, with its TTL.
    #[must_use]
    pub fn overwrite() -> Self {
        Self { overwrites: true, ..Self::default() }
    }

    /// Replaces a score, but no concurrent one that is more extreme.
    #[must_use]
    pub fn extreme(extreme: Extreme) -> Self {
        Self { extreme: Some(extreme), ..Self::overwrite() }
    }

    /// Makes a plain overwrite of an [`Intent::extreme`].
    pub fn drop_extreme(&mut self) {
        self.extreme = None;
    }

    /// Lets an overwrite keep the stored value as a sibling, because the request could not see it.
    pub fn keep_hidden_value(&mut self) {
        self.is_blind = true;
    }

    /// Changes only the TTL.
    #[must_use]
    pub fn ttl() -> Self {
        // Planted bug: a change of a TTL stores the value again.
        Self { sets_ttl: true, overwrites: planted("TtlRewritesValue"), ..Self::default() }
    }

    /// Adds to a number, which was `before`.
    #[must_use]
    pub fn increment(before: Option<Bytes>) -> Self {
        Self { increment: Some(Increment { before, prefix_bytes: 0 }), ..Self::default() }
    }

    /// The same intent, for a value that has other bytes in front of its number.
    #[must_use]
    pub fn behind(mut self, prefix_bytes: usize) -> Self {
        if let Some(increment) = &mut self.increment {
            increment.prefix_bytes = prefix_bytes;
        }
        self
    }

    pub(crate) fn presence(presence: Presence) -> Self {
        Self { presence: Some(presence), ..Self::default() }
    }

    /// The intent of this command and a later one together.
    pub(crate) fn then(self, later: Self) -> Self {
        if later.overwrites {
            return later;
        }
        Self {
            creates: self.creates || later.creates,
            increment: self.increment.or(later.increment),
            sets_ttl: self.sets_ttl || later.sets_ttl,
            presence: later.presence.or(self.presence),
            ..self
        }
    }

    /// The sum of the increments, if a [`Change::Add`] leads to this value and expiry.
    pub(crate) fn delta(&self, value: &[u8], expires_at: Option<u64>) -> Option<i64> {
        let Increment { before, prefix_bytes: 0 } = self.increment.as_ref()? else { return None };
        if self.overwrites || self.sets_ttl || before.is_none() && expires_at.is_some() {
            return None;
        }
        integer(value)?.checked_sub(before.as_deref().map_or(Some(0), integer)?)
    }

    /// See [`Cell::deleted_by_clock`].
    #[must_use]
    pub fn is_by_clock(&self) -> bool {
        self.is_by_clock
    }

    /// Whether it clears members that its change does not.
    #[must_use]
    pub fn clears_members(&self) -> bool {
        self.clears.is_some()
    }

    /// Whether the plain change says all of it.
    #[must_use]
    pub fn is_overwrite(&self) -> bool {
        self.overwrites
            && self.increment.is_none()
            && self.presence.is_none()
            && self.extreme.is_none()
            && !self.is_blind
    }
}

/// A cell that gets the siblings of one intent.
struct Update<'a> {
    cell: Cell<'a>,
    /// The dot of the next sibling.
    next: Dot,
    stamp: Timestamp,
    kind: Kind,
    expires_at: Option<u64>,
    cleared: Option<Box<VersionVector>>,
    /// As in [`Intent`].
    is_blind: bool,
}

impl<'a> Cell<'a> {
    /// The cell after a change with an intent, and the last of the dots that it has used from `dot` on.
    #[must_use]
    pub fn updated(
        self,
        change: &'a Change,
        intent: &Intent,
        kind: Kind,
        dot: Dot,
        stamp: Timestamp,
    ) -> (Self, Dot) {
        let creates = intent.creates || matches!(change, Change::Add(_)) && self.value(0).is_none();
        let (value, expires_at) = match change {
            Change::Put { value, expires_at, .. } | Change::Clear { value: Some(value), expires_at } => {
                (&value[..], *expires_at)
            }
            _ => (&[][..], self.deadline().filter(|_| !creates)),
        };
        let mut cleared = match change {
            Change::Clear { .. } => Some(Box::new(self.context.clone())),
            _ => None,
        };
        for more in self.cleared().iter().chain(&intent.clears) {
            cleared.get_or_insert_default().join(more);
        }
        if intent.presence.is_some() {
            cleared.get_or_insert_default();
        }
        let is_blind = intent.is_blind;
        let mut update = Update { cell: self, next: dot, stamp, kind, expires_at, cleared, is_blind };
        match intent.presence {
            Some(Presence::Emptied) => update.empty(),
            Some(presence) if kind != Kind::String => update.announce(presence, creates || intent.overwrites),
            presence => {
                update.write_value(change, value, intent, creates);
                if presence.is_some() {
                    update.hold_place(&[]);
                }
            }
        }
        if intent.sets_ttl {
            update.write_ttl();
        }
        // A later clearing covers the changes of members only if the context of their header does.
        let last = Dot { counter: dot.counter.max(update.next.counter - 1), ..dot };
        update.cell.context.add(last);
        (update.cell, last)
    }
}

impl<'a> Update<'a> {
    fn sibling(&mut self, content: Content<'a>, role: Option<Role>) -> Sibling<'a> {
        let mut sibling = Sibling::new(self.next, self.stamp, self.cleared.clone());
        self.next.counter += 1;
        let is_deletion = content == Content::Tombstone && role.is_none();
        if !is_deletion {
            sibling.expires_at = self.expires_at;
            let has_kind = self.kind != Kind::String && role != Some(Role::Ttl);
            sibling.set_note(Note::Kind, has_kind.then_some(self.kind as i64));
        }
        sibling.set_note(Note::Role, role.map(|role| role as i64));
        sibling.content = content;
        sibling
    }

    /// Replaces siblings, whose sums become baselines.
    fn supersede(&mut self, is_replaced: impl Fn(&Sibling<'_>) -> bool, sibling: Sibling<'a>) {
        let replaced = self.cell.siblings.iter().filter(|old| is_replaced(old));
        let baselines = replaced.flat_map(Sibling::replaced).collect();
        let dot = sibling.dot;
        self.cell.replace(is_replaced, sibling);
        self.cell.keep_baselines(baselines, Some(dot));
    }

    /// Ranks a sibling where the old value stood, because no client has asked for it. So it beats no write that the old value would not.
    fn backdate(&self, sibling: &mut Sibling<'_>) {
        sibling.stamp = self.cell.base().map(|base| base.stamp).unwrap_or_default();
        sibling.set_note(Note::Written, Some(self.stamp.0.cast_signed()));
    }

    fn empty(&mut self) {
        let tombstone = self.sibling(Content::Tombstone, Some(Role::Emptied));
        self.supersede(|old| !old.is_ttl(), tombstone);
    }

    fn announce(&mut self, presence: Presence, is_new_key: bool) {
        let role = if presence == Presence::Added { Role::Announcement } else { Role::Value };
        let mut header = self.sibling(Content::Register(Cow::Borrowed(CONTINUED)), Some(role));
        if presence == Presence::Found {
            self.backdate(&mut header);
        }
        self.supersede(|old| is_new_key || !old.is_ttl(), header);
    }

    fn hold_place(&mut self, prefix: &'a [u8]) {
        let placeholder = self.sibling(Content::Register(Cow::Borrowed(prefix)), Some(Role::Placeholder));
        self.supersede(|old| old.is(Role::Placeholder) || old.is(Role::Emptied), placeholder);
    }

    fn write_ttl(&mut self) {
        for old in self.cell.siblings.iter_mut().filter(|old| old.has_own_ttl()) {
            old.set_note(Note::Role, Some(Role::Value as i64));
        }
        let ttl = self.sibling(Content::Tombstone, Some(Role::Ttl));
        self.supersede(|old| old.is_ttl(), ttl);
    }

    fn write_value(&mut self, change: &Change, value: &'a [u8], intent: &Intent, creates: bool) {
        if creates && !intent.overwrites {
            self.remove_leftovers();
        }
        match (change, &intent.increment) {
            (Change::Add(delta), Some(_)) => {
                // Sums in the older form may show a total that has wrapped around.
                let wrapped = self.cell.total().filter(|_| !self.cell.has_exact_sums());
                let correction = wrapped.map_or(Amount::ZERO, |total| total.clone().wrapped() - total);
                self.add(Amount::Integer(*delta) + correction);
            }
            (Change::Put { seen: Some(seen), .. }, _) => {
                let register = self.sibling(Content::Register(Cow::Borrowed(value)), None);
                self.supersede(|old| seen.covers(old.dot), register);
            }
            (_, Some(increment)) => self.increment(value, increment, intent),
            (_, None) if intent.overwrites => {
                self.overwrite(Content::Register(Cow::Borrowed(value)), intent.extreme)
            }
            (_, None) => {}
        }
    }

    fn overwrite(&mut self, content: Content<'a>, extreme: Option<Extreme>) {
        let mut sibling = self.sibling(content, None);
        sibling.set_note(Note::Extreme, extreme.map(|extreme| extreme as i64));
        let has_seen_value = !self.is_blind;
        self.supersede(|_| has_seen_value, sibling);
    }

    /// Removes an expired value, and a TTL that has outlived its value.
    fn remove_leftovers(&mut self) {
        if self.cell.siblings.iter().any(|old| old.has_role() || old.content != Content::Tombstone) {
            let mut tombstone = self.sibling(Content::Tombstone, None);
            self.backdate(&mut tombstone);
            self.supersede(|_| true, tombstone);
        }
    }

    fn increment(&mut self, value: &'a [u8], increment: &Increment, intent: &Intent) {
        let (prefix, number) = value.split_at(increment.prefix_bytes);
        let before = increment.before.as_deref();
        let old_value = before.map(|before| [prefix, before].concat());
        let start = before.map_or(Some(Amount::ZERO), |before| Amount::parse(before, self.kind));
        // No sum leads from or to infinity.
        let Some((mut start, end)) = start.zip(Amount::parse(number, self.kind)) else {
            return self.overwrite(Content::Register(Cow::Borrowed(value)), None);
        };
        if intent.overwrites {
            let content = old_value.map_or(Content::Tombstone, |old| Content::Register(old.into()));
            self.overwrite(content, intent.extreme);
        } else if self.cell.value(0).map(|shown| shown.bytes).as_deref() == old_value.as_deref() {
            // The command has seen a rounded total. Its reply must be the new value all the same.
            start = self.cell.total().unwrap_or(start);
        }
        if !prefix.is_empty() {
            self.hold_place(prefix);
        }
        self.add(end - start);
        // For a service, an empty header counts as 0, but it would hide the sum.
        if self.kind == Kind::String && self.cell.value(0).is_some_and(|shown| shown.bytes.is_empty()) {
            self.overwrite(Content::Register(Cow::Borrowed(value)), None);
        }
    }

    fn add(&mut self, delta: Amount) {
        let dot = self.next;
        // Planted bug: a running sum does not name its first dot, so the baseline of an older one counts for it.
        let (before, origin) = self.cell.start_of_sum(dot, !planted("SumWithoutOrigin"));
        let mut sum = self.sibling(Content::Sum(0), Some(Role::Value));
        sum.set_note(Note::Origin, origin);
        sum.set_sum(&(before + delta));
        let carried = self.cell.sum_of(dot.actor).into_iter().flat_map(Sibling::carried).collect();
        self.cell.replace(|old| old.is_sum() && old.dot.actor == dot.actor, sum);
        self.cell.keep_baselines(carried, Some(dot));
    }
}
