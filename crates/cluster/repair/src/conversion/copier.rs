//! Keeps the target of a conversion equal to its source: compares dirty slots, and copies dirty records again.
//!
//! A run begins with all slots dirty. So the first copy, its resumption and the overflow of a dirty set are the same work.
//!
//! Invariant: a record is read after it has left the dirty set, and returns there if its copy fails.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{OptionFuture, join, try_join};
use slipring_model::{Error, Position, SLOT_COUNT, Slot, record_name};
use slipring_replica::DirtySet;
use slipring_ring::Conversion;
use slipring_service::SavedRecord;
use slipring_service::keyspace::KeyCopy;
use slipring_tasks::run_for;
use tokio::time::Instant;

use super::buckets::{Buckets, Page, Scan, is_before};
use super::message::{Changed, Selector, Task};
use super::moved_keys::MovedKeys;
use super::translate::{Begun, Ended, KeyTransfer, LargeKey, Record, Translation, header_of};

/// The dirty records that are read together.
const BATCH_NAMES: usize = 4096;
/// The memory for what the driver remembers of large keys. It copies a forgotten key whole.
const LARGE_KEYS_BYTES_MAX: usize = 32 * 1024 * 1024;
/// During the copy of a large key, the members hand over their dirty sets at this interval.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);

/// The state of one run.
pub(super) struct Copier<'c> {
    pub(super) buckets: Buckets<'c>,
    pub(super) translation: Translation,
    dirty: DirtySet,
    moved: MovedKeys,
    /// The rest of the slots that are being compared.
    comparing: Option<Selector>,
    next_batch: u64,
    collected_at: Instant,
    large_keys: LargeKeys,
    /// The keys that the comparison has met.
    pub(super) compared_keys: u64,
}

#[derive(Default)]
struct LargeKeys {
    by_name: BTreeMap<Bytes, LargeKey>,
    /// Their names by those of their objects.
    by_object: BTreeMap<Bytes, Bytes>,
    bytes: usize,
}

impl LargeKeys {
    fn take(&mut self, name: &Bytes) -> Option<LargeKey> {
        let key = self.by_name.remove(name)?;
        self.bytes -= key.bytes(name);
        if let Some(object) = key.object() {
            self.by_object.remove(object);
        }
        Some(key)
    }

    /// The keys that clients write return soon after they were forgotten.
    fn put(&mut self, name: Bytes, key: LargeKey) {
        let bytes = key.bytes(&name);
        while self.bytes > LARGE_KEYS_BYTES_MAX
            && let Some(other) = self.by_name.keys().next().cloned()
        {
            self.take(&other);
        }
        if let Some(object) = key.object() {
            // The former name hears of no further page, so it is copied whole if the collection returns to it.
            if let Some(former) = self.by_object.get(object).cloned() {
                self.take(&former);
            }
            self.by_object.insert(object.clone(), name.clone());
        }
        self.bytes += bytes;
        self.by_name.insert(name, key);
    }
}

impl<'c> Copier<'c> {
    pub(super) fn new(buckets: Buckets<'c>, translation: Translation) -> Self {
        let mut dirty = DirtySet::default();
        dirty.slots.extend(0..SLOT_COUNT);
        Self {
            buckets,
            moved: MovedKeys::between(&translation.from.together, &translation.to.together),
            translation,
            dirty,
            comparing: None,
            next_batch: 1,
            collected_at: Instant::now(),
            large_keys: LargeKeys::default(),
            compared_keys: 0,
        }
    }

    /// The slots that are left to compare.
    pub(super) fn dirty_slots(&self) -> usize {
        let begun = self.comparing.as_ref().map_or(0, |rest| rest.end().slot().0 - rest.start().slot().0 + 1);
        (self.dirty.slots.len() + self.moved.dirty.slots.len() + usize::from(begun)).min(SLOT_COUNT.into())
    }

    pub(super) fn dirty_names(&self) -> usize {
        self.dirty.name_count() + self.moved.dirty.name_count()
    }

