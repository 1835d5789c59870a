//! Moves the object of a collection to the shard of its key, after a `RENAME` across shards.
//!
//! The request hands the object over as within one shard. Its changes are then rewritten for a new object beside the new key, and the
//! coordinator copies the stored pages there before it commits. So no step needs the whole collection in memory.
//!
//! Invariant: after each transaction, an object is in the shard of its key.

use std::collections::BTreeSet;

use bytes::Bytes;
use slipring_model::{Error, Position, record_name};
use slipring_service::keyspace::{Home, ShardRecord};
use slipring_service::ledger::{PROVISIONAL_REVISION_MIN, RecordChange};

use super::Proposal;
use super::objects::anchor;
use crate::bucket::changes;

/// The copies take the first provisional revisions, so that they precede all changes of the request.
pub(super) const COPY_REVISIONS: u64 = 1 << 32;

/// An object that moves to another shard, under a new name.
#[derive(Debug)]
pub struct ObjectMove {
    /// The object's old name.
    pub from: Bytes,
    /// The object's new name.
    pub to: Bytes,
    /// The name of the header of the object's key.
    owner: Bytes,
    /// The object's pages up to this revision are dead.
    cleared: u64,
}

impl Proposal<'_> {
    /// Deletes the objects whose keys are now in other shards, and names the objects that replace them there.
    pub(super) fn move_objects(&mut self, shards: u8) -> Result<Vec<ObjectMove>, Error> {
        self.release_orphans();
        let names = changes::each(self.writes.as_bytes()).map(|change| change.name);
        let anchors = names.filter(|name| record_name::is_of_object(name) && !record_name::is_cell(name));
        let mut moves = Vec::new();
        for from in anchors.map(Bytes::copy_from_slice).collect::<BTreeSet<_>>() {
            let Some(record) = self.peek(&from, |record| Some(record.to_vec()))? else { continue };
            let Some(ShardRecord { value: owner, cleared, .. }) = ShardRecord::decode(&record) else {
                continue;
            };
            if Position::of(owner).shard(shards) != Position::of(&from).shard(shards) {
                // The request has named its own objects after earlier revisions.
                let to = Home::new(Position::of(owner), self.revision() + 1, 0).object;
                self.end_object(&from, &record)?;
                moves.push(ObjectMove {
                    from,
                    to,
                    owner: Bytes::copy_from_slice(owner),
                    cleared: cleared.unwrap_or(0),
                });
            }
        }
        Ok(moves)
    }
}

impl ObjectMove {
    /// The anchor of the new object, as the copy with this number.
    #[must_use]
    pub fn anchor(&self, number: usize) -> RecordChange {
        copy(self.to.clone(), anchor(&self.owner), number)
    }

    /// A stored page under its new name, as the copy with this number. `None` if it is dead.
    #[must_use]
    pub fn page(&self, name: &[u8], record: &[u8], number: usize) -> Option<RecordChange> {
        let page = ShardRecord::decode(record).filter(|page| page.revision > self.cleared)?;
        Some(copy(self.page_name(name)?, page, number))
    }

    /// Rewrites a change of the request for the object's new name. `None` if the change is no longer needed.
    pub(super) fn follow(&self, mut change: RecordChange) -> Option<RecordChange> {
        let record = change.record.as_deref().and_then(ShardRecord::decode);
        if change.name == self.from {
            return record.is_none().then_some(change);
        }
        if let Some(name) = self.page_name(&change.name) {
            change.name = name;
        } else if let Some(header) = record.filter(|_| record_name::is_key(&change.name))
            && let (Some(home), rest) = Home::split(header.kind, header.value)
            && home.object == self.from
        {
            let value = Home { object: self.to.clone(), ..home }.join(rest);
            change.record = Some(ShardRecord { value: &value, ..header }.to_vec().into());
        }
        Some(change)
    }

    fn page_name(&self, name: &[u8]) -> Option<Bytes> {
        Some(record_name::of_cell(&self.to, record_name::subkey_under(&self.from, name)?).into())
    }
}

fn copy(name: Bytes, record: ShardRecord<'_>, number: usize) -> RecordChange {
    let revision = PROVISIONAL_REVISION_MIN + 1 + number as u64;
    RecordChange {
        revision,
        name,
        record: Some(ShardRecord { revision, ..record }.to_vec().into()),
        edits: None,
    }
}
