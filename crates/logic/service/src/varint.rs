//! Numbers in LEB128, and bytes after their length, as cells, pages and bundles store them. `postcard` writes the same bytes.

/// The length of a number's encoding.
#[inline(always)]
#[must_use]
pub fn varint_bytes(number: u64) -> usize {
    if number < 0x80 { 1 } else { number.ilog2() as usize / 7 + 1 }
}

/// Passes each byte of a number's encoding to `push`.
#[inline(always)]
pub fn encode_varint(mut number: u64, mut push: impl FnMut(u8)) {
    while number >= 0x80 {
        push(number as u8 | 0x80);
        number >>= 7;
    }
    push(number as u8);
}

/// Appends a number.
#[inline(always)]
pub fn put_varint(out: &mut Vec<u8>, number: u64) {
    encode_varint(number, |byte| out.push(byte));
}

/// Reads a number, and moves past it. `None` if it is cut off, or has more than 64 bits.
#[inline(always)]
pub fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let (number, rest) = match **input {
        [only @ ..0x80, ref rest @ ..] => (u64::from(only), rest),
        [low, high @ ..0x80, ref rest @ ..] => (u64::from(low & 0x7f) | u64::from(high) << 7, rest),
        [low, middle, high @ ..0x80, ref rest @ ..] => {
            (u64::from(low & 0x7f) | u64::from(middle & 0x7f) << 7 | u64::from(high) << 14, rest)
        }
        _ => split_long_varint(input)?,
    };
    *input = rest;
    Some(number)
}

fn split_long_varint(mut input: &[u8]) -> Option<(u64, &[u8])> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *input.split_off_first()?;
        let part = u64::from(byte & 0x7f);
        if part << shift >> shift != part {
            return None;
        }
        number |= part << shift;
        if byte < 0x80 {
            return Some((number, input));
        }
    }
    None
}

/// Appends bytes after their length.
#[inline]
pub fn put_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    // The members of sets have no value, and even an empty copy is a call.
    if !bytes.is_empty() {
        out.extend_from_slice(bytes);
    }
}

/// Reads bytes that [`put_sized`] has written, and moves past them.
#[inline(always)]
pub fn take_sized<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_varint(input)?).ok()?;
    let (bytes, rest) = input.split_at_checked(length)?;
    *input = rest;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_each_length_are_those_of_postcard() {
        for number in (0..64).flat_map(|bit| [(1 << bit) - 1, 1 << bit]).chain([u64::MAX]) {
            let mut encoded = Vec::new();
            put_varint(&mut encoded, number);
            assert_eq!(Ok(&encoded), postcard::to_vec(&number).as_ref());
            assert_eq!(encoded.len(), varint_bytes(number));
            assert_eq!(take_varint(&mut encoded.as_slice()), Some(number));
            encoded.pop();
            assert_eq!(take_varint(&mut encoded.as_slice()), None, "{number} is cut off");
        }
    }

    #[test]
    fn number_above_64_bits_is_rejected() {
        assert_eq!(take_varint(&mut [[0xff; 9].as_slice(), &[2]].concat().as_slice()), None);
    }
}
