//! Requests of typed services, which name their cells before they run: single requests, transactions, searches and queries.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use bytes::Bytes;
use slipring_model::{Actor, Error, ErrorKind, Position, record_name};
use slipring_service::keyspace::ShardRecord;
use slipring_service::{
    Cells, Change, Context, Found, Kind, PlainCell, Queried, Query, Rules, Scope, Search, is_lock, is_queue,
};
use slipring_tasks::{DiskSeries, lock};

use super::{ADDRESS, Proposal};
use crate::bucket::decode;
use crate::bucket::records::indexes::Order;
use crate::bucket::records::live::{Counts, Difference};
use crate::bucket::records::partition::Edit;
use crate::bucket::transaction::records::{Records, Touched, cells_of};
use crate::bucket::transaction::steps::StepState;
use crate::bucket::transaction::{Step, visit_cell};

/// The most bytes of records that one transaction reads. That is enough to replace one value of the maximum size by another.
const READ_BYTES_MAX: usize = 160 * 1024 * 1024;
/// A request on a longer record, or with a longer value, must count its memory.
const SHORT_RECORD_BYTES_MAX: usize = 32 * 1024;
/// The most pieces of a key that a search reads in one proposal.
const SEARCH_PIECES_MAX: usize = 16;

/// A record as a service sees it.
struct ServiceRecord {
    record: Option<Vec<u8>>,
    /// For a string with pages: the bytes by which the record is longer than the stored header.
    surplus: Option<i64>,
}

