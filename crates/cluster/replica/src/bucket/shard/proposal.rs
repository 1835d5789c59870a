//! The next entry of a shard's log, while its leader runs requests. A request sees the stored records, the entries in flight, and the
//! changes of the requests before it.
//!
//! A proposal stores nothing: its changes are the open entry of a table, which it seals at its end. Its cells have one actor, and the
//! revision of the shard as their counter.
//!
//! Invariant: a request that fails leaves no change. An expired or flushed value is removed by a change of its own before a request misses it,
//! so a later leader with a slower clock cannot bring it back.

mod across_shards;
mod awaited;
mod detached;
mod entry;
mod evict;
mod finish;
mod flush;
mod keyspace;
mod load;
mod locking;
mod migration;
mod moves;
mod objects;
mod open_keys;
mod outcome;
mod pages;
mod participant;
mod pieces;
mod proposed;
mod services;
mod splitting;
mod strings;
mod upkeep;
mod workspace;

use std::cell::Cell as Flag;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use slipring_clients::Reservation;
use slipring_model::{Actor, Error, Position, Room, Timestamp, record_name};
use slipring_service::keyspace::{Home, ShardRecord, Table, Wait};
use slipring_service::{Cell, Change, Context, KeyEvent, Kind};
use slipring_storage::Write;
use slipring_tasks::lock;

use super::base::Base;
use super::locks::{Contender, Locks, Mode, Obstacle, Target};
use crate::bucket::records::live::Difference;
use crate::bucket::records::room::Purpose;
use crate::bucket::records::shards::is_flushed;
use crate::bucket::records::table::ShardTable;
use crate::bucket::transaction::{CellVisitor, Transaction, visit_cell};
use crate::bucket::write_set::{Mark, WriteSet};
use crate::bucket::{CellAddress, Partition, ShardState, decode};
pub use across_shards::Divided;
pub use awaited::AwaitedKeys;
pub use evict::{Allowance, EvictableKey, KeySample};
pub use migration::MigrationStep;
pub use moves::ObjectMove;
use open_keys::OpenKeys;
pub use proposed::{Proposed, TtlChange};
pub use workspace::Workspace;

/// The initial capacity of a proposal's buffers: the number of changes, and the bytes of one record.
const USUAL_CHANGES: usize = 28;
const USUAL_RECORD_BYTES: usize = 1024;

/// A log entry under construction: the changes that its requests have made so far.
pub struct Proposal<'b> {
    bucket: &'b ShardState,
    base: Base<'b>,
    /// The table that stages the proposal's entry. Present in a proposal of a leader's writes.
    table: Option<&'b ShardTable>,
    has_seen_in_flight: &'b Flag<bool>,
    /// The range of positions that the proposal's shard covers.
    shard: RangeInclusive<Position>,
    /// The shard's revision before the proposal's first change.
    base_revision: u64,
    /// Builds the changed records. Its counter is the proposal's current revision.
    partition: &'b mut Partition,
    context: Context,
    /// Which writes the other replicas have space for. `None` if the proposal is read-only.
    others: Option<Room>,
    /// The purpose of the current request.
    purpose: Purpose,
    /// Whether the current request replaces strings without reading them.
    is_blind: bool,
    /// Whether the current transaction contains several commands of a batch.
    is_divisible: bool,
    /// The growth that the bucket's size limit allows, if the bucket has one.
    allowance: Option<Allowance>,
    writes: &'b mut WriteSet,
    /// Short values that commands have read share this buffer.
    copies: &'b mut BytesMut,
    /// The pages and headers that the entry encodes differently. Present once a command has used a keyspace in a proposal of writes.
    open: Option<Box<OpenKeys>>,
    /// The table that holds the proposal's changes: the shard's table, or a private one.
    rows: &'b Mutex<Table>,
    /// The most bytes of clean pages that the table caches after the proposal.
    cache_bytes_max: usize,
    has_used_cache: bool,
    /// The revision after which the leader's log begins. Present if all replicas read splices and strings with pages.
    log_start: Option<u64>,
    may_detach: bool,
    may_pack: bool,
    /// While a split is prepared: the number of shards by which an object must stay with its key. Otherwise 1.
    object_shards: u8,
    /// The objects that may have lost their keys.
    doubted_objects: &'b mut BTreeSet<Bytes>,
    /// The most bytes of before-images that may precede the entry.
    image_bytes_max: usize,
    /// The headers that belong or have belonged to strings with pages.
    paged_strings: &'b mut BTreeSet<Bytes>,
    /// The headers of the keys from which the proposal has removed an expired cell, if the bucket deletes a key with its last cell.
    expiring: &'b mut BTreeSet<Bytes>,
    /// The encoded edits of collections, if the entry records them.
    edits: Option<Vec<u8>>,
    /// All results besides the changes.
    made: &'b mut Proposed,
    bytes_read: usize,
    /// The memory reserved for the current request, or else for the last one.
    memory: Reservation<'b>,
    has_met_expired: bool,
    has_used_keyspace: bool,
    /// The keys that the current request has used. Present while the leader samples them.
    key_sample: Option<Vec<Bytes>>,
    /// The shard's lock table. Present on the leader if the bucket has several shards.
    locks: Option<&'b mut Locks>,
    /// The keys that blocked clients wait for. Present if the current request must not overtake those clients.
    awaited: Option<&'b dyn AwaitedKeys>,
    /// The identity, age and lock mode of the current request.
    contender: Contender,
    obstacle: Option<Obstacle>,
    /// Whether a listing or a count of keys in the current request must cover all shards.
    reaches_all_shards: bool,
    /// Whether a transaction across shards has made a change that consumes no data.
    has_produced: bool,
}

