//! The two kinds of field of Protocol Buffers that the load on queues needs: numbers, and bytes with a length.

use anyhow::{Context, Result, bail};

/// The low three bits of a field's tag.
const NUMBER: u64 = 0;
const BYTES: u64 = 2;

pub(crate) fn add_number(message: &mut Vec<u8>, field: u64, number: u64) {
    add_tag(message, field, NUMBER);
    add_varint(message, number);
}

pub(crate) fn add_bytes(message: &mut Vec<u8>, field: u64, bytes: &[u8]) {
    add_tag(message, field, BYTES);
    add_varint(message, bytes.len() as u64);
    message.extend_from_slice(bytes);
}

/// All values of a field with bytes, a text or a message.
pub(crate) fn bytes_of(mut message: &[u8], field: u64) -> Result<Vec<&[u8]>> {
    let mut values = Vec::new();
    while !message.is_empty() {
        let (tag, number) = (take_varint(&mut message)?, take_varint(&mut message)?);
        match tag & 7 {
            NUMBER => {}
            BYTES => {
                let value = message.split_off(..usize::try_from(number)?).context("a field is cut off")?;
                values.extend((tag >> 3 == field).then_some(value));
            }
            other => bail!("a field has the unexpected type {other}"),
        }
    }
    Ok(values)
}

fn add_tag(message: &mut Vec<u8>, field: u64, kind: u64) {
    add_varint(message, field << 3 | kind);
}

fn add_varint(message: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        message.push(number as u8 | 0x80);
        number >>= 7;
    }
    message.push(number as u8);
}

fn take_varint(message: &mut &[u8]) -> Result<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = message.split_off_first().context("a number is cut off")?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(number);
        }
    }
    bail!("a number has more than 64 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_field_is_found_between_others() {
        let mut message = Vec::new();
        add_number(&mut message, 1, 150);
        assert_eq!(message, [0x08, 0x96, 0x01]);
        for (field, bytes) in [(2, &[7; 200][..]), (3, b"other"), (2, b"")] {
            add_bytes(&mut message, field, bytes);
        }
        assert_eq!(bytes_of(&message, 2).unwrap(), [&[7; 200][..], b""]);
        assert!(bytes_of(&message[..100], 2).is_err());
    }
}
