//! Exports one bucket. Its stored records give the keys, strings, siblings and queues. The collections come from a snapshot, or else
//! from the Redis port.
//!
//! Invariant: a record never changes its position, so the pages contain each key and each message once, whatever clients do.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_formats::rdb::{Piece, Record, Value};
use slipring_interchange::native::{Content, Native, Page, SavedQueue, Sibling};
use slipring_interchange::{Bucket, Misfit};
use slipring_model::{BucketId, Position, record_name};
use slipring_queue::limits::BATCH_MAX;
use slipring_queue::saved;
use slipring_service::{Kind, SavedRecord, SavedWrite};
use slipring_snapshot::View;

use crate::transfer::cluster::Cluster;
use crate::transfer::fetch::{Fetched, Fetcher, PAGE_KEYS, Scan};
use crate::transfer::progress::Progress;
use crate::transfer::sink::Sink;

/// The bytes of bodies at which a line of a queue ends.
const LINE_BYTES: usize = 1 << 20;
/// The expiry that stands for a deletion, which neither format has. An import would take a smaller number for seconds.
const DELETED_AT_MS: u64 = 1_000_000_000_000;

pub(crate) struct BucketExport<'e, 'f> {
    /// Returns the records from a position on.
    pub(crate) read: &'e mut dyn FnMut(Position) -> anyhow::Result<Page>,
    pub(crate) sink: &'e mut Sink<'f>,
    pub(crate) progress: &'e Progress,
    pub(crate) bucket: &'e Bucket,
    /// The number of the bucket in the file.
    pub(crate) database: u32,
}

/// A page, and the position at which it begins.
pub(crate) struct Window {
    from: Position,
    page: Page,
}

impl Window {
    fn covers(&self, range: &RangeInclusive<Position>) -> bool {
        self.from <= *range.start() && self.page.next.is_none_or(|next| next > *range.end())
    }

    fn within(&self, range: &RangeInclusive<Position>) -> impl Iterator<Item = &SavedRecord> {
        let records = &self.page.records;
        let first = records.partition_point(|record| Position::of(&record.name) < *range.start());
        records.iter().skip(first).take_while(|record| Position::of(&record.name) <= *range.end())
    }
}

impl BucketExport<'_, '_> {
    pub(crate) fn window(&mut self, from: Position) -> anyhow::Result<Window> {
        Ok(Window { from, page: (self.read)(from)? })
    }

    /// Exports all keys of a running bucket, beginning with the first window.
    pub(crate) fn all(&mut self, fetcher: &mut Fetcher, first: Window) -> anyhow::Result<()> {
        self.each_window(first, &mut |export, others| {
            export.fetch(fetcher, &others.iter().copied().map(key_of).collect::<Vec<_>>()).map(drop)
        })
    }

