//! The WAL on real files, below a model of a shard and above a model of the tree.

pub(super) mod power;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use super::folder::LogFile;
use super::*;

const SEGMENT_BYTES: u64 = 8192;
const LAST: RecordKey<'_> = RecordKey { bucket: BucketId(0), position: Position(0), key: b"last" };
const RELEASED: RecordKey<'_> = RecordKey { bucket: BucketId(0), position: Position(1), key: b"released" };
/// One in this many entries is never released, as if it belonged to a quiet shard.
const QUIET_EVERY: u64 = 20;

type Records = BTreeMap<index::Place, Vec<u8>>;

#[derive(Clone, Default)]
struct Flushed {
    point: Vec<u8>,
    records: Records,
}

#[derive(Clone, Copy, PartialEq)]
enum Boot {
    Same,
    Next,
}

/// All that outlives a process.
#[derive(Clone)]
struct Disk {
    folder: Rc<tempfile::TempDir>,
    seal: Option<Arc<Seal>>,
    flushed: Rc<RefCell<Flushed>>,
    acknowledged: Rc<Cell<u64>>,
}

struct Node {
    disk: Disk,
    log: Arc<Log>,
    records: RefCell<Records>,
}

impl Memtable for RefCell<Records> {
    fn insert(&self, writes: &[Write<'_>]) {
        for Write { at, record } in writes {
            match record {
                Some(record) => self.borrow_mut().insert((at.bucket, at.position), record.to_vec()),
                None => self.borrow_mut().remove(&(at.bucket, at.position)),
            };
        }
    }

    fn count_logged(&self, _bytes: u64) {}

    fn spill(&self, _flush_point: &mut dyn FnMut() -> Result<Vec<u8>, Error>) {}
}

fn at(index: u64) -> RecordKey<'static> {
    RecordKey { bucket: BucketId(1 << 31), position: Position(index), key: &[] }
}

/// In clear, its frame has exactly two sectors. So a lost sector uncovers a whole frame of a segment's earlier use.
fn entry(index: u64) -> Vec<u8> {
    format!("entry {index:9} ").repeat(58).into_bytes()
}

impl Disk {
    fn new() -> Self {
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        std::fs::create_dir(folder.path().join("log")).unwrap();
        Mark::create(&folder.path().join("mark")).unwrap();
        Self { folder: Rc::new(folder), seal: None, flushed: Rc::default(), acknowledged: Rc::default() }
    }

    fn sealed() -> Self {
        Self { seal: Seal::new().map(Arc::new), ..Self::new() }
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.folder.path().join(name)
    }

    fn files(&self, suffix: &str) -> Vec<PathBuf> {
        let all = std::fs::read_dir(self.path("log")).unwrap().map(|file| file.unwrap().path());
        let mut files: Vec<_> = all.filter(|path| path.to_str().unwrap().ends_with(suffix)).collect();
        files.sort();
        files
    }

    fn bytes(&self) -> u64 {
        self.files("").iter().map(|path| path.metadata().unwrap().len()).sum()
    }

    fn options(&self, boot: Boot) -> Options {
        let mut mark = Mark::open(&self.path("mark")).unwrap();
        mark.pass_mounts((boot == Boot::Next).into());
        Options {
            folder: self.path("log"),
            mark: Arc::new(Mutex::new(mark)),
            health: Arc::new(Health::of(self.folder.path())),
            seal: self.seal.clone(),
            segment_bytes_max: SEGMENT_BYTES,
        }
    }

    fn open(&self, boot: Boot) -> Result<Node, Error> {
        let Flushed { point, records } = self.flushed.borrow().clone();
        let records = RefCell::new(records);
        let log = Log::open(self.options(boot), &point, None, &records)?;
        Ok(Node { disk: self.clone(), log: Arc::new(log), records })
    }

    fn start(&self) -> Node {
        self.open(Boot::Same).unwrap()
    }

