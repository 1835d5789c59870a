//! Records in order, from the tables and the store together.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use slipring_model::{BucketId, Position};

use super::record::{end_key, record_key, store_key, unseal};
use super::records::Records;
use super::tables::Tables;
use crate::{Error, RecordKey};

/// The receiver of a scan, as in [`crate::Engine::scan`].
type Visitor<'v> = &'v mut dyn FnMut(Position, &[u8], Option<&[u8]>) -> bool;

/// One pass over a range of a bucket.
struct Scan<'s> {
    tables: &'s Tables,
    bucket: BucketId,
    /// The key of the last visited record, or the one after which the scan begins. Empty before the first.
    after: Vec<u8>,
    with: Visitor<'s>,
    /// The removals that it may still pass, and the position at which it has ended for them.
    removals: usize,
    rest: Option<Position>,
}

impl Records {
    /// Visits records as [`crate::Engine::scan`] does.
    pub(super) fn scan(
        &self,
        bucket: BucketId,
        range: &RangeInclusive<Position>,
        after: Option<(Position, &[u8])>,
        with: Visitor<'_>,
    ) -> Result<(), Error> {
        self.scan_past(usize::MAX, bucket, range, after, with).map(drop)
    }

    /// Also ends after so many removals in the tables, and then returns the position of the rest.
    pub(super) fn scan_past(
        &self,
        removals: usize,
        bucket: BucketId,
        range: &RangeInclusive<Position>,
        after: Option<(Position, &[u8])>,
        with: Visitor<'_>,
    ) -> Result<Option<Position>, Error> {
        let tables = self.tables.load_full();
        let after = after.filter(|(position, _)| position >= range.start());
        let after = after.map(|(position, key)| store_key(RecordKey { bucket, position, key }));
        let mut start = after
            .clone()
            .unwrap_or_else(|| store_key(RecordKey { bucket, position: *range.start(), key: &[] }));
        if after.is_some() {
            // The next possible key has one more zero byte.
            start.push(0);
        }
        let end = end_key(bucket, *range.end());
        if start >= end {
            return Ok(None);
        }
        let mut scan =
            Scan { tables: &tables, bucket, after: after.unwrap_or_default(), with, removals, rest: None };
        for record in tables.stored.range(&start..&end) {
            let record = record.map_err(|error| self.health.failure(error.into()))?;
            let key = &record.key.user_key;
            let at = record_key(key).ok_or_else(|| self.health.damaged("it holds an invalid key"))?;
            match scan.newer(*range.start()..=at.position, Some(key)) {
                Some(true) => {}
                Some(false) if scan.visit(key, &record.value) => {}
                _ => return Ok(scan.rest),
            }
        }
        scan.newer(range.clone(), None);
        Ok(scan.rest)
    }
}

impl Scan<'_> {
    /// Visits the records of the tables up to the key `until` of a record in the store. Returns whether the tables have that
    /// key as well, or `None` if the scan has ended.
    fn newer(&mut self, range: RangeInclusive<Position>, until: Option<&[u8]>) -> Option<bool> {
        while !self.tables.are_empty() {
            let after = record_key(&self.after).map(|at| (at.position, at.key));
            let piece = self.tables.piece(self.bucket, &range, after);
            for (key, record) in &piece.records {
                let order = until.map(|until| key.as_slice().cmp(until));
                if order == Some(Ordering::Greater) {
                    return Some(false);
                }
                if !self.visit(key, record) {
                    return None;
                }
                if order == Some(Ordering::Equal) {
                    return Some(true);
                }
            }
            if !piece.has_more {
                break;
            }
        }
        Some(false)
    }

    /// Passes on one record, unless it was removed. Returns whether the scan goes on.
    fn visit(&mut self, key: &[u8], record: &[u8]) -> bool {
        if self.removals == 0 {
            let [last, next] = [&self.after, key].map(|key| record_key(key).map(|at| at.position));
            if next != last {
                self.rest = next;
                return false;
            }
        }
        self.removals = self.removals.saturating_sub(record.is_empty().into());
        self.after.clear();
        self.after.extend_from_slice(key);
        record.is_empty() || record_key(key).is_none_or(|at| (self.with)(at.position, at.key, unseal(record)))
    }
}
