//! HyperLogLogs.

use std::ops::Range;

use bytes::Bytes;
use slipring_formats::hyperloglog::{Invalid, Registers, add};

use crate::table::{checksum, rows};

fn elements(numbers: Range<usize>) -> Vec<Bytes> {
    numbers.map(|number| format!("element:{number}").into()).collect()
}

fn stored(numbers: Range<usize>) -> Vec<u8> {
    add(None, &elements(numbers)).unwrap().unwrap()
}

#[test]
fn strings_and_counts_are_those_of_redis() {
    for row in rows(include_str!("../../testdata/hyperloglogs.txt")) {
        let string = stored(0..row[0].parse().unwrap());
        let mut registers = Registers::default();
        registers.merge(&string).unwrap();
        let (added, merged) = (checksum(&string, 0), checksum(&registers.encode(), 0));
        assert_eq!(
            format!("{} {added:x} {merged:x} {}", string.len(), registers.count()),
            row[1..].join(" ")
        );
    }
}

#[test]
fn known_elements_leave_the_string() {
    for count in [10, 5000] {
        assert_eq!(add(Some(&stored(0..count)), &elements(0..count)), Ok(None));
    }
}

#[test]
fn union_of_sparse_strings_may_become_dense() {
    let mut registers = Registers::default();
    registers.merge(&stored(0..1400)).unwrap();
    registers.merge(&stored(1200..2600)).unwrap();
    assert_eq!(registers.encode(), stored(0..2600));
}

#[test]
fn damaged_strings_are_refused() {
    let (sparse, dense) = (stored(0..3), stored(0..5000));
    for string in [b"hello", &sparse[..15], &dense[..12_000]] {
        assert_eq!(add(Some(string), &[]), Err(Invalid::NotHyperLogLog));
    }
    for string in [&sparse[..16], &sparse[..sparse.len() - 1], &[&sparse[..], b"\0"].concat()] {
        assert_eq!(Registers::default().merge(string), Err(Invalid::Corrupt));
    }
    assert_eq!(add(Some(&sparse[..16]), &elements(0..1)), Err(Invalid::Corrupt));
}

#[test]
fn mutated_strings_never_panic() {
    let mut random = fastrand::Rng::with_seed(2);
    let (originals, more) = ([stored(0..5), stored(0..1600), stored(0..5000)], elements(9000..9100));
    for round in 0..600 {
        let mut string = originals[round % 3].clone();
        let at = random.usize(..string.len());
        string[at..].iter_mut().take(random.usize(1..9)).for_each(|byte| *byte = random.u8(..));
        let mut registers = Registers::default();
        let is_valid = registers.merge(&string).is_ok();
        assert!(add(Some(&string), &more).is_ok() || !is_valid);
        registers.count();
        assert_eq!(Registers::default().merge(&registers.encode()), Ok(()));
    }
}