    /// Takes over the dirty sets of all members.
    pub(super) async fn collect(&mut self) -> Result<(), Error> {
        for Changed { names, slots } in self.buckets.ask_all(Task::Collect(self.next_batch)).await? {
            if self.moved.may_exist() { &mut self.moved.dirty } else { &mut self.dirty }.slots.extend(slots);
            self.mark_dirty(names);
        }
        self.next_batch += 1;
        self.collected_at = Instant::now();
        Ok(())
    }

    /// Copies the records that are dirty now.
    pub(super) async fn copy_dirty(&mut self) -> Result<(), Error> {
        let mut names = self.dirty.take_names();
        names.extend(self.moved.dirty.take_names());
        while !names.is_empty() {
            let rest = names.len().saturating_sub(BATCH_NAMES);
            if let Err(error) = self.copy_names(names.split_at(rest).1).await {
                self.mark_dirty(names);
                return Err(error);
            }
            names.truncate(rest);
        }
        Ok(())
    }

    /// Compares the dirty slots page by page, until about this time. Reads the next page of the source while it writes.
    pub(super) async fn compare_until(&mut self, deadline: Instant) -> Result<(), Error> {
        let buckets = self.buckets;
        let Conversion { source, target, .. } = buckets.conversion;
        // This page must not outlast the call, or it could replace the newer copy of a dirty record.
        let mut page_ahead = None;
        while let Some((start, end)) = self.next_range() {
            let read_target = buckets.first_page(target, start, end);
            let (source_page, target_page) = match page_ahead {
                Some(page) => (page, read_target.await?),
                None => try_join(buckets.first_page(source, start, end), read_target).await?,
            };
            let next = source_page.next.into_iter().chain(target_page.next).min();
            let has_time = Instant::now() < deadline;
            let read_ahead = next.filter(|_| has_time).map(|next| buckets.first_page(source, next, end));
            let (compared, read) =
                join(self.compare_page(source_page, target_page, next), OptionFuture::from(read_ahead)).await;
            compared?;
            let last = self.comparing.take().map_or(end, |rest| rest.end());
            let next = next.or((end < last).then(|| Position(end.0 + 1)));
            self.comparing = next.map(|next| Selector::Range(next, last));
            page_ahead = read.transpose()?;
            if page_ahead.is_none() && Instant::now() >= deadline {
                break;
            }
        }
        Ok(())
    }

    /// Copies the keys before `next` in which two pages may differ.
    async fn compare_page(
        &mut self,
        mut source: Page,
        mut target: Page,
        next: Option<Position>,
    ) -> Result<(), Error> {
        source.records.retain(|record| is_before(record.position, next) && is_header(record));
        target
            .records
            .retain(|record| is_before(record.position, next) && !record_name::is_of_object(&record.name));
        for anchor in source.records.extract_if(.., |record| record_name::is_of_object(&record.name)) {
            // Any page in this slot may have changed, and the key may lie in another one.
            if let Some(key) = self.large_keys.by_object.get(&anchor.name).cloned()
                && Position::of(&key).slot() != anchor.position.slot()
            {
                self.copy_whole_again(key);
            }
        }
        if !target.is_unanimous {
            self.buckets.repair(&target.records).await?;
        }
        if !self.translation.to.is_strong() {
            self.remove_orphans(&target.records).await?;
        }
        let mut present = BTreeMap::new();
        let mut from_other_slots = Vec::new();
        for record in target.records.iter().filter(|record| is_header(record)) {
            match self.moved.in_source(&record.name) {
                Some(name) => from_other_slots.push(name),
                None => {
                    _ = present
                        .insert(record.name.clone(), SavedRecord::of(&record.name, &record.merged(None)?))
                }
            }
        }
        let now_ms = self.now_ms()?;
        let mut keys = Vec::new();
        let mut count = 0;
        for record in &source.records {
            self.large_keys.take(&record.name);
            let copied = present.remove(&record.name).unwrap_or_default();
            let key = self.translation.begin(record, None, BTreeSet::new(), now_ms)?;
            count += u64::from(!matches!(&key, Begun::Whole(header) if header.writes.is_empty()));
            if !matches!(&key, Begun::Whole(header) if header.writes == copied.writes && !copied.has_cells) {
                keys.push((record.name.clone(), key));
            }
        }
        for (name, _) in present.into_iter().filter(|(_, copied)| !copied.writes.is_empty()) {
            self.large_keys.take(&name);
            keys.push((name.clone(), Begun::Whole(SavedRecord::removed(name))));
        }
        self.copy_keys(keys).await?;
        // The source may have deleted them.
        self.copy_names(&from_other_slots).await?;
        self.compared_keys += count;
        Ok(())
    }

