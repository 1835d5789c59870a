//! The part of a shard in a transaction across shards: it locks and reads records, and checks and stores the writes.
//!
//! Invariant: no request and no upkeep changes a locked key. So the writes fit the records on which the coordinator has computed them.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Position, record_name};
use slipring_service::keyspace::{Home, PagedString, ShardRecord};
use slipring_service::ledger::{self, Line, RecordChange, ShardWrites};
use slipring_service::{Cell, Kind};

use super::{Proposal, Purpose, Transaction};
use crate::bucket::changes::{self, KeyEdits};
use crate::bucket::fetched::{Found, Wanted};
use crate::bucket::locks::{Obstacle, Target};
use crate::bucket::records::live::{Counts, Difference};
use crate::bucket::records::scan::PieceSize;
use crate::bucket::{ShardState, decode};
use crate::failure::stored;

/// The size after which an answer takes no further record. The coordinator asks for the remaining records again.
const ANSWER_BYTES: usize = 8 * 1024 * 1024;
/// The bytes read after which an answer takes no further record, even if it has left the values out. A key is read once to check its
/// expiry, and once to copy it.
const READ_BYTES: usize = 2 * ANSWER_BYTES;
/// The length from which an answer may omit a string's value. A shorter string is always sent. That includes the header of a queue, whose
/// value tells its type.
const LONG_STRING_BYTES: usize = 256;

impl ShardState {
    /// The stored lines of a shard's ledger, with their numbers.
    ///
    /// # Errors
    /// The engine cannot be read. A damaged line has its own error.
    pub fn ledger(&self, shard_start: Position) -> Result<Vec<(u64, Result<Line, Error>)>, Error> {
        let mut lines = Vec::new();
        let visit = &mut |position, name: &[u8], record: Option<&[u8]>| {
            if let Some(number) = ledger::line_number(name) {
                let value = record.and_then(ShardRecord::decode).map_or(&[][..], |line| line.value);
                lines.push((number, Line::decode(value).inspect_err(|_| self.note_damage(position, name))));
            }
            true
        };
        self.engine
            .scan(self.id, Position::of(&ledger::object(shard_start)).of_cells(), None, visit)
            .map_err(stored)?;
        Ok(lines)
    }
}

