//! Adds the changes that a keyspace has made to a proposal: all of them, or none.

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::{Error, Position, Timestamp, VersionVector, planted};
use slipring_service::keyspace::table::{EditedPage, Label, RowId};
use slipring_service::keyspace::{
    Header, HeaderRecord, KeyChange, Outcome, PagedString, ShardRecord, Table, is_detached_node,
};
use slipring_service::{Kind, is_lock, is_queue};
use slipring_tasks::lock;

use super::entry::SPLICED_BYTES_MIN;
use super::objects::anchor;
use super::open_keys::{OpenKeys, Rewrite, Subject};
use super::{ADDRESS, Proposal, Purpose, Transaction, pages, pieces};
use crate::bucket::changes::KeyEdits;
use crate::bucket::records::live::{Counts, Difference};
use crate::bucket::records::partition::keep_string;
use crate::bucket::{ShardState, decode};

/// Adds the changes of one outcome to a transaction.
struct OutcomeWriter<'w> {
    bucket: &'w ShardState,
    open: &'w mut OpenKeys,
    rows: &'w Mutex<Table>,
    stamp: Timestamp,
    /// The edits, if the proposal records them. They are added to the proposal only after the commit, so a rollback need not remove them.
    edits: Option<Vec<u8>>,
}

/// What a new header needs to know about the record that it replaces.
#[derive(Default)]
struct OldHeader {
    bytes: usize,
    revision: u64,
    kind: Kind,
    cleared: Option<u64>,
    counts: Counts,
}

impl OldHeader {
    fn described_by(HeaderRecord { bytes, revision, kind, cleared, expires_at, .. }: HeaderRecord) -> Self {
        let counts = if bytes == 0 { Counts::default() } else { Counts::of_value(expires_at) };
        Self { bytes, revision, kind, cleared, counts }
    }

    fn of(bucket: &ShardState, name: &[u8], record: Option<&[u8]>) -> Result<Self, Error> {
        let Some(record) = record else { return Ok(Self::default()) };
        if let Some(ShardRecord { revision, kind, cleared, expires_at, .. }) = ShardRecord::decode(record) {
            return Ok(Self {
                bytes: record.len(),
                revision,
                kind,
                cleared,
                counts: Counts::of_value(expires_at),
            });
        }
        let cell = bucket.decode_named(name, Some(record))?;
        let latest = |writes: &VersionVector| writes.iter().map(|dot| dot.counter).max().unwrap_or(0);
        Ok(Self {
            bytes: record.len(),
            revision: latest(&cell.context),
            kind: cell.kind(),
            cleared: cell.cleared().as_deref().map(latest),
            counts: Counts::without_digest(&cell),
        })
    }
}

