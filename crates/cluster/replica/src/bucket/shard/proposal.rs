//! The next entry of a shard's log, while its leader runs requests. They see the stored records, the entries in flight, and the
//! changes before theirs.
//!
//! A proposal stores nothing. Its cells have one actor, and the revision of the shard as their counter.
//!
//! Invariant: a request that fails leaves no change. An expired value is removed by a change of its own before a request misses it,
//! so a later leader with a slower clock cannot bring it back.

mod entry;
mod evict;
mod keyspace;
mod load;
mod open_keys;
mod outcome;
mod pages;
mod strings;
mod upkeep;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use slipring_clients::Reservation;
use slipring_model::{Actor, Error, ErrorKind, Position, Room, Timestamp, record_name};
use slipring_service::keyspace::{PageCache, Wait};
use slipring_service::{
    Cell, Cells, Change, Context, Found, KeyEvent, Kind, PlainCell, Queried, Query, Rules, Scope, Search,
};
use slipring_storage::Write;

use super::uncommitted::{Base, Uncommitted};
use crate::bucket::records::indexes::Order;
use crate::bucket::records::room::Purpose;
use crate::bucket::transaction::records::{Records, Touched, cells_of};
use crate::bucket::transaction::steps::StepState;
use crate::bucket::transaction::{CellVisitor, Step, Transaction, visit_cell};
use crate::bucket::write_set::WriteSet;
use crate::bucket::{CellAddress, Partition, ShardState, SplicedRecords, changes, decode};
pub use evict::{Allowance, EvictableKey, KeySample};
use open_keys::OpenKeys;

/// The most bytes of records that one transaction reads. One of the largest values can replace another.
const READ_BYTES_MAX: usize = 160 * 1024 * 1024;
/// The page cache has at least this size while a proposal runs.
const PAGE_CACHE_BYTES_MIN: usize = 4 * 1024 * 1024;
/// A search reads at most so many pieces of a key for one proposal.
const SEARCH_PIECES_MAX: usize = 16;
/// The buffers of a proposal begin with room for so many changes, and for a record of so many bytes.
const USUAL_CHANGES: usize = 28;
const USUAL_RECORD_BYTES: usize = 1024;

/// The changes of one entry so far.
pub struct Proposal<'b> {
    bucket: &'b ShardState,
    base: Base<'b>,
    /// The revision before its first change.
    base_revision: u64,
    /// Its counter is the revision.
    partition: Partition,
    context: Context,
    /// The room of the other replicas. `None` if the proposal takes no changes.
    others: Option<Room>,
    /// The purpose of the current request.
    purpose: Purpose,
    /// Whether the current transaction contains several commands of a batch.
    is_divisible: bool,
    /// Present if the bucket has a size limit.
    allowance: Option<Allowance>,
    writes: WriteSet,
    /// Short values that commands have read share this buffer.
    copies: BytesMut,
    /// Present once a command has used a keyspace in a proposal that takes changes.
    open: Option<Box<OpenKeys>>,
    pages: PageCache,
    /// The place to which `pages` returns at the end.
    pages_home: Option<&'b mut PageCache>,
    /// The revision after which the leader's log begins. Present if all replicas read splices and strings with pages.
    log_start: Option<u64>,
    /// The most bytes of its before-images.
    image_bytes_max: usize,
    /// The headers that belong or have belonged to strings with pages.
    paged_strings: BTreeSet<Bytes>,
    /// The headers of the keys in which it has removed an expired cell, if they end with their last cell.
    expiring: BTreeSet<Bytes>,
    /// The encoded edits of collections, if the entry records them.
    edits: Option<Vec<u8>>,
    /// All results besides the changes, and the growth that the write set does not count.
    made: Proposed,
    bytes_read: usize,
    /// The memory of the request that runs, or that has run last.
    memory: Reservation<'b>,
    has_met_expired: bool,
}

