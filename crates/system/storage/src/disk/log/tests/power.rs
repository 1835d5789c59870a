//! Cuts the power after each write, rename and sync of the WAL, with any mix of old and new sectors and names.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use fastrand::Rng;
use slipring_model::Bug;

use super::{Boot, Disk, Flushed, Node, entry};
use crate::disk::log::frame::PAGE_BYTES;

const SECTOR_BYTES: usize = 512;

/// What has just happened to the files.
#[derive(Clone, Copy)]
pub(in crate::disk::log) enum Step<'p> {
    Changed,
    Synced(&'p Path),
    SyncedNames,
}

thread_local! {
    static RECORDER: RefCell<Option<Recorder>> = const { RefCell::new(None) };
}

/// What one crash leaves.
struct Image {
    files: Vec<(PathBuf, Vec<u8>)>,
    flushed: Flushed,
    acknowledged: u64,
}

/// Follows the durable state of the files, by their inode.
struct Recorder {
    disk: Disk,
    rng: Rng,
    /// They stay open, so that no inode is used twice.
    files: BTreeMap<u64, File>,
    synced: BTreeMap<u64, Vec<u8>>,
    synced_names: BTreeMap<u64, PathBuf>,
    segment_names: BTreeMap<u64, BTreeSet<PathBuf>>,
    changes: usize,
    syncs: usize,
    images: Vec<Image>,
    /// What the death of the process leaves, after each step and within each write.
    kills: Vec<Image>,
}

pub(in crate::disk::log) fn observe(step: Step<'_>) {
    RECORDER.with_borrow_mut(|recorder| {
        let Some(recorder) = recorder else { return };
        let names = recorder.names();
        match step {
            Step::Changed => recorder.changes += 1,
            Step::Synced(path) => recorder.sync(path.metadata().unwrap().ino()),
            Step::SyncedNames => recorder.synced_names.clone_from(&names),
        }
        recorder.syncs += usize::from(!matches!(step, Step::Changed));
        for luck in [0.0, 0.5, 0.9] {
            recorder.cut_power(&names, luck);
        }
        recorder.kill(&names);
    });
}

impl Recorder {
    /// Records `work` on a disk whose files are durable so far.
    fn of(disk: &Disk, seed: u64, work: impl FnOnce()) -> Self {
        let mut recorder = Self {
            disk: disk.clone(),
            rng: Rng::with_seed(seed),
            files: BTreeMap::new(),
            synced: BTreeMap::new(),
            synced_names: BTreeMap::new(),
            segment_names: BTreeMap::new(),
            changes: 0,
            syncs: 0,
            images: Vec::new(),
            kills: Vec::new(),
        };
        recorder.synced_names = recorder.names();
        for inode in recorder.names().into_keys() {
            recorder.sync(inode);
        }
        RECORDER.set(Some(recorder));
        work();
        RECORDER.take().unwrap()
    }

    fn names(&mut self) -> BTreeMap<u64, PathBuf> {
        let mut names = BTreeMap::new();
        for path in self.disk.files("") {
            let inode = path.metadata().unwrap().ino();
            self.files.entry(inode).or_insert_with(|| File::open(&path).unwrap());
            if path.extension().unwrap() == "seg" {
                self.segment_names.entry(inode).or_default().insert(path.clone());
            }
            names.insert(inode, Path::new("log").join(path.file_name().unwrap()));
        }
        names
    }