impl<'b> Proposal<'b> {
    /// A read-only proposal on the state at `revision`. `context.random` seeds the random numbers of its requests.
    #[must_use]
    #[inline(always)]
    pub fn new(
        bucket: &'b ShardState,
        revision: u64,
        context: Context,
        workspace: &'b mut Workspace,
    ) -> Self {
        let Workspace {
            rows,
            cache_bytes_max,
            writes,
            partition,
            copies,
            made,
            doubted_objects,
            paged_strings,
            expiring,
            has_seen_in_flight,
        } = workspace;
        assert!(writes.bytes() == 0, "the last proposal of a workspace has ended");
        partition.counter = revision;
        partition.draws = context.random >> 1;
        partition.has_dead_cells = false;
        Self {
            bucket,
            base: Base::stored(bucket),
            table: None,
            has_seen_in_flight,
            shard: Position::of_shard(0, 1),
            base_revision: revision,
            rows,
            cache_bytes_max: *cache_bytes_max,
            has_used_cache: false,
            partition,
            context,
            others: None,
            purpose: Purpose::Write,
            is_blind: false,
            is_divisible: false,
            allowance: None,
            made,
            writes,
            copies,
            open: None,
            log_start: None,
            may_detach: false,
            may_pack: false,
            object_shards: 1,
            doubted_objects,
            image_bytes_max: 0,
            paged_strings,
            expiring,
            edits: None,
            bytes_read: 0,
            memory: bucket.reservation(),
            has_met_expired: false,
            has_used_keyspace: false,
            key_sample: None,
            locks: None,
            awaited: None,
            contender: Contender::default(),
            obstacle: None,
            reaches_all_shards: false,
            has_produced: false,
        }
    }

    /// Confines the proposal to one of several shards.
    #[inline]
    pub fn confine_to(&mut self, shard: RangeInclusive<Position>) {
        self.shard = shard;
    }

    /// The range of positions that the proposal's shard covers.
    #[must_use]
    #[inline]
    pub fn shard(&self) -> RangeInclusive<Position> {
        self.shard.clone()
    }

    /// Whether the bucket has further shards, or is about to get them.
    #[must_use]
    #[inline]
    pub fn has_neighbours(&self) -> bool {
        self.object_shards > 1 || self.shard != Position::of_shard(0, 1)
    }

    /// Lets the proposal take changes. `others` says which writes a majority of the replicas has space for.
    #[inline]
    pub fn allow_changes(&mut self, others: Room) {
        self.writes.reserve(USUAL_CHANGES);
        self.partition.scratch.reserve(USUAL_RECORD_BYTES);
        self.others = Some(others);
    }

    /// Runs the proposal on top of the entries that `table` has staged. It must start at the revision of the last staged entry.
    ///
    /// [`Proposal::finish`] then stages the proposal's changes too, so they must become the next entry.
    ///
    /// # Panics
    /// The proposal's workspace is not [on](Workspace::on) this table.
    pub fn follow_entries(&mut self, table: &'b ShardTable) {
        assert!(std::ptr::eq(self.rows, &**table.shared_rows()), "a leader edits the table of its shard");
        self.base = Base::after_staged(self.bucket, table, self.has_seen_in_flight);
        self.table = Some(table);
    }

    /// Whether the proposal may write.
    #[must_use]
    #[inline]
    pub fn takes_changes(&self) -> bool {
        self.others.is_some()
    }

    /// The shard's revision before the proposal's first change.
    #[must_use]
    pub fn base_revision(&self) -> u64 {
        self.base_revision
    }

    /// Notes that the result of a request may depend on any entry in flight.
    pub fn see_all(&self) {
        self.base.see_all();
    }

