//! The next entry of a shard's log, while its leader runs requests. They see the stored records and the changes before theirs.
//!
//! A draft stores nothing. Its cells have one actor, and the revision of the shard as their counter.
//!
//! Invariant: a request that fails leaves no change. An expired value is removed by a change of its own before a request misses it,
//! so a later leader with a slower clock cannot bring it back.

mod load;
mod on_demand;
mod upkeep;

use std::collections::HashMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use bytes::Bytes;
use foldhash::fast::RandomState;
use slipring_clients::Reservation;
use slipring_model::{Actor, Error, ErrorKind, Position, Room, Timestamp, limits, record_name};
use slipring_service::keyspace::Wait;
use slipring_service::{
    Cell, Cells, Change, Context, Found, KeyEvent, Kind, Queried, Query, Rules, Scope, Search, with_cell,
};

use super::changes::{self, Changed};
use super::live::Difference;
use super::partition::Edit;
use super::room::{Demand, Purpose};
use super::transaction::Step;
use super::transaction::records::{Records, Touched, cells_of};
use super::{Bucket, CellAddress, Partition, decode, first_of};
use crate::failure::damaged;

/// The most bytes of records that one transaction reads.
const READ_BYTES_MAX: usize = 64 * 1024 * 1024;
/// A search reads at most so many pieces of a key for one draft.
const SEARCH_PIECES_MAX: usize = 16;

/// The changes of one entry so far.
pub struct Draft<'b> {
    bucket: &'b Bucket,
    /// Its counter is the revision.
    partition: Partition,
    context: Context,
    /// The room of the other replicas. `None` if the draft takes no changes.
    others: Option<Room>,
    /// The purpose of the current request, and the room that its changes need so far.
    purpose: Purpose,
    demand: Demand,
    made: Drafted,
    /// The place of the latest change of each record in `made.changes`.
    latest: HashMap<Bytes, usize, RandomState>,
    bytes_read: usize,
    /// The memory of the request that runs, or that has run last.
    memory: Reservation<'b>,
    has_met_expired: bool,
}

/// A finished draft.
#[derive(Debug, Default)]
pub struct Drafted {
    /// The changes, for [`changes::each`].
    pub changes: Vec<u8>,
    /// The revision of the last one.
    pub revision: u64,
    /// The bytes that the records of the shard gain.
    pub growth: i64,
    /// The headers of keys that have expired.
    pub expired: Vec<Bytes>,
    /// The events of other changes that no request has made.
    pub events: Vec<KeyEvent>,
    /// The positions of keys that may have left dead cells.
    pub cleared: Vec<Position>,
    /// The latest deadline that a request has stored inside a value.
    deadline_ms: Option<u64>,
    /// The clients that wait for a change.
    pub waits: Vec<Wait>,
    /// The places in `changes` of pages and headers of collections that later changes replace.
    replaced: Vec<usize>,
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

impl Drafted {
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

    /// The changes for the log. Many commands on one collection change the same few pages, and only the last bytes of each are stored.
    #[must_use]
    pub fn into_entry(self) -> Vec<u8> {
        if self.replaced.is_empty() { self.changes } else { changes::blanked(&self.changes, self.replaced) }
    }
}

/// A state to which a draft can return.
#[derive(Clone, Copy)]
struct Mark {
    length: usize,
    revision: u64,
    growth: i64,
    demand: Demand,
}

impl<'b> Draft<'b> {
    /// A draft for reads alone, on the state with this revision. `context.random` is the seed of the requests' numbers.
    #[must_use]
    pub fn new(bucket: &'b Bucket, revision: u64, context: Context) -> Self {
        Self {
            bucket,
            partition: Partition { counter: revision, draws: context.random >> 1, ..Partition::default() },
            context,
            others: None,
            purpose: Purpose::Write,
            demand: Demand::default(),
            made: Drafted::default(),
            latest: HashMap::default(),
            bytes_read: 0,
            memory: bucket.reservation(),
            has_met_expired: false,
        }
    }

    /// The same draft for changes. A majority of the replicas has this room.
    #[must_use]
    pub fn writing(self, others: Room) -> Self {
        Self { others: Some(others), ..self }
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
        self.made.growth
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
        (self.made.changes.len(), self.bytes_read)
    }