    /// Starts with other content in a file, and then restores the mark. Returns the last entry and the torn tails.
    fn start_with(&self, path: &Path, content: &[u8], boot: Boot) -> Option<(u64, u64)> {
        let mark = std::fs::read(self.path("mark")).unwrap();
        std::fs::write(path, content).unwrap();
        let opened = self.open(boot).inspect_err(|error| {
            assert!(matches!(error, Error::Damaged { .. }), "{error}");
            assert!(std::fs::read(path).unwrap() == content, "a person may still repair the file");
        });
        std::fs::write(self.path("mark"), mark).unwrap();
        opened.ok().map(|node| (node.last(), node.torn_tails()))
    }
}

impl Node {
    fn number(&self, at: RecordKey<'_>) -> u64 {
        let records = self.records.borrow();
        records
            .get(&(at.bucket, at.position))
            .map_or(0, |bytes| u64::from_le_bytes(*bytes.first_chunk().unwrap()))
    }

    fn last(&self) -> u64 {
        self.number(LAST)
    }

    fn torn_tails(&self) -> u64 {
        self.log.options.mark.lock().torn_tails()
    }

    fn append(&self) -> u64 {
        let index = self.last() + 1;
        let entry = entry(index);
        let last = index.to_le_bytes();
        let writes = [Write { at: at(index), record: Some(&entry) }, Write { at: LAST, record: Some(&last) }];
        self.log.append(&writes, &self.records).unwrap();
        index
    }

    fn sync(&self) {
        self.log.sync().unwrap();
        self.disk.acknowledged.set(self.last());
    }

    /// Releases all but the last two entries, without the log.
    fn apply(&self) {
        let until = self.last().saturating_sub(2);
        let record = until.to_le_bytes();
        let released = (self.number(RELEASED) + 1..=until).filter(|index| index % QUIET_EVERY != 0);
        let mut writes: Vec<_> = released.map(|index| Write { at: at(index), record: None }).collect();
        writes.push(Write { at: RELEASED, record: Some(&record) });
        self.log.apply_unlogged(&writes, &self.records);
    }

    /// Flushes while a writer goes on.
    fn flush(&self) {
        let cut = self.log.cut(|| Ok(())).unwrap();
        let records = self.records.borrow().clone();
        self.append();
        self.apply();
        let flushed = self.log.flush(cut, false, |point| {
            self.disk.flushed.replace(Flushed { point: point.to_vec(), records });
            power::observe(power::Step::Changed);
            Ok(true)
        });
        flushed.unwrap();
    }

    fn read(&self, index: u64) -> Result<Option<Vec<u8>>, Error> {
        let mut found = self.records.borrow().get(&(at(index).bucket, Position(index))).cloned();
        self.log.read_entry(at(index), &mut |entry| found = Some(entry.to_vec()))?;
        Ok(found)
    }

    fn check(&self) -> Result<(), String> {
        if self.last() < self.disk.acknowledged.get() {
            return Err(format!("{} entries are left of {}", self.last(), self.disk.acknowledged.get()));
        }
        for index in 1..self.last() + 9 {
            let is_kept = index <= self.last() && (index > self.number(RELEASED) || index % QUIET_EVERY == 0);
            if self.read(index).map_err(|error| error.to_string())? != is_kept.then(|| entry(index)) {
                return Err(format!("entry {index} is wrong"));
            }
        }
        Ok(())
    }

    /// The file that takes the next batch, and its frames.
    fn newest(&self) -> (PathBuf, Vec<u8>) {
        let tail = self.log.tail.lock();
        (tail.file.path.clone(), tail.file.read(0, tail.offset).unwrap())
    }
}

fn flipped(bytes: &[u8], place: usize) -> Vec<u8> {
    let mut changed = bytes.to_vec();
    changed[place] ^= 1;
    changed
}

/// Each byte near the ends of three frames, and some between.
fn places(frame: usize) -> impl Iterator<Item = usize> {
    (0..3 * frame).filter(move |place| (place + 40) % frame < 100 || place % 97 == 0)
}

