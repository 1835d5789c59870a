//! The readers of backups as one function on any bytes, for the fuzzer and for a property test.
//!
//! Checksums would stop nearly all inputs, so each input also gets the right ones. It is the first two lines of a manifest, the
//! content of a file with records, or that of a file with entries of a log.

use slipring_model::{BucketId, BucketPolicy, record_name};
use slipring_node::backup::{LogMark, SavedEntry};
use slipring_ring::BucketEntry;
use slipring_service::{SavedRecord, SavedWrite};

use crate::archive::{Archive, FINISHED};
use crate::cluster::Progress;
use crate::error::Error;
use crate::files::{FileName, Files, folder_of, hash};
use crate::key::{Key, sha256};
use crate::layers::{Layer, State, order, placed};
use crate::manifest::{Content, FORMAT, Log, Manifest, Part, SavedBucket, Summary};
use crate::omissions::Omissions;
use crate::prune::{Retention, prune};
use crate::replay::layers_of;
use crate::target::Target;
use crate::timeline::Timeline;
use crate::verify::verify;

const ID: &str = "20260101-000000000-0000";
/// Small, so that a short log becomes several layers.
const SORTED_BYTES: usize = 1024;

pub(crate) struct Silent;

/// Returns whether the bytes are valid as a manifest, as records, and as a log.
///
/// # Panics
/// A reader has a bug.
#[must_use]
pub fn read(bytes: &[u8]) -> [bool; 3] {
    let archive = Archive { target: Target::in_memory(), key: None };
    let files = archive.files(ID);
    let packed = files.write(bytes).expect("memory has no failures");
    let raw = FileName { hash: hash(bytes), bytes: bytes.len() as u64 };
    archive.target.put(&format!("{}/{}", folder_of(ID), raw.hash), bytes).expect("memory has no failures");
    // Without their wrapping, the bytes reach the checks of the sums, the cipher and the decompression.
    for key in [None, Some(&Key::new(&[7; 32]))] {
        drop(Manifest::decode(bytes, ID, key));
        drop(drain(Files { key, ..files }, &[layer(&raw)]));
    }
    let records = drain(files, &[layer(&packed), layer(&packed)]);
    let replayed = layers_of(&[(files, &log(&packed))], None, files, SORTED_BYTES, &mut |_| {});
    let is_log = replayed.is_ok_and(|layers| match drain(files, &layers) {
        // Only the merge can notice that a splice has no record.
        Err(Error::Damaged { place, .. }) if place == "the saved log" => false,
        drained => drained.map(|_| true).expect("a sorted log is valid"),
    });
    [read_manifest(&archive, bytes), records.is_ok(), is_log]
}

/// Valid inputs, in the order of the results of [`read`].
#[must_use]
pub fn examples() -> [Vec<u8>; 3] {
    let write = SavedWrite { value: Some("value".into()), expires_at: Some(9), kind: 0 };
    let record = |name: Vec<u8>| SavedRecord {
        name: name.into(),
        writes: vec![write.clone()],
        ..SavedRecord::default()
    };
    let mut records =
        [b"a".to_vec(), b"b".to_vec(), record_name::of_cell(b"b", b"field")].map(record).map(placed);
    records.sort_by(|one, other| order(one).cmp(&order(other)));
    let records = Vec::from(records.map(|(_, record)| record));
    let entry =
        |index| SavedEntry { mark: LogMark { index, ..LogMark::default() }, records: records.clone() };
    [example_manifest(), encoded(&records), encoded(&[entry(1), entry(2)])]
}

fn read_manifest(archive: &Archive, lines: &[u8]) -> bool {
    let bytes = [lines, sha256(lines).as_bytes(), b"\n"].concat();
    let Ok(manifest) = Manifest::decode(&bytes, ID, None) else { return false };
    assert!(Timeline::default().covers(&manifest).iter().all(|cover| cover.from_ms <= cover.until_ms));
    assert!(!Omissions::of_backup(&manifest.content).skipped.is_empty());
    archive.write(FINISHED, &manifest).expect("memory has no failures");
    let again = archive.manifest(&manifest.summary.id).expect("a written manifest is valid");
    assert_eq!(again.encode(None), manifest.encode(None));
    let verified = verify(archive, None, &mut Silent).expect("damage is no error");
    assert_eq!(verified.good.len() + verified.damaged.len(), 1);
    assert!(
        prune(archive, &Retention::default(), &mut Silent)
            .expect("memory has no failures")
            .removed
            .is_empty()
    );
    true
}

/// Reads all records of some layers. They must come in order.
fn drain(files: Files<'_>, layers: &[Layer]) -> Result<(), Error> {
    let State { headers, cells } = State::of(layers.iter().map(|layer| (files, layer)))?;
    for mut merge in [headers, cells] {
        while let Some(record) = merge.next_if(|_| true)? {
            assert!(merge.peek().is_none_or(|next| order(&record) < order(next)));
            assert!(record_name::split(&record.1.name).0.len() <= record.1.name.len());
        }
    }
    Ok(())
}

fn layer(file: &FileName) -> Layer {
    Layer { headers: vec![file.clone()], cells: Vec::new() }
}

fn log(file: &FileName) -> Log {
    Log { files: vec![file.clone()], whole: LogMark::default(), last: LogMark::default(), until_ms: 9 }
}

fn encoded(items: &[impl serde::Serialize]) -> Vec<u8> {
    items.iter().flat_map(|item| postcard::to_vec(item).expect("plain data")).collect()
}

fn example_manifest() -> Vec<u8> {
    let file = FileName { hash: hash(b""), bytes: 9 };
    let parts = vec![Part { layers: vec![layer(&file)], log: Some(log(&file)), blobs: None }];
    let entry = BucketEntry {
        name: "orders".parse().expect("a name"),
        policy: BucketPolicy::strong(),
        made_with: None,
    };
    let content = Content {
        users: [("ada".to_owned(), "on".to_owned())].into(),
        buckets: vec![SavedBucket::new(BucketId(2), &entry, parts)],
        ..Content::default()
    };
    let summary = Summary {
        format: FORMAT,
        id: ID.to_owned(),
        chain: ID.to_owned(),
        increment: 0,
        cluster: "cluster".to_owned(),
        started_ms: 1,
        written_bytes: 18,
        total_bytes: 18,
        full_bytes: 18,
        ..Summary::default()
    };
    Manifest { summary, content }
        .encode(None)
        .split_inclusive(|byte| *byte == b'\n')
        .take(2)
        .flatten()
        .copied()
        .collect()
}

impl Progress for Silent {
    fn show(&mut self, _: &str, _: f64) {}

    fn warn(&mut self, _: &str) {}
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;

    #[test]
    fn examples_are_valid() {
        for (kind, example) in examples().iter().enumerate() {
            assert_eq!(read(example).get(kind), Some(&true), "{kind}");
        }
    }

    proptest! {
        /// `read` has the assertions. Digits keep JSON valid more often than other bytes.
        #[test]
        fn changed_examples_are_read_or_refused(
            mut bytes in select(examples().to_vec()),
            edits in prop::collection::vec((any::<Index>(), 0..3_usize, prop::collection::vec(prop_oneof![any::<u8>(), b'0'..=b'9'], 0..3)), 1..4),
        ) {
            for (at, removed, added) in edits {
                let at = at.index(bytes.len());
                bytes.splice(at..bytes.len().min(at + removed), added);
            }
            let [is_manifest, ..] = read(&bytes);
            prop_assert!(!is_manifest || bytes.ends_with(b"\n"));
        }
    }
}
