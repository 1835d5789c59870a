//! Writes the files of format 1, as release 0.1.2 did. The end-to-end tests open the directories of real releases.

use std::path::Path;

use fjall::{Database, KeyspaceCreateOptions};
use slipring_storage::RecordKey;
use xxhash_rust::xxh3::xxh3_64;

/// The key and the record in their stored form.
pub(crate) type Stored = (Vec<u8>, Vec<u8>);

pub(crate) fn stored(at: RecordKey<'_>, record: &[u8]) -> Stored {
    let key = [&at.bucket.0.to_be_bytes()[..], &at.position.0.to_be_bytes(), at.key].concat();
    (key, [&short_sum(record)[..], record].concat())
}

/// Writes a table with the sorted records `flushed`, a WAL with one batch for each of `logged`, and a mark that covers all.
pub(crate) fn write(folder: &Path, flushed: &[Stored], logged: &[Stored]) {
    let database = Database::builder(folder.join("records")).worker_threads_unchecked(0).open();
    let database = database.expect("a store");
    let keyspace = database.keyspace("records", KeyspaceCreateOptions::default).expect("a keyspace");
    let mut batches = flushed.len() as u64;
    if batches > 0 {
        let mut table = keyspace.start_ingestion().expect("a table");
        table.write([0], batches.to_be_bytes()).expect("written");
        for (key, record) in flushed {
            table.write(key.as_slice(), record.as_slice()).expect("written");
        }
        table.finish().expect("flushed");
    }

    let mut log = Vec::new();
    for (key, record) in logged {
        batches += 1;
        let body = [&(key.len() as u16).to_le_bytes()[..], &(record.len() as u32).to_le_bytes(), key, record]
            .concat();
        let length = (body.len() as u32).to_le_bytes();
        let header = [&length[..], &batches.to_le_bytes(), &xxh3_64(&body).to_le_bytes()].concat();
        log.extend([&header[..], &short_sum(&header), &body].concat());
    }
    std::fs::create_dir(folder.join("log")).expect("made");
    std::fs::write(folder.join("log/0000000000000001.log"), log).expect("written");

    // The generation, the batches that were written and synced, and the boot.
    let mut mark = [b"slipmrk2", [2, batches, batches, 0].map(u64::to_le_bytes).as_flattened()].concat();
    mark.extend(xxh3_64(&mark).to_le_bytes());
    mark.resize(8192, 0);
    std::fs::write(folder.join("mark"), mark).expect("written");
}

fn short_sum(bytes: &[u8]) -> [u8; 4] {
    (xxh3_64(bytes) as u32).to_le_bytes()
}