    /// The next positions to compare, within one partition.
    fn next_range(&mut self) -> Option<(Position, Position)> {
        let bits = self.buckets.converter.local.view().bits;
        let partition_end = |position: Position| position.partition(bits).end(bits);
        if self.comparing.is_none() {
            if self.dirty.slots.is_empty() {
                self.dirty.slots = self.moved.take_dirty_slots();
            }
            let start = Slot(*self.dirty.slots.first()?).start();
            let later = self.dirty.slots.split_off(&(partition_end(start).slot().0 + 1));
            let slots = std::mem::replace(&mut self.dirty.slots, later);
            self.comparing = Some(Selector::Range(start, Slot(*slots.last()?).end()));
        }
        self.comparing.as_ref().map(|rest| (rest.start(), rest.end().min(partition_end(rest.start()))))
    }

    /// Removes the cells whose header was lost in a crash of their coordinator. No clearing would cover them.
    async fn remove_orphans(&mut self, records: &[Record]) -> Result<(), Error> {
        let mut orphans = BTreeMap::<Bytes, Vec<&Record>>::new();
        for record in records.iter().filter(|record| !is_header(record)) {
            if record.merged(None)?.has_value() {
                orphans.entry(header_of(&record.name)).or_default().push(record);
            }
        }
        let mut scan =
            Scan::new(self.buckets.conversion.target, orphans.keys().map(Selector::of_name).collect());
        while !scan.is_done() {
            for header in self.buckets.next_page(&mut scan).await?.records {
                let context = header.merged(None)?.context;
                let cells = orphans.entry(header.name).or_default();
                cells.retain(|record| {
                    record
                        .merged(None)
                        .is_ok_and(|cell| cell.siblings.iter().any(|write| !context.covers(write.dot)))
                });
            }
        }
        let mut removals = Vec::new();
        for (name, cells) in orphans.into_iter().filter(|(_, cells)| !cells.is_empty()) {
            let cells = cells.iter().map(|cell| SavedRecord::removed(cell.name.clone())).collect();
            removals.push(KeyCopy::part(SavedRecord::removed(name.clone()), cells, false, false));
            self.copy_whole_again(self.moved.in_source(&name).unwrap_or(name));
        }
        self.buckets.write(removals).await.map(drop)
    }

    async fn copy_names(&mut self, names: &[Bytes]) -> Result<(), Error> {
        let mut changed = BTreeMap::<(Position, Bytes), BTreeSet<Bytes>>::new();
        for name in names {
            let mut header = header_of(name);
            let cell = (header != name).then(|| name.clone());
            if record_name::is_of_object(name) {
                // The header of a key changes with its pages, and a key that the driver does not know is copied whole.
                let Some(key) = self.large_keys.by_object.get(&header) else { continue };
                header = key.clone();
            }
            changed.entry((Position::of(&header), header)).or_default().extend(cell);
        }
        let headers = changed.keys().map(|(position, name)| Selector::Name(*position, name.clone()));
        let mut scan = Scan::new(self.buckets.conversion.source, headers.collect());
        while !scan.is_done() {
            let page = self.buckets.next_page(&mut scan).await?;
            let now_ms = self.now_ms()?;
            let mut records = page.records.into_iter().peekable();
            let mut keys = Vec::new();
            while let Some(entry) = changed.first_entry().filter(|entry| is_before(entry.key().0, page.next))
            {
                let ((position, name), cells) = entry.remove_entry();
                let absent = || Record { position, name: name.clone(), ..Record::default() };
                let record = records.next_if(|record| record.name == name).unwrap_or_else(absent);
                let known = self.large_keys.take(&name);
                keys.push((name, self.translation.begin(&record, known, cells, now_ms)?));
            }
            self.copy_keys(keys).await?;
        }
        Ok(())
    }

