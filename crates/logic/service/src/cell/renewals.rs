//! Renewals that arrive too late: a writer has found a key expired and has begun it again, while another replica had extended its TTL.
//!
//! The new write stands, because its client has seen an empty key. The replica that holds the renewal still has the old content when that
//! write arrives, and keeps it for the conflict journal. This file only judges two copies of a cell, and changes no merge.
//!
//! A write does not record why it has replaced a value. So some overwrites of live keys count too, and so does a deleted counter
//! that arrives before the header of its key.

use bytes::Bytes;
use slipring_model::{Actor, Dot, Timestamp, VersionVector};

use super::notes::{Note, Role};
use super::{Cell, Content, Kind, Sibling};

/// The first byte of an encoded [`RenewedValue`]. A cell begins with a lower number, and a bundle with 128.
const FORMAT: u8 = 129;
/// Timestamps come from a node's own clock, and deadlines from the agreed time. A write this close to a deadline may have followed it.
const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// The content that a merge takes from a renewed key.
#[derive(Debug, PartialEq, Eq)]
pub enum LostRenewal {
    /// The value of the merged cell.
    Value(RenewedValue),
    /// The members under the merged header.
    Members(RenewedMembers),
}

/// A value that a write has replaced without knowing its TTL.
#[derive(Debug, PartialEq, Eq)]
pub struct RenewedValue {
    /// The last write of the value.
    pub dot: Dot,
    /// The time of that write.
    pub stamp: Timestamp,
    /// The time of the write that has replaced it.
    pub replaced_at: Timestamp,
    /// The Unix time in milliseconds at which it would have expired.
    pub expires_at: Option<u64>,
    /// The value.
    pub bytes: Bytes,
}

/// A clearing that has missed a renewal of its key.
#[derive(Debug, PartialEq, Eq)]
pub struct RenewedMembers {
    /// The writes that were cleared before the renewal.
    earlier: VersionVector,
    cleared: VersionVector,
    cleared_at: Timestamp,
}

impl RenewedValue {
    /// The bytes of a note for the journal. They stay in the memory of one node.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let Self { dot: Dot { actor, counter }, stamp, replaced_at, expires_at, bytes } = self;
        let fields = (actor.assignment, actor.incarnation, counter, stamp, replaced_at, expires_at, bytes);
        postcard::serialize_with_flavor(&fields, vec![FORMAT]).expect("a value is plain data")
    }

    /// Reads a note. Returns `None` if the note is a cell.
    #[must_use]
    pub fn decode(note: &[u8]) -> Option<Self> {
        let (assignment, incarnation, counter, stamp, replaced_at, expires_at, bytes) =
            postcard::from_bytes(note.strip_prefix(&[FORMAT])?).ok()?;
        let dot = Dot { actor: Actor { assignment, incarnation }, counter };
        Some(Self { dot, stamp, replaced_at, expires_at, bytes })
    }
}

impl RenewedMembers {
    /// The value that the clearing takes from a member, wholly or in part.
    #[must_use]
    pub fn value_of(&self, member: Cell<'_>) -> Option<RenewedValue> {
        let member = member.after(&self.earlier);
        // A sum that has grown beyond the clearing loses only its baseline. Once it has that, it no longer shows the renewed count.
        let is_taken = |write: &Sibling<'_>| {
            let has_baseline = member.baselines().any(|baseline| write.continues(&baseline));
            self.cleared.covers(write.dot) || self.cleared.covers(write.first_dot()) && !has_baseline
        };
        if !member.values_and_sums().any(is_taken) {
            return None;
        }
        member.renewed_value(self.cleared_at)
    }
}

impl Sibling<'_> {
    /// Its dot, or for a running sum the dot of its first increment.
    fn first_dot(&self) -> Dot {
        match self.is_sum() {
            true => Dot { counter: self.note(Note::Origin).map_or(1, i64::cast_unsigned), ..self.dot },
            false => self.dot,
        }
    }

    /// Whether it is a tombstone that no client has asked for. Only those are backdated.
    fn ends_leftovers(&self) -> bool {
        self.content == Content::Tombstone && self.note(Note::Written).is_some()
    }

    fn written_at(&self) -> Timestamp {
        self.note(Note::Written).map_or(self.stamp, |stamp| Timestamp(stamp.cast_unsigned()))
    }
}

impl<'a> Cell<'a> {
    /// The renewed content that this stored cell loses by its merge with `received`. `header` is the stored header of a member.
    #[must_use]
    pub fn lost_renewal(&self, received: &Cell<'_>, header: Option<&[u8]>) -> Option<LostRenewal> {
        // The replica that has made the renewal may lack some members. So a replica that gets the clearing first keeps its own.
        let brings_ttl = || received.ttls().any(|ttl| !self.context.covers(ttl.dot));
        let members = self.cleared_unaware(received);
        match members.or_else(|| brings_ttl().then(|| received.cleared_unaware(self))?) {
            Some(members) => Some(LostRenewal::Members(members)),
            None => self.replaced_unaware(received, header).map(LostRenewal::Value),
        }
    }