impl Proposal<'_> {
    /// Adds all changes of an outcome, or none. Returns `false` if they need a proposal that takes changes.
    ///
    /// # Errors
    /// A record is damaged, or there is no room.
    pub fn take(&mut self, outcome: &mut Outcome) -> Result<bool, Error> {
        let taken = self.add_outcome(outcome);
        lock(self.rows).roll_back();
        taken
    }

    fn add_outcome(&mut self, outcome: &mut Outcome) -> Result<bool, Error> {
        if self.others.is_none() {
            return Ok(outcome.changes.is_empty());
        }
        if self.object_shards > 1 {
            self.check_claims(&outcome.changes)?;
        }
        match (outcome.retried, self.awaited) {
            (Some(waiter), _) => self.made.retried.push(waiter),
            (None, Some(awaited)) => self.check_waiters(awaited, outcome)?,
            (None, None) => {}
        }
        // Planted bug: the entry of a script lacks the changes of its last key.
        if planted("HalfScript") && outcome.changes.len() > 2 {
            outcome.changes.pop();
        }
        if !outcome.produces {
            self.purpose = Purpose::Consume;
        }
        if outcome.changes.iter().any(|change| change.header.as_ref().is_some_and(pieces::is_long)) {
            self.move_long_strings(&mut outcome.changes)?;
        }
        let mut open = self.open.take().unwrap_or_default();
        self.is_divisible = outcome.is_divisible;
        let stored = self.write_keys(&mut open, outcome);
        self.is_divisible = false;
        self.open = Some(open);
        self.doubted_objects.extend(outcome.abandoned.drain(..));
        self.note_deadline(outcome.deadline_ms);
        self.made.waits.append(&mut outcome.waits);
        stored.map(|()| true)
    }

    fn write_keys(&mut self, open: &mut OpenKeys, outcome: &Outcome) -> Result<(), Error> {
        let keys = &outcome.changes;
        for key in keys {
            if key.header.as_ref().is_some_and(|header| header.kind == Kind::PagedString) {
                self.paged_strings.insert(key.name.clone());
            }
        }
        let rewrites_before = open.rewrites.len();
        let edits = self.edits.as_ref().map(|_| Vec::new());
        let mut writer =
            OutcomeWriter { bucket: self.bucket, open, rows: self.rows, stamp: self.stamp(), edits };
        let stored = self.transact(|transaction| {
            keys.iter().try_for_each(|key| writer.write_key(transaction, key))?;
            for object in &outcome.abandoned {
                pieces::remove_piece(transaction, object);
            }
            Ok(())
        });
        if stored.is_err() {
            open.rewrites.truncate(rewrites_before);
            return stored;
        }
        if let (Some(all), Some(new)) = (&mut self.edits, writer.edits) {
            all.extend(new);
        }
        let mut rows = lock(self.rows);
        for rewrite in open.rewrites.split_at(rewrites_before).1 {
            if let Subject::Page { row, revision } = rewrite.subject {
                open.page_bytes =
                    open.page_bytes.saturating_add_signed(self.keep_page(&mut rows, row, revision));
            }
        }
        Ok(())
    }

    /// Gives an edited page the revision that a blank change has reserved for it. Returns the bytes that whole pages would add to the
    /// entry.
    fn keep_page(&mut self, rows: &mut Table, row: RowId, revision: u64) -> isize {
        let EditedPage { position, name, number, page } = rows.edited_page(row);
        let record_bytes = page.value().map_or(0, |value| ShardRecord::page_bytes(revision, value.len()));
        let before = page.record.map_or(0, |record| record.bytes);
        let stored = |bytes| if bytes == 0 { 0 } else { (name.len() + bytes) as i64 };
        self.writes.grow(position, stored(record_bytes) - stored(before));
        if is_detached_node(number) {
            self.made.detached.push(Bytes::copy_from_slice(name));
        }
        let counted = if page.label.revision > self.base_revision { name.len() + before } else { 0 };
        let added = (name.len() + record_bytes) as isize - counted as isize;
        rows.keep(row, Label { revision, stamp: self.stamp() }, record_bytes);
        added
    }
}