#[test]
fn damage_is_a_torn_tail_only_in_the_last_sync_and_until_the_mark_follows() {
    let disk = Disk::new();
    let node = disk.start();
    for _ in 0..3 {
        node.append();
        node.sync();
    }
    let (path, frames) = node.newest();
    let frame = frames.len() / 3;
    assert_eq!(frame, 1024);
    let whole = std::fs::read(&path).unwrap();
    for boot in [Boot::Same, Boot::Next] {
        assert_eq!(disk.start_with(&path, &whole, boot), Some((3, 0)));
        for place in places(frame) {
            let expected = (place >= 2 * frame).then_some((2, 1));
            assert_eq!(disk.start_with(&path, &flipped(&whole, place), boot), expected, "byte {place}");
        }
    }
    let background = Background::start(Arc::clone(&node.log)).unwrap();
    let began = Instant::now();
    while node.log.options.mark.lock().last_synced() < 3 {
        assert!(began.elapsed() < Duration::from_secs(60), "the mark does not follow");
        std::thread::sleep(Duration::from_millis(5));
    }
    drop(background);
    assert_eq!(disk.start_with(&path, &flipped(&whole, 2 * frame), Boot::Next), None);
}

const OTHER: RecordKey<'_> = RecordKey { bucket: BucketId(1 << 31 | 1), position: Position(1), key: &[] };

fn commit_other(node: &Node) {
    node.log.append(&[Write { at: OTHER, record: Some(b"entry") }], &node.records).unwrap();
    node.sync();
}

/// Damages the last batch, and starts twice. Returns whether the usual bucket and the other one are in doubt.
fn doubts_after_damage(node: &Node) -> Result<[bool; 2], Error> {
    let (path, frames) = node.newest();
    std::fs::write(&path, flipped(&std::fs::read(&path).unwrap(), frames.len() - frame::ALIGNMENT)).unwrap();
    node.disk.open(Boot::Next)?;
    let node = node.disk.start();
    assert_eq!(node.torn_tails(), 1);
    let torn = node.log.options.mark.lock().torn_buckets();
    Ok([at(1), OTHER].map(|entry| torn.includes(BucketSet::of(entry.bucket))))
}

#[test]
fn torn_tail_spares_a_bucket_that_was_idle_for_a_whole_period() {
    for (periods, is_in_doubt) in [(0, true), (1, true), (2, false)] {
        let node = Disk::new().start();
        commit_other(&node);
        for _ in 0..periods {
            node.append();
            node.sync();
            node.log.forget_idle_buckets().unwrap();
        }
        for _ in 0..2 {
            node.append();
            node.sync();
        }
        assert_eq!(doubts_after_damage(&node), Ok([true, is_in_doubt]), "{periods} periods");
    }
}

#[test]
fn damage_to_the_first_entries_of_an_idle_bucket_is_noticed() {
    for commits in [1, 2] {
        let node = Disk::new().start();
        commit_other(&node);
        for _ in 0..2 {
            node.log.forget_idle_buckets().unwrap();
        }
        assert!(!node.log.has_busy_buckets());
        for _ in 0..commits {
            commit_other(&node);
        }
        match doubts_after_damage(&node) {
            Err(error) => assert!(commits == 1 && matches!(error, Error::Damaged { .. }), "{error}"),
            Ok(doubts) => assert_eq!((commits, doubts), (2, [false, true])),
        }
    }
}

#[test]
fn quiet_entries_keep_little_space() {
    let disk = Disk::sealed();
    let node = disk.start();
    while node.append() < 1000 {
        node.log.prepare_if_due().unwrap();
        node.apply();
        if node.last().is_multiple_of(50) {
            node.flush();
        }
    }
    node.flush();
    node.log.shrink().unwrap();
    assert!(disk.bytes() < 2 * node.log.entries.index.lock().bytes, "{} bytes", disk.bytes());
    assert!(disk.files("").len() < 7, "{:?}", disk.files(""));
    assert_eq!(node.check().and(disk.open(Boot::Same).unwrap().check()), Ok(()));
    for path in disk.files("") {
        assert!(!std::fs::read(path).unwrap().windows(6).any(|bytes| bytes == b"entry "));
    }
}