    /// Whether the proposal runs on the stored records alone, with no entry in flight. If not, asks the leader to apply those entries
    /// before the next proposal.
    pub fn is_drained(&mut self) -> bool {
        self.made.needs_drain |= !self.base.is_stored();
        self.base.is_stored()
    }

    /// Declares that all replicas can read splices and strings with pages. The leader's log begins after the revision `log_start`.
    pub fn allow_splices(&mut self, log_start: u64, image_bytes_max: usize) {
        self.log_start = Some(log_start);
        self.image_bytes_max = image_bytes_max;
    }

    /// Lets commands pack the collections that they change, which 0.1.4 cannot read.
    #[inline]
    pub fn allow_packing(&mut self) {
        self.may_pack = true;
    }

    /// Makes the entry contain the [edits](crate::changes::edits) of collections.
    pub fn record_edits(&mut self) {
        self.edits = Some(Vec::new());
    }

    /// The revision of the last change.
    #[must_use]
    #[inline]
    pub fn revision(&self) -> u64 {
        self.partition.counter
    }

    /// Sets the purpose of the next request, which decides whether it may use a full disk.
    #[inline]
    pub fn set_purpose(&mut self, purpose: Purpose) {
        self.purpose = purpose;
    }

    /// The bytes that the records of the shard gain so far.
    #[must_use]
    #[inline]
    pub fn growth(&self) -> i64 {
        self.writes.mark().growth
    }

    /// The Unix time in milliseconds at which the proposal's requests run.
    #[must_use]
    #[inline]
    pub fn now_ms(&self) -> u64 {
        self.context.now_ms
    }

    /// Notes a deadline that a request has stored inside a value.
    pub fn note_deadline(&mut self, deadline_ms: Option<u64>) {
        self.made.deadline_ms = self.made.deadline_ms.max(deadline_ms);
    }

    /// Notes clients that wait for a change.
    pub fn note_waits(&mut self, waits: impl IntoIterator<Item = Wait>) {
        self.made.waits.extend(waits);
    }

    /// Notes the events of changes that no request has made.
    pub fn note_events(&mut self, events: impl IntoIterator<Item = KeyEvent>) {
        self.made.events.extend(events);
    }

    /// The bytes of the changes, and those of the records that were read.
    #[must_use]
    #[inline]
    pub fn sizes(&self) -> (usize, usize) {
        let pages = self.open.as_ref().map_or(0, |open| open.page_bytes);
        (self.writes.bytes() + pages + self.edits.as_ref().map_or(0, Vec::len), self.bytes_read)
    }

    /// Whether a read-only proposal has found an expired value since the last call.
    #[inline]
    pub fn take_met_expired(&mut self) -> bool {
        std::mem::take(&mut self.has_met_expired)
    }

    /// The revision of the last change of a key, if it has a record or a change in this proposal.
    ///
    /// # Errors
    /// The record is damaged.
    pub fn last_change(&mut self, name: &Bytes) -> Result<Option<u64>, Error> {
        self.check_key(Position::of(name))?;
        let record = self.load(Position::of(name), name)?;
        // A migration may rewrite the header in every proposal.
        if let Some(revision) = record.as_deref().and_then(Home::in_record).and_then(|home| home.changed_at) {
            return Ok(Some(revision));
        }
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
        self.check_key(Position::of(name))?;
        let record = self.load(Position::of(name), name)?;
        Ok(decode(record.as_deref())?.kind())
    }

    /// A copy of the current record of a name, after the removal of an expired value.
    fn load(&mut self, position: Position, name: &Bytes) -> Result<Option<Vec<u8>>, Error> {
        let mut copy = None;
        self.visit(position, name, &mut |record, _| copy = record.map(<[u8]>::to_vec))?;
        Ok(copy)
    }

    /// Calls `visit` once, with the current record of a name, after the removal of an expired value.
    fn visit(&mut self, position: Position, name: &Bytes, visit: CellVisitor<'_>) -> Result<(), Error> {
        let flushed_until = self.flushed_until(position);
        let mut was_flushed = false;
        let mut must_expire = false;
        visit_cell(self.base, self.writes, position, name, &mut |record, cell| {
            self.bytes_read += name.len() + record.map_or(0, <[u8]>::len);
            match cell.kind() {
                Kind::String => {}
                kind => {
                    self.paged_strings.extend((kind == Kind::PagedString).then(|| name.clone()));
                    // The caller may replace the header without knowing that it refers to an object.
                    self.doubted_objects.extend(record.and_then(Home::in_record).map(|home| home.object));
                }
            }
            was_flushed = is_flushed(flushed_until, name, cell);
            let is_expired = was_flushed || cell.first_end().is_some_and(|end| end <= self.context.now_ms);
            must_expire = is_expired && self.others.is_some();
            if !must_expire {
                self.has_met_expired |= is_expired;
                if was_flushed { visit(None, &Cell::default()) } else { visit(record, cell) }
            }
        })?;
        if !must_expire {
            return Ok(());
        }
        // Even a reader writes here, and a transaction that has seen the value must come first.
        if !was_flushed {
            self.check_lock(Target::of(position), Mode::Exclusive)?;
        }
        self.remove(position, name)?;
        if !record_name::is_cell(name) {
            self.made.expired.extend((!was_flushed).then(|| name.clone()));
        } else if self.bucket.ends_with_last_cell() {
            self.expiring.insert(Bytes::copy_from_slice(record_name::split(name).0));
        }
        visit_cell(self.base, self.writes, position, name, visit)
    }

