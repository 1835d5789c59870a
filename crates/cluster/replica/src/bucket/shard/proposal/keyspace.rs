//! Requests that find their keys while they run. They read from the proposal, and their changes join it at their end.

use std::cell::{OnceCell, RefCell};
use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{
    Actor, Error, ErrorKind, Mutant, Position, Timestamp, VersionVector, limits, record_name,
};
use slipring_service::Kind;
use slipring_service::keyspace::{
    Header, KeyChange, Keyspace, Outcome, PageCache, PageRecord, ShardRecord, Source,
};

use super::entry::SPLICED_BYTES_MIN;
use super::open_keys::{KeyNumber, OpenKeys, Rewrite, StoredHeader, Subject};
use super::{ADDRESS, Proposal, Purpose, Transaction};
use crate::bucket::changes::KeyEdits;
use crate::bucket::records::live::{Counts, Difference};
use crate::bucket::{ShardState, decode};

struct Reader<'r, 'b> {
    proposal: RefCell<&'r mut Proposal<'b>>,
    /// The proposal's own, while the request runs.
    pages: RefCell<PageCache>,
    shard: RangeInclusive<Position>,
    check_time: &'r dyn Fn() -> Result<(), Error>,
    /// The first failure of that check.
    late: OnceCell<Error>,
}

/// Adds the changes of one outcome to a transaction.
struct OutcomeWriter<'w> {
    bucket: &'w ShardState,
    open: &'w mut OpenKeys,
    cache: &'w mut PageCache,
    stamp: Timestamp,
    /// The changed pages get these records only after the commit, so a rollback need not restore them.
    pages: Vec<PageChange>,
    /// The same for the edits, if the proposal records them.
    edits: Option<Vec<u8>>,
}

struct PageChange {
    index: usize,
    revision: u64,
    record_bytes: usize,
}

/// What a new header needs to know about the record that it replaces.
#[derive(Default)]
struct OldHeader {
    revision: u64,
    kind: Kind,
    cleared: Option<u64>,
    counts: Counts,
}

impl OldHeader {
    fn of(bucket: &ShardState, name: &[u8], record: Option<&[u8]>) -> Result<Self, Error> {
        let Some(record) = record else { return Ok(Self::default()) };
        if let Some(ShardRecord { revision, kind, cleared, expires_at, .. }) = ShardRecord::decode(record) {
            return Ok(Self { revision, kind, cleared, counts: Counts::of_value(expires_at) });
        }
        let cell = bucket.decode_named(name, Some(record))?;
        let latest = |writes: &VersionVector| writes.iter().map(|dot| dot.counter).max().unwrap_or(0);
        Ok(Self {
            revision: latest(&cell.context),
            kind: cell.kind(),
            cleared: cell.cleared().as_deref().map(latest),
            counts: Counts::without_digest(&cell),
        })
    }
}