/// A finished proposal.
#[derive(Debug, Default)]
pub struct Proposed {
    /// The changes, for [`changes::each`].
    pub changes: Vec<u8>,
    /// The revision of the last one.
    pub revision: u64,
    /// The bytes that the records of the shard gain.
    pub growth: i64,
    /// The headers of keys that have expired.
    pub expired: Vec<Bytes>,
    /// The headers of keys that were evicted.
    pub evicted: Vec<Bytes>,
    /// The positions of the keys that requests have used, after [`Proposal::track_uses`].
    pub used: Option<Vec<Position>>,
    /// The events of other changes that no request has made.
    pub events: Vec<KeyEvent>,
    /// The positions of keys that may have left dead cells.
    pub cleared: Vec<Position>,
    /// The latest deadline that a request has stored inside a value.
    deadline_ms: Option<u64>,
    /// The clients that wait for a change.
    pub waits: Vec<Wait>,
    /// The result of each splice among the changes.
    pub spliced: SplicedRecords,
    /// Whether a request that was put off needs all entries applied.
    pub needs_drain: bool,
    /// The contents of the entries that must precede this one, for [`changes::before_images`].
    pub before_images: Vec<Vec<u8>>,
}

/// A record as a service sees it.
struct ServiceRecord {
    record: Option<Vec<u8>>,
    /// For a string with pages: the bytes by which the record is longer than the stored header.
    surplus: Option<i64>,
}

/// A change of the time at which a record expires.
pub struct TtlChange<'d> {
    /// The name of the record.
    pub name: &'d [u8],
    /// Its old deadline.
    pub before_ms: Option<u64>,
    /// Its new deadline.
    pub after_ms: Option<u64>,
}

impl Proposed {
    /// The changes that set, move or remove a deadline.
    pub fn ttl_changes(&self) -> impl Iterator<Item = TtlChange<'_>> {
        changes::each(&self.changes)
            .filter(|change| change.is.end != change.was.end)
            .map(|change| TtlChange { name: change.name, before_ms: change.was.end, after_ms: change.is.end })
    }

    /// The latest time at which a lease or a TTL ends that the changes have set.
    #[must_use]
    pub fn last_deadline_ms(&self) -> Option<u64> {
        self.ttl_changes().filter_map(|change| change.after_ms).chain(self.deadline_ms).max()
    }
}

impl<'b> Proposal<'b> {
    /// A proposal for reads alone, on the state with this revision. `context.random` is the seed of the requests' numbers.
    #[must_use]
    pub fn new(bucket: &'b ShardState, revision: u64, context: Context) -> Self {
        let mut pages = PageCache::default();
        pages.limit(PAGE_CACHE_BYTES_MIN);
        Self {
            bucket,
            base: Base::stored(bucket),
            base_revision: revision,
            pages,
            pages_home: None,
            partition: Partition { counter: revision, draws: context.random >> 1, ..Partition::default() },
            context,
            others: None,
            purpose: Purpose::Write,
            is_divisible: false,
            allowance: None,
            made: Proposed::default(),
            writes: WriteSet::for_log(),
            copies: BytesMut::new(),
            open: None,
            log_start: None,
            image_bytes_max: 0,
            paged_strings: BTreeSet::new(),
            expiring: BTreeSet::new(),
            edits: None,
            bytes_read: 0,
            memory: bucket.reservation(),
            has_met_expired: false,
        }
    }

    /// The same proposal for changes. A majority of the replicas has this room.
    #[must_use]
    pub fn writing(mut self, others: Room) -> Self {
        self.writes.reserve(USUAL_CHANGES);
        self.partition.scratch.reserve(USUAL_RECORD_BYTES);
        Self { others: Some(others), ..self }
    }

    /// The same proposal on top of the entries in flight. Its revision must be that of the last one.
    #[must_use]
    pub fn after(self, uncommitted: &'b mut Uncommitted) -> Self {
        Self { base: Base::after(self.bucket, uncommitted), ..self }
    }

