//! The records of the conflict journal in one engine, and their index in memory. The position of a record is the id of its value.
//!
//! Invariant: once all records are loaded, the index has exactly those.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use slipring_model::bucket::EngineKind;
use slipring_model::{BucketId, Error, Position, Room, limits, record_name};
use slipring_replica::{PIECE_RECORDS, is_damage, stored};
use slipring_storage::{Engine, RecordKey, Write};
use slipring_wire::{ListConflicts, LostValue};
use xxhash_rust::xxh3::xxh3_64;

/// The bucket that stores the journal. No client bucket has this number.
const CONFLICTS: BucketId = BucketId(u32::MAX - 1);
/// The name of each record, which is also its format.
const FORMAT: &[u8] = b"1";

pub(super) struct Log {
    engine: Arc<dyn Engine>,
    bytes_max: u64,
    entries: BTreeMap<u64, Entry>,
    /// The time of arrival and the id of each entry.
    arrivals: BTreeSet<(u64, u64)>,
    /// The time at which each entry leaves, and its id.
    ends: BTreeSet<(u64, u64)>,
    /// The key and the id of each entry.
    keys: BTreeSet<(KeyHash, u64)>,
    /// The ids of the values that may have been deleted.
    doubted: BTreeSet<u64>,
    bytes: u64,
    /// The position from which the records are not in the index yet.
    unread: Option<Position>,
}

/// Names a key in the index.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyHash {
    bucket: BucketId,
    header: u64,
}

impl KeyHash {
    /// The key of a header or of a member.
    pub(super) fn of(bucket: BucketId, name: &[u8]) -> Self {
        Self { bucket, header: xxh3_64(record_name::split(name).0) }
    }
}

#[derive(Clone, Copy, Default)]
struct Entry {
    key: KeyHash,
    written_ms: u64,
    kept_ms: u64,
    end_ms: u64,
    bytes: u64,
}

impl Entry {
    fn of(lost: &LostValue, bytes: usize) -> Self {
        let too_old_ms = lost.kept_ms.saturating_add(limits::CONFLICT_KEPT_MS);
        Self {
            key: KeyHash::of(lost.bucket, &lost.name),
            written_ms: lost.written_ms,
            kept_ms: lost.kept_ms,
            end_ms: lost.expires_at.map_or(too_old_ms, |expiry_ms| expiry_ms.min(too_old_ms)),
            bytes: bytes as u64,
        }
    }
}