impl Proposal<'_> {
    /// Runs requests on any keys of a shard. Only [`Proposal::take`] adds their changes.
    ///
    /// # Errors
    /// That of `run`, or of `check_time` even if `run` has ignored it. So the caller can always run late requests again.
    pub fn run_on_demand(
        &mut self,
        shard: RangeInclusive<Position>,
        wants_events: bool,
        check_time: &dyn Fn() -> Result<(), Error>,
        run: impl FnOnce(&Keyspace<'_>) -> Result<(), Error>,
    ) -> Result<Outcome, Error> {
        self.context.random = self.partition.draw(Actor::OF_SHARDS);
        self.memory.resize(0)?;
        let context = self.context;
        // An earlier request may have failed, or its outcome was not taken.
        self.pages.roll_back();
        let pages = RefCell::new(std::mem::take(&mut self.pages));
        let reader =
            Reader { proposal: RefCell::new(&mut *self), pages, shard, check_time, late: OnceCell::new() };
        let keyspace = Keyspace::new(&reader, context, wants_events);
        let outcome = run(&keyspace).map(move |()| keyspace.finish());
        let Reader { pages, late, .. } = reader;
        self.pages = pages.into_inner();
        outcome.and_then(|outcome| late.into_inner().map_or(Ok(outcome), Err))
    }

    /// Adds all changes of an outcome, or none. Returns `false` if they need a proposal that takes changes.
    ///
    /// # Errors
    /// A record is damaged, or there is no room.
    pub fn take(&mut self, outcome: &mut Outcome) -> Result<bool, Error> {
        if self.others.is_none() {
            return Ok(outcome.changes.is_empty());
        }
        if Mutant::HalfScript.is_planted() && outcome.changes.len() > 2 {
            outcome.changes.pop();
        }
        if !outcome.produces {
            self.purpose = Purpose::Consume;
        }
        let mut open = self.open.take().unwrap_or_default();
        let stored = self.write_keys(&mut open, &mut outcome.changes);
        self.open = Some(open);
        self.note_deadline(outcome.deadline_ms);
        self.made.waits.append(&mut outcome.waits);
        stored.map(|()| true)
    }

    fn write_keys(&mut self, open: &mut OpenKeys, keys: &mut [KeyChange]) -> Result<(), Error> {
        let mut page_count = 0;
        for key in keys.iter() {
            page_count += key.pages.len();
            if key.header.as_ref().is_some_and(|header| header.kind == Kind::PagedString) {
                self.paged_strings.insert(key.name.clone());
            }
        }
        let rewrites_before = open.rewrites.len();
        let pages_before = open.pages.len();
        let mut cache = std::mem::take(&mut self.pages);
        let pages = Vec::with_capacity(page_count);
        let edits = self.edits.as_ref().map(|_| Vec::new());
        let mut writer =
            OutcomeWriter { bucket: self.bucket, open, cache: &mut cache, stamp: self.stamp(), pages, edits };
        let stored = self
            .transact(|transaction| keys.iter_mut().try_for_each(|key| writer.write_key(transaction, key)));
        if stored.is_ok() {
            if let (Some(all), Some(new)) = (&mut self.edits, writer.edits) {
                all.extend(new);
            }
            for PageChange { index, revision, record_bytes } in writer.pages {
                self.made.growth += open.pages.change(index, revision, record_bytes);
            }
            cache.commit();
        } else {
            open.rewrites.truncate(rewrites_before);
            open.pages.truncate(&mut cache, pages_before);
        }
        self.pages = cache;
        stored
    }
}