#[test]
fn damage_before_the_flush_point_costs_only_its_entry() {
    let disk = Disk::new();
    let node = disk.start();
    while node.append() < 3 {}
    let (path, whole) = node.newest();
    node.flush();
    std::fs::write(&path, flipped(&whole, whole.len() / 2)).unwrap();
    let node = disk.open(Boot::Next).unwrap();
    assert!(matches!(node.read(2), Err(Error::Damaged { .. })));
    assert_eq!([1, 3].map(|index| node.read(index)), [1, 3].map(|index| Ok(Some(entry(index)))));
    let index = &disk.files("index")[0];
    assert_eq!(disk.start_with(index, &flipped(&std::fs::read(index).unwrap(), 9), Boot::Same), None);
}

#[test]
fn flush_during_a_replay_keeps_the_entries() {
    struct Small<'d>(RefCell<Records>, &'d Disk);
    impl Memtable for Small<'_> {
        fn insert(&self, writes: &[Write<'_>]) {
            self.0.insert(writes);
        }

        fn count_logged(&self, _bytes: u64) {}

        fn spill(&self, flush_point: &mut dyn FnMut() -> Result<Vec<u8>, Error>) {
            let records = self.0.borrow().clone();
            if records[&(LAST.bucket, LAST.position)] == 12_u64.to_le_bytes() {
                self.1.flushed.replace(Flushed { point: flush_point().unwrap(), records });
            }
        }
    }
    let disk = Disk::new();
    let node = disk.start();
    while node.append() < 20 {
        node.log.prepare_if_due().unwrap();
    }
    node.sync();
    Log::open(disk.options(Boot::Same), &[], None, &Small(RefCell::default(), &disk)).unwrap();
    assert_eq!(FlushPoint::decode(&disk.flushed.borrow().point).last, 12);
    assert_eq!(disk.open(Boot::Next).unwrap().check(), Ok(()));
}

#[test]
fn missing_file_is_reported() {
    let disk = Disk::new();
    let node = disk.start();
    while node.append() < 3 {
        drop(node.log.roll().unwrap());
    }
    drop(node);
    for path in &disk.files("seg")[..2] {
        std::fs::rename(path, disk.path("aside")).unwrap();
        let error = disk.open(Boot::Same).err().unwrap();
        assert!(matches!(error, Error::Damaged { .. }), "{error}");
        std::fs::rename(disk.path("aside"), path).unwrap();
    }
}

#[test]
fn log_that_cannot_remove_a_partial_batch_takes_no_other() {
    let node = Disk::new().start();
    // Without an unsynced batch, a sync would have nothing to promise.
    node.append();
    let writable = Arc::clone(&node.log.tail.lock().file);
    let file = File::open(&writable.path).unwrap();
    let read_only = Arc::new(LogFile { name: writable.name, path: writable.path.clone(), file });
    for file in [read_only, writable] {
        node.log.tail.lock().file = file;
        let refused = node.log.append(&[Write { at: LAST, record: None }], &node.records);
        assert!(refused.is_err_and(|error| !error.was_not_tried()));
    }
    assert!(node.log.sync().is_err());
}

#[test]
fn unsynced_batches_are_written_once_more() {
    let disk = Disk::new();
    let node = disk.start();
    node.append();
    let file = Arc::clone(&node.log.tail.lock().file);
    drop(node.log.roll().unwrap());
    node.append();
    // The first start syncs them.
    for is_written in [true, false] {
        file.file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(disk.open(Boot::Same).unwrap().last(), 2);
        assert_eq!(file.path.metadata().unwrap().modified().unwrap() > SystemTime::UNIX_EPOCH, is_written);
    }
}

#[test]
fn second_sync_waits_until_the_first_one_has_ended() {
    let node = Disk::new().start();
    let log = &node.log;
    let (done, second) = std::sync::mpsc::channel();
    std::thread::scope(|threads| {
        let first = log.syncing.lock();
        threads.spawn(|| done.send(log.sync()));
        assert!(second.recv_timeout(Duration::from_millis(200)).is_err());
        drop(first);
        assert_eq!(second.recv(), Ok(Ok(())));
    });
}