    /// Exports the headers of each window. `rest` gets those whose values need more than their records.
    fn each_window(
        &mut self,
        mut window: Window,
        rest: &mut dyn FnMut(&mut Self, &[&SavedRecord]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        loop {
            self.sink.report.reject_unnamed(Misfit::Forbidden, window.page.forbidden_keys);
            let mut others = Vec::new();
            for header in window.page.records.iter().filter(|record| !record_name::is_cell(&record.name)) {
                others.extend(self.header(&window, header)?.map(|_| header));
            }
            rest(self, &others)?;
            let Some(next) = window.page.next else { return Ok(()) };
            window = self.window(next)?;
        }
    }

    /// Exports the keys that the Redis port shows.
    pub(crate) fn scanned(&mut self, fetcher: &mut Fetcher, mut scan: Scan) -> anyhow::Result<()> {
        while let Some(keys) = scan.next(&mut fetcher.server, self.bucket.number)? {
            self.fetch(fetcher, &keys)?;
        }
        self.sink.report.reject_unnamed(Misfit::OneReplica, scan.is_partial.into());
        Ok(())
    }

    /// Exports the keys that other clusters may lack. With a first window, they have their siblings.
    pub(crate) fn unsent(
        &mut self,
        fetcher: &mut Fetcher,
        cluster: &dyn Cluster,
        mut window: Option<Window>,
    ) -> anyhow::Result<()> {
        cluster.unsent_keys(&self.bucket.name, &mut |keys| {
            let mut others = Vec::new();
            for key in keys {
                match &mut window {
                    Some(window) => others.extend(self.look_up(window, key)?),
                    None => others.push(key.clone()),
                }
            }
            for deleted in self.fetch(fetcher, &others)? {
                self.string(deleted, Bytes::new(), Some(DELETED_AT_MS))?;
            }
            Ok(())
        })
    }

    /// Moves the window to a key, and continues as [`Self::header`].
    fn look_up(&mut self, window: &mut Window, key: &Bytes) -> anyhow::Result<Option<Bytes>> {
        let name = record_name::of_key(key);
        let place = Position::of(&name)..=Position::of(&name);
        if !window.covers(&place) {
            *window = self.window(*place.start())?;
        }
        match window.within(&place).find(|record| record.name == *name) {
            Some(header) => self.header(window, header),
            None => Ok(Some(key.clone())),
        }
    }

    /// Exports a key from its records, or returns it for a read through the Redis port.
    fn header(&mut self, window: &Window, header: &SavedRecord) -> anyhow::Result<Option<Bytes>> {
        let key = key_of(header);
        let now_ms = window.page.now_ms;
        if !header.is_live(now_ms) || !is_untyped(header) {
            return Ok(Some(key));
        }
        if self.bucket.shards.is_some()
            && header.has_cells
            && let [SavedWrite { value: Some(value), expires_at, .. }] = header.writes.as_slice()
            && let Some(stats) = saved::stats_in(value)
        {
            let counters = SavedQueue {
                sent: stats.sent,
                acknowledged: stats.acknowledged,
                expires_at: *expires_at,
                ..SavedQueue::default()
            };
            return self.queue(window, header, &key, &counters).map(|()| None);
        }
        let mut has_cells = false;
        self.each_cell(window, header, &mut |_, _, _| {
            has_cells = true;
            Ok(())
        })?;
        if has_cells {
            self.sink.report.reject(Misfit::NeedsBackup, &key);
        }
        if header.writes.len() > 1 && !self.bucket.has_siblings {
            return Ok(Some(key));
        }
        let siblings = siblings(&header.writes, now_ms);
        match siblings.as_slice() {
            [Sibling { value: Some(value), expires_at }] => self.string(key, value.clone(), *expires_at)?,
            _ => self.sink.native(self.database, Native { key, content: Content::Siblings(siblings) })?,
        }
        self.progress.0.inc(1);
        Ok(None)
    }

    fn queue(
        &mut self,
        window: &Window,
        header: &SavedRecord,
        key: &Bytes,
        counters: &SavedQueue,
    ) -> anyhow::Result<()> {
        let database = self.database;
        let mut is_first = true;
        let mut write = |sink: &mut Sink, saved, is_last| {
            let content = Content::Queue { saved, is_first: std::mem::take(&mut is_first), is_last };
            sink.native(database, Native { key: key.clone(), content })
        };
        let mut piece = counters.clone();
        let mut bytes = 0;
        self.each_cell(window, header, &mut |sink, subkey, cell| {
            let Some(value) = &cell.value else { return Ok(()) };
            if piece.ids().count() == BATCH_MAX || bytes >= LINE_BYTES {
                write(sink, std::mem::replace(&mut piece, counters.clone()), false)?;
                bytes = 0;
            }
            bytes += value.len();
            saved::add_cell(&mut piece, subkey, value, cell.expires_at);
            Ok(())
        })?;
        self.progress.0.inc(1);
        write(self.sink, piece, true)
    }

    /// Gives each live cell of a key to `each`. The cells lie on both sides of their header, so they may need other pages.
    fn each_cell(&mut self, window: &Window, header: &SavedRecord, each: EachCell) -> anyhow::Result<()> {
        if !header.has_cells {
            return Ok(());
        }
        let range = Position::of(&header.name).of_cells();
        let mut other = if window.covers(&range) { None } else { Some(self.window(*range.start())?) };
        loop {
            let window = other.as_ref().unwrap_or(window);
            for cell in window.within(&range) {
                if let (owner, Some(subkey)) = record_name::split(&cell.name)
                    && owner == header.name
                    && !header.has_cleared(cell)
                    && cell.is_live(window.page.now_ms)
                    && is_untyped(cell)
                    && let Some(latest) = cell.writes.last()
                {
                    each(self.sink, subkey, latest)?;
                }
            }
            let Some(next) = window.page.next.filter(|next| range.contains(next)) else { return Ok(()) };
            other = Some(self.window(next)?);
        }
    }

    fn string(&mut self, key: Bytes, value: Bytes, expires_at: Option<u64>) -> anyhow::Result<()> {
        self.sink.record(Record::Piece(Piece::whole(self.database, key, Value::String(value), expires_at)))
    }

    /// Exports keys through the Redis port, and returns those that do not exist.
    fn fetch(&mut self, fetcher: &mut Fetcher, keys: &[Bytes]) -> anyhow::Result<Vec<Bytes>> {
        let mut absent = Vec::new();
        for page in keys.chunks(PAGE_KEYS) {
            fetcher.fetch(self.bucket.number, page, &mut |fetched| match fetched {
                Fetched::Record(Record::Piece(piece)) => {
                    self.sink.record(Record::Piece(Piece { database: self.database, ..piece }))
                }
                Fetched::Record(other) => self.sink.record(other),
                Fetched::Absent(key) => {
                    absent.push(key);
                    Ok(())
                }
            })?;
            self.progress.0.inc(page.len() as u64);
        }
        Ok(absent)
    }
}

/// Exports a bucket of a snapshot as a database, without the values that have expired at `now_ms`.
pub(crate) fn export_view(
    view: View<'_>,
    (database, bucket): (u32, &Bucket),
    now_ms: u64,
    sink: &mut Sink<'_>,
    progress: &Progress,
) -> anyhow::Result<()> {
    let id = BucketId(bucket.id);
    let read = &mut |from| {
        let page = view.page(id, from)?;
        Ok(Page { records: page.records, next: page.next, forbidden_keys: 0, now_ms })
    };
    let mut export = BucketExport { read, sink, progress, bucket, database };
    let first = export.window(Position(0))?;
    export.each_window(first, &mut |export, others| {
        for header in others {
            let pieces = if bucket.shards.is_some() { View::pieces } else { View::quorum_pieces };
            for piece in pieces(view, id, header, database, now_ms) {
                export.sink.record(Record::Piece(piece?))?;
            }
        }
        export.progress.0.inc(others.len() as u64);
        Ok(())
    })
}

pub(crate) fn key_of(header: &SavedRecord) -> Bytes {
    record_name::key_of(&header.name).into_owned().into()
}

/// Takes the subkey and the content of a cell.
type EachCell<'e> = &'e mut dyn FnMut(&mut Sink, &[u8], &SavedWrite) -> anyhow::Result<()>;

/// Whether no write marks the record as a part of a Redis collection.
fn is_untyped(record: &SavedRecord) -> bool {
    record.writes.iter().all(|write| write.kind == Kind::String as u8)
}

/// The live values. If the latest write is a deletion or has expired, a deletion follows them, so that `GET` still finds nothing.
fn siblings(writes: &[SavedWrite], now_ms: u64) -> Vec<Sibling> {
    let is_live =
        |write: &&SavedWrite| write.value.is_some() && write.expires_at.is_none_or(|at| at > now_ms);
    let live = writes
        .iter()
        .filter(is_live)
        .map(|write| Sibling { value: write.value.clone(), expires_at: write.expires_at });
    let deletion = writes.last().filter(|latest| !is_live(latest)).map(|_| Sibling::default());
    live.chain(deletion).collect()
}
