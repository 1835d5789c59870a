//! The next entry of a shard's log, while its leader runs requests. They see the stored records, the entries in flight, and the
//! changes before theirs.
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

/// The buffers of a proposal begin with room for so many changes, and for a record of so many bytes.
const USUAL_CHANGES: usize = 28;
const USUAL_RECORD_BYTES: usize = 1024;

/// The changes of one entry so far.
pub struct Proposal<'b> {
    bucket: &'b ShardState,
    base: Base<'b>,
    /// The table that stages its entry. Present in a proposal of a leader's writes.
    table: Option<&'b ShardTable>,
    has_seen_in_flight: &'b Flag<bool>,
    /// The positions of its keys.
    shard: RangeInclusive<Position>,
    /// The revision before its first change.
    base_revision: u64,
    /// Its counter is the revision.
    partition: &'b mut Partition,
    context: Context,
    /// The room of the other replicas. `None` if the proposal takes no changes.
    others: Option<Room>,
    /// The purpose of the current request.
    purpose: Purpose,
    /// Whether the current request replaces strings without a look at them.
    is_blind: bool,
    /// Whether the current transaction contains several commands of a batch.
    is_divisible: bool,
    /// Present if the bucket has a size limit.
    allowance: Option<Allowance>,
    writes: &'b mut WriteSet,
    /// Short values that commands have read share this buffer.
    copies: &'b mut BytesMut,
    /// Present once a command has used a keyspace in a proposal that takes changes.
    open: Option<Box<OpenKeys>>,
    /// The table with its changes: that of the shard, or one of its own.
    rows: &'b Mutex<Table>,
    /// The bytes of the clean pages that the table keeps afterwards.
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
    /// The most bytes of its before-images.
    image_bytes_max: usize,
    /// The headers that belong or have belonged to strings with pages.
    paged_strings: &'b mut BTreeSet<Bytes>,
    /// The headers of the keys in which it has removed an expired cell, if they end with their last cell.
    expiring: &'b mut BTreeSet<Bytes>,
    /// The encoded edits of collections, if the entry records them.
    edits: Option<Vec<u8>>,
    /// All results besides the changes.
    made: &'b mut Proposed,
    bytes_read: usize,
    /// The memory of the request that runs, or that has run last.
    memory: Reservation<'b>,
    has_met_expired: bool,
    has_used_keyspace: bool,
    /// Present while the leader samples the keys of a request.
    key_sample: Option<Vec<Bytes>>,
    /// Present on the leader of a bucket with several shards.
    locks: Option<&'b mut Locks>,
    /// Present if blocked clients wait for keys, and the current request must not pass them.
    awaited: Option<&'b dyn AwaitedKeys>,
    /// The current request, as the locks see it.
    contender: Contender,
    obstacle: Option<Obstacle>,
    /// Whether the current request means the keys of all shards if it lists or counts keys.
    reaches_all_shards: bool,
    /// Whether a transaction across shards has made a change that consumes no data.
    has_produced: bool,
}

impl<'b> Proposal<'b> {
    /// A proposal for reads alone, on the state with this revision. `context.random` is the seed of the requests' numbers.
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

    /// Confines it to one of several shards.
    #[inline]
    pub fn confine_to(&mut self, shard: RangeInclusive<Position>) {
        self.shard = shard;
    }

    /// The positions of its keys.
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

    /// Makes it a proposal of writes. A majority of the replicas has this room.
    #[inline]
    pub fn allow_changes(&mut self, others: Room) {
        self.writes.reserve(USUAL_CHANGES);
        self.partition.scratch.reserve(USUAL_RECORD_BYTES);
        self.others = Some(others);
    }

    /// Puts it on top of the entries that a table has staged. Its revision must be that of the last one.
    ///
    /// [`Proposal::finish`] then stages its changes too, so they must become the next entry.
    ///
    /// # Panics
    /// Its workspace is not [on](Workspace::on) this table.
    pub fn follow_entries(&mut self, table: &'b ShardTable) {
        assert!(std::ptr::eq(self.rows, &**table.shared_rows()), "a leader edits the table of its shard");
        self.base = Base::after_staged(self.bucket, table, self.has_seen_in_flight);
        self.table = Some(table);
    }

    /// Whether it is a proposal of writes.
    #[must_use]
    #[inline]
    pub fn takes_changes(&self) -> bool {
        self.others.is_some()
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

    /// Says that all replicas read splices and strings with pages. The leader's log begins after the revision `log_start`.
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

    /// The Unix time in milliseconds at which its requests run.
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

    /// Whether a proposal for reads has met an expired value since the last call.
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
                    // The caller may replace the header without knowing what it refers to.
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
        // An eviction must know at once what it has freed. Other objects stay in doubt, because a request may yet replace their keys.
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

    /// Brings the sweeps and the orders up to date with the changes since a mark.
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

    /// Adds a change of the leader's own, without a check for room. `record` gets its revision.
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