    fn content(&self, inode: u64) -> Vec<u8> {
        let file = &self.files[&inode];
        let mut bytes = vec![0; file.metadata().unwrap().len() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes
    }

    fn sync(&mut self, inode: u64) {
        self.synced.insert(inode, self.content(inode));
    }

    /// Each unsynced sector, length and name reaches the disk with the probability `luck`.
    fn cut_power(&mut self, names: &BTreeMap<u64, PathBuf>, luck: f64) {
        let mut files = vec![("mark".into(), std::fs::read(self.disk.path("mark")).unwrap())];
        for inode in self.files.keys() {
            let names = if self.rng.f64() < luck { names } else { &self.synced_names };
            let Some(name) = names.get(inode) else { continue };
            let written = self.content(*inode);
            let mut bytes = self.synced.get(inode).cloned().unwrap_or_default();
            if self.rng.f64() < luck {
                bytes.resize(written.len(), 0);
            }
            for (old, new) in bytes.chunks_mut(SECTOR_BYTES).zip(written.chunks(SECTOR_BYTES)) {
                if self.rng.f64() < luck {
                    let length = old.len().min(new.len());
                    old[..length].copy_from_slice(&new[..length]);
                }
            }
            files.push((name.clone(), bytes));
        }
        let flushed = self.disk.flushed.borrow().clone();
        self.images.push(Image { files, flushed, acknowledged: self.disk.acknowledged.get() });
    }

    /// The system keeps every write, but may end the last one between two pages.
    fn kill(&mut self, names: &BTreeMap<u64, PathBuf>) {
        let mut files = vec![("mark".into(), std::fs::read(self.disk.path("mark")).unwrap())];
        files.extend(names.iter().map(|(inode, name)| (name.clone(), self.content(*inode))));
        let before = self.kills.last().map(|image| image.files.clone()).unwrap_or_default();
        let mut remains = Vec::new();
        for (at, (name, new)) in files.iter().enumerate().skip(1) {
            let Some((_, old)) = before.iter().find(|(known, old)| known == name && old != new) else {
                continue;
            };
            for end in (0..new.len()).step_by(PAGE_BYTES as usize).skip(1) {
                let mut cut = files.clone();
                cut[at].1 = [&new[..end], old.get(end..).unwrap_or_default()].concat();
                remains.push(cut);
            }
        }
        remains.push(files);
        for files in remains {
            let flushed = self.disk.flushed.borrow().clone();
            self.kills.push(Image { files, flushed, acknowledged: self.disk.acknowledged.get() });
        }
    }
}

impl Image {
    fn disk(&self, original: &Disk) -> Disk {
        let disk = Disk { seal: original.seal.clone(), ..Disk::new() };
        for (name, bytes) in &self.files {
            std::fs::write(disk.path(name), bytes).unwrap();
        }
        disk.flushed.replace(self.flushed.clone());
        disk.acknowledged.set(self.acknowledged);
        disk
    }
}

/// Starts on the remains, writes, and starts again. Returns the count of torn tails.
fn recover(disk: &Disk) -> Result<u64, String> {
    let node = disk.open(Boot::Next).map_err(|error| error.to_string())?;
    node.check()?;
    let last = node.append();
    let again = disk.open(Boot::Same).map_err(|error| error.to_string())?;
    again.check()?;
    if again.last() != last || again.torn_tails() != node.torn_tails() {
        return Err("the second start has found another tail".to_owned());
    }
    Ok(node.torn_tails())
}

/// Uses its segments several times.
fn work(node: &Node, seed: u64) {
    let mut rng = Rng::with_seed(seed);
    for round in 0..90 {
        node.append();
        if rng.bool() {
            node.sync();
            node.apply();
        }
        match rng.u8(..8) {
            0 => node.log.move_mark().unwrap(),
            1 if round > 75 => node.log.shrink().unwrap(),
            _ => node.log.prepare_if_due().unwrap(),
        }
        if round % 15 == 14 {
            node.flush();
        }
    }
}

fn survive_each_step(disk: &Disk, seed: u64) -> Result<(), String> {
    let recorder = Recorder::of(disk, seed, || work(&disk.open(Boot::Same).unwrap(), seed));
    assert!(recorder.segment_names.values().any(|names| names.len() > 1), "no segment was reused");
    let mut torn = Vec::new();
    for (step, image) in recorder.images.iter().enumerate() {
        if recover(&image.disk(disk)).map_err(|error| format!("seed {seed}, image {step}: {error}"))? > 0 {
            torn.push(image);
        }
    }
    assert!(!torn.is_empty(), "no write was torn");
    // The power also fails during the recovery.
    for image in torn.into_iter().step_by(8) {
        let left = image.disk(disk);
        for image in Recorder::of(&left, seed, || drop(left.open(Boot::Next))).images {
            if recover(&image.disk(disk))? == 0 {
                return Err(format!("seed {seed}: a torn tail was forgotten"));
            }
        }
    }
    Ok(())
}

#[test]
fn acknowledged_entries_survive_a_power_failure_at_each_step() {
    let seeds = std::env::var("SLIPRING_TEST_LOSSES").map_or(3, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let disk = if seed % 2 == 0 { Disk::new() } else { Disk::sealed() };
        assert_eq!(survive_each_step(&disk, seed), Ok(()));
    }
}

#[test]
fn killed_process_leaves_no_torn_tail() {
    for disk in [Disk::new(), Disk::sealed()] {
        let recorder = Recorder::of(&disk, 0, || work(&disk.start(), 0));
        for (step, image) in recorder.kills.iter().enumerate() {
            let node = image.disk(&disk).start();
            assert_eq!((node.check(), node.torn_tails()), (Ok(()), 0), "image {step}");
        }
    }
}

#[test]
fn segment_that_is_reused_before_its_flush_is_caught() {
    let _planted = Bug("ReuseSegmentEarly").plant();
    assert!(survive_each_step(&Disk::new(), 0).is_err());
}

#[test]
fn old_content_that_is_accepted_is_caught() {
    let _planted = Bug("AcceptOldContent").plant();
    assert!(survive_each_step(&Disk::new(), 0).is_err());
}

#[test]
fn commit_is_one_sync_within_the_length_of_a_file_and_one_write_within_a_page() {
    let disk = Disk::new();
    let node = disk.start();
    // The first entry of an idle bucket also moves the mark.
    node.append();
    node.sync();
    // A start leaves no zeros behind the tail.
    drop(node.log.roll().unwrap());
    for _ in 0..40 {
        node.log.prepare_if_due().unwrap();
        let mark = std::fs::read(disk.path("mark")).unwrap();
        let bytes = disk.bytes();
        let recorder = Recorder::of(&disk, 0, || {
            node.append();
            node.sync();
            node.apply();
        });
        // Four frames fill a page, so only the end marker of the fourth lies in the next page.
        let writes = if node.log.tail.lock().offset.is_multiple_of(PAGE_BYTES) { 2 } else { 1 };
        assert_eq!((recorder.changes, recorder.syncs), (writes, 1));
        assert_eq!(disk.bytes(), bytes);
        assert_eq!(std::fs::read(disk.path("mark")).unwrap(), mark);
    }
    assert!(disk.files("seg").len() > 2);
    assert!(!node.records.borrow().values().any(|record| *record == entry(40)), "the memtable has no entry");
}
