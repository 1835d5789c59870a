//! The TTLs that a leader has set while its node doubts its clock.
//!
//! A wrong clock would remove older values early, so their removal waits. A new TTL begins and ends on the same clock, so it need not
//! wait.

use std::collections::BTreeSet;

use bytes::Bytes;
use slipring_model::Error;
use slipring_replica::{Proposal, Proposed};

use super::field_expiry::FieldExpiries;

/// The memory for all shards of a bucket. Beyond it, the latest deadlines wait like old ones.
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// The memory of a deadline without its name.
const DEADLINE_BYTES: usize = 96;

pub(super) struct NewTtls {
    deadlines: BTreeSet<Deadline>,
    bytes: usize,
    bytes_max: usize,
    fields: FieldExpiries,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Deadline {
    at_ms: u64,
    name: Bytes,
}

impl Deadline {
    fn bytes(&self) -> usize {
        DEADLINE_BYTES + self.name.len()
    }
}

impl NewTtls {
    /// Creates the list for one shard. `shards` is the bucket's shard count.
    pub(super) fn new(shards: u8) -> Self {
        Self {
            deadlines: BTreeSet::new(),
            bytes: 0,
            bytes_max: BYTES_MAX / usize::from(shards),
            fields: FieldExpiries::default(),
        }
    }

    /// Notes the changes of the next entry.
    pub(super) fn note(&mut self, proposed: &Proposed, now_ms: u64) {
        for change in proposed.ttl_changes() {
            let deadline = |at_ms| Deadline { at_ms, name: Bytes::copy_from_slice(change.name) };
            if let Some(replaced) = change.before_ms.and_then(|at_ms| self.deadlines.take(&deadline(at_ms))) {
                self.bytes -= replaced.bytes();
            }
            // A deadline in the past is absolute, and may be in the future of the right clock.
            if let Some(at_ms) = change.after_ms.filter(|at_ms| *at_ms > now_ms) {
                self.insert(deadline(at_ms));
            }
        }
        for (name, at_ms) in proposed.field_expiries.iter().filter(|(_, at_ms)| *at_ms > now_ms) {
            self.fields.note(name, *at_ms);
        }
    }

    /// Removes expired fields from the hashes in which a command has set a TTL. Returns whether some are left.
    ///
    /// # Errors
    /// A record is damaged, or the disk is full.
    pub(super) fn expire_fields(&mut self, proposal: &mut Proposal<'_>) -> Result<bool, Error> {
        let now_ms = proposal.now_ms();
        self.fields.expire_due(proposal, now_ms)?;
        Ok(self.fields.is_behind(now_ms))
    }

    /// Takes the name of the record with the earliest deadline, if that has passed.
    pub(super) fn take_due(&mut self, now_ms: u64) -> Option<Bytes> {
        if self.deadlines.first()?.at_ms > now_ms {
            return None;
        }
        let due = self.deadlines.pop_first()?;
        self.bytes -= due.bytes();
        Some(due.name)
    }

    pub(super) fn clear(&mut self) {
        self.deadlines.clear();
        self.bytes = 0;
        self.fields = FieldExpiries::default();
    }

    fn insert(&mut self, deadline: Deadline) {
        let bytes = deadline.bytes();
        if self.deadlines.insert(deadline) {
            self.bytes += bytes;
        }
        while self.bytes > self.bytes_max
            && let Some(latest) = self.deadlines.pop_last()
        {
            self.bytes -= latest.bytes();
        }
    }
}