    /// The same proposal with the cache of earlier ones, which must have become the entries before it.
    #[must_use]
    pub fn with_pages(self, home: &'b mut PageCache, bytes_max: usize) -> Self {
        let mut pages = std::mem::take(home);
        pages.limit(bytes_max.max(PAGE_CACHE_BYTES_MIN));
        Self { pages, pages_home: Some(home), ..self }
    }

    /// The revision before its first change.
    #[must_use]
    pub fn base_revision(&self) -> u64 {
        self.base_revision
    }

    /// Notes that the result of a request may depend on any entry in flight.
    pub fn see_all(&self) {
        self.base.see_all();
    }

    /// Whether it runs on the stored records alone. Otherwise it asks that the next proposal does.
    pub fn is_drained(&mut self) -> bool {
        self.made.needs_drain |= !self.base.is_stored();
        self.base.is_stored()
    }

    /// The same proposal for replicas that all read splices and strings with pages. The leader's log begins after the revision `log_start`.
    #[must_use]
    pub fn splicing(self, log_start: u64, image_bytes_max: usize) -> Self {
        Self { log_start: Some(log_start), image_bytes_max, ..self }
    }

    /// Makes the entry contain the [edits](changes::edits) of collections.
    pub fn record_edits(&mut self) {
        self.edits = Some(Vec::new());
    }