impl Log {
    pub(super) fn new(engine: Arc<dyn Engine>, kind: EngineKind) -> Self {
        let bytes_max = match kind {
            EngineKind::Disk => limits::CONFLICT_DISK_BYTES_MAX,
            EngineKind::Memory => limits::CONFLICT_MEMORY_BYTES_MAX,
        };
        Self {
            engine,
            bytes_max,
            entries: BTreeMap::new(),
            arrivals: BTreeSet::new(),
            ends: BTreeSet::new(),
            keys: BTreeSet::new(),
            doubted: BTreeSet::new(),
            bytes: 0,
            unread: Some(Position(0)),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether [`Log::work`] has any.
    pub(super) fn has_work(&self, now_ms: u64) -> bool {
        self.unread.is_some() || !self.doubted.is_empty() || self.ended(now_ms).next().is_some()
    }

    /// Loads some records, or removes some values that are too old, have expired, or were doubted and prove to be deleted.
    pub(super) fn work(&mut self, now_ms: u64, is_deleted: &dyn Fn(&LostValue) -> bool) -> Result<(), Error> {
        if self.load()? {
            return Ok(());
        }
        let mut due: Vec<u64> = self.ended(now_ms).take(PIECE_RECORDS).collect();
        let mut checked = Vec::new();
        let mut bytes = 0;
        for &id in self.doubted.iter().take(PIECE_RECORDS) {
            let lost = self.read(id, usize::MAX)?;
            if !due.contains(&id) && lost.as_ref().is_none_or(is_deleted) {
                due.push(id);
            }
            checked.push(id);
            bytes += lost.map_or(0, |lost| lost.value.len());
            if bytes >= limits::SCAN_PIECE_BYTES {
                break;
            }
        }
        self.change(&due, None)?;
        for id in checked {
            self.doubted.remove(&id);
        }
        Ok(())
    }

    fn ended(&self, now_ms: u64) -> impl Iterator<Item = u64> {
        self.ends.range(..=(now_ms, u64::MAX)).map(|(_, id)| *id)
    }

    /// Whether it has a value of a key.
    pub(super) fn has_key(&self, key: KeyHash) -> bool {
        self.ids_of(key).next().is_some()
    }

    fn ids_of(&self, key: KeyHash) -> impl Iterator<Item = u64> + use<'_> {
        self.keys.range((key, 0)..=(key, u64::MAX)).map(|(_, id)| *id)
    }

    /// Removes all values of a key. After a failure, they are doubted.
    pub(super) fn remove_key(&mut self, key: KeyHash) -> Result<(), Error> {
        let ids: Vec<u64> = self.ids_of(key).collect();
        self.doubted.extend(&ids);
        self.change(&ids, None)
    }

    /// Lets [`Log::work`] check the values of a key.
    pub(super) fn doubt_key(&mut self, key: KeyHash) {
        let ids: Vec<u64> = self.ids_of(key).collect();
        self.doubted.extend(ids);
    }

    /// Lets [`Log::work`] check all values.
    pub(super) fn doubt_all(&mut self) {
        self.doubted.extend(self.entries.keys());
    }

    /// Reads the next records into the index. Returns `false` if it had all of them.
    pub(super) fn load(&mut self) -> Result<bool, Error> {
        let Some(from) = self.unread else { return Ok(false) };
        let (mut found, mut bytes, mut next) = (Vec::new(), 0, None);
        let visit = &mut |position: Position, _: &[u8], record: Option<&[u8]>| {
            if found.len() == limits::SCAN_PIECE_RECORDS || bytes >= limits::SCAN_PIECE_BYTES {
                next = Some(position);
                return false;
            }
            let record = record.unwrap_or_default();
            bytes += record.len();
            // A damaged record counts as an old one, so it is removed.
            let entry = postcard::from_bytes(record).map(|lost| Entry::of(&lost, record.len()));
            found.push((position.0, entry.unwrap_or_default()));
            true
        };
        match self.engine.scan(CONFLICTS, from..=Position(u64::MAX), None, visit).map_err(stored) {
            // The next start reads the records after a damaged table.
            Err(error) if is_damage(&error) => {}
            scanned => scanned?,
        }
        for (id, entry) in found {
            self.index(id, entry);
            // A crash may have come between a deletion and the removal of its values, and release 0.1.4 has removed none.
            self.doubted.insert(id);
        }
        self.unread = next;
        Ok(true)
    }

    /// Adds a value, unless it is known. Returns whether it is new, and the number of values that had no room.
    pub(super) fn add(&mut self, lost: &LostValue) -> Result<(bool, u64), Error> {
        if self.entries.contains_key(&lost.id) {
            return Ok((false, 0));
        }
        let record = postcard::to_vec(lost).expect("a value is plain data");
        let size = record.len() as u64;
        if size > self.bytes_max || self.engine.room(size) != Room::Ample {
            return Ok((false, 1));
        }
        let (mut bytes, mut oldest) = (self.bytes + size, Vec::new());
        for (_, id) in &self.arrivals {
            if bytes <= self.bytes_max && self.entries.len() - oldest.len() < limits::CONFLICTS_MAX {
                break;
            }
            bytes -= self.entries.get(id).map_or(0, |entry| entry.bytes);
            oldest.push(*id);
        }
        self.change(&oldest, Some(Write { at: at(lost.id), record: Some(&record) }))?;
        self.index(lost.id, Entry::of(lost, record.len()));
        Ok((true, oldest.len() as u64))
    }

    /// The values that a question asks for, the latest write first, each cut to `value_bytes` bytes.
    pub(super) fn find(
        &self,
        question: &ListConflicts,
        limit: usize,
        value_bytes: usize,
    ) -> Result<Vec<LostValue>, Error> {
        let header = question.header.as_deref().map(xxh3_64);
        let is_wanted = |(id, entry): &(&u64, &Entry)| {
            question.id.is_none_or(|wanted| wanted == **id)
                && question.bucket.is_none_or(|wanted| wanted == entry.key.bucket)
                && header.is_none_or(|wanted| wanted == entry.key.header)
                && question.before.is_none_or(|before| (entry.written_ms, **id) < before)
        };
        let wanted: BTreeSet<(u64, u64)> =
            self.entries.iter().filter(is_wanted).map(|(id, entry)| (entry.written_ms, *id)).collect();
        let mut found = Vec::new();
        for (_, id) in wanted.into_iter().rev().take(limit) {
            found.extend(self.read(id, value_bytes)?);
        }
        Ok(found)
    }

    /// A value, cut to `value_bytes` bytes. `None` if its record is damaged.
    fn read(&self, id: u64, value_bytes: usize) -> Result<Option<LostValue>, Error> {
        let mut found = None;
        let keep = &mut |record: Option<&[u8]>| {
            let Some(Ok(lost)) = record.map(postcard::from_bytes::<LostValue>) else { return };
            let value = Bytes::copy_from_slice(lost.value.get(..value_bytes).unwrap_or(&lost.value));
            found = Some(LostValue { value, ..lost });
        };
        match self.engine.read(at(id), keep).map_err(stored) {
            Err(error) if !is_damage(&error) => Err(error),
            _ => Ok(found),
        }
    }

    fn index(&mut self, id: u64, entry: Entry) {
        self.forget(id);
        self.bytes += entry.bytes;
        self.arrivals.insert((entry.kept_ms, id));
        self.ends.insert((entry.end_ms, id));
        self.keys.insert((entry.key, id));
        self.entries.insert(id, entry);
    }

    fn forget(&mut self, id: u64) {
        if let Some(entry) = self.entries.remove(&id) {
            self.bytes -= entry.bytes;
            self.arrivals.remove(&(entry.kept_ms, id));
            self.ends.remove(&(entry.end_ms, id));
            self.keys.remove(&(entry.key, id));
            self.doubted.remove(&id);
        }
    }

    /// Removes some values, and stores a record in the same batch.
    fn change(&mut self, removed: &[u64], added: Option<Write<'_>>) -> Result<(), Error> {
        let writes: Vec<_> =
            removed.iter().map(|id| Write { at: at(*id), record: None }).chain(added).collect();
        if !writes.is_empty() {
            self.engine.apply(&writes).map_err(stored)?;
        }
        removed.iter().for_each(|id| self.forget(*id));
        Ok(())
    }
}

fn at(id: u64) -> RecordKey<'static> {
    RecordKey { bucket: CONFLICTS, position: Position(id), key: FORMAT }
}