impl Proposal<'_> {
    /// For each question, whether the current transaction has locked its key already. The expiry of such a key was checked when it was
    /// locked, and the key must not expire now.
    #[must_use]
    pub fn judged(&self, wanted: &[Wanted]) -> Vec<bool> {
        let holds = |target| {
            self.locks.as_ref().zip(self.contender.id).is_some_and(|(locks, id)| locks.is_held_by(target, id))
        };
        wanted.iter().map(|question| holds(Target::Shard) || holds(Target::of(question.position()))).collect()
    }

    /// Gives the current transaction the locks for some questions and some further keys.
    ///
    /// # Errors
    /// The transaction must wait. [`Proposal::take_obstacle`] returns the reason.
    pub fn lock<'n>(
        &mut self,
        wanted: &[Wanted],
        names: impl Iterator<Item = &'n Bytes>,
    ) -> Result<(), Error> {
        // An object needs no lock, because it is reached only through its key's header.
        let of_name =
            |name: &Bytes| (!record_name::is_of_object(name)).then(|| Target::of(Position::of(name)));
        let of_wanted = |wanted: &Wanted| match wanted {
            Wanted::Record(name) | Wanted::Header(name) | Wanted::Length(name) => of_name(name),
            // Upkeep frees the pages of an object without checking the lock of its key.
            Wanted::Cells { owner, .. } => Some(Target::of(Position::of(owner))),
            Wanted::Keys { .. } | Wanted::Count(_) => Some(Target::Shard),
            Wanted::Limit { .. } => None,
        };
        let targets: Vec<Target> =
            wanted.iter().filter_map(of_wanted).chain(names.filter_map(of_name)).collect();
        let contender = self.contender;
        let (Some(locks), Some(id)) = (&mut self.locks, contender.id) else {
            return Err(Error::new(ErrorKind::Invalid, "the bucket has only one shard"));
        };
        if locks.acquire(id, contender.age, contender.mode, &targets) {
            return Ok(());
        }
        Err(self.meet(Obstacle::Locked(targets.into())))
    }

    /// Answers the first questions of a transaction that holds their locks. Returns `None` if that needs a later proposal.
    ///
    /// # Errors
    /// A record is damaged, or an expired key is locked by another reader too.
    pub fn answer(
        &mut self,
        wanted: &[Wanted],
        judged: &[bool],
        shard: &RangeInclusive<Position>,
    ) -> Result<Option<Vec<Found>>, Error> {
        let mut answers = Vec::with_capacity(wanted.len());
        let mut bytes = 0;
        let mut bytes_max = usize::MAX;
        let read_before = self.bytes_read;
        for (at, question) in wanted.iter().enumerate() {
            let first = answers.len();
            let is_judged = judged.get(at) == Some(&true);
            let is_ready = match question {
                Wanted::Record(name) => self.answer_record(name, is_judged, |_| None, &mut answers)?,
                Wanted::Header(name) => self.answer_record(name, is_judged, without_value, &mut answers)?,
                Wanted::Length(name) => {
                    self.answer_record(name, is_judged, with_only_length, &mut answers)?
                }
                Wanted::Cells { owner, from, bytes } => {
                    self.answer_cells(owner, *from, *bytes, &mut answers)?
                }
                Wanted::Keys { from, bytes } => {
                    answers.push(self.list_keys(*from..=*shard.end(), *bytes)?);
                    true
                }
                Wanted::Count(start) => {
                    answers.push(Found::Count(*start, self.key_count(shard)?));
                    true
                }
                Wanted::Limit { bytes, .. } => {
                    bytes_max = *bytes;
                    true
                }
            };
            if !is_ready {
                return Ok(None);
            }
            bytes += answers.iter().skip(first).map(Found::bytes).sum::<usize>();
            if bytes >= ANSWER_BYTES || self.bytes_read - read_before >= READ_BYTES {
                break;
            }
        }
        // The keys were checked for expiry and stay locked, so the same questions will get the same answers.
        Ok(Some(if bytes > bytes_max { vec![Found::TooLarge(bytes)] } else { answers }))
    }

    /// Checks that there is room for the writes of a transaction. Returns the bytes that they add, or 0.
    ///
    /// # Errors
    /// There is no room, or a record is damaged.
    pub fn check_writes(&mut self, writes: &ShardWrites) -> Result<u64, Error> {
        let purpose = Purpose::consume_if(writes.consumes);
        let growth = self.growth();
        let mut transaction = Transaction::begin(self.base, self.partition, self.writes);
        write_all(&mut transaction, writes)?;
        transaction.partition.has_dead_cells = false;
        if let Some(allowance) = &self.allowance {
            allowance.check(growth, &transaction.demand, purpose)?;
        }
        self.bucket.admit(&transaction.demand, purpose, self.others)?;
        Ok(transaction.demand.net_bytes())
    }

    /// Checks that there is room for pages that move within the bucket. They need space on the disk, but none under the size limit.
    ///
    /// # Errors
    /// As [`Proposal::check_writes`].
    pub fn check_staged(&mut self, writes: &ShardWrites) -> Result<(), Error> {
        let allowance = self.allowance.take();
        let checked = self.check_writes(writes);
        self.allowance = allowance;
        checked.map(drop)
    }

    /// Adds the writes of a transaction that has committed, whether or not there is room. Returns the number of flushed keys.
    ///
    /// # Errors
    /// A record is damaged. Nothing was added.
    pub fn store_writes(
        &mut self,
        writes: &ShardWrites,
        shard: RangeInclusive<Position>,
    ) -> Result<u64, Error> {
        if writes.flushes {
            let before = self.key_count(&shard)?;
            return Ok(self
                .flush(shard.clone())?
                .or(before)
                .unwrap_or_else(|| self.bucket.counted_totals(&shard).keys));
        }
        for name in writes.headers() {
            self.note_if_paged(name)?;
        }
        let mark = self.writes.mark();
        let base = self.revision();
        let mut transaction = Transaction::begin(self.base, self.partition, self.writes);
        write_all(&mut transaction, writes)?;
        transaction.keep();
        drop(transaction);
        self.follow_changes(mark);
        self.note_deadline(writes.deadline_ms);
        for (RecordChange { name, record, edits, .. }, revision) in writes.changes.iter().zip(base + 1..) {
            if let Some(record) = record {
                self.note_if_detached(name);
                match ShardRecord::decode(record).map(|header| header.kind) {
                    Some(Kind::PagedString) => _ = self.paged_strings.insert(name.clone()),
                    // The writes do not tell when the hash's fields expire, so the leader must look.
                    Some(Kind::Hash) => self.note_field_expiry(name, 0),
                    _ => {}
                }
            }
            if let Some((all, list)) = self.edits.as_mut().zip(edits.as_ref()) {
                KeyEdits { revision, name, list }.encode(all);
            }
        }
        Ok(0)
    }

    /// Writes a free line of the ledger.
    pub fn put_line(&mut self, name: &[u8], line: &Line) {
        let record = ShardRecord { stamp: self.stamp(), value: &line.encode(), ..ShardRecord::default() };
        self.put_own(name, &Difference::to_value(None, Counts::default(), None), Some(record));
    }

    /// Reads a line of the ledger.
    ///
    /// # Errors
    /// The line is missing or damaged.
    pub fn line(&self, name: &[u8]) -> Result<Line, Error> {
        let line = self.peek(name, |record| Some(Line::decode(ShardRecord::decode(record)?.value)))?;
        line.unwrap_or_else(|| Line::decode(&[]))
    }

    /// Frees a line of the ledger.
    ///
    /// # Errors
    /// The line is damaged.
    pub fn remove_line(&mut self, name: &[u8]) -> Result<(), Error> {
        if let Some(before) = self.peek(name, |record| Some(record.len()))? {
            let removal =
                Difference { before, is_kept: false, was: Counts::of_value(None), is: Counts::default() };
            self.put_own(name, &removal, None);
        }
        Ok(())
    }

    /// Answers a question for one record. `shorten` may return a shorter stand-in for the record of a key.
    fn answer_record(
        &mut self,
        name: &Bytes,
        is_judged: bool,
        shorten: fn(&[u8]) -> Option<Bytes>,
        answers: &mut Vec<Found>,
    ) -> Result<bool, Error> {
        let position = Position::of(name);
        let header = record_name::split(name).0;
        // The end of this proposal may remove the key, if its last cell has expired.
        if self.expiring.contains(header) {
            return Ok(false);
        }
        if record_name::is_key(name) && (!is_judged || self.is_flushed(name)?) {
            self.visit(position, name, &mut |_, _| {})?;
        }
        let copy = |record: &[u8]| {
            let stand_in = if record_name::is_key(name) { shorten(record) } else { None };
            Some((stand_in.unwrap_or_else(|| Bytes::copy_from_slice(record)), record.len()))
        };
        let (record, stored_bytes) = self.peek(name, copy)?.unzip();
        let home = record.as_deref().filter(|_| record_name::is_key(name)).and_then(Home::in_record);
        self.bytes_read += name.len() + stored_bytes.unwrap_or(0);
        answers.push(Found::Record(name.clone(), record));
        // The deletion of a collection needs its anchor.
        home.map_or(Ok(true), |home| self.answer_record(&home.object, true, |_| None, answers))
    }

    fn answer_cells(
        &mut self,
        owner: &Bytes,
        from: Position,
        bytes: usize,
        answers: &mut Vec<Found>,
    ) -> Result<bool, Error> {
        let key = if record_name::is_of_object(owner) { self.owner_of(owner)? } else { None };
        let key = key.as_ref().unwrap_or(owner);
        // A scan finds only stored cells. Each change of a cell also changes the header, and the lock prevents further changes.
        // Only upkeep frees pages without changing the header.
        let frees_pages = || {
            let in_flight = self.base.entries();
            let entries = in_flight.iter().map(|entry| &entry[..]).chain([self.writes.as_bytes()]);
            entries.flat_map(changes::each).any(|change| {
                change.record.is_none() && record_name::subkey_under(owner, change.name).is_some()
            })
        };
        if self.has_changed(key) || self.base.is_changed(key) || frees_pages() {
            self.made.needs_drain = true;
            return Ok(false);
        }
        let mut records = Vec::new();
        let mut is_damaged = false;
        let size = PieceSize { records: usize::MAX, bytes: bytes.min(ANSWER_BYTES) };
        let next =
            self.bucket.scan_piece(from..=*from.of_cells().end(), size, |position, name, record| {
                if record_name::subkey_under(owner, name).is_some() {
                    is_damaged |= self.bucket.decode(position, name, record).is_none();
                    records.push((
                        Bytes::copy_from_slice(name),
                        Bytes::copy_from_slice(record.unwrap_or_default()),
                    ));
                }
                true
            })?;
        if is_damaged {
            return Err(Error::new(ErrorKind::Corrupt, "a cell of the key is damaged on this node"));
        }
        let found = Found::Cells { owner: owner.clone(), records, next };
        self.bytes_read += found.bytes();
        answers.push(found);
        Ok(true)
    }

    fn list_keys(&mut self, range: RangeInclusive<Position>, bytes_max: usize) -> Result<Found, Error> {
        let (first, last) = range.into_inner();
        let mut all = Vec::new();
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(from) = next.filter(|_| bytes < bytes_max.min(ANSWER_BYTES)) {
            let mut names;
            (names, next) = self.live_keys(from..=last)?;
            bytes += 1 + names.iter().map(|name| size_of::<Bytes>() + name.len()).sum::<usize>();
            all.append(&mut names);
        }
        Ok(Found::Keys(first..=next.map_or(last, |next| Position(next.0 - 1)), all))
    }

    /// Notes a string with pages that the writes replace, because a watch may need its before-image.
    fn note_if_paged(&mut self, name: &Bytes) -> Result<(), Error> {
        if !record_name::is_cell(name)
            && self.peek(name, |record| Some(ShardRecord::decode(record)?.kind))? == Some(Kind::PagedString)
        {
            self.paged_strings.insert(name.clone());
        }
        Ok(())
    }
}

