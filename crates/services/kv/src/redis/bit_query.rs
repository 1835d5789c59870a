//! `BITCOUNT` and `BITPOS`. They read a string piece by piece, so a string with pages need not be assembled.

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::{RedisCall, RedisReply};

use super::strings::{clamped, is_reversed, within};
use super::{SYNTAX, error};
use crate::bits;

/// One of these commands with its arguments.
pub struct BitQuery {
    /// The bit that `BITPOS` looks for.
    sought: Option<bool>,
    start: i64,
    /// Without it, the range reaches to the end of the value.
    end: Option<i64>,
    is_in_bits: bool,
}

impl BitQuery {
    /// Parses `BITCOUNT`.
    ///
    /// # Errors
    /// The reply to wrong arguments.
    pub fn count(call: &RedisCall<'_>) -> Result<Self, RedisReply> {
        match call.arguments.len() {
            0 => Ok(Self { sought: None, start: 0, end: None, is_in_bits: false }),
            2..=3 => {
                let (start, end) = (call.integer(0)?, call.integer(1)?);
                // Redis ignores the unit of such a range.
                let is_in_bits = !is_reversed(start, end) && is_in_bits(call, 2)?;
                Ok(Self { sought: None, start, end: Some(end), is_in_bits })
            }
            _ => Err(SYNTAX),
        }
    }

    /// Parses `BITPOS`.
    ///
    /// # Errors
    /// The reply to wrong arguments.
    pub fn position(call: &RedisCall<'_>) -> Result<Self, RedisReply> {
        let sought = Some(sought_bit(call)?);
        match call.arguments.len() {
            1 => Ok(Self { sought, start: 0, end: None, is_in_bits: false }),
            length @ 2..=4 => {
                let (start, is_in_bits) = (call.integer(1)?, is_in_bits(call, 3)?);
                let end = if length > 2 { Some(call.integer(2)?) } else { None };
                Ok(Self { sought, start, end, is_in_bits })
            }
            _ => Err(SYNTAX),
        }
    }

    /// The reply for a string of `length` bytes. `piece` returns the piece at an offset, and may leave out zeros at its end.
    ///
    /// # Errors
    /// That of `piece`.
    pub fn answer(
        &self,
        length: usize,
        piece_bytes: usize,
        piece: &mut dyn FnMut(usize) -> Result<Bytes, Error>,
    ) -> Result<i64, Error> {
        let (units, unit_bits) = if self.is_in_bits { (length * 8, 1) } else { (length, 8) };
        let select = if self.sought.is_some() { clamped } else { within };
        let units = select(units, self.start, self.end.unwrap_or(-1));
        let range = units.start * unit_bits..units.end * unit_bits;
        let mut ones = 0;
        let mut at = range.start;
        while at < range.end {
            let start = at - at % (8 * piece_bytes);
            let end = range.end.min(start + 8 * piece_bytes);
            let bytes = piece(start / 8)?;
            match self.sought {
                None => ones += bits::count(&bytes, at - start..end - start),
                Some(is_one) => {
                    if let Some(found) = bits::first(&bytes, is_one, at - start..end - start) {
                        return Ok((start + found) as i64);
                    }
                }
            }
            at = end;
        }
        Ok(match self.sought {
            None => ones as i64,
            // Without an end, the value counts as if zeros followed it.
            Some(false) if self.end.is_none() && !range.is_empty() => length as i64 * 8,
            Some(_) => -1,
        })
    }
}

/// The first argument of `BITPOS`.
pub(super) fn sought_bit(call: &RedisCall<'_>) -> Result<bool, RedisReply> {
    match call.integer(0)? {
        bit @ (0 | 1) => Ok(bit == 1),
        _ => Err(error("ERR The bit argument must be 1 or 0.")),
    }
}

/// Whether the unit at an argument is `BIT` instead of `BYTE`.
fn is_in_bits(call: &RedisCall<'_>, at: usize) -> Result<bool, RedisReply> {
    match call.bytes(at).to_ascii_lowercase().as_slice() {
        b"bit" => Ok(true),
        b"byte" => Ok(false),
        _ if call.arguments.len() <= at => Ok(false),
        _ => Err(SYNTAX),
    }
}
