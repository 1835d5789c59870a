//! Any bytes are JSON lines with valid values that survive an export, or an error.
#![no_main]

mod seeds;

use libfuzzer_sys::fuzz_target;
use slipring_formats::rdb::{self, Record};
use slipring_interchange::{Item, json};

const EXAMPLES: [&str; 7] = [
    r#"{"key":"c","type":"siblings","value":[{"value":"a","expires_at_ms":4e12},{"value":"b"},null]}"#,
    r#"{"key":"q","type":"queue","value":{"sent":2,"acknowledged":1,"taken_ids":{"a":9},"messages":[{"id":"b","body":"x",
        "sequence":1,"sent_at_ms":1,"visible_at_ms":2,"attempt":0,"attempts":5,"dead":false,"keeps_id":true}]}}"#,
    r#"{"key":{"base64":"/w=="},"value":1.5,"expires_at_ms":4e12,"database":2}"#,
    r#"[{"key":"l","type":"list","value":["a"],"more":true},{"key":"l","type":"list","value":["\u00e9"]}]"#,
    r#"{"key":"z","type":"zset","value":[["a","inf"]]} {"key":"s","type":"set","value":[1,1]}"#,
    r#"{"key":"h","type":"hash","value":{"a":"b"},"fields_expire_at_ms":{"a":4000000000000}}"#,
    r#"{"key":"x","type":"stream","value":[["1-1",["a","b"]]],"stream":{"last_id":"2-0","max_deleted_id":"0-0",
        "entries_added":2,"groups":[{"name":"g","last_id":"1-1","consumers":[{"name":"c","seen_ms":1,"pending":[["1-1",5,1]]}]}]}}"#,
];

/// The records, if the whole text is valid.
fn read(mut text: &[u8]) -> Option<Vec<Item>> {
    let mut records = Vec::new();
    let read = json::read::<json::Damage>(&mut text, &mut |record| {
        records.push(record);
        Ok(())
    });
    read.ok().map(|()| records)
}

fn written(records: Vec<Item>) -> Vec<u8> {
    let mut text = Vec::new();
    for item in records {
        let written = match item {
            Item::Record(record) => json::write(&mut text, record),
            Item::Native(database, native) => json::write_native(&mut text, database, native),
            Item::Command(..) => unreachable!("JSON lines contain no commands"),
        };
        written.expect("memory has no failures");
    }
    text
}

fuzz_target!(init: seeds::plant(EXAMPLES), |bytes: &[u8]| {
    let Some(records) = read(bytes) else { return };
    for record in &records {
        if let Item::Record(Record::Piece(piece)) = record {
            assert!(piece.value.is_void() || rdb::restore(&rdb::dump(&piece.value), usize::MAX).is_ok());
        }
    }
    let text = written(records);
    assert_eq!(read(&text).map(written), Some(text));
});