/// A long string that has nothing but its value: no pages, no cells, and no counter.
fn long_string(record: &[u8]) -> Option<ShardRecord<'_>> {
    let header = ShardRecord::decode(record)?;
    (header.kind == Kind::String && header.cleared.is_none() && header.value.len() >= LONG_STRING_BYTES)
        .then_some(header)
}

/// A stand-in for a long string, with an empty value. Deleting or replacing it yields the same write as for the real record, and
/// [`write_all`] takes the sizes from the stored record.
fn without_value(record: &[u8]) -> Option<Bytes> {
    Some(ShardRecord { value: &[], ..long_string(record)? }.to_vec().into())
}

/// A stand-in for a long string that holds only its length. It is the header of a string with pages, from which commands take the length.
fn with_only_length(record: &[u8]) -> Option<Bytes> {
    let header = long_string(record)?;
    let value = PagedString::stand_in(header.value.len());
    Some(ShardRecord { kind: Kind::PagedString, value: &value, ..header }.to_vec().into())
}

/// Gives each change the next revision of the shard.
fn write_all(transaction: &mut Transaction<'_>, writes: &ShardWrites) -> Result<(), Error> {
    let base = transaction.partition.counter;
    let mut record = Vec::new();
    for change in &writes.changes {
        let before = transaction.read(&change.name)?;
        let old = transaction.base.bucket.noting(
            Position::of(&change.name),
            &change.name,
            decode(before.as_deref()),
        )?;
        let was = Counts::without_digest(&old);
        transaction.partition.counter += 1;
        match writes.cell_after(base, change)? {
            Some(cell) => {
                transaction.partition.has_dead_cells |= has_new_clearing(&old, &cell);
                record.clear();
                cell.encode(&mut record);
                let mut difference = Difference::between(before.as_deref(), was, &cell);
                // Only the key's object was replaced, which no watch may report as a change.
                if Home::in_record(&record).is_some_and(|home| home.changed_at.is_some()) {
                    (difference.was, difference.is) = (Counts::default(), Counts::default());
                }
                transaction.put(&change.name, Some(&record), &difference)?;
            }
            // The collection was created and deleted again, but its edits need a revision.
            None if change.edits.is_some() && !old.has_value() => transaction.writes.add_blank(),
            None => {
                let before = before.as_ref().map_or(0, Vec::len);
                transaction.put(
                    &change.name,
                    None,
                    &Difference { before, is_kept: false, was, is: Counts::default() },
                )?;
            }
        }
    }
    Ok(())
}

fn has_new_clearing(old: &Cell<'_>, new: &Cell<'_>) -> bool {
    new.cleared()
        .is_some_and(|cleared| new.is_bare() || !cleared.is_empty() && Some(cleared) != old.cleared())
}