impl OutcomeWriter<'_> {
    /// Writes the pages of a key, and then its header.
    fn write_key(&mut self, transaction: &mut Transaction<'_>, change: &mut KeyChange) -> Result<(), Error> {
        let key = self.open.open(&change.name);
        let revision = transaction.partition.counter;
        // The next edit would have to copy a page that the outcome still shares.
        for (number, value) in std::mem::take(&mut change.pages) {
            self.write_page(transaction, key, number, value.as_ref().map(Bytes::len))?;
        }
        let after_pages = transaction.partition.counter;
        self.write_header(transaction, key, change, after_pages > revision)?;
        if let Some(edits) = &mut self.edits
            && (!change.edits.is_empty()
                || change.header.as_ref().is_some_and(|header| !header.kind.is_string()))
        {
            if transaction.partition.counter == after_pages {
                // The collection has come and gone, but its edits need a revision.
                transaction.partition.counter += 1;
                transaction.writes.add_blank();
            }
            KeyEdits { revision: after_pages + 1, name: &change.name, list: &change.edits }.encode(edits);
        }
        Ok(())
    }

    fn write_page(
        &mut self,
        transaction: &mut Transaction<'_>,
        key: KeyNumber,
        number: u64,
        length: Option<usize>,
    ) -> Result<(), Error> {
        let index = self.open.open_page(self.cache, (transaction.base, transaction.writes), key, number)?;
        let page = self.open.pages.get(index);
        // A page that has come and gone within the transaction needs no change.
        if length.is_none() && page.record_bytes == 0 {
            return Ok(());
        }
        let offset = transaction.writes.bytes();
        let revision = transaction.partition.counter + 1;
        let record_bytes = length.map_or(0, |length| ShardRecord::page_bytes(revision, length));
        transaction.put_page(&page.name, record_bytes, &page.difference(length.is_some()))?;
        self.open.rewrites.push(Rewrite { offset, subject: Subject::Page { index, revision } });
        self.pages.push(PageChange { index, revision, record_bytes });
        Ok(())
    }

    fn write_header(
        &mut self,
        transaction: &mut Transaction<'_>,
        key: KeyNumber,
        change: &KeyChange,
        has_written_pages: bool,
    ) -> Result<(), Error> {
        let position = self.open.key(key).position;
        let offset = transaction.writes.bytes();
        let logged = transaction.writes.logged(position, &change.name);
        let earlier = logged.as_ref().map(|logged| logged.offset);
        let read_again;
        let record = match (logged, &self.open.key(key).header) {
            (Some(logged), _) => logged.record,
            (None, StoredHeader::Record(record)) => Some(&record[..]),
            (None, StoredHeader::Absent) => None,
            (None, StoredHeader::Unknown) => {
                read_again = transaction.base.record(position, &change.name)?;
                read_again.as_deref()
            }
        };
        let old = OldHeader::of(self.bucket, &change.name, record)?;
        let kind = change.header.as_ref().map_or(Kind::String, |header| header.kind);
        let partition = &mut *transaction.partition;
        let difference = if let Some(Header { value, expires_at, .. }) = &change.header {
            let clears_pages = change.is_cleared && old.cleared.is_some();
            // The pages of a string may come with a later change of the outcome.
            let has_pages = has_written_pages || kind == Kind::PagedString;
            let cleared =
                if clears_pages { Some(old.revision) } else { old.cleared.or(has_pages.then_some(0)) };
            partition.has_dead_cells |= clears_pages;
            partition.counter += 1;
            partition.scratch.clear();
            // No replica merges this record, so it needs no baseline of a counter that the key once was.
            let revision = partition.counter;
            let next =
                ShardRecord { revision, stamp: self.stamp, expires_at: *expires_at, kind, cleared, value };
            next.encode(&mut partition.scratch);
            Difference::to_value(record, old.counts, *expires_at)
        } else {
            let cell = decode(record)?;
            let Some(deletion) = change.of_header(&cell) else { return Ok(()) };
            partition.change(record, &cell, &ADDRESS.edit(&deletion, self.stamp))
        };
        transaction.put_scratch(position, &change.name, &difference)?;
        // A watch reports each value of a string, so the entry must contain its headers as they are. Edits need theirs too.
        if let Some(offset) = earlier.filter(|_| !old.kind.is_string() && self.edits.is_none()) {
            self.open.rewrites.push(Rewrite { offset, subject: Subject::Replaced });
        }
        if !kind.is_string()
            && change.header.as_ref().is_some_and(|header| header.value.len() >= SPLICED_BYTES_MIN)
        {
            self.open.rewrites.push(Rewrite { offset, subject: Subject::Header { key, earlier } });
        }
        Ok(())
    }
}

impl Reader<'_, '_> {
    fn within_shard(&self, position: Position) -> Result<Position, Error> {
        if !self.shard.contains(&position) {
            let message = "the request uses keys of several shards; nothing was done: give them the same hash tag, or run \
                           `slipring bucket convert NAME --set shards=1`";
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        Ok(position)
    }
}

impl Source for Reader<'_, '_> {
    /// The record may have expired.
    fn read(&self, name: &Bytes) -> Result<Option<Bytes>, Error> {
        let proposal = &mut **self.proposal.borrow_mut();
        let record = if proposal.others.is_some() {
            let open = proposal.open.get_or_insert_default();
            let key = open.open(name);
            match proposal.writes.logged(self.within_shard(open.key(key).position)?, name) {
                Some(logged) => logged.record.map(Bytes::copy_from_slice),
                None => open.stored_header(proposal.base, key)?,
            }
        } else {
            proposal.base.record(self.within_shard(Position::of(name))?, name)?
        };
        proposal.bytes_read += name.len() + record.as_ref().map_or(0, Bytes::len);
        Ok(record)
    }

