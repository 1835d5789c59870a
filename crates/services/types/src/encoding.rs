//! Numbers and strings in stored collections: LEB128, and bytes after their length.

use slipring_model::Error;
use slipring_service::keyspace::damaged;

pub(crate) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline]
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Some numbers, and then bytes up to the end.
pub(crate) fn record(numbers: &[u64], rest: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(4 * numbers.len() + rest.len());
    numbers.iter().for_each(|number| put_number(&mut out, *number));
    out.extend_from_slice(rest);
    out
}

/// Reads a [`record`].
#[inline]
pub(crate) fn fields<const N: usize>(mut input: &[u8]) -> Result<([u64; N], &[u8]), Error> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = take_number(&mut input).ok_or_else(damaged)?;
    }
    Ok((numbers, input))
}

#[inline]
pub(crate) fn take_number(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *input.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[inline]
pub(crate) fn take_bytes<'b>(input: &mut &'b [u8]) -> Option<&'b [u8]> {
    let length = usize::try_from(take_number(input)?).ok()?;
    input.split_off(..length)
}

/// Splits a sort key into its first eight bytes, as a big-endian number, and the rest.
pub(crate) fn split_number(key: &[u8]) -> (u64, &[u8]) {
    key.split_first_chunk().map_or((0, key), |(number, rest)| (u64::from_be_bytes(*number), rest))
}

pub(crate) fn join_number(number: u64, rest: &[u8]) -> Vec<u8> {
    [&number.to_be_bytes(), rest].concat()
}
