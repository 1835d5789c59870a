//! Any bytes are an entry of a shard's log, a record of a shard, or one of their parts; or they are rejected.
#![no_main]

mod seeds;

use libfuzzer_sys::fuzz_target;
use slipring_model::{Position, Timestamp};
use slipring_replica::changes::{self, SpliceNames};
use slipring_service::keyspace::splice::{self, Splice};
use slipring_service::keyspace::{Edit, Home, ShardRecord};
use slipring_service::ledger::{Line, RecordChange, ShardWrites, TransactionId};
use slipring_service::{Cell, Kind, RenewedValue, SavedRecord};

const PAGE: &[u8] = b"a page, from which a splice takes the pieces of its next version";

fn examples() -> Vec<Vec<u8>> {
    let record = |kind, value: &[u8]| {
        ShardRecord { revision: 7, stamp: Timestamp(9), expires_at: Some(11), kind, cleared: Some(3), value }
            .to_vec()
    };
    let header = record(Kind::Hash, &Home::new(Position(1), 7, 0).join(b"rest"));
    let mut spliced = Vec::new();
    splice::between_nodes(6, PAGE, &[b"new bytes before ", PAGE].concat(), &mut spliced);
    let change =
        RecordChange { revision: 1, name: "key".into(), record: Some(header.clone().into()), edits: None };
    let prepared = Line::Prepared {
        id: TransactionId { origin: 1, number: 2 },
        anchor: Position(3),
        writes: ShardWrites { changes: vec![change], ..ShardWrites::default() },
    };
    // Only a shard encodes entries. These have a whole record, and edits before a blank.
    let whole = [b"\x14\x01\0k", &(header.len() as u32).to_le_bytes()[..], &header].concat();
    let edited = b"\x24\x0f\x07\0\0\0\0\0\0\0\x01k\x04list\x20".to_vec();
    vec![whole, edited, record(Kind::String, b"value"), header, spliced, prepared.encode()]
}

fn read_entry(entry: &[u8]) {
    let (mut names, mut totals) = (SpliceNames::default(), None);
    for change in changes::each(entry) {
        change.count(&mut totals);
        let _ = change.continued_string();
        if change.is_splice() {
            let _ = changes::is_detached(&names.complete(&change));
        }
        read_record(change.record.unwrap_or_default());
    }
    for edits in changes::edits(entry) {
        Edit::each(edits.list).for_each(drop);
    }
    changes::before_images(entry).for_each(drop);
}

fn read_record(record: &[u8]) {
    if let Ok(cell) = Cell::decode(record) {
        let mut encoded = Vec::new();
        cell.encode(&mut encoded);
        assert_eq!(Cell::decode(&encoded).as_ref(), Ok(&cell));
        let _ = SavedRecord::of(b"key", &cell);
    }
    if let Some(header) = ShardRecord::decode(record)
        && let (Some(home), rest) = Home::split(header.kind, header.value)
    {
        assert_eq!(Home::split(header.kind, &home.join(rest)), (Some(home), rest));
    }
}

fuzz_target!(init: seeds::plant(examples()), |bytes: &[u8]| {
    read_entry(bytes);
    read_record(bytes);
    let mut page = Vec::new();
    if Splice::decode(bytes).and_then(|splice| splice.apply(PAGE, &mut page)).is_some() {
        assert!(page.len() <= splice::VALUE_BYTES_MAX);
    }
    if let Ok(line) = Line::decode(bytes) {
        assert_eq!(Line::decode(&line.encode()).as_ref(), Ok(&line));
        if let Line::Prepared { writes, .. } = line {
            for change in &writes.changes {
                let _ = writes.cell_after(7, change);
            }
        }
    }
    let _ = RenewedValue::decode(bytes);
});