    /// Reads the cells of some keys page by page, and writes the keys.
    async fn copy_keys(&mut self, keys: Vec<(Bytes, Begun)>) -> Result<(), Error> {
        let mut copies = Vec::new();
        let mut transfers = BTreeMap::<Bytes, Box<KeyTransfer>>::new();
        for (name, key) in keys {
            self.moved.note_copy(&name);
            match key {
                // A quorum bucket has no record of its own.
                Begun::Whole(_) if record_name::is_cell(&name) && !self.translation.to.is_strong() => {}
                Begun::Whole(header) => copies.push(KeyCopy::of_header(header)),
                Begun::Transfer(transfer) => _ = transfers.insert(name, transfer),
            }
        }
        let selectors = transfers.values().flat_map(|transfer| transfer.selectors()).collect();
        let mut scan = Scan::new(self.buckets.conversion.source, selectors);
        // Two headers that were read at different times may name one object.
        let mut keys_of = BTreeMap::<Bytes, Vec<Bytes>>::new();
        for (name, transfer) in &transfers {
            for owner in transfer.owners() {
                keys_of.entry(owner.clone()).or_default().push(name.clone());
            }
        }
        let mut broken = BTreeSet::new();
        loop {
            let page = self.buckets.next_page(&mut scan).await?;
            let now_ms = self.now_ms()?;
            for record in page.records.iter().filter(|record| !is_header(record)) {
                for name in keys_of.get(&header_of(&record.name)).into_iter().flatten() {
                    if let Some(transfer) = transfers.get_mut(name) {
                        transfer.add(&self.translation, record, now_ms)?;
                    }
                }
            }
            let mut ended = Vec::new();
            for (name, mut transfer) in std::mem::take(&mut transfers) {
                if transfer.owners().all(|owner| is_before(*Position::of(owner).of_cells().end(), page.next))
                {
                    ended.push((name, run_for(transfer.bytes(), || transfer.end(&mut copies))?));
                } else {
                    transfer.flush(&mut copies);
                    transfers.insert(name, transfer);
                }
            }
            for name in self.buckets.write(std::mem::take(&mut copies)).await? {
                broken.insert(self.moved.in_source(&name).unwrap_or(name));
            }
            for (name, end) in ended {
                if broken.remove(&name) {
                    self.copy_whole_again(name);
                    continue;
                }
                if matches!(end, Ended::Torn(_)) {
                    self.mark_dirty([name.clone()]);
                }
                if let Ended::Copied(Some(key)) | Ended::Torn(Some(key)) = end {
                    self.large_keys.put(name, key);
                }
            }
            if scan.is_done() {
                return Ok(());
            }
            if self.collected_at.elapsed() > COLLECT_INTERVAL {
                self.collect().await?;
            }
        }
    }

    fn copy_whole_again(&mut self, header: Bytes) {
        self.large_keys.take(&header);
        self.mark_dirty([header]);
    }

    fn mark_dirty(&mut self, names: impl IntoIterator<Item = Bytes>) {
        for name in names {
            let dirty = if self.moved.contains(&name) { &mut self.moved.dirty } else { &mut self.dirty };
            dirty.add(Position::of(&name), name);
        }
    }

    /// The time by which values of the source have expired. A shard removes them by its own clock, and that makes them dirty.
    fn now_ms(&self) -> Result<u64, Error> {
        let time = &self.buckets.converter.local.peering.time;
        time.check_agreed()?;
        Ok(if self.translation.from.is_strong() { 0 } else { time.agreed_ms() })
    }
}

fn is_header(record: &Record) -> bool {
    !record_name::is_cell(&record.name) || header_of(&record.name) == record.name
}
