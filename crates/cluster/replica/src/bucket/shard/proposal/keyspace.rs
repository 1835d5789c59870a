//! Requests that find their keys while they run. They read from the proposal, and [their changes](super::outcome) are added when they end.

use std::cell::{OnceCell, RefCell};
use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use slipring_model::{Actor, Error, Position, Together, limits, record_name};
use slipring_service::keyspace::table::Page;
use slipring_service::keyspace::{
    Header, HeaderRecord, KeyUsage, Keyspace, Outcome, ShardRecord, Source, Table,
};
use slipring_service::{Cell, Kind};
use slipring_tasks::lock;

use super::Proposal;
use super::entry::SPLICED_BYTES_MIN;

use crate::bucket::locks::Target;
use crate::bucket::{KeyTotals, changes, decode};

/// A value up to this length shares its buffer. A longer string may move into pages, which would keep the whole buffer.
const SHARED_VALUE_BYTES_MAX: usize = 256;
const SHARED_BUFFER_BYTES: usize = 4096;
/// A table keeps at least this many bytes of clean pages while a proposal runs.
const CACHE_BYTES_MIN: usize = 4 * 1024 * 1024;
/// The most keys that one request adds to a sample.
const SAMPLED_KEYS_MAX: usize = 64;

struct Reader<'r, 'b> {
    proposal: RefCell<&'r mut Proposal<'b>>,
    rows: &'b Mutex<Table>,
    together: &'b Together,
    shard: RangeInclusive<Position>,
    check_time: &'r dyn Fn() -> Result<(), Error>,
    /// The first failure of `check_time`, or the first key that the request could not use.
    failure: OnceCell<Error>,
}