    /// The clearing in `other` that has not seen a TTL of this header, unless a client has deleted the key.
    fn cleared_unaware(&self, other: &Cell<'_>) -> Option<RenewedMembers> {
        self.ttls().next()?;
        let earlier = *self.cleared()?;
        let clearing = other.siblings.iter().find(|write| {
            let is_deletion =
                write.content == Content::Tombstone && !write.is(Role::Emptied) && !write.ends_leftovers();
            !is_deletion && write.cleared.as_ref().is_some_and(|cleared| !earlier.descends(cleared))
        })?;
        let cleared = *other.cleared()?;
        self.ttls().find(|ttl| !cleared.covers(ttl.dot))?;
        Some(RenewedMembers { earlier, cleared, cleared_at: clearing.written_at() })
    }

    /// The value that a write in `received` has replaced, if its author may have taken it for expired.
    fn replaced_unaware(&self, received: &Cell<'_>, header: Option<&[u8]>) -> Option<RenewedValue> {
        let has_ttl = self.ttls().next().is_some();
        // A member may arrive before the header that clears its key. Only a counter then shows that it has begun again.
        if !has_ttl && (header.is_none() || !received.counts_anew()) {
            return None;
        }
        let replaced = || self.values_and_sums().filter(|old| self.loses(old, received));
        replaced().next()?;
        let header = header.and_then(|header| Cell::decode(header).ok()).unwrap_or_default();
        let cleared = header.cleared().unwrap_or_default();
        let is_collection = self.cleared().is_some() && self.kind() != Kind::String;
        if is_collection || replaced().all(|old| cleared.covers(old.first_dot())) {
            return None;
        }

        let new = received.siblings.iter().filter(|new| !self.context.covers(new.dot));
        let replaced_at = new.map(Sibling::written_at).min().unwrap_or_else(|| received.last_write());
        let at_ms = replaced_at.unix_ms();
        // A write replaces each TTL that it has seen.
        let is_missed = self.ttls().any(|ttl| {
            let survives =
                !received.context.covers(ttl.dot) || received.ttls().any(|kept| kept.dot == ttl.dot);
            survives && ttl.stamp < replaced_at
        });
        let renewed = self.clone().after(&cleared).renewed_value(replaced_at)?;
        let is_lost = if received.counts_anew() {
            // The other replica may have seen the renewal since, and have replaced it with its own.
            let live_ms = if is_missed { at_ms } else { at_ms + CLOCK_TOLERANCE_MS };
            (has_ttl || header.ttls().next().is_some())
                && !self.is_expired(live_ms)
                && !header.is_expired(live_ms)
        } else {
            let first_deadline = self.base().and_then(|base| base.expires_at);
            is_missed
                && first_deadline.is_none_or(|deadline| deadline <= at_ms + CLOCK_TOLERANCE_MS)
                && received.value(0).is_some_and(|new| *new.bytes != *renewed.bytes)
        };
        is_lost.then_some(renewed)
    }

    /// Whether one of its siblings stops counting, wholly or in part, after a merge with `received`.
    fn loses(&self, old: &Sibling<'_>, received: &Cell<'_>) -> bool {
        let is_kept = |kept: &Sibling<'_>| {
            kept.first_dot() == old.first_dot() && kept.is_sum() == old.is_sum() && !kept.is(Role::Buried)
        };
        if received.context.covers(old.dot) && !received.siblings.iter().any(is_kept) {
            return true;
        }
        let baseline_in = |cell: &Cell<'_>| {
            let baselines = cell.baselines().filter(|baseline| old.continues(baseline));
            baselines.map(|baseline| baseline.dot).max()
        };
        old.is_sum() && baseline_in(received) > baseline_in(self)
    }

    /// Whether it is a counter beneath which no client has written or deleted a value.
    fn counts_anew(&self) -> bool {
        let mut candidates = self.siblings.iter().filter(|sibling| sibling.is_candidate());
        candidates.all(Sibling::ends_leftovers) && (self.sums().next().is_some() || self.is_buried())
    }

    fn renewed_value(&self, replaced_at: Timestamp) -> Option<RenewedValue> {
        let value = self.value(replaced_at.unix_ms())?;
        let last = self.values_and_sums().max_by_key(|write| (write.stamp, write.dot))?;
        Some(RenewedValue {
            dot: last.dot,
            stamp: last.stamp,
            replaced_at,
            expires_at: value.expires_at,
            bytes: value.bytes.into_owned().into(),
        })
    }

    fn ttls(&self) -> impl Iterator<Item = &Sibling<'a>> {
        self.siblings.iter().filter(|sibling| sibling.is_ttl())
    }

    fn values_and_sums(&self) -> impl Iterator<Item = &Sibling<'a>> {
        self.siblings.iter().filter(|sibling| {
            sibling.is_sum() || sibling.is_candidate() && matches!(sibling.content, Content::Register(_))
        })
    }
}
