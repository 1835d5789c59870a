//! Sends the records of one bucket to the cluster, in batches in which each cell follows its header.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use slipring_model::{BucketId, Position, record_name};
use slipring_node::backup::Step;
use slipring_ring::{BackupChange, Restoring};
use slipring_service::SavedRecord;

use super::cut::{Cut, Source, cut};
use super::functions::is_own_record;
use super::strings;
use crate::cluster::{Progress, Session, share};
use crate::error::Error;

/// The most bytes and records of a batch, unless it has one large record.
const BATCH_BYTES: usize = 512 * 1024;
const BATCH_RECORDS: usize = 4096;
/// The header is repeated after so many cells. A replica locks its partition for all of them.
const RUN_CELLS: usize = 64;
/// The progress is looked at once in so many keys.
const CLOCK_KEYS: usize = 64;
/// The interval between two notes of the progress in the layout.
const NOTE_INTERVAL: Duration = Duration::from_secs(2);

struct Filling<'f, 's> {
    session: &'f mut Session<'s>,
    bucket: BucketId,
    restoring: Restoring,
    batch: Vec<SavedRecord>,
    bytes: usize,
    /// The place of the last header in the batch.
    header: Option<usize>,
    noted: Instant,
    keys: u64,
    own_record: Option<SavedRecord>,
}

/// The result of filling a bucket.
pub(super) struct Filled {
    /// The keys that were sent.
    pub(super) keys: u64,
    /// The bucket's own record, which is not sent.
    pub(super) own_record: Option<SavedRecord>,
}

/// Sends the keys from the noted position on. The caller notes the end.
pub(super) fn fill(
    sources: &[Source<'_>],
    session: &mut Session<'_>,
    bucket: BucketId,
    restoring: Restoring,
    progress: &mut dyn Progress,
) -> Result<Filled, Error> {
    let Some(from) = restoring.next.map(Position) else { return Ok(Filled { keys: 0, own_record: None }) };
    let work = format!("restoring {}", restoring.source);
    let mut filling = Filling {
        session,
        bucket,
        restoring,
        batch: Vec::new(),
        bytes: 0,
        header: None,
        noted: Instant::now(),
        keys: 0,
        own_record: None,
    };
    for part in cut(sources, filling.restoring.at_ms)? {
        filling.add_all(&part, from, &mut |position| progress.show(&work, share(position)))?;
    }
    filling.send()?;
    Ok(Filled { keys: filling.keys, own_record: filling.own_record })
}

impl Filling<'_, '_> {
    /// Goes through the ranges in which the cells of a key can be. Each has the records of very few keys.
    fn add_all(
        &mut self,
        cut: &Cut<'_>,
        from: Position,
        show: &mut dyn FnMut(Position),
    ) -> Result<(), Error> {
        let mut state = cut.open()?;
        for count in 0_usize.. {
            let Some((first, _)) = state.headers.peek() else { break };
            let ((start, end), mut owners) = (first.of_cells().into_inner(), Vec::new());
            if count % CLOCK_KEYS == 0 {
                show(start);
            }
            if count % CLOCK_KEYS == 0 && start > from && self.noted.elapsed() >= NOTE_INTERVAL {
                self.note(start)?;
            }
            while let Some((position, header)) = state.headers.next_if(|(at, _)| *at <= end)? {
                if start >= from && !cut.is_flushed(position, &header) {
                    owners.extend(header.has_cells.then(|| header.clone()));
                    self.keys += u64::from(record_name::is_key(&header.name));
                    if !strings::is_paged(&header) {
                        self.add_header(header)?;
                    }
                }
            }
            let mut string_pages = BTreeMap::new();
            while let Some((_, cell)) = state.cells.next_if(|(at, _)| *at <= end)? {
                // A cell without its header belongs to a key that was deleted, or that began after the start of the backup.
                let owner = owners.iter().find(|header| header.name == record_name::split(&cell.name).0);
                if let Some(header) = owner.filter(|header| !header.has_cleared(&cell)) {
                    if !strings::is_paged(header) {
                        self.add_cell(header, cell)?;
                    } else if let Some(page) = cell.writes.last().and_then(|write| write.value.clone()) {
                        string_pages.insert(cell.name, page);
                    }
                } else if is_own_record(&cell) {
                    self.own_record = Some(cell);
                }
            }
            for header in owners.into_iter().filter(strings::is_paged) {
                self.add_header(strings::join(header, &mut string_pages)?)?;
            }
        }
        while let Some((_, cell)) = state.cells.next_if(|_| true)? {
            if is_own_record(&cell) {
                self.own_record = Some(cell);
            }
        }
        Ok(())
    }

    fn add_header(&mut self, header: SavedRecord) -> Result<(), Error> {
        self.make_room(header.bytes())?;
        self.push(header);
        Ok(())
    }

    fn add_cell(&mut self, header: &SavedRecord, cell: SavedRecord) -> Result<(), Error> {
        self.make_room(cell.bytes())?;
        let is_open = |at: usize| {
            self.batch.len() - at <= RUN_CELLS
                && self.batch.get(at).is_some_and(|last| last.name == header.name)
        };
        if !self.header.is_some_and(is_open) {
            self.push(header.clone());
        }
        self.push(cell);
        Ok(())
    }

    fn push(&mut self, record: SavedRecord) {
        self.header = if record_name::is_cell(&record.name) { self.header } else { Some(self.batch.len()) };
        self.bytes += record.bytes();
        self.batch.push(record);
    }

    fn make_room(&mut self, bytes: usize) -> Result<(), Error> {
        if self.bytes + bytes > BATCH_BYTES || self.batch.len() >= BATCH_RECORDS {
            self.send()
        } else {
            Ok(())
        }
    }

    fn send(&mut self) -> Result<(), Error> {
        (self.bytes, self.header) = (0, None);
        match std::mem::take(&mut self.batch) {
            records if records.is_empty() => Ok(()),
            records => self.session.ask(&Step::Load(self.bucket, records, 0)),
        }
    }

    /// Notes that all keys before a position are written.
    fn note(&mut self, next: Position) -> Result<(), Error> {
        self.send()?;
        self.restoring.next = Some(next.0);
        self.session.change(&BackupChange::Progress(self.bucket, self.restoring.clone()))?;
        self.noted = Instant::now();
        Ok(())
    }
}