    /// The revision of the last change.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.partition.counter
    }

    /// Sets the purpose of the next request, which decides whether it may use a full disk.
    pub fn set_purpose(&mut self, purpose: Purpose) {
        self.purpose = purpose;
    }

    /// The bytes that the records of the shard gain so far.
    #[must_use]
    pub fn growth(&self) -> i64 {
        self.writes.mark().growth + self.made.growth
    }

    /// The Unix time in milliseconds at which its requests run.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.context.now_ms
    }

    /// Notes a deadline that a request has stored inside a value.
    pub fn note_deadline(&mut self, deadline_ms: Option<u64>) {
        self.made.deadline_ms = self.made.deadline_ms.max(deadline_ms);
    }

    /// Notes the events of changes that no request has made.
    pub fn note_events(&mut self, events: impl IntoIterator<Item = KeyEvent>) {
        self.made.events.extend(events);
    }

    /// The bytes of the changes, and those of the records that were read.
    #[must_use]
    pub fn sizes(&self) -> (usize, usize) {
        let pages = self.open.as_ref().map_or(0, |open| open.pages.changed_bytes);
        (self.writes.bytes() + pages + self.edits.as_ref().map_or(0, Vec::len), self.bytes_read)
    }

    /// Whether a proposal for reads has met an expired value since the last call.
    pub fn take_met_expired(&mut self) -> bool {
        std::mem::take(&mut self.has_met_expired)
    }

    /// Ends the proposal.
    #[must_use]
    pub fn finish(mut self) -> Proposed {
        let growth = self.growth();
        let mut changes = std::mem::take(&mut self.writes).into_bytes();
        self.pages.roll_back();
        if let Some(mut open) = self.open.take() {
            let encoded =
                entry::encode(changes, &mut open, &self.pages, self.stamp(), self.log_start.is_some());
            changes = encoded.changes;
            self.made.spliced = encoded.spliced;
            open.pages.note_logged(&mut self.pages);
        }
        if let Some(home) = self.pages_home.take() {
            *home = std::mem::take(&mut self.pages);
        }
        self.made.before_images = self.before_images(&changes);
        if let Some(edits) = self.edits.take().filter(|edits| !edits.is_empty()) {
            changes = changes::with_edits(&edits, &changes);
        }
        // The entry stays in memory for a while, and the budget counts only its length.
        if changes.capacity() > 2 * changes.len() {
            changes = changes.as_slice().to_vec();
        }
        Proposed { revision: self.revision(), growth, changes, ..self.made }
    }

    /// Runs a request on the header of a key.
    ///
    /// # Errors
    /// That of the request, or the record is damaged, or there is no room.
    pub fn run_one(
        &mut self,
        (position, name): (Position, &Bytes),
        run: impl FnOnce(&Context, &mut Cells<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let ServiceRecord { record, surplus } = self.load_for_service(position, name)?;
        let cell = match record.as_deref().and_then(PlainCell::of) {
            Some(plain) => plain.cell(),
            None => decode(record.as_deref())?,
        };
        self.context.random = self.partition.draw(Actor::OF_SHARDS);
        let mut cells =
            Cells::new(&cell, self.context.now_ms).before(self.partition.next_dot(Actor::OF_SHARDS));
        run(&self.context, &mut cells)?;
        let Some(change) = cells.header_change().filter(|_| self.others.is_some()) else { return Ok(()) };
        let edit = ADDRESS.edit(change, self.stamp());
        let mark = self.writes.mark();
        self.transact(|transaction| {
            let difference = transaction.partition.change(record.as_deref(), &cell, &edit);
            transaction.put_scratch(position, name, &difference)
        })?;
        if let Some(surplus) = surplus {
            self.note_replacement(name, surplus, mark);
        }
        Ok(())
    }

    /// Runs the requests of a transaction in order. The changes of a group of them count only if each has made some.
    ///
    /// Returns the groups that do not count.
    ///
    /// # Errors
    /// As [`Proposal::run_one`], or the changes are too large for one entry.
    pub fn run_all(
        &mut self,
        mut steps: Vec<Step<'_>>,
        groups: &[Range<usize>],
    ) -> Result<Vec<Range<usize>>, Error> {
        // The removals of expired values must stay even if the requests' own changes do not.
        let mut records = Records::new();
        let mut surpluses = Vec::new();
        let before = self.bytes_read;
        for step in &steps {
            self.load_all(&mut records, &mut surpluses, &step.key, &step.scope, before)?;
        }
        let mut assembled = BTreeMap::new();
        for (name, _) in surpluses.iter().filter(|_| !groups.is_empty()) {
            assembled
                .extend(records.get(name).and_then(|touched| Some((name.clone(), touched.record.clone()?))));
        }
        let mark = self.writes.mark();
        let mut state = StepState { records, address: ADDRESS, stamp: self.stamp(), context: self.context };
        let dropped =
            self.transact(|transaction| transaction.run_groups(&mut steps, groups, &assembled, &mut state))?;
        for (name, surplus) in surpluses {
            self.note_replacement(&name, surplus, mark);
        }
        Ok(dropped)
    }

    /// The revision of the last change of a key, if it has a record or a change in this proposal.
    ///
    /// # Errors
    /// The record is damaged.
    pub fn last_change(&mut self, name: &Bytes) -> Result<Option<u64>, Error> {
        let record = self.load(Position::of(name), name)?;
        if self.has_changed(name) {
            return Ok(Some(self.revision()));
        }
        Ok(decode(record.as_deref())?.context.iter().map(|dot| dot.counter).max())
    }

    /// The kind of a key, after the removal of an expired value.
    ///
    /// # Errors
    /// The record is damaged.
    pub fn kind(&mut self, name: &Bytes) -> Result<Kind, Error> {
        let record = self.load(Position::of(name), name)?;
        Ok(decode(record.as_deref())?.kind())
    }

    /// Finds the first cells of a key. Returns `None` if the search needs a later proposal.
    ///
    /// # Errors
    /// The key has too many cells.
    pub fn search(
        &mut self,
        header: &Bytes,
        search: &Search,
        rules: &'static dyn Rules,
    ) -> Result<Option<Found>, Error> {
        self.with_order(header, rules, |order| {
            let (places, is_whole) = order.first(search);
            let until = places.last().filter(|_| !is_whole).cloned();
            Found { subkeys: places.into_iter().map(|(_, subkey)| subkey).collect(), until }
        })
    }

    /// As [`Proposal::search`], for a query.
    ///
    /// # Errors
    /// The key has too many cells.
    pub fn query(
        &mut self,
        header: &Bytes,
        query: &Query,
        rules: &'static dyn Rules,
    ) -> Result<Option<Queried>, Error> {
        self.with_order(header, rules, |order| order.answer(query))
    }

    fn with_order<R>(
        &mut self,
        header: &[u8],
        rules: &'static dyn Rules,
        look: impl FnOnce(&Order) -> R,
    ) -> Result<Option<R>, Error> {
        let bucket = self.bucket;
        self.see_all();
        for _ in 0..SEARCH_PIECES_MAX {
            let mut partition = bucket.enter(Position::of(header))?;
            // An order follows the changes of proposals, but it can be built only from stored records.
            if partition.orders.complete(header).is_none() && (!self.is_drained() || self.has_changed(header))
            {
                self.made.needs_drain = true;
                break;
            }
            if let Some(order) = bucket.order(&mut partition, header, rules)? {
                return Ok(Some(look(order)));
            }
        }
        Ok(None)
    }

    fn load_all(
        &mut self,
        records: &mut Records,
        surpluses: &mut Vec<(Bytes, i64)>,
        key: &Bytes,
        scope: &Scope,
        before: usize,
    ) -> Result<(), Error> {
        if !scope.is_empty() {
            self.close_pages_of(key);
        }
        let mut names: Vec<Bytes> = std::iter::once(key).chain(&scope.names).cloned().collect();
        for header in &scope.whole {
            names.extend(cells_of(self.bucket, header, &mut 0)?.into_iter().map(|(name, _)| name));
            let is_its_cell =
                |name: &&[u8]| matches!(record_name::split(name), (of, Some(_)) if of == header);
            // Each change of a cell also changes the header.
            if self.has_changed(header) {
                let changed = self.writes.records().map(|(_, name, _)| name);
                names.extend(changed.filter(is_its_cell).map(Bytes::copy_from_slice));
            }
            if self.base.changed(header).is_some() {
                let changed = self.base.changed_names().map(|name| &name[..]);
                names.extend(changed.filter(is_its_cell).map(Bytes::copy_from_slice));
                names.sort_unstable();
            }
        }
        for name in names {
            if let Entry::Vacant(entry) = records.entry(name) {
                let ServiceRecord { record, surplus } =
                    self.load_for_service(Position::of(entry.key()), entry.key())?;
                surpluses.extend(surplus.map(|surplus| (entry.key().clone(), surplus)));
                if self.bytes_read - before > READ_BYTES_MAX {
                    let message =
                        "the keys of the transaction have more than 160 MiB; nothing was done, split it";
                    return Err(Error::new(ErrorKind::Invalid, message));
                }
                self.memory.resize(self.bytes_read - before)?;
                entry.insert(Touched { record, difference: None });
            }
        }
        Ok(())
    }

    /// As [`Proposal::load`], but a string with pages is assembled.
    #[inline]
    fn load_for_service(&mut self, position: Position, name: &Bytes) -> Result<ServiceRecord, Error> {
        self.note_use(position, name);
        let record = self.load(position, name)?;
        match &record {
            Some(stored)
                if !self.paged_strings.is_empty() && decode(Some(stored))?.kind() == Kind::PagedString =>
            {
                let before = self.bytes_read;
                let assembled = self.assemble(name, stored)?;
                // Absent pages take memory too.
                self.bytes_read = before + assembled.len();
                let surplus = Some(assembled.len() as i64 - stored.len() as i64);
                Ok(ServiceRecord { record: Some(assembled), surplus })
            }
            _ => Ok(ServiceRecord { record, surplus: None }),
        }
    }

    /// A copy of the current record of a name, after the removal of an expired value.
    fn load(&mut self, position: Position, name: &Bytes) -> Result<Option<Vec<u8>>, Error> {
        let mut copy = None;
        self.visit(position, name, &mut |record, _| copy = record.map(<[u8]>::to_vec))?;
        Ok(copy)
    }

    /// Calls `visit` once, with the current record of a name, after the removal of an expired value.
    fn visit(&mut self, position: Position, name: &Bytes, visit: CellVisitor<'_>) -> Result<(), Error> {
        let mut must_expire = false;
        visit_cell(self.base, &self.writes, position, name, &mut |record, cell| {
            self.bytes_read += name.len() + record.map_or(0, <[u8]>::len);
            if cell.kind() == Kind::PagedString {
                self.paged_strings.insert(name.clone());
            }
            let is_expired = cell.first_end().is_some_and(|end| end <= self.context.now_ms);
            must_expire = is_expired && self.others.is_some();
            if !must_expire {
                self.has_met_expired |= is_expired;
                visit(record, cell);
            }
        })?;
        if !must_expire {
            return Ok(());
        }
        self.remove(position, name)?;
        if !record_name::is_cell(name) {
            self.made.expired.push(name.clone());
        } else if self.bucket.ends_with_last_cell() {
            self.expiring.insert(Bytes::copy_from_slice(record_name::split(name).0));
        }
        visit_cell(self.base, &self.writes, position, name, visit)
    }

    /// Whether this proposal itself changes a record.
    fn has_changed(&self, name: &[u8]) -> bool {
        !self.writes.is_empty() && self.writes.logged(Position::of(name), name).is_some()
    }

    /// Deletes a key with its cells, or one cell.
    fn remove(&mut self, position: Position, name: &[u8]) -> Result<(), Error> {
        let stamp = self.stamp();
        let remove = |partition: &mut Partition, record: Option<&[u8]>, cell: &Cell<'_>| {
            let change = if cell.cleared().is_some() { Change::End } else { Change::Remove { seen: None } };
            Some(partition.change(record, cell, &ADDRESS.edit(&change, stamp)))
        };
        self.transact(|transaction| transaction.update(position, name, remove).map(drop))
    }

    /// Runs a transaction. Its changes stay if it succeeds, the proposal takes changes, and there is room for them.
    fn transact<R>(
        &mut self,
        run: impl FnOnce(&mut Transaction<'_>) -> Result<R, Error>,
    ) -> Result<R, Error> {
        let mark = self.writes.mark();
        let mut transaction = Transaction::begin(self.base, &mut self.partition, &mut self.writes);
        let result = run(&mut transaction)?;
        if let Some(allowance) = &self.allowance {
            // One command may cross the limit. If several do that, they run again one by one, and the later ones are rejected.
            let own_growth = if self.is_divisible { transaction.demand.net_bytes().cast_signed() } else { 0 };
            let checked = allowance.check(
                mark.growth + self.made.growth + own_growth,
                &transaction.demand,
                self.purpose,
            );
            // The size includes the entries in flight.
            checked.inspect_err(|_| self.base.see_all())?;
        }
        if self.others.is_some() {
            transaction.commit(self.purpose, self.others)?;
        }
        drop(transaction);
        if std::mem::take(&mut self.partition.has_dead_cells) {
            let headers = self.writes.since(mark).filter(|(_, name, _)| !record_name::is_cell(name));
            self.made.cleared.extend(headers.map(|(position, ..)| position));
        }
        self.forget_pages_since(mark);
        // The searches of later requests must see the changes.
        if !self.bucket.orders.is_empty() {
            for (position, name, record) in self.writes.since(mark) {
                let write = Write { at: self.bucket.at(position, name), record };
                self.bucket.note_in_order(&mut self.bucket.partition(position), &write);
            }
        }
        Ok(result)
    }

    fn stamp(&self) -> Timestamp {
        Timestamp::from_unix_ms(self.context.now_ms)
    }
}

/// The author of all changes. No other replica merges them, so a deletion needs no tombstone.
const ADDRESS: &CellAddress<'static> = &CellAddress {
    position: Position(0),
    key: &[],
    actor: Actor::OF_SHARDS,
    is_alone: true,
    others: Room::Ample,
    wall_ms: &|| None,
};
