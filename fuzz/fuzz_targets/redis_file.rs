//! Any bytes are an RDB or append-only file with items that an import can handle, or an error. Each key survives an export.
#![no_main]

mod seeds;

use std::error::Error;
use std::io::Cursor;

use libfuzzer_sys::fuzz_target;
use slipring_formats::rdb::{FileWriter, Record};
use slipring_interchange::{Bucket, Changes, Item, Steps, aof, manifest, replay};

/// Real payloads as hexadecimal words, between other words.
const PAYLOADS: &str = include_str!("../../crates/logic/formats/testdata/payloads.txt");
const COMMANDS: [&str; 8] = [
    "SELECT 1",
    "SET a 1 IFEQ 2 PXAT 5",
    "MSETEX 1 a 1 NX EXAT 5",
    "HSETEX h PXAT 5 FIELDS 1 a 1",
    "XADD s KEEPREF MAXLEN = 3 LIMIT 1 1-1 a b",
    "XACKDEL s g IDS 1 1-1",
    "ZUNIONSTORE a 2 b c",
    "COPY a b DB 2",
];

/// Files with one key each, and a log. The checksum zero is always valid.
fn examples() -> Vec<Vec<u8>> {
    let byte = |word: &str, at: usize| u8::from_str_radix(word.get(at..at + 2)?, 16).ok();
    let bytes = |word: &str| (0..word.len()).step_by(2).map(|at| byte(word, at)).collect::<Option<Vec<u8>>>();
    let file = |payload: Vec<u8>| {
        let (kind, value) = payload.split_last_chunk::<10>()?.0.split_first()?;
        Some(
            [b"REDIS0014\xfe\0\xfc\x09\0\0\0\0\0\0\0", &[*kind][..], b"\x01k", value, b"\xff", &[0; 8]]
                .concat(),
        )
    };
    let encoded = |line: &str| {
        let words: String = line.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        format!("*{}\r\n{words}", line.split(' ').count()).into_bytes()
    };
    PAYLOADS.split_whitespace().filter_map(bytes).filter_map(file).chain(COMMANDS.map(encoded)).collect()
}

fuzz_target!(init: seeds::plant(examples()), |bytes: &[u8]| {
    let bucket = Bucket { name: String::new(), number: 0, id: 0, shards: Some(4), has_siblings: false, ttl_ms: None };
    let mut writer = FileWriter::new(Vec::new(), Cursor::new(Vec::new()));
    let (mut steps, mut changes, mut keys) = (Steps::default(), Changes::default(), 0);
    let _ = aof::read::<Box<dyn Error>>(&mut &bytes[..], &mut |item| {
        match item {
            Item::Record(Record::Piece(piece)) => {
                assert!(steps.of(&piece).iter().all(|step| !step.commands.is_empty()));
                writer.piece(&piece).expect("a piece of the reader is valid");
                keys += usize::from(piece.is_last);
            }
            Item::Record(_) | Item::Native(..) => {}
            Item::Command(database, logged) => {
                changes.note(&mut Some(database), &logged);
                replay::commands(&logged).iter().flatten().for_each(|words| drop(bucket.check_command(words)));
            }
        }
        Ok(())
    });
    let exported = writer.finish().expect("memory has no failures");
    let again = aof::read::<Box<dyn Error>>(&mut exported.as_slice(), &mut |item| {
        keys -= usize::from(matches!(item, Item::Record(Record::Piece(piece)) if piece.is_last));
        Ok(())
    });
    assert!(again.is_ok() && keys == 0, "{again:?}");
    let _ = manifest::files(&String::from_utf8_lossy(bytes));
});