    /// Whether a draft for reads has met an expired value since the last call.
    pub fn take_met_expired(&mut self) -> bool {
        std::mem::take(&mut self.has_met_expired)
    }

    /// Ends the draft.
    #[must_use]
    pub fn finish(self) -> Drafted {
        Drafted { revision: self.partition.counter, ..self.made }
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
        let record = self.load(position, name)?;
        let cell = decode(record.as_deref())?;
        self.context.random = self.partition.draw(Actor::OF_SHARDS);
        let mut cells =
            Cells::new(&cell, self.context.now_ms).before(self.partition.next_dot(Actor::OF_SHARDS));
        run(&self.context, &mut cells)?;
        let Some(change) = cells.header_change().filter(|_| self.others.is_some()) else { return Ok(()) };
        self.change(name, record.as_deref(), &cell, change)
    }

    /// Runs the requests of a transaction in order. The changes of a group of them count only if each has made some.
    ///
    /// Returns the groups that do not count.
    ///
    /// # Errors
    /// As [`Draft::run_one`], or the changes are too large for one entry.
    pub fn run_all(
        &mut self,
        mut steps: Vec<Step<'_>>,
        groups: &[Range<usize>],
    ) -> Result<Vec<Range<usize>>, Error> {
        // The removals of expired values must stay even if the requests' own changes do not.
        let (mut records, before) = (Records::new(), self.bytes_read);
        for step in &steps {
            self.load_all(&mut records, &step.key, &step.scope, before)?;
        }
        let mark = self.mark();
        let dropped = self.run_groups(&mut steps, groups, &mut records, mark);
        if self.others.is_none() {
            self.undo(mark);
            return dropped;
        }
        self.end_request(mark, dropped)
    }

