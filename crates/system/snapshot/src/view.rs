//! Reads the records of a snapshot at one moment.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{BucketId, Error, Position, record_name};
use slipring_service::{Kind, SavedRecord, is_queue};
use slipring_wire::SavedPage;

use crate::blocks::damaged;
use crate::snapshot::Overlay;
use crate::splices::is_splice;
use crate::store::{Changes, Place, Store};

/// The records of a snapshot, before or after a step. It shows values that have expired too.
#[derive(Clone, Copy)]
pub struct View<'s> {
    pub(crate) store: &'s Store,
    pub(crate) changes: &'s Changes,
    pub(crate) overlay: &'s Overlay,
}

impl View<'_> {
    /// The record with a name, unless a flush has deleted it.
    ///
    /// # Errors
    /// The temporary file has failed. So it is for all methods.
    pub fn record(&self, bucket: BucketId, name: &Bytes) -> Result<Option<SavedRecord>, Error> {
        let key = (Place::of(bucket, name), name.clone());
        let record = match self.overlay.records.get(&key).or_else(|| self.changes.get(&key)) {
            Some(record) => record.clone(),
            None => self.store.get(key.0, name)?.unwrap_or_default(),
        };
        Ok(self.shows(key.0, &record)?.then_some(record))
    }

    /// A few kilobytes of the headers and cells of keys, from a position on. It has no pages of objects.
    pub fn page(&self, bucket: BucketId, from: Position) -> Result<SavedPage, Error> {
        let from = Place { bucket, is_object: false, position: from };
        let (mut all, next) = self.store.block_from(from)?;
        let last = next.map_or(Position(u64::MAX), |next| Position(next.0 - 1));
        let layers = [self.changes, &self.overlay.records];
        let mut changed =
            layers.into_iter().flat_map(|layer| within(layer, from, from.position..=last)).peekable();
        if changed.peek().is_some() {
            let changed = changed.map(|((place, _), record)| (place.position, record.clone()));
            let by_name =
                all.into_iter().chain(changed).map(|(at, record)| ((at, record.name.clone()), record));
            all = by_name
                .collect::<BTreeMap<_, _>>()
                .into_iter()
                .map(|((at, _), record)| (at, record))
                .collect();
        }
        let mut records = Vec::with_capacity(all.len());
        for (position, record) in all {
            if self.shows(from.at(position), &record)? {
                records.push(record);
            }
        }
        Ok(SavedPage { records, next })
    }

    /// The live cells of a key in one page from a position on, and the position of its further ones.
    pub(crate) fn cells(
        &self,
        bucket: BucketId,
        header: &SavedRecord,
        from: Position,
        now_ms: u64,
    ) -> Result<SavedPage, Error> {
        let range = Position::of(&header.name).of_cells();
        let mut page = self.page(bucket, from.max(*range.start()))?;
        page.records.retain(|cell| {
            record_name::subkey_under(&header.name, &cell.name).is_some()
                && !header.has_cleared(cell)
                && cell.is_live(now_ms)
        });
        page.next = page.next.filter(|next| range.contains(next));
        Ok(page)
    }

    /// Whether a key of a strong bucket is a queue, or has other cells of a service. Redis has no type for those.
    pub fn belongs_to_service(
        &self,
        bucket: BucketId,
        header: &SavedRecord,
        now_ms: u64,
    ) -> Result<bool, Error> {
        if !header.has_cells || header.kind() != Kind::String {
            return Ok(false);
        }
        let mut next = Some(Position(0));
        while let Some(from) = next {
            let page = self.cells(bucket, header, from, now_ms)?;
            if !page.records.is_empty() {
                return Ok(true);
            }
            next = page.next;
        }
        Ok(is_queue(&header.value()) && !header.is_kept_string())
    }

    fn shows(&self, place: Place, record: &SavedRecord) -> Result<bool, Error> {
        if is_splice(record) {
            return Err(damaged());
        }
        Ok(!record.writes.is_empty()
            && !(self.overlay.is_flushed(place, record) && record_name::is_key(&record.name)))
    }
}

/// The changes at some positions, in the bucket and on the side of `beside`.
pub(crate) fn within(
    changes: &Changes,
    beside: Place,
    positions: RangeInclusive<Position>,
) -> impl Iterator<Item = (&(Place, Bytes), &SavedRecord)> {
    let last = beside.at(*positions.end());
    changes
        .range((beside.at(*positions.start()), Bytes::new())..)
        .take_while(move |((place, _), _)| *place <= last)
}
