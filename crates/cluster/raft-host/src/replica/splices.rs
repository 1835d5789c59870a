//! Gives a replica the whole records for the splices of an entry. Its author still has them, and any other replica rebuilds them.

use slipring_model::Error;
use slipring_raft::{Body, Entry, EntryId};
use slipring_replica::{Fetching, SplicedRecord, changes};

use super::{Replica, ReplicaContext};

/// The results of the splices in the entry that this replica has proposed last.
pub(super) struct OwnSplices {
    pub(super) entry: EntryId,
    pub(super) records: Vec<SplicedRecord>,
}

impl OwnSplices {
    pub(super) fn bytes(&self) -> usize {
        self.records.iter().map(SplicedRecord::bytes).sum()
    }
}

impl Replica {
    /// The results of the splices in the entry after the applied one.
    pub(super) fn resolve_splices(
        &mut self,
        ctx: &ReplicaContext<'_>,
        entry: EntryId,
        changes: &[u8],
    ) -> Result<Vec<SplicedRecord>, Error> {
        let own = self.own_splices.take_if(|own| own.entry.index <= entry.index);
        // Another leader's entry may have taken the index, but then it has another term.
        if let Some(own) = own.filter(|own| own.entry == entry) {
            return Ok(own.records);
        }
        let fetching = Fetching { missing: self.missing.clone(), is_ahead: entry.index <= self.whole_at };
        ctx.bucket.resolve_splices(changes, &fetching)
    }
}

/// Whether an entry contains old values for watches, in place of changes.
pub(super) fn has_before_images(entry: &Entry) -> bool {
    matches!(&entry.body, Body::Changes { changes, .. } if changes::before_images(changes).next().is_some())
}