    /// Whether this proposal itself changes a record.
    fn has_changed(&self, name: &[u8]) -> bool {
        !self.writes.is_empty() && lock(self.rows).is_open(Position::of(name), name)
    }

    /// Deletes a key with its cells, or one cell.
    fn remove(&mut self, position: Position, name: &[u8]) -> Result<(), Error> {
        let stamp = self.stamp();
        let flushed_until = self.flushed_until(position);
        let mut home = None;
        let remove = |partition: &mut Partition, record: Option<&[u8]>, cell: &Cell<'_>| {
            home = record.filter(|_| cell.kind() != Kind::String).and_then(Home::in_record);
            let change = if cell.cleared().is_some() { Change::End } else { Change::Remove { seen: None } };
            let mut difference = partition.change(record, cell, &ADDRESS.edit(&change, stamp));
            difference.was.is_flushed = is_flushed(flushed_until, name, cell);
            Some(difference)
        };
        self.transact(|transaction| transaction.update(position, name, remove))?;
        // An eviction must know at once what it has freed. Other possible orphans are checked later, because a request may yet replace
        // their keys.
        if let Some(Home { object, .. }) = home {
            self.release_orphan(&object);
        }
        Ok(())
    }

    /// Runs a transaction. Its changes stay if it succeeds, the proposal takes changes, and there is room for them.
    fn transact<R>(
        &mut self,
        run: impl FnOnce(&mut Transaction<'_>) -> Result<R, Error>,
    ) -> Result<R, Error> {
        let mark = self.writes.mark();
        let mut transaction = Transaction::begin(self.base, self.partition, self.writes);
        let result = run(&mut transaction)?;
        if let Some(allowance) = &self.allowance {
            let check = if self.is_divisible { Allowance::check_shared } else { Allowance::check };
            let checked = check(allowance, mark.growth, &transaction.demand, self.purpose);
            // The size includes the entries in flight.
            checked.inspect_err(|_| self.base.see_all())?;
        }
        // A read may remove expired fields, but not from a key that a transaction reads too.
        if self.contender.mode == Mode::Shared
            && let Some(locks) = &mut self.locks
        {
            let of_keys =
                transaction.writes.since(mark).filter(|(_, name, _)| !record_name::is_of_object(name));
            let targets: Vec<_> = of_keys.map(|(position, ..)| Target::of(position)).collect();
            if !locks.clear_way(&targets, Contender { mode: Mode::Exclusive, ..self.contender }) {
                drop(transaction);
                return Err(self.meet(Obstacle::Locked(targets.into())));
            }
        }
        if self.base.fetched().is_some() {
            transaction.check_written()?;
            transaction.keep();
            self.has_produced |= self.purpose == Purpose::Write && transaction.writes.bytes() > mark.bytes;
        } else if self.others.is_some() {
            transaction.commit(self.purpose, self.others)?;
        }
        drop(transaction);
        self.follow_changes(mark);
        Ok(result)
    }

    /// Notes the keys that need a sweep, and updates the ordered indexes of cells, for the changes since `mark`.
    #[inline]
    fn follow_changes(&mut self, mark: Mark) {
        if std::mem::take(&mut self.partition.has_dead_cells) {
            let headers = self.writes.since(mark).filter(|(_, name, _)| !record_name::is_cell(name));
            self.made.cleared.extend(headers.map(|(position, ..)| position));
        }
        // The searches of later requests must see the changes.
        if !self.bucket.orders.is_empty() && self.base.fetched().is_none() {
            for (position, name, record) in self.writes.since(mark) {
                let write = Write { at: self.bucket.at(position, name), record };
                self.bucket.note_in_order(&mut self.bucket.partition(position), &write);
            }
        }
    }

    /// Adds a change that the leader makes itself, without checking for space. `record` gets the revision of that change.
    fn put_own(&mut self, name: &[u8], difference: &Difference, record: Option<ShardRecord<'_>>) {
        self.partition.counter += 1;
        let record = record.map(|record| ShardRecord { revision: self.revision(), ..record }.to_vec());
        self.writes.add_record(Position::of(name), name, difference, record.as_deref());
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
