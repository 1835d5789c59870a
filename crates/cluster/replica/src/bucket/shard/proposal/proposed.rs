//! The result of a proposal: the changes of its entry, and all that its leader must do or note besides.

use bytes::Bytes;
use slipring_model::Position;
use slipring_service::KeyEvent;
use slipring_service::keyspace::{Wait, Waiter};

use crate::bucket::changes;

/// A finished proposal.
#[derive(Debug, Default)]
pub struct Proposed {
    /// The changes, for [`changes::each`].
    pub changes: Bytes,
    /// The revision of the last change.
    pub revision: u64,
    /// The bytes that the records of the shard gain.
    pub growth: i64,
    /// The part of `growth` before the position that was passed to [`Proposal::count_until`](super::Proposal::count_until).
    pub counted_growth: i64,
    /// The headers of keys that have expired.
    pub expired: Vec<Bytes>,
    /// The headers of keys that were evicted.
    pub evicted: Vec<Bytes>,
    /// The headers of hashes, each with a Unix millisecond from which a field may have expired.
    pub field_expiries: Vec<(Bytes, u64)>,
    /// The events of other changes that no request has made.
    pub events: Vec<KeyEvent>,
    /// The positions of keys that may have left dead cells.
    pub cleared: Vec<Position>,
    /// The names of the detached nodes that the proposal has written or found.
    pub detached: Vec<Bytes>,
    /// The revision of the leader's latest flush mark, which may not be stored yet, or 0.
    pub flushed_until: u64,
    /// The latest deadline that a request has stored inside a value.
    pub(super) deadline_ms: Option<u64>,
    /// The clients that wait for a change.
    pub waits: Vec<Wait>,
    /// The blocked clients that have retried their requests.
    pub retried: Vec<Waiter>,
    /// Whether a result may depend on an entry in flight. The replies must wait for all of those entries then.
    pub has_seen_in_flight: bool,
    /// Whether a change may remove a value.
    pub has_removals: bool,
    /// Whether a deferred request needs all entries in flight to be applied first.
    pub needs_drain: bool,
    /// The contents of the entries that must precede this one, for [`changes::before_images`].
    pub before_images: Vec<Vec<u8>>,
}

/// A change of the time at which a record expires.
pub struct TtlChange<'d> {
    /// The name of the record.
    pub name: &'d [u8],
    /// The record's old deadline.
    pub before_ms: Option<u64>,
    /// The record's new deadline.
    pub after_ms: Option<u64>,
}

impl Proposed {
    /// Whether no request has noted anything in it.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        // The other fields are set only at the end.
        let Self {
            expired,
            evicted,
            field_expiries,
            events,
            cleared,
            detached,
            flushed_until,
            deadline_ms,
            waits,
            retried,
            needs_drain,
            changes: _,
            revision: _,
            growth: _,
            counted_growth: _,
            has_seen_in_flight: _,
            has_removals: _,
            before_images: _,
        } = self;
        let lengths = [
            expired.len(),
            evicted.len(),
            field_expiries.len(),
            events.len(),
            cleared.len(),
            detached.len(),
            waits.len(),
            retried.len(),
        ];
        lengths.iter().all(|length| *length == 0)
            && *flushed_until == 0
            && deadline_ms.is_none()
            && !needs_drain
    }

    /// The changes that set, move or remove a deadline.
    pub fn ttl_changes(&self) -> impl Iterator<Item = TtlChange<'_>> {
        changes::each(&self.changes)
            .filter(|change| change.is.end != change.was.end)
            .map(|change| TtlChange { name: change.name, before_ms: change.was.end, after_ms: change.is.end })
    }

    /// The latest time at which a lease or a TTL ends that the changes have set.
    #[must_use]
    pub fn last_deadline_ms(&self) -> Option<u64> {
        self.ttl_changes().filter_map(|change| change.after_ms).chain(self.deadline_ms).max()
    }
}