impl Proposal<'_> {
    /// Runs requests on any keys of a shard. Only [`Proposal::take`] adds their changes.
    ///
    /// # Errors
    /// The error of `run`, or of `check_time` even if `run` has ignored it. So the caller can always run late requests again.
    pub fn run_on_demand(
        &mut self,
        shard: RangeInclusive<Position>,
        wants_events: bool,
        check_time: &dyn Fn() -> Result<(), Error>,
        run: impl FnOnce(&Keyspace<'_>) -> Result<(), Error>,
    ) -> Result<Outcome, Error> {
        self.context.random = self.partition.draw(Actor::OF_SHARDS);
        self.has_used_keyspace = true;
        self.memory.resize(0)?;
        let context = self.context;
        let rows = self.rows;
        let mut table = lock(rows);
        // The outcome of an earlier request may not have been taken.
        table.roll_back();
        table.limit_cache(self.cache_bytes_max.max(CACHE_BYTES_MIN));
        drop(table);
        self.has_used_cache = true;
        let together = &self.bucket.policy.together;
        let reader = Reader {
            proposal: RefCell::new(&mut *self),
            rows,
            together,
            shard,
            check_time,
            failure: OnceCell::new(),
        };
        let keyspace = Keyspace::new(&reader, context, wants_events);
        let outcome = run(&keyspace).map(move |()| keyspace.finish());
        let outcome = outcome.and_then(|outcome| reader.failure.into_inner().map_or(Ok(outcome), Err));
        outcome.inspect_err(|_| lock(rows).roll_back())
    }

    /// Begins to note the keys that commands really use, which a script need not declare.
    pub fn begin_key_sample(&mut self) {
        self.key_sample = Some(Vec::new());
    }

    /// Ends the sampling of keys, and returns the names of the first keys that were used.
    pub fn take_key_sample(&mut self) -> Vec<Bytes> {
        self.key_sample.take().unwrap_or_default()
    }

    #[inline]
    fn sample_key(&mut self, name: &[u8]) {
        if let Some(names) = self.key_sample.as_mut().filter(|names| names.len() < SAMPLED_KEYS_MAX)
            && record_name::is_key(name)
        {
            names.push(Bytes::copy_from_slice(name));
        }
    }

    /// Whether [`Proposal::run_on_demand`] was called since the last call.
    #[inline]
    pub fn take_used_keyspace(&mut self) -> bool {
        std::mem::take(&mut self.has_used_keyspace)
    }

    /// The names of the first keys with a value in a range, and the position of the rest.
    pub(super) fn live_keys(
        &mut self,
        range: RangeInclusive<Position>,
    ) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        let from = *range.start();
        let (mut names, next): (Vec<Bytes>, _) = match self.base.fetched() {
            Some(fetched) => {
                let (names, end) = fetched.keys(from);
                (names.to_vec(), end.0.checked_add(1).map(Position))
            }
            None => {
                // No value has expired at time 0. A request may miss a value only after a change has removed it.
                let (keys, next) = self.bucket.keys(range, limits::PAGE_RECORDS_MAX, 0)?;
                (
                    keys.iter()
                        .map(|key| Bytes::copy_from_slice(&self.bucket.policy.together.name(key)))
                        .collect(),
                    next,
                )
            }
        };
        names.extend(self.changed_keys());
        names.retain(|name| from <= Position::of(name) && next.is_none_or(|next| Position::of(name) < next));
        names.sort_unstable();
        names.dedup();
        let mut live = Vec::with_capacity(names.len());
        for name in names {
            let position = Position::of(&name);
            let has_value = if self.base.fetched().is_some() && !self.has_changed(&name) {
                // The shard's leader has checked that the key is live, and its value may be large.
                true
            } else if self.has_locked(position) {
                self.peek(&name, |record| Some(Cell::decode(record).ok()?.has_value()))? == Some(true)
                    && !self.is_flushed(&name)?
            } else {
                decode(self.load(position, &name)?.as_deref())?.value(self.context.now_ms).is_some()
            };
            live.extend(has_value.then_some(name));
        }
        Ok((live, next))
    }

    /// The number of keys in a shard, if that is known without a scan.
    pub(super) fn key_count(&mut self, shard: &RangeInclusive<Position>) -> Result<Option<u64>, Error> {
        let mut totals = match self.base.fetched() {
            Some(fetched) => fetched.key_count().map(|keys| KeyTotals { keys, ending: 0 }),
            None => {
                for name in self.bucket.due(shard, self.context.now_ms)? {
                    if !self.has_locked(Position::of(&name)) {
                        self.visit(Position::of(&name), &name, &mut |_, _| {})?;
                    }
                }
                self.bucket.shard_totals(*shard.start(), 0)
            }
        };
        let in_flight = self.base.entries();
        let entries = in_flight.iter().map(|entry| &entry[..]).chain([self.writes.as_bytes()]);
        for change in entries.flat_map(changes::each) {
            change.count(&mut totals);
        }
        Ok(totals.map(|totals| totals.keys))
    }

    /// Reads a header that is absent, or a [`ShardRecord`] that has not expired. Returns `None` for any other record.
    #[inline]
    fn read_usual_header(
        &mut self,
        position: Position,
        name: &Bytes,
        now_ms: u64,
        header: &mut Option<Header>,
    ) -> Result<Option<HeaderRecord>, Error> {
        let flushed_until = self.flushed_until(position);
        let mut facts = None;
        let mut read = |record: Option<&[u8]>| {
            let Some(record) = record else {
                facts = Some(HeaderRecord { position, ..HeaderRecord::default() });
                return;
            };
            let is_live = |stored: &ShardRecord<'_>| {
                stored.revision > flushed_until && stored.expires_at.is_none_or(|at| at > now_ms)
            };
            let Some(stored) = ShardRecord::decode(record).filter(is_live) else { return };
            let ShardRecord { revision, stamp, expires_at, kind, cleared, value } = stored;
            let may_become_splice = self.others.is_some() && revision <= self.base_revision;
            let value = if may_become_splice && !kind.is_string() && value.len() >= SPLICED_BYTES_MIN {
                let copy = Bytes::copy_from_slice(record);
                self.open.get_or_insert_default().keep_header(name, &copy);
                let start = value.as_ptr().addr() - record.as_ptr().addr();
                copy.slice(start..start + value.len())
            } else {
                copy_value(self.copies, value)
            };
            if kind == Kind::PagedString {
                self.paged_strings.insert(name.clone());
            }
            self.bytes_read += name.len() + record.len();
            *header = Some(Header { kind, value, expires_at, written_at_ms: stamp.unix_ms() });
            facts = Some(HeaderRecord { position, bytes: record.len(), revision, kind, cleared, expires_at });
        };
        self.base.read_newest(self.writes, position, name, &mut read)?;
        Ok(facts)
    }
}

#[inline]
fn copy_value(shared: &mut BytesMut, value: &[u8]) -> Bytes {
    if value.len() > SHARED_VALUE_BYTES_MAX {
        return Bytes::copy_from_slice(value);
    }
    if shared.capacity() < value.len() {
        *shared = BytesMut::with_capacity(SHARED_BUFFER_BYTES);
    }
    shared.extend_from_slice(value);
    shared.split().freeze()
}

impl Reader<'_, '_> {
    /// Checks that the request may use a key now.
    #[inline]
    fn enter(&self, position: Position) -> Result<Position, Error> {
        if !self.shard.contains(&position) {
            return Err(self.end(Error::other_shard()));
        }
        self.proposal.borrow_mut().check_key(position).map_err(|error| self.end(error))?;
        Ok(position)
    }

    /// Checks that the request may use all keys now.
    fn enter_all(&self) -> Result<(), Error> {
        let proposal = &mut **self.proposal.borrow_mut();
        if proposal.reaches_all_shards && self.shard != Position::of_shard(0, 1) {
            return Err(self.end(Error::other_shard()));
        }
        proposal.check_lock(Target::Shard, proposal.contender.mode).map_err(|error| self.end(error))
    }