#[cfg(test)]
mod tests {
    use slipring_storage::MemoryEngine;

    use super::*;

    fn lost(id: u64, bucket: u32, bytes: usize) -> LostValue {
        let (bucket, value) = (BucketId(bucket), vec![7; bytes].into());
        LostValue { id, bucket, name: "k".into(), value, written_ms: id, kept_ms: id, ..LostValue::default() }
    }

    /// The ids that a log finds after a start at this time. All keys of the bucket 77 are deleted.
    fn ids_after_start(engine: &Arc<dyn Engine>, now_ms: u64) -> Vec<u64> {
        let mut log = Log::new(Arc::clone(engine), EngineKind::Memory);
        while log.has_work(now_ms) {
            log.work(now_ms, &|lost| lost.bucket == BucketId(77)).expect("nothing fails");
        }
        log.find(&ListConflicts::default(), usize::MAX, 0).expect("read").iter().map(|lost| lost.id).collect()
    }

    #[test]
    fn oldest_values_make_room_for_new_ones() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let mut log = Log::new(Arc::clone(&engine), EngineKind::Memory);
        let third = limits::CONFLICT_MEMORY_BYTES_MAX as usize / 3 - 100;
        let added = [(1, third), (2, third), (2, third), (3, third), (4, 2 * third), (5, 4 * third)]
            .map(|(id, bytes)| log.add(&lost(id, 0, bytes)).expect("nothing fails"));
        assert_eq!(added, [(true, 0), (true, 0), (false, 0), (true, 0), (true, 2), (false, 1)]);
        assert_eq!(ids_after_start(&engine, 9), [4, 3]);
    }

    #[test]
    fn start_removes_old_and_deleted_values() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let mut log = Log::new(Arc::clone(&engine), EngineKind::Memory);
        for id in 1..=1_000 {
            log.add(&lost(id, if id % 2 == 0 { 0 } else { 77 }, 1)).expect("added");
        }
        assert_eq!(ids_after_start(&engine, 0).len(), 500);
        assert_eq!(ids_after_start(&engine, limits::CONFLICT_KEPT_MS + 996), [1_000, 998]);
    }

    #[test]
    fn values_leave_with_their_key_and_at_their_expiry() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let mut log = Log::new(Arc::clone(&engine), EngineKind::Memory);
        for value in [
            lost(1, 0, 1),
            LostValue { name: record_name::of_cell(b"k", b"field").into(), ..lost(2, 0, 1) },
            LostValue { name: "other".into(), expires_at: Some(100), ..lost(3, 0, 1) },
            lost(4, 1, 1),
        ] {
            log.add(&value).expect("added");
        }
        log.remove_key(KeyHash::of(BucketId(0), b"k")).expect("removed");
        assert_eq!(ids_after_start(&engine, 99), [4, 3]);
        assert_eq!(ids_after_start(&engine, 100), [4]);
    }
}
