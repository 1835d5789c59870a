//! What the split of a shard needs of its records: each object in the half of its key, a flush mark in both halves, and their sizes.
//!
//! A `RENAME` within a shard leaves the object where it is. If the next boundary separates the two, that object is a *stray*.
//!
//! Invariant: while a split is prepared, no proposal makes a new stray.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, Position, record_name};
use slipring_service::keyspace::{Home, KeyChange, ShardRecord, flush_mark};

use super::Proposal;
use super::objects::anchor;
use crate::bucket::ShardState;
use crate::bucket::records::live::{Counts, Difference};
use crate::bucket::records::scan::PieceSize;

/// The most records and bytes that one step of a count reads. Requests wait during that step.
const COUNTED_PIECE: PieceSize = PieceSize { records: 4096, bytes: 2 * 1024 * 1024 };

impl ShardState {
    /// The headers of the strays among the first objects of a range, if the bucket had `shards` shards. Also returns the position of
    /// the rest.
    ///
    /// # Errors
    /// A record is damaged.
    pub fn strays(
        &self,
        range: RangeInclusive<Position>,
        shards: u8,
    ) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        let mut objects = Vec::new();
        let rest = self.skim_keys(range, PieceSize::USUAL, |_, name, _| {
            if record_name::is_of_object(name) && !record_name::is_cell(name) {
                objects.push(Bytes::copy_from_slice(name));
            }
            true
        })?;
        let mut headers = Vec::new();
        for object in objects {
            let anchor = self.cell(Position::of(&object), &object)?;
            let Some(ShardRecord { value: header, .. }) = anchor.as_deref().and_then(ShardRecord::decode)
            else {
                continue;
            };
            if is_apart(&object, header, shards)
                && let Some(record) = self.cell(Position::of(header), header)?
                && Home::in_record(&record).is_some_and(|home| home.object == object)
            {
                headers.push(Bytes::copy_from_slice(header));
            }
        }
        Ok((headers, rest))
    }
}

impl Proposal<'_> {
    /// Keeps each object with its key as if the bucket had the given number of shards already.
    pub fn prepare_for_shards(&mut self, shards: u8) {
        self.object_shards = shards;
    }

    /// In a transaction across shards: moves a key's object to the key, if the object is a stray. The key does not count as changed.
    ///
    /// # Errors
    /// A record is damaged.
    pub fn recall_object(&mut self, name: &Bytes) -> Result<(), Error> {
        let record = self.peek(name, |record| Some(record.to_vec()))?.unwrap_or_default();
        let Some(header) = ShardRecord::decode(&record) else { return Ok(()) };
        let (Some(mut home), value) = Home::split(header.kind, header.value) else { return Ok(()) };
        if is_apart(&home.object, name, self.object_shards) {
            // `divide` moves the objects whose anchors were written, and ignores the counts, as the shard does.
            let unseen =
                Difference { before: 0, is_kept: true, was: Counts::default(), is: Counts::default() };
            let cleared = self.peek(&home.object, |anchor| ShardRecord::decode(anchor)?.cleared)?;
            self.put_own(&home.object, &unseen, Some(ShardRecord { cleared, ..anchor(name) }));
            home.changed_at.get_or_insert(header.revision);
            self.put_own(name, &unseen, Some(ShardRecord { value: &home.join(value), ..header }));
        }
        Ok(())
    }

    /// Gives the upper half of a shard the flush mark of the whole shard, if there is one.
    ///
    /// # Errors
    /// The mark is damaged.
    pub fn copy_flush_mark(&mut self, shard_start: Position, upper_start: Position) -> Result<(), Error> {
        // The copy keeps the revision of the mark, because later keys are not flushed.
        if let Some(mark) = self.peek(&flush_mark(shard_start), |mark| Some(mark.to_vec()))? {
            let name = flush_mark(upper_start);
            let unseen =
                Difference { before: 0, is_kept: true, was: Counts::default(), is: Counts::default() };
            self.partition.counter += 1;
            self.writes.add_record(Position::of(&name), &name, &unseen, Some(&mark));
        }
        Ok(())
    }

    /// The bytes of the first records of a range, and the position of the rest.
    ///
    /// # Errors
    /// The engine cannot be read.
    pub fn count_bytes(&self, range: RangeInclusive<Position>) -> Result<(u64, Option<Position>), Error> {
        assert!(self.base.is_stored() && self.writes.is_empty(), "a count finds only stored records");
        let mut bytes = 0;
        let rest = self.bucket.scan_piece(range, COUNTED_PIECE, |_, name, record| {
            bytes += (name.len() + record.map_or(0, <[u8]>::len)) as u64;
            true
        })?;
        Ok((bytes, rest))
    }

    /// Reports the growth before `position` [separately](super::Proposed::counted_growth). Call it before the first change.
    pub fn count_until(&mut self, position: Position) {
        self.writes.count_until(position);
    }

    /// Rejects a request that would make a stray, so that it runs as a transaction across shards, which copies the pages.
    pub(super) fn check_claims(&self, changes: &[KeyChange]) -> Result<(), Error> {
        let claims = changes.iter().filter(|change| change.claims_object && !self.is_across_shards());
        for (home, name) in claims.filter_map(|change| Some((change.home.as_ref()?, &change.name))) {
            let is_stray_with = |header: &[u8]| is_apart(&home.object, header, self.object_shards);
            // The port for Redis Cluster cannot rerun a request across shards, and its keys share a slot.
            if is_stray_with(name) && !self.owner_of(&home.object)?.is_some_and(|owner| is_stray_with(&owner))
            {
                return Err(Error::other_shard());
            }
        }
        Ok(())
    }
}

fn is_apart(object: &[u8], header: &[u8], shards: u8) -> bool {
    Position::of(object).shard(shards) != Position::of(header).shard(shards)
}
