//! Any bytes are a payload with a value that survives its own encoding, or an error. The same holds for a HyperLogLog.
#![no_main]

mod seeds;

use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc};
use libfuzzer_sys::fuzz_target;
use slipring_formats::hyperloglog::{self, Registers};
use slipring_formats::{double, rdb};

const BYTES_MAX: usize = 4 * 1024 * 1024;
/// Real payloads as hexadecimal words, between other words.
const PAYLOADS: &str = include_str!("../../crates/logic/formats/testdata/payloads.txt");

fn examples() -> Vec<Vec<u8>> {
    let byte = |word: &str, at: usize| u8::from_str_radix(word.get(at..at + 2)?, 16).ok();
    let bytes = |word: &str| (0..word.len()).step_by(2).map(|at| byte(word, at)).collect::<Option<Vec<u8>>>();
    let unsealed = |payload: Vec<u8>| Some(payload.split_last_chunk::<8>()?.0.to_vec());
    let counted = hyperloglog::add(None, &[Bytes::from("a"), Bytes::from("b")]).ok().flatten();
    PAYLOADS.split_whitespace().filter_map(bytes).filter_map(unsealed).chain(counted).collect()
}

fuzz_target!(init: seeds::plant(examples()), |bytes: &[u8]| {
    // No fuzzer would find the checksum.
    let payload = [bytes, &Crc::<u64>::new(&CRC_64_REDIS).checksum(bytes).to_le_bytes()].concat();
    if let Ok(value) = rdb::restore(&payload, BYTES_MAX) {
        let dumped = rdb::dump(&value);
        assert_eq!(rdb::restore(&dumped, usize::MAX).map(|again| rdb::dump(&again)), Ok(dumped));
    }
    let _ = rdb::restore_libraries(&payload, BYTES_MAX);
    let _ = hyperloglog::add(Some(bytes), &[Bytes::from("element")]);
    let (mut registers, mut again) = (Registers::default(), Registers::default());
    if registers.merge(bytes).is_ok() {
        assert_eq!(again.merge(&registers.encode()).map(|()| again.count()), Ok(registers.count()));
    }
    assert!(double::parse(bytes).is_none_or(|number| !number.is_nan()));
});