impl OutcomeWriter<'_> {
    /// Writes the pages of a key, and then its header.
    fn write_key(&mut self, transaction: &mut Transaction<'_>, change: &KeyChange) -> Result<(), Error> {
        let position = change.record.map_or_else(|| Position::of(&change.name), |record| record.position);
        let home = change.home.as_ref();
        if let Some(home) = home.filter(|_| change.claims_object) {
            write_anchor(transaction, &home.object, &change.name)?;
            if let [(PagedString::PIECE, Some(piece))] = change.pages.as_slice() {
                pieces::write_piece(transaction, &home.object, piece)?;
            }
        }
        let revision = transaction.partition.counter;
        let mut has_own_pages = false;
        for &(number, row) in &change.edited_pages {
            has_own_pages |= home.is_none_or(|home| !home.contains(number));
            self.write_page(transaction, row)?;
        }
        let after_pages = transaction.partition.counter;
        self.write_header(transaction, position, change, has_own_pages && after_pages > revision)?;
        if let Some(edits) = &mut self.edits
            && (!change.edits.is_empty()
                || change.header.as_ref().is_some_and(|header| !header.kind.is_string()))
        {
            if transaction.partition.counter == after_pages {
                // The collection was created and deleted again, but its edits need a revision.
                transaction.partition.counter += 1;
                transaction.writes.add_blank();
            }
            KeyEdits { revision: after_pages + 1, name: &change.name, list: &change.edits }.encode(edits);
        }
        Ok(())
    }

    fn write_page(&mut self, transaction: &mut Transaction<'_>, row: RowId) -> Result<(), Error> {
        let mut rows = lock(self.rows);
        if rows.edited_page(row).page.record.is_none() {
            // The read may need the table.
            drop(rows);
            pages::describe_replaced(transaction, self.rows, row)?;
            rows = lock(self.rows);
        }
        let EditedPage { name, page, .. } = rows.edited_page(row);
        let before = page.record.map_or(0, |record| record.bytes);
        let length = page.value().map(<[u8]>::len);
        // A page that was created and deleted within the transaction needs no change.
        if length.is_none() && before == 0 {
            return Ok(());
        }
        let offset = transaction.writes.bytes();
        let revision = transaction.partition.counter + 1;
        let counts = |is_live| Counts { is_live, ..Counts::default() };
        let is_kept = length.is_some();
        let difference = Difference { before, is_kept, was: counts(before > 0), is: counts(is_kept) };
        transaction.put_page(
            name,
            length.map_or(0, |length| ShardRecord::page_bytes(revision, length)),
            &difference,
        )?;
        self.open.rewrites.push(Rewrite { offset, subject: Subject::Page { row, revision } });
        Ok(())
    }

    fn write_header(
        &mut self,
        transaction: &mut Transaction<'_>,
        position: Position,
        change: &KeyChange,
        has_written_pages: bool,
    ) -> Result<(), Error> {
        let offset = transaction.writes.bytes();
        let logged = transaction.writes.logged(position, &change.name);
        let earlier = logged.as_ref().map(|logged| logged.offset);
        let read_again;
        // A deletion needs the record itself.
        let described = change.record.filter(|_| logged.is_none() && change.header.is_some());
        let record = match logged {
            Some(logged) => logged.record,
            None if described.is_some() => None,
            None => {
                read_again = transaction.base.record(position, &change.name)?;
                read_again.as_deref()
            }
        };
        let old = match described {
            Some(described) => OldHeader::described_by(described),
            None => OldHeader::of(self.bucket, &change.name, record)?,
        };
        let kind = change.header.as_ref().map_or(Kind::String, |header| header.kind);
        let imitates_lock = match &change.header {
            Some(Header { kind: Kind::String, value, expires_at: Some(_), .. }) if is_lock(value) => {
                !decode(transaction.read(&change.name)?.as_deref())?.holds_lock(value)
            }
            _ => false,
        };
        let partition = &mut *transaction.partition;
        let difference = if let Some(Header { value, expires_at, .. }) = &change.header {
            let clears_pages = change.is_cleared && old.cleared.is_some();
            // The pages of a string may come with a later change of the outcome.
            let has_pages = has_written_pages || kind == Kind::PagedString && change.home.is_none();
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
            if imitates_lock || cleared.is_some() && !change.is_queue && is_queue(value) {
                keep_string(&mut partition.scratch)?;
            }
            Difference { before: old.bytes, ..Difference::to_value(None, old.counts, *expires_at) }
        } else {
            let cell = decode(record)?;
            let Some(deletion) = change.of_header(&cell) else { return Ok(()) };
            partition.change(record, &cell, &ADDRESS.edit(&deletion, self.stamp))
        };
        transaction.put_scratch(position, &change.name, &difference)?;
        // A watch reports each value of a string, so the entry must contain its headers as they are. Recorded edits need their headers
        // too.
        if let Some(offset) = earlier.filter(|_| !old.kind.is_string() && self.edits.is_none()) {
            self.open.rewrites.push(Rewrite { offset, subject: Subject::Replaced });
        }
        if !kind.is_string()
            && change.header.as_ref().is_some_and(|header| header.value.len() >= SPLICED_BYTES_MIN)
        {
            let key = self.open.open(&change.name);
            self.open.rewrites.push(Rewrite { offset, subject: Subject::Header { key, earlier } });
        }
        Ok(())
    }
}

/// Gives an object to the key with this header.
fn write_anchor(transaction: &mut Transaction<'_>, object: &[u8], header: &[u8]) -> Result<(), Error> {
    let before = transaction.read(object)?;
    let was = Counts::without_digest(&decode(before.as_deref())?);
    // A restore may have written the object over its own dead pages.
    let cleared = before.as_deref().and_then(ShardRecord::decode).map_or(Some(0), |anchor| anchor.cleared);
    transaction.partition.counter += 1;
    let record = ShardRecord { revision: transaction.partition.counter, cleared, ..anchor(header) }.to_vec();
    transaction.put(object, Some(&record), &Difference::to_value(before.as_deref(), was, None))
}
