//! The records of all parts of a bucket at the chosen moment.
//!
//! The logs of its shards end at one time. The writes that only the ledgers have then become further layers.
//!
//! A part is a shard of the backup. If that has split by the moment, the logs of its halves follow its own.
//!
//! Invariant: a cut contains all writes of a transaction, or none.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_model::{Position, SLOT_COUNT, limits, planted};
use slipring_service::SavedRecord;
use slipring_snapshot::splices;
use slipring_snapshot::transactions::{Addition, additions, is_bookkeeping};
use tempfile::TempDir;

use crate::archive::Archive;
use crate::error::Error;
use crate::files::Files;
use crate::layers::{Layer, State, placed};
use crate::manifest::{Log, Part};
use crate::replay::{SORTED_BYTES, layer_of, layers_of};
use crate::target::Target;
use crate::timeline::ShardLog;

/// The size of the files of a sorted log. Many are open at a time.
const SCRATCH_FILE_BYTES: usize = 256 * 1024;
/// Each shard begins at a multiple of so many slots.
const SHARD_SLOTS_MIN: u16 = SLOT_COUNT / limits::BUCKET_SHARDS_MAX as u16;

/// One part of a bucket, and the logs that lead from its layers to the chosen moment.
pub(super) struct Source<'s> {
    pub(super) files: Files<'s>,
    pub(super) part: &'s Part,
    pub(super) logs: Logs<'s>,
}

/// A [`ShardLog`] with the folders of its files.
pub(super) struct Logs<'s> {
    /// The first position of the shard.
    pub(super) start: Position,
    pub(super) runs: Vec<(Files<'s>, &'s Log)>,
    pub(super) halves: Vec<Self>,
}

/// One part at the chosen moment.
pub(super) struct Cut<'s> {
    source: &'s Source<'s>,
    /// The folder of the later layers.
    scratch: Option<(Target, TempDir)>,
    later: Vec<Layer>,
    /// For the first position of each shard that it had then: the keys up to this revision are deleted.
    flushed_until: BTreeMap<Position, u64>,
}

/// The flush marks and the lines of ledgers, by their names.
type Bookkeeping = BTreeMap<Bytes, SavedRecord>;

impl<'s> Logs<'s> {
    pub(super) fn of(archive: &'s Archive, log: &ShardLog<'s>) -> Self {
        Self {
            start: log.start(),
            runs: log.runs.iter().map(|run| (archive.files(run.chain), run.log)).collect(),
            halves: log.halves.iter().map(|half| Self::of(archive, half)).collect(),
        }
    }

    /// Its runs, and those of all its descendants.
    pub(super) fn all(&self) -> Vec<(Files<'s>, &'s Log)> {
        self.runs.iter().copied().chain(self.halves.iter().flat_map(Self::all)).collect()
    }
}

