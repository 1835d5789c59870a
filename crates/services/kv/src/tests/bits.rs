//! Requests on the bits of a value.

use super::*;

const FLAG: BitField = BitField { offset: 17, bits: 1, is_signed: false };

fn ask(key: &mut Key, operations: &[BitOperation]) -> Response {
    key.ask(Request::Bits { operations: operations.to_vec() })
}

fn numbers(numbers: &[Option<i64>], found: Option<Option<u64>>) -> Response {
    let (is_found, expires_at) = (found.is_some(), found.flatten());
    Response::Numbers { numbers: numbers.to_vec(), is_found, expires_at }
}

#[test]
fn change_of_bits_makes_room_and_keeps_the_expiry() {
    let mut k = Key { now_ms: 1_000, ..Key::default() };
    let set = BitOperation::Set(FLAG, 1, Overflow::Wrap);
    assert_eq!(ask(&mut k, &[BitOperation::Get(FLAG)]), numbers(&[Some(0)], None));
    assert_eq!(k.get(), None, "a read writes nothing");
    assert_eq!(ask(&mut k, &[set, BitOperation::Get(FLAG)]), numbers(&[Some(0), Some(1)], None));
    assert_eq!(k.get().as_deref(), Some("\0\0@"));
    k.set_until(Expiry::At(5_000));
    assert_eq!(ask(&mut k, &[set]), numbers(&[Some(0)], Some(Some(5_000))));
    assert_eq!((k.get().as_deref(), k.expires_at()), (Some("v\0@"), Some(5_000)));
    let counter = k.counter;
    ask(&mut k, &[set]);
    assert_eq!(k.counter, counter, "the bit was set before");
}

#[test]
fn bit_after_the_longest_value_is_too_far_away() {
    let end = slipring_model::limits::VALUE_BYTES_MAX as u64 * 8;
    for offset in [end, u64::MAX] {
        let (mut k, far) = (Key::default(), BitField { offset, ..FLAG });
        assert_eq!(ask(&mut k, &[BitOperation::Set(far, 0, Overflow::Fail)]), Response::TooLarge);
        assert_eq!(ask(&mut k, &[BitOperation::Get(far)]), numbers(&[Some(0)], None));
    }
}

#[test]
fn only_operations_that_read_are_a_read() {
    let access = |operations| KV.access(&Request::Bits { operations });
    let get = BitOperation::Get(FLAG);
    assert_eq!(access(vec![get, get]), Access::Read);
    assert_eq!(access(vec![get, BitOperation::Add(FLAG, 1, Overflow::Wrap)]), Access::ReadModifyWrite);
}
