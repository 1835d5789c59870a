//! A proposal on the coordinator of a transaction across shards. It runs the request on [fetched](crate::fetched) records, and becomes
//! no entry: its changes are divided among the shards, which give them their revisions.

use std::collections::BTreeMap;

use slipring_model::{Error, Position, Room};
use slipring_service::Context;
use slipring_service::keyspace::Wait;
use slipring_service::ledger::{PROVISIONAL_REVISION_MIN, RecordChange, ShardWrites};

use super::super::base::Base;
use super::moves::{COPY_REVISIONS, ObjectMove};
use super::{Proposal, Workspace};
use crate::bucket::fetched::Fetched;
use crate::bucket::{ShardState, changes};

/// The effects of a request across shards.
#[derive(Debug, Default)]
pub struct Divided {
    /// The writes, by the number of their shard. None is empty.
    pub writes: BTreeMap<u8, ShardWrites>,
    /// The clients that wait for a change.
    pub waits: Vec<Wait>,
    /// The shards in which the request has set a deadline.
    pub with_deadlines: Vec<u8>,
    /// The objects that follow their keys into other shards. The writes assume that their stored pages were copied.
    pub moves: Vec<ObjectMove>,
}

impl<'b> Proposal<'b> {
    /// A proposal on fetched records. `context.random` must differ between transactions.
    #[must_use]
    pub fn across_shards(
        bucket: &'b ShardState,
        fetched: &'b Fetched,
        context: Context,
        workspace: &'b mut Workspace,
    ) -> Self {
        // New objects are named after the revision, so a random revision keeps their names distinct across shards and transactions.
        let revision = PROVISIONAL_REVISION_MIN + COPY_REVISIONS + context.random % PROVISIONAL_REVISION_MIN;
        let mut proposal = Self::new(bucket, revision, context, workspace);
        proposal.base = Base::across_shards(bucket, fetched);
        proposal.allow_changes(Room::Ample);
        proposal
    }

    /// Whether the proposal runs on fetched records.
    #[must_use]
    #[inline]
    pub fn is_across_shards(&self) -> bool {
        self.base.fetched().is_some()
    }

    /// Whether the proposal has needed a record that is not fetched yet, so that its results are invalid.
    #[must_use]
    pub fn has_missed(&self) -> bool {
        self.base.fetched().is_some_and(Fetched::has_missed)
    }

    /// Ends a proposal on fetched records, and divides its changes among the shards. This step may miss further records.
    ///
    /// # Errors
    /// A record is damaged.
    pub fn divide(mut self) -> Result<Divided, Error> {
        self.end_hollow_keys()?;
        let shards = self.base.fetched().map_or(1, Fetched::shards);
        let moves = self.move_objects(shards.max(self.object_shards))?;
        let consumes = !self.has_produced;
        let mut proposed = self.finish();
        let mut divided = Divided { waits: std::mem::take(&mut proposed.waits), ..Divided::default() };
        let with_new_ttls = proposed.ttl_changes().filter(|change| change.after_ms.is_some());
        divided.with_deadlines =
            with_new_ttls.map(|change| Position::of(change.name).shard(shards)).collect();
        let entry = proposed.changes;
        let edits: BTreeMap<_, _> = changes::edits(&entry).map(|edits| (edits.revision, edits)).collect();
        for (change, revision) in changes::with_revisions(&entry, proposed.revision) {
            assert!(!change.is_splice(), "a splice would name a provisional revision");
            let edits = edits.get(&revision);
            let name = match edits {
                Some(edits) => edits.name,
                None if change.is_blank() => continue,
                None => change.name,
            };
            let change = RecordChange {
                revision,
                name: entry.slice_ref(name),
                record: change.record.map(|record| entry.slice_ref(record)),
                edits: edits.map(|edits| entry.slice_ref(edits.list)),
            };
            let Some(change) = moves.iter().try_fold(change, |change, moved| moved.follow(change)) else {
                continue;
            };
            let new =
                || ShardWrites { consumes, deadline_ms: proposed.deadline_ms, ..ShardWrites::default() };
            divided
                .writes
                .entry(Position::of(&change.name).shard(shards))
                .or_insert_with(new)
                .changes
                .push(change);
        }
        divided.moves = moves;
        if proposed.deadline_ms.is_some() {
            divided.with_deadlines.extend(divided.writes.keys());
        }
        Ok(divided)
    }
}