impl Proposal<'_> {
    /// Runs a request on the header of a key.
    ///
    /// # Errors
    /// The request fails, the record is damaged, or there is no room.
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
        let edit = Edit {
            has_cells: cells.writes_queue(),
            may_be_lock: cells.writes_lock(),
            ..ADDRESS.edit(change, self.stamp())
        };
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

    /// As [`Proposal::run_one`] without a copy of the record, if the key is absent or a short string that has not expired.
    ///
    /// Returns `false`, without any effect, for all other keys, and for a change that only the general path can make. `run` must not
    /// use the bucket.
    ///
    /// # Errors
    /// As [`Proposal::run_one`].
    pub fn run_on_string(
        &mut self,
        position: Position,
        name: &Bytes,
        run: &mut dyn FnMut(&Context, &mut Cells<'_>) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        if !self.shard.contains(&position) || self.flushed_until(position) > 0 {
            return Ok(false);
        }
        self.check_key(position)?;
        let (now_ms, stamp, revision) = (self.context.now_ms, self.stamp(), self.revision());
        let is_live = |expires_at: Option<u64>| expires_at.is_none_or(|at| at > now_ms);
        let mut result = Ok(false);
        let mut difference = None;
        let mut exists = false;
        visit_cell(self.base, self.writes, position, name, &mut |record, cell| {
            let bytes = record.map_or(0, <[u8]>::len);
            let is_plain = cell.kind() == Kind::String && cell.cleared().is_none();
            if !is_plain || bytes > SHORT_RECORD_BYTES_MAX || !is_live(cell.first_end()) {
                return;
            }
            self.bytes_read += name.len() + bytes;
            exists = bytes > 0;
            let mut cells = Cells::new(cell, now_ms).before(self.partition.next_dot(Actor::OF_SHARDS));
            if let Err(error) = run(&self.context, &mut cells) {
                return result = Err(error);
            }
            let Some(change) = cells.header_change() else { return result = Ok(true) };
            // A deletion, and a value that looks like a queue or a lock, need more than the plain record of a string.
            let Change::Put { value, expires_at, .. } = change else { return };
            if self.others.is_none()
                || value.len() > SHORT_RECORD_BYTES_MAX
                || !is_live(*expires_at)
                || is_queue(value)
                || is_lock(value)
            {
                return;
            }
            let next = ShardRecord {
                revision: revision + 1,
                stamp,
                expires_at: *expires_at,
                value,
                ..ShardRecord::default()
            };
            self.partition.scratch.clear();
            next.encode(&mut self.partition.scratch);
            difference = Some(Difference::to_value(record, Counts::without_digest(cell), *expires_at));
            result = Ok(true);
        })?;
        // A new record has the time of its write.
        if exists && result == Ok(true) && (difference.is_none() || self.bucket.uses.counts_frequency()) {
            self.note_use(position);
        }
        if let Some(difference) = difference {
            self.transact(|transaction| {
                transaction.partition.counter += 1;
                transaction.put_scratch(position, name, &difference)
            })?;
        }
        result
    }

    /// Runs the requests of a transaction in order. The changes of a group are kept only if each of its requests has made a change.
    ///
    /// Returns the groups whose changes were dropped.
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
        for step in &mut steps {
            step.scope.rename(&self.bucket.policy.together);
            self.load_all(&mut records, &mut surpluses, &step.key, &step.scope, before)?;
        }
        let mut assembled = BTreeMap::new();
        for (name, _) in surpluses.iter().filter(|_| !groups.is_empty()) {
            assembled
                .extend(records.get(name).and_then(|touched| Some((name.clone(), touched.record.clone()?))));
        }
        let mark = self.writes.mark();
        let revisions = self.base.fetched().map_or_else(Vec::new, |fetched| fetched.revisions().to_vec());
        let mut state =
            StepState { records, address: ADDRESS, stamp: self.stamp(), context: self.context, revisions };
        let dropped =
            self.transact(|transaction| transaction.run_groups(&mut steps, groups, &assembled, &mut state))?;
        for (name, surplus) in surpluses {
            self.note_replacement(&name, surplus, mark);
        }
        Ok(dropped)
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
        header: &Bytes,
        rules: &'static dyn Rules,
        look: impl FnOnce(&Order) -> R,
    ) -> Result<Option<R>, Error> {
        self.check_key(Position::of(header))?;
        let bucket = self.bucket;
        self.see_all();
        // The ordered index does not reflect a flush.
        if self.flushed_until(Position::of(header)) > 0 {
            self.expire(header)?;
            if self.has_met_expired {
                return Ok(None);
            }
        }
        for _ in 0..SEARCH_PIECES_MAX {
            let mut partition = bucket.enter(Position::of(header))?;
            // An ordered index follows the changes of proposals, but it can be built only from stored records.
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
        self.load_once(records, surpluses, key.clone(), before)?;
        let mut names = scope.names.clone();
        for header in &scope.whole {
            // The first cell of a key marks its header, so most small keys need no scan.
            if let Some(record) = records.get(header).and_then(|touched| touched.record.as_deref())
                && decode(Some(record))?.cleared().is_none()
            {
                continue;
            }
            match self.base.fetched() {
                Some(fetched) => names.extend_from_slice(fetched.cells_of(header)),
                None => {
                    names.extend(cells_of(self.bucket, header, &mut 0)?.into_iter().map(|(name, _)| name))
                }
            }
            let is_its_cell =
                |name: &&[u8]| matches!(record_name::split(name), (of, Some(_)) if of == header);
            // Each change of a cell also changes the header.
            if self.has_changed(header) {
                names.extend(lock(self.rows).open_names().filter(is_its_cell).map(Bytes::copy_from_slice));
            }
            if self.base.is_changed(header) {
                names.extend(self.base.changed_names(|name| is_its_cell(&name)));
                names.sort_unstable();
            }
        }
        // Each absent cell may access the disk.
        let _series = DiskSeries::begin();
        names.into_iter().try_for_each(|name| self.load_once(records, surpluses, name, before))
    }

    /// Adds a record to `records`, unless it is there already. `before` is the number of bytes that the proposal had read before the
    /// transaction.
    fn load_once(
        &mut self,
        records: &mut Records,
        surpluses: &mut Vec<(Bytes, i64)>,
        name: Bytes,
        before: usize,
    ) -> Result<(), Error> {
        let Entry::Vacant(entry) = records.entry(name) else { return Ok(()) };
        let ServiceRecord { record, surplus } =
            self.load_for_service(Position::of(entry.key()), entry.key())?;
        surpluses.extend(surplus.map(|surplus| (entry.key().clone(), surplus)));
        if self.bytes_read - before > READ_BYTES_MAX {
            let message = "the keys of the transaction have more than 160 MiB; nothing was done, split it";
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        self.memory.resize(self.bytes_read - before)?;
        entry.insert(Touched { record, difference: None });
        Ok(())
    }

    /// As [`Proposal::load`], but a string with pages is assembled.
    #[inline]
    fn load_for_service(&mut self, position: Position, name: &Bytes) -> Result<ServiceRecord, Error> {
        self.check_key(position)?;
        let record = self.load(position, name)?;
        // Only the keys of `kv` are evicted or shown by `OBJECT`.
        if record.is_some() && record_name::is_key(name) && self.bucket.policy.service == "kv" {
            self.note_use(position);
        }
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
}
