//! `cjson.encode`. A table with only positive integers as keys is an array, and an empty table is an object.

use mlua::{Table, Value};
use slipring_formats::resp::Digits;

use super::settings::{Settings, Switch};
use crate::buffer::Buffer;
use crate::limits::DEPTH_MAX;
use crate::native::{Call, VALUE_WORK, number_of, type_name};
use crate::number;
use crate::run::{Fault, Outcome};

pub(super) fn encode(call: &Call<'_>, settings: Settings, value: &Value) -> Outcome<Value> {
    let mut encoder = Encoder { call, settings, output: Buffer::new(call) };
    encoder.value(value, 1)?;
    encoder.output.finish()
}

struct Encoder<'a> {
    call: &'a Call<'a>,
    settings: Settings,
    output: Buffer<'a>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Outcome<()> {
        self.call.run.work(VALUE_WORK)?;
        let Value::Table(table) = value else { return self.scalar(value) };
        match self.array_length(table, depth)? {
            0 => self.object(table, depth),
            length => {
                for index in 1..=length {
                    self.output.push(if index == 1 { b"[" } else { b"," })?;
                    self.value(&table.raw_get(index)?, depth + 1)?;
                }
                self.output.push(b"]")
            }
        }
    }

    fn object(&mut self, table: &Table, depth: usize) -> Outcome<()> {
        self.output.push(b"{")?;
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            self.key(&key, index == 0)?;
            self.value(&value, depth + 1)?;
        }
        self.output.push(b"}")
    }

    /// Returns 0 for an object. This and the other steps are not inlined, to keep the recursive frames small.
    #[inline(never)]
    fn array_length(&self, table: &Table, depth: usize) -> Outcome<usize> {
        if depth > self.settings.encode_depth_max.min(DEPTH_MAX) {
            return Err(Fault::Message(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let (mut count, mut last) = (0_usize, 0);
        for pair in table.pairs::<Value, bool>() {
            self.call.run.work(VALUE_WORK)?;
            let index = number_of(&pair?.0).filter(|index| *index >= 1.0 && index.fract() == 0.0);
            let Some(index) = index else { return Ok(0) };
            (count, last) = (count + 1, last.max(index as usize));
        }
        let Settings { sparse_ratio, sparse_safe, sparse_as_object, .. } = self.settings;
        match sparse_ratio > 0 && last > count.saturating_mul(sparse_ratio) && last > sparse_safe {
            false => Ok(last),
            true if sparse_as_object == Switch::On => Ok(0),
            true => Err("Cannot serialise table: excessively sparse array".into()),
        }
    }

    #[inline(never)]
    fn key(&mut self, key: &Value, is_first: bool) -> Outcome<()> {
        self.output.push(if is_first { b"\"" } else { b",\"" })?;
        match (key, number_of(key)) {
            (Value::String(text), _) => self.escaped(&text.as_bytes())?,
            (_, Some(number)) => self.number(number)?,
            _ => return Err(refusal(key, "table key must be a number or string")),
        }
        self.output.push(b"\":")
    }

    #[inline(never)]
    fn scalar(&mut self, value: &Value) -> Outcome<()> {
        match value {
            Value::String(text) => {
                self.output.push(b"\"")?;
                self.escaped(&text.as_bytes())?;
                self.output.push(b"\"")
            }
            Value::Boolean(true) => self.output.push(b"true"),
            Value::Boolean(false) => self.output.push(b"false"),
            _ if value.is_nil() || value.is_null() => self.output.push(b"null"),
            _ => self.number(number_of(value).ok_or_else(|| refusal(value, "type not supported"))?),
        }
    }

    fn number(&mut self, number: f64) -> Outcome<()> {
        if number.fract() == 0.0 && number != 0.0 && number.abs() < 10f64.powi(self.settings.digits as i32) {
            return self.output.push(&Digits::signed(number as i64));
        }
        if number.is_finite() {
            return self.output.push(number::rounded(number, self.settings.digits).as_bytes());
        }
        match self.settings.encode_invalid_numbers {
            Switch::Off => Err("Cannot serialise number: must not be NaN or Inf".into()),
            Switch::On => self.output.push(number::exact(number).as_bytes()),
            Switch::Null => self.output.push(b"null"),
        }
    }

    fn escaped(&mut self, text: &[u8]) -> Outcome<()> {
        let is_special = |byte: &u8| matches!(byte, ..32 | 127 | b'"' | b'\\' | b'/');
        for piece in text.chunks(4096).flat_map(|chunk| chunk.split_inclusive(is_special)) {
            let Some((last, plain)) = piece.split_last().filter(|(last, _)| is_special(last)) else {
                self.output.push(piece)?;
                continue;
            };
            self.output.push(plain)?;
            match last {
                8 => self.output.push(b"\\b")?,
                b'\t' => self.output.push(b"\\t")?,
                b'\n' => self.output.push(b"\\n")?,
                12 => self.output.push(b"\\f")?,
                b'\r' => self.output.push(b"\\r")?,
                b'"' | b'\\' | b'/' => self.output.push(&[b'\\', *last])?,
                _ => self.output.push(format!("\\u{last:04x}").as_bytes())?,
            }
        }
        Ok(())
    }
}

fn refusal(value: &Value, reason: &str) -> Fault {
    Fault::Message(format!("Cannot serialise {}: {reason}", type_name(value)))
}
