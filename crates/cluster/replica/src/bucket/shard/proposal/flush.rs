//! Deletes all keys of a shard with one entry.
//!
//! If the keys are too many for one entry, it writes a [`flush_mark`]. The remaining keys are then like expired ones: a request that meets
//! one removes it first, and the leader removes the others in the background. So watches and backups still get each deletion.
//!
//! Invariant: the mark is removed only after all keys with a lower revision.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, Position, limits, planted, record_name};
use slipring_service::Cell;
use slipring_service::keyspace::{ShardRecord, flush_mark};

use super::Proposal;
use crate::bucket::locks::{Mode, Target};
use crate::bucket::records::live::{Counts, Difference};
use crate::bucket::records::scan::PieceSize;
use crate::bucket::records::shards::is_flushed;

/// The most stored keys that one entry deletes.
const PIECE: PieceSize = PieceSize { records: limits::PAGE_RECORDS_MAX, ..PieceSize::USUAL };

impl Proposal<'_> {
    /// Passes on the [`Proposed::flushed_until`](super::Proposed::flushed_until) of the previous proposal.
    pub fn follow_flush(&mut self, flushed_until: u64) {
        self.made.flushed_until = flushed_until;
    }

    /// The revision up to which a flush has deleted all keys in the shard that contains `position`.
    #[inline]
    #[must_use]
    pub fn flushed_until(&self, position: Position) -> u64 {
        // The leaders of the shards send no flushed key to a transaction across them.
        // Planted bug: a read finds a flushed key until the removal of its record.
        if self.base.fetched().is_some() || self.others.is_none() && planted("ReadFlushedKey") {
            return 0;
        }
        self.made.flushed_until.max(self.bucket.flushed_until(position))
    }

    /// Whether a shard still has the records of flushed keys.
    ///
    /// # Errors
    /// The shard's flush mark is damaged.
    pub fn is_flushing(&self, shard: &RangeInclusive<Position>) -> Result<bool, Error> {
        Ok(self.peek(&flush_mark(*shard.start()), |_| Some(()))?.is_some())
    }

    /// Deletes all keys of a shard. Returns their number, or `None` if they were too many and a flush mark was written.
    ///
    /// # Errors
    /// A record is damaged, or the disk is full.
    pub fn flush(&mut self, shard: RangeInclusive<Position>) -> Result<Option<u64>, Error> {
        self.check_lock(Target::Shard, Mode::Exclusive)?;
        let mark = flush_mark(*shard.start());
        let earlier = self.load(Position::of(&mark), &mark)?;
        let (mut names, rest) = self.stored_keys(shard)?;
        if rest.is_none() {
            names.extend(self.changed_keys());
        }
        let count = self.delete_all(names)?;
        if rest.is_none() {
            return Ok(Some(count));
        }
        let difference = Difference::to_value(earlier.as_deref(), Counts::default(), None);
        self.put_own(&mark, &difference, Some(ShardRecord { stamp: self.stamp(), ..ShardRecord::default() }));
        self.made.flushed_until = self.revision();
        Ok(None)
    }

    /// Removes the next flushed keys of a shard, and its mark after the last one. Returns the position of the rest.
    ///
    /// The latest mark must be applied already, and with it all keys that were written before it.
    ///
    /// # Errors
    /// A record is damaged, or the disk is full.
    pub fn continue_flush(
        &mut self,
        shard: &RangeInclusive<Position>,
        from: Position,
    ) -> Result<Option<Position>, Error> {
        assert_eq!(
            self.flushed_until(from),
            self.bucket.flushed_until(from),
            "a scan finds only stored keys"
        );
        // These reads must not use up the read budget of the proposal's requests.
        let bytes_read = self.bytes_read;
        let (names, rest) = self.stored_keys(from..=*shard.end())?;
        for name in names {
            // A key that was written after the flush is left to the regular expiry, even if its TTL has passed.
            if self.is_flushed(&name)? {
                self.expire(&name)?;
            }
        }
        self.bytes_read = bytes_read;
        let mark = flush_mark(*shard.start());
        if rest.is_none()
            && let Some(record) = self.load(Position::of(&mark), &mark)?
        {
            self.discard(&mark, &record)?;
        }
        Ok(rest)
    }

    /// Deletes the first keys of a range. Returns their number, and the position of the rest.
    ///
    /// # Errors
    /// A record is damaged, or the disk is full. Some keys may be deleted.
    pub fn clear(&mut self, range: RangeInclusive<Position>) -> Result<(u64, Option<Position>), Error> {
        self.check_lock(Target::Shard, Mode::Exclusive)?;
        let (names, rest) = self.stored_keys(range)?;
        Ok((self.delete_all(names)?, rest))
    }

    /// Whether a flush has deleted the value that a header still contains.
    pub(super) fn is_flushed(&self, name: &[u8]) -> Result<bool, Error> {
        let until = self.flushed_until(Position::of(name));
        let judge = |record: &[u8]| Some(is_flushed(until, name, &Cell::decode(record).ok()?));
        Ok(until > 0 && self.peek(name, judge)? == Some(true))
    }

    /// The names of the headers that this proposal or an entry in flight changes, in order.
    #[must_use]
    pub fn changed_keys(&self) -> Vec<Bytes> {
        let mut names = self.base.changed_names(record_name::is_key);
        let own = self.writes.records().map(|(_, name, _)| name);
        names.extend(own.filter(|name| record_name::is_key(name)).map(Bytes::copy_from_slice));
        names.sort_unstable();
        names.dedup();
        names
    }

    fn stored_keys(&self, range: RangeInclusive<Position>) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        let mut names = Vec::new();
        let rest = self.bucket.skim_keys(range, PIECE, |_, name, _| {
            names.extend(record_name::is_key(name).then(|| Bytes::copy_from_slice(name)));
            true
        })?;
        Ok((names, rest))
    }

    /// Deletes the named keys. Returns the number of keys that had a value.
    fn delete_all(&mut self, names: Vec<Bytes>) -> Result<u64, Error> {
        // Damage must be detected before the first deletion.
        for name in &names {
            self.peek(name, |_| Some(()))?;
        }
        let mut count = 0;
        for name in names {
            let mut has_value = false;
            self.visit(Position::of(&name), &name, &mut |_, header| has_value = header.has_value())?;
            if has_value {
                self.remove(Position::of(&name), &name)?;
                count += 1;
            }
        }
        Ok(count)
    }
}