/// The parts at a Unix millisecond, or at the ends of their logs.
pub(super) fn cut<'s>(sources: &'s [Source<'s>], at_ms: Option<u64>) -> Result<Vec<Cut<'s>>, Error> {
    let mut cuts = Vec::new();
    let mut all_bookkeeping = Vec::new();
    for source in sources {
        let flushed_until = BTreeMap::from([(source.logs.start, 0)]);
        let mut cut = Cut { source, scratch: None, later: Vec::new(), flushed_until };
        let mut bookkeeping = cut.read_first_slot()?;
        cut.replay(&source.logs, at_ms, &mut bookkeeping)?;
        all_bookkeeping.extend(bookkeeping.into_values());
        cuts.push(cut);
    }
    for addition in additions(all_bookkeeping.into_iter()).map_err(|_| malformed())? {
        let cut = cuts.iter_mut().rfind(|cut| cut.source.logs.start <= addition.within);
        cut.ok_or_else(malformed)?.add(addition)?;
    }
    Ok(cuts)
}

impl Cut<'_> {
    /// Its records, from the first one on.
    pub(super) fn open(&self) -> Result<State<'_>, Error> {
        let Source { files, part, .. } = self.source;
        let scratch = self.scratch.as_ref().map(|(target, _)| scratch_files(*files, target));
        let later =
            scratch.into_iter().flat_map(|scratch| self.later.iter().map(move |layer| (scratch, layer)));
        State::of(part.layers.iter().map(|layer| (*files, layer)).chain(later))
    }

    /// Whether a flush has deleted a header.
    pub(super) fn is_flushed(&self, position: Position, header: &SavedRecord) -> bool {
        let shard = self.flushed_until.range(..=position).next_back();
        shard.is_some_and(|(_, until)| (1..=*until).contains(&header.revision))
    }

    fn flush_shard(&mut self, within: Position, until: u64) {
        if let Some((_, flushed_until)) = self.flushed_until.range_mut(..=within).next_back() {
            *flushed_until = until;
        }
    }

    /// Adds the entries of a shard and its descendants up to a moment.
    fn replay(
        &mut self,
        logs: &Logs<'_>,
        at_ms: Option<u64>,
        bookkeeping: &mut Bookkeeping,
    ) -> Result<(), Error> {
        // The first entry of a half has the time of the split.
        let mut has_begun = false;
        if logs.runs.iter().any(|(_, log)| !log.files.is_empty()) {
            let layers = layers_of(&logs.runs, at_ms, self.scratch()?, SORTED_BYTES, &mut |entry| {
                has_begun = true;
                for record in entry.records.iter().filter(|record| is_bookkeeping(&record.name)) {
                    let earlier = bookkeeping.remove(&record.name);
                    bookkeeping.insert(record.name.clone(), splices::apply(earlier, record.clone()));
                }
            })?;
            self.later.extend(layers);
        }
        if has_begun {
            self.flushed_until.insert(logs.start, 0);
        }
        // Planted bug: a restore ends at a split.
        let mut halves = logs.halves.iter().filter(|_| !planted("RestoreEndsAtSplit"));
        halves.try_for_each(|half| self.replay(half, at_ms, bookkeeping))
    }

    fn scratch(&mut self) -> Result<Files<'_>, Error> {
        let scratch = match self.scratch.take() {
            Some(known) => known,
            None => {
                let folder = tempfile::Builder::new().prefix("slipring-restore-").tempdir();
                let folder = folder.map_err(|error| {
                    Error::Target(format!("cannot create a folder to sort a log: {error}; set TMPDIR"))
                })?;
                (Target::folder(folder.path())?, folder)
            }
        };
        Ok(scratch_files(self.source.files, &self.scratch.insert(scratch).0))
    }

    /// Reads the saved flush mark and ledger. Both lie in the first slot of their shard, but not before all keys.
    fn read_first_slot(&self) -> Result<Bookkeeping, Error> {
        let mut state = self.open()?;
        let mut bookkeeping = Bookkeeping::new();
        if let Some(slot) =
            state.cells.peek().map(|(at, _)| at.slot()).filter(|slot| slot.0 % SHARD_SLOTS_MIN == 0)
        {
            while let Some((_, cell)) = state.cells.next_if(|(at, _)| at.slot() == slot)? {
                if is_bookkeeping(&cell.name) {
                    bookkeeping.insert(cell.name.clone(), cell);
                }
            }
        }
        Ok(bookkeeping)
    }

    fn add(&mut self, Addition { within, flushed_until, records }: Addition) -> Result<(), Error> {
        if let Some(until) = flushed_until {
            self.flush_shard(within, until);
        }
        if !records.is_empty() {
            let by_name =
                records.into_iter().map(placed).map(|(at, record)| ((at, record.name.clone()), record));
            let layer = layer_of(self.scratch()?, by_name.collect::<BTreeMap<_, _>>().into_values())?;
            self.later.push(layer);
        }
        Ok(())
    }
}

fn scratch_files<'f>(files: Files<'f>, target: &'f Target) -> Files<'f> {
    Files { target, file_bytes: SCRATCH_FILE_BYTES, ..files }
}