    /// Ends the request, even if it ignores the error.
    #[cold]
    fn end(&self, error: Error) -> Error {
        self.failure.get_or_init(|| error).clone()
    }
}

impl Source for Reader<'_, '_> {
    /// Reads the newest version of a record, even if it has expired.
    fn read(&self, name: &Bytes) -> Result<Option<Bytes>, Error> {
        let position = self.enter(Position::of(name))?;
        let proposal = self.proposal.borrow();
        let mut copy = None;
        proposal.base.read_newest(proposal.writes, position, name, &mut |record| {
            copy = record.map(Bytes::copy_from_slice)
        })?;
        Ok(copy)
    }

    fn header(&self, name: &Bytes, now_ms: u64) -> Result<Option<Header>, Error> {
        Ok(self.header_with_record(name, now_ms)?.0)
    }

    fn header_with_record(
        &self,
        name: &Bytes,
        now_ms: u64,
    ) -> Result<(Option<Header>, Option<HeaderRecord>), Error> {
        let position = self.enter(Position::of(name))?;
        let proposal = &mut **self.proposal.borrow_mut();
        proposal.sample_key(name);
        let mut header = None;
        if let Some(record) = proposal.read_usual_header(position, name, now_ms, &mut header)? {
            return Ok((header, Some(record)));
        }
        // A counter, a tombstone, damage, or an expired value that needs its removal.
        proposal.visit(position, name, &mut |_, cell| {
            header = cell.value(now_ms).map(|value| Header {
                kind: cell.kind(),
                value: value.bytes.into_owned().into(),
                expires_at: value.expires_at,
                written_at_ms: cell.last_stamp().unix_ms(),
            });
        })?;
        Ok((header, None))
    }

    fn together(&self) -> &Together {
        self.together
    }

    fn note_use(&self, position: Position) {
        self.proposal.borrow().note_use(position);
    }

    fn usage(&self, name: &Bytes, written_at_ms: u64) -> Option<KeyUsage> {
        let proposal = self.proposal.borrow();
        Some(proposal.bucket.uses.usage(Position::of(name), written_at_ms, proposal.now_ms()))
    }

    fn note_field_expiry(&self, name: &Bytes, at_ms: u64) {
        self.proposal.borrow_mut().note_field_expiry(name, at_ms);
    }

    fn prefetch(&self, positions: &[Position]) {
        self.proposal.borrow().bucket.prefetch_reads(positions);
    }

    fn load_page(&self, header: &Bytes, number: u64) -> Result<Page, Error> {
        self.proposal.borrow_mut().load_page(header, number)
    }

    fn table(&self) -> Option<&Mutex<Table>> {
        Some(self.rows)
    }

    fn wait_for<'t>(&self, table: &'t Mutex<Table>) -> MutexGuard<'t, Table> {
        lock(table)
    }

    fn has_service_cells(&self, name: &Bytes) -> Result<bool, Error> {
        self.proposal.borrow_mut().has_service_cells(name)
    }

    fn may_page_string(&self, name: &Bytes) -> Result<bool, Error> {
        self.proposal.borrow_mut().may_page_string(name)
    }

    fn frees_detached(&self) -> bool {
        self.proposal.borrow().may_detach
    }

    fn packs_collections(&self) -> bool {
        self.proposal.borrow().may_pack
    }

    fn has_objects(&self) -> bool {
        // Planted bug: new collections keep their pages under their key. The tests of the migration begin so.
        !slipring_model::planted("PagesUnderKeys")
    }

    fn records_edits(&self) -> bool {
        self.proposal.borrow().edits.is_some()
    }

    fn revision(&self) -> u64 {
        let proposal = self.proposal.borrow();
        proposal.see_all();
        proposal.revision()
    }

    fn keys(&self, from: Position) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        self.enter_all()?;
        let range = from.max(*self.shard.start())..=*self.shard.end();
        let (names, next) = self.proposal.borrow_mut().live_keys(range)?;
        Ok((names.iter().map(|name| Bytes::copy_from_slice(&record_name::key_of(name))).collect(), next))
    }

    fn key_count(&self) -> Result<Option<u64>, Error> {
        self.enter_all()?;
        self.proposal.borrow_mut().key_count(&self.shard)
    }

    fn reserve(&self, bytes: usize) -> Result<(), Error> {
        self.proposal.borrow().memory.resize(bytes)
    }

    fn available_bytes(&self) -> usize {
        self.proposal.borrow().memory.available()
    }

    fn check_time(&self) -> Result<(), Error> {
        (self.check_time)().map_err(|error| self.end(error))
    }
}