    /// The revision of the last change of a key, if it has a record or a change in this draft.
    ///
    /// # Errors
    /// The record is damaged.
    pub fn last_change(&mut self, name: &Bytes) -> Result<Option<u64>, Error> {
        let record = self.load(Position::of(name), name)?;
        if self.latest.contains_key(name) {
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

    /// Finds the first cells of a key. Returns `None` if the search needs a later draft.
    ///
    /// # Errors
    /// The key has too many cells.
    pub fn search(
        &mut self,
        header: &Bytes,
        search: &Search,
        rules: &'static dyn Rules,
    ) -> Result<Option<Found>, Error> {
        // An order follows the changes of a draft, but it can be built only from stored records.
        if self.latest.contains_key(header) && !self.bucket.orders.is_whole(header) {
            return Ok(None);
        }
        for _ in 0..SEARCH_PIECES_MAX {
            if let Some((places, is_whole)) = first_of(self.bucket, header, search, rules)? {
                let until = places.last().filter(|_| !is_whole).cloned();
                return Ok(Some(Found {
                    subkeys: places.into_iter().map(|(_, subkey)| subkey).collect(),
                    until,
                }));
            }
        }
        Ok(None)
    }

    /// As [`Draft::search`], for a query.
    ///
    /// # Errors
    /// The key has too many cells.
    pub fn query(
        &mut self,
        header: &Bytes,
        query: &Query,
        rules: &'static dyn Rules,
    ) -> Result<Option<Queried>, Error> {
        if self.search(header, &Search::default(), rules)?.is_none() {
            return Ok(None);
        }
        let _unchanged = self.bucket.enter(Position::of(header))?;
        super::orders::answer(self.bucket, header, query, rules)
    }

    fn run_groups(
        &mut self,
        steps: &mut [Step<'_>],
        groups: &[Range<usize>],
        records: &mut Records,
        began: Mark,
    ) -> Result<Vec<Range<usize>>, Error> {
        let invalid =
            || Error::new(ErrorKind::Invalid, "the groups of the transaction overlap; nothing was done");
        let (mut dropped, mut done) = (Vec::new(), 0);
        for group in groups {
            self.run_steps(steps.get_mut(done..group.start).ok_or_else(invalid)?, records, began)?;
            let mark = self.mark();
            if !self.run_steps(steps.get_mut(group.clone()).ok_or_else(invalid)?, records, began)? {
                let made = changes::each(self.made.changes.split_at(mark.length).1);
                let names: Vec<Bytes> = made.map(|change| Bytes::copy_from_slice(change.name)).collect();
                self.undo(mark);
                for name in names {
                    let record = self.current(Position::of(&name), &name)?;
                    records.insert(name, Touched { record, difference: None });
                }
                dropped.push(group.clone());
            }
            done = group.end;
        }
        self.run_steps(steps.split_at_mut(done).1, records, began)?;
        Ok(dropped)
    }

    /// Returns whether each step has changed something.
    fn run_steps(
        &mut self,
        steps: &mut [Step<'_>],
        records: &mut Records,
        began: Mark,
    ) -> Result<bool, Error> {
        let mut is_whole = true;
        for step in steps {
            self.context.random = self.partition.draw(Actor::OF_SHARDS);
            let (address, stamp) = (address(), self.stamp());
            let (response, made) = self.partition.run_step(records, step, &address, stamp, &self.context)?;
            response?;
            is_whole &= !made.is_empty();
            for (name, record, mut difference) in made {
                if !records.contains_key(&name) {
                    // A request on all cells of a key does not load the dead ones, and this record may replace one.
                    difference.before =
                        self.current(Position::of(&name), &name)?.map_or(0, |dead| dead.len());
                }
                self.add_demand(&name, record.as_deref(), &difference)?;
                self.push(&name, record.as_deref(), &difference);
                records.insert(name, Touched { record, difference: None });
            }
            if self.made.changes.len() - began.length > limits::TRANSACTION_BYTES_MAX {
                let message =
                    "the changes of the transaction have more than 20 MiB; nothing was done, split it";
                return Err(Error::new(ErrorKind::Invalid, message));
            }
        }
        Ok(is_whole)
    }

    fn load_all(
        &mut self,
        records: &mut Records,
        key: &Bytes,
        scope: &Scope,
        before: usize,
    ) -> Result<(), Error> {
        let mut names: Vec<Bytes> = std::iter::once(key).chain(&scope.names).cloned().collect();
        for header in &scope.whole {
            names.extend(cells_of(self.bucket, header, &mut 0)?.into_iter().map(|(name, _)| name));
            let is_its_cell =
                |name: &&[u8]| matches!(record_name::split(name), (of, Some(_)) if of == header);
            // Each change of a cell also changes the header.
            let changes = if self.latest.contains_key(header) { self.made.changes.as_slice() } else { &[] };
            names.extend(
                changes::each(changes)
                    .map(|change| change.name)
                    .filter(is_its_cell)
                    .map(Bytes::copy_from_slice),
            );
        }
        for name in names {
            if let Entry::Vacant(entry) = records.entry(name) {
                let record = self.load(Position::of(entry.key()), entry.key())?;
                if self.bytes_read - before > READ_BYTES_MAX {
                    let message =
                        "the keys of the transaction have more than 64 MiB; nothing was done, split it";
                    return Err(Error::new(ErrorKind::Invalid, message));
                }
                self.memory.resize(self.bytes_read - before)?;
                entry.insert(Touched { record, difference: None });
            }
        }
        Ok(())
    }

    /// The current record of a name, after the removal of an expired value.
    fn load(&mut self, position: Position, name: &Bytes) -> Result<Option<Vec<u8>>, Error> {
        let record = self.current(position, name)?;
        self.bytes_read += name.len() + record.as_ref().map_or(0, Vec::len);
        let mut end = None;
        let decoded = with_cell(record.as_deref(), |cell| end = cell.first_end());
        self.bucket.noting(position, name, decoded.map_err(damaged))?;
        if end.is_none_or(|end| end > self.context.now_ms) {
            return Ok(record);
        }
        if self.others.is_none() {
            self.has_met_expired = true;
            return Ok(record);
        }
        self.remove(name, record.as_deref())?;
        self.made.expired.extend((!record_name::is_cell(name)).then(|| name.clone()));
        self.current(position, name)
    }

    fn current(&self, position: Position, name: &Bytes) -> Result<Option<Vec<u8>>, Error> {
        if let Some(mut bytes) = self.latest.get(name).and_then(|at| self.made.changes.get(*at..)) {
            return Ok(Changed::take(&mut bytes).and_then(|change| change.record).map(<[u8]>::to_vec));
        }
        let mut record = None;
        self.bucket.read(position, name, &mut |found| record = found.map(<[u8]>::to_vec))?;
        Ok(record)
    }

    /// Deletes a key with its cells, or one cell.
    fn remove(&mut self, name: &Bytes, record: Option<&[u8]>) -> Result<(), Error> {
        let cell = decode(record)?;
        let change = if cell.cleared().is_some() { Change::End } else { Change::Remove { seen: None } };
        self.change(name, record, &cell, &change)
    }

    fn change(
        &mut self,
        name: &Bytes,
        record: Option<&[u8]>,
        cell: &Cell<'_>,
        change: &Change,
    ) -> Result<(), Error> {
        let mark = self.mark();
        let edited = self.edit(name, record, cell, &address().edit(change, self.stamp()));
        self.end_request(mark, edited)
    }

    /// Adds one change. After an error, the caller must return to its mark.
    fn edit(
        &mut self,
        name: &Bytes,
        record: Option<&[u8]>,
        cell: &Cell<'_>,
        edit: &Edit<'_>,
    ) -> Result<(), Error> {
        let difference = self.partition.change(record, cell, edit);
        let scratch = std::mem::take(&mut self.partition.scratch);
        let record = difference.is_kept.then_some(scratch.as_slice());
        let checked =
            self.add_demand(name, record, &difference).map(|()| self.push(name, record, &difference));
        self.partition.scratch = scratch;
        checked
    }

    fn add_demand(
        &mut self,
        name: &[u8],
        record: Option<&[u8]>,
        difference: &Difference,
    ) -> Result<(), Error> {
        self.bucket.add_demand(&mut self.demand, name, record.map_or(0, <[u8]>::len), difference)
    }

    /// Keeps the changes since a mark if their request has succeeded, and there is room for them. Otherwise drops them.
    fn end_request<R>(&mut self, mark: Mark, result: Result<R, Error>) -> Result<R, Error> {
        let demand = std::mem::take(&mut self.demand);
        let result =
            result.and_then(|value| self.bucket.admit(&demand, self.purpose, self.others).map(|()| value));
        match result {
            Ok(_) => self.keep(mark),
            Err(_) => self.undo(mark),
        }
        result
    }

    /// Adds a change that has taken its revision.
    fn push(&mut self, name: &Bytes, record: Option<&[u8]>, difference: &Difference) {
        let size = |bytes: usize| if bytes == 0 { 0 } else { (name.len() + bytes) as i64 };
        self.made.growth += size(record.map_or(0, <[u8]>::len)) - size(difference.before);
        self.latest.insert(name.clone(), self.made.changes.len());
        Changed { name, record, was: difference.was, is: difference.is, is_blank: false }
            .encode(&mut self.made.changes);
    }

    fn stamp(&self) -> Timestamp {
        Timestamp::from_unix_ms(self.context.now_ms)
    }

    fn mark(&self) -> Mark {
        Mark {
            length: self.made.changes.len(),
            revision: self.revision(),
            growth: self.made.growth,
            demand: self.demand,
        }
    }

    /// Lets the searches of later requests see the changes since a mark.
    fn keep(&mut self, mark: Mark) {
        let has_cleared = std::mem::take(&mut self.partition.has_dead_cells);
        if !has_cleared && self.bucket.orders.is_empty() {
            return;
        }
        for Changed { name, record, .. } in changes::each(self.made.changes.split_at(mark.length).1) {
            self.bucket.orders.note(Position::of(name), name, record);
            self.made
                .cleared
                .extend((has_cleared && !record_name::is_cell(name)).then(|| Position::of(name)));
        }
    }

    fn undo(&mut self, mark: Mark) {
        (self.partition.counter, self.made.growth) = (mark.revision, mark.growth);
        self.demand = mark.demand;
        if self.made.changes.len() == mark.length {
            return;
        }
        self.made.changes.truncate(mark.length);
        self.latest.clear();
        let (mut rest, mut at) = (self.made.changes.as_slice(), 0);
        while let Some(change) = Changed::take(&mut rest) {
            self.latest.extend((!change.is_blank).then(|| (Bytes::copy_from_slice(change.name), at)));
            at = mark.length - rest.len();
        }
    }
}

/// The author of all changes. No other replica merges them, so a deletion needs no tombstone.
fn address() -> CellAddress<'static> {
    let (position, others) = (Position(0), Room::Ample);
    CellAddress { position, key: &[], actor: Actor::OF_SHARDS, is_alone: true, others, wall_ms: &|| None }
}