fn malformed() -> Error {
    Error::Damaged {
        place: "the backup".to_owned(),
        problem: "has an invalid record of a transaction".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::Bug;
    use slipring_node::backup::{LogMark, SavedEntry};
    use slipring_service::Cell;
    use slipring_service::keyspace::{ShardRecord, flush_mark};
    use slipring_service::ledger::{self, Line, RecordChange, ShardWrites, TransactionId};

    use super::*;
    use crate::files::Writer;

    fn stored(revision: u64, value: &[u8]) -> Vec<u8> {
        ShardRecord { revision, value, ..ShardRecord::default() }.to_vec()
    }

    /// The keys that a restore has at each millisecond. `b` is prepared at 1, `a` commits at 2, and `b` is stored at 3.
    fn keys_by_moment() -> Vec<Vec<Bytes>> {
        let [first, second] = [0, 1].map(|shard| *Position::of_shard(shard, 2).start());
        let id = TransactionId { origin: 1, number: 1 };
        let revision = ledger::PROVISIONAL_REVISION_MIN + 1;
        let change = RecordChange {
            revision,
            name: "b".into(),
            record: Some(stored(revision, b"1").into()),
            edits: None,
        };
        let prepared = Line::Prepared {
            id,
            anchor: second,
            writes: ShardWrites { changes: vec![change], ..ShardWrites::default() },
        };
        let committed = Line::Committed { id, time_ms: 2, participants: vec![first..=first] };
        let put = |name: &[u8], revision, value: &[u8]| {
            SavedRecord::of(name, &Cell::decode(&stored(revision, value)).expect("a cell"))
        };
        let [own_line, decision] = [first, second].map(|start| ledger::line_name(start, 0));
        let removal = |name: &[u8]| SavedRecord::of(name, &Cell::default());
        let entries = [
            [
                (1, vec![put(&own_line, 1, &prepared.encode())]),
                (3, vec![put(b"b", 2, b"1"), removal(&own_line)]),
            ],
            [
                (2, vec![put(b"a", 1, b"1"), put(&decision, 2, &committed.encode())]),
                (4, vec![removal(&decision)]),
            ],
        ];

        let folder = tempfile::tempdir().expect("a folder");
        let target = Target::folder(folder.path()).expect("a target");
        let files = Files { target: &target, key: None, chain: "c", file_bytes: 1000, uploads: None };
        let logs = entries.map(|entries| log_of(files, entries.into()));
        let part = Part::default();
        let source = |(start, log)| Source {
            files,
            part: &part,
            logs: Logs { start, runs: vec![(files, log)], halves: Vec::new() },
        };
        let sources: Vec<_> = [first, second].into_iter().zip(&logs).map(source).collect();
        (0..=4).map(|at_ms| keys_at(&sources, at_ms)).collect()
    }

    fn log_of(files: Files<'_>, entries: Vec<(u64, Vec<SavedRecord>)>) -> Log {
        let mut writer = Writer::default();
        let mut last = LogMark::default();
        for (time_ms, records) in entries {
            last = LogMark { index: last.index + 1, time_ms, ..last };
            writer.add(files, &SavedEntry { mark: last, records }).expect("added");
        }
        writer.flush(files).expect("written");
        Log { files: writer.written, whole: LogMark::default(), last, until_ms: last.time_ms }
    }

    fn keys_at(sources: &[Source<'_>], at_ms: u64) -> Vec<Bytes> {
        let mut keys = Vec::new();
        for cut in cut(sources, Some(at_ms)).expect("cut") {
            let mut state = cut.open().expect("opened");
            while let Some((position, record)) = state.headers.next_if(|_| true).expect("read") {
                if !cut.is_flushed(position, &record) {
                    keys.push(record.name);
                }
            }
        }
        keys.sort();
        keys
    }

    /// The keys at each millisecond, in a shard that flushes at 2 and splits at 4. Its lower half flushes again at 6.
    fn keys_through_a_split() -> Vec<String> {
        let [lower, upper] = [0, 1].map(|shard| *Position::of_shard(shard, 2).start());
        let put = |name: &[u8], revision| {
            SavedRecord::of(name, &Cell::decode(&stored(revision, b"1")).expect("a cell"))
        };
        // b and c lie in the lower half, a and d in the upper one.
        let entries = [
            vec![
                (1, vec![put(b"a", 1)]),
                (2, vec![put(&flush_mark(lower), 2)]),
                (3, vec![put(b"b", 3)]),
                (4, vec![put(&flush_mark(upper), 2)]),
            ],
            vec![(4, vec![]), (6, vec![put(&flush_mark(lower), 9)]), (7, vec![put(b"c", 10)])],
            vec![(4, vec![]), (5, vec![put(b"d", 5)])],
        ];
        let folder = tempfile::tempdir().expect("a folder");
        let target = Target::folder(folder.path()).expect("a target");
        let files = Files { target: &target, key: None, chain: "c", file_bytes: 1000, uploads: None };
        let [parent, first, second] = entries.map(|entries| log_of(files, entries));
        let half = |start, log| Logs { start, runs: vec![(files, log)], halves: Vec::new() };
        let logs = Logs { halves: vec![half(lower, &first), half(upper, &second)], ..half(lower, &parent) };
        let sources = [Source { files, part: &Part::default(), logs }];
        (1..=7).map(|at_ms| String::from_utf8(keys_at(&sources, at_ms).concat()).expect("text")).collect()
    }

    #[test]
    fn each_half_has_its_own_flushes() {
        assert_eq!(keys_through_a_split(), ["a", "", "b", "b", "bd", "d", "cd"]);
        let _planted = Bug("RestoreEndsAtSplit").plant();
        assert_ne!(keys_through_a_split().last().map(String::as_str), Some("cd"));
    }

    #[test]
    fn each_moment_has_all_of_a_transaction_or_none() {
        let all = vec![Bytes::from("a"), Bytes::from("b")];
        assert_eq!(keys_by_moment(), [vec![], vec![], all.clone(), all.clone(), all]);
        let _planted = Bug("RestoreIgnoresPrepared").plant();
        assert_eq!(keys_by_moment().get(2), Some(&vec![Bytes::from("a")]));
    }
}