    fn header(&self, name: &Bytes, now_ms: u64) -> Result<Option<Header>, Error> {
        self.proposal.borrow_mut().note_use(name);
        let Some(record) = self.read(name)? else { return Ok(None) };
        let proposal = &mut **self.proposal.borrow_mut();
        if let Some(ShardRecord { kind, value, expires_at, stamp, .. }) = ShardRecord::decode(&record)
            && expires_at.is_none_or(|at| at > now_ms)
        {
            if kind == Kind::PagedString {
                proposal.paged_strings.insert(name.clone());
            }
            return Ok(Some(Header {
                kind,
                value: record.slice_ref(value),
                expires_at,
                written_at_ms: stamp.unix_ms(),
            }));
        }
        // A counter, a tombstone, damage, or an expired value that needs its removal.
        let mut header = None;
        proposal.visit(Position::of(name), name, &mut |_, cell| {
            header = cell.value(now_ms).map(|value| Header {
                kind: cell.kind(),
                value: value.bytes.into_owned().into(),
                expires_at: value.expires_at,
                written_at_ms: cell.last_stamp().unix_ms(),
            });
        })?;
        Ok(header)
    }

    fn page_with_record(&self, header: &Bytes, number: u64) -> Result<(Option<Bytes>, PageRecord), Error> {
        self.proposal.borrow_mut().load_page(header, number)
    }

    fn page_cache(&self) -> Option<&RefCell<PageCache>> {
        Some(&self.pages)
    }

    fn has_service_cells(&self, name: &Bytes) -> Result<bool, Error> {
        self.proposal.borrow_mut().has_service_cells(name)
    }

    fn may_page_string(&self, name: &Bytes) -> Result<bool, Error> {
        self.proposal.borrow_mut().may_page_string(name)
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
        let (proposal, from) = (&mut **self.proposal.borrow_mut(), from.max(*self.shard.start()));
        // No value has expired at time 0. A request must miss one only after a change has removed it.
        let (stored, next) = proposal.bucket.keys(from..=*self.shard.end(), limits::PAGE_RECORDS_MAX, 0)?;
        let mut names = Vec::new();
        let in_flight = proposal.base.changed_names().map(|name| (Position::of(name), &name[..]));
        for (position, name) in
            proposal.writes.records().map(|(position, name, _)| (position, name)).chain(in_flight)
        {
            if !record_name::is_cell(name) && from <= position && next.is_none_or(|next| position < next) {
                names.push(Bytes::copy_from_slice(name));
            }
        }
        names.extend(stored.iter().map(|key| Bytes::copy_from_slice(&record_name::of_key(key))));
        names.sort_unstable();
        names.dedup();
        let mut keys = Vec::with_capacity(names.len());
        for name in names {
            if decode(proposal.load(Position::of(&name), &name)?.as_deref())?
                .value(proposal.context.now_ms)
                .is_some()
            {
                keys.push(Bytes::copy_from_slice(&record_name::key_of(&name)));
            }
        }
        Ok((keys, next))
    }

    fn reserve(&self, bytes: usize) -> Result<(), Error> {
        self.proposal.borrow().memory.resize(bytes)
    }

    fn available_bytes(&self) -> usize {
        self.proposal.borrow().memory.available()
    }

    fn check_time(&self) -> Result<(), Error> {
        (self.check_time)().inspect_err(|error| _ = self.late.set(error.clone()))
    }
}
