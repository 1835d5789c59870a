//! The library `cmsgpack`: the part of MessagePack that Redis reads and writes. It has no binary or extension types.

use mlua::{Table, Value};

use crate::buffer::Buffer;
use crate::limits::{DEPTH_MAX, RESULTS_MAX};
use crate::native::{Call, Module, Results, VALUE_WORK, number_of};
use crate::run::{Fault, Outcome};

/// A table at this depth is packed as nil. That also ends cycles.
const PACK_DEPTH_MAX: usize = 16;

pub(crate) fn install(module: &Module<'_>) -> mlua::Result<()> {
    module.table.raw_set("_NAME", "cmsgpack")?;
    module.table.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    module.define("pack", |call| {
        if call.values.is_empty() {
            return Err(Fault::Argument(0, "MessagePack pack needs input.".into()));
        }
        let mut packer = Packer { call, output: Buffer::new(call) };
        call.values.iter().try_for_each(|value| packer.value(value, 0))?;
        Ok(vec![packer.output.finish()?])
    })?;
    module.define("unpack", |call| unpack(call, 0, 0))?;
    module.define("unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)? as i32))?;
    module.define("unpack_limit", |call| unpack(call, call.integer(2)? as i32, call.integer_or(3, 0)? as i32))
}

struct Packer<'a> {
    call: &'a Call<'a>,
    output: Buffer<'a>,
}

impl Packer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Outcome<()> {
        self.call.run.work(VALUE_WORK)?;
        match value {
            Value::Boolean(is_true) => self.output.push(&[0xc2 + u8::from(*is_true)]),
            Value::Integer(integer) if *integer != i64::MAX => self.integer(*integer),
            Value::Integer(integer) => self.float(*integer as f64),
            Value::Number(number) if *number == 0.0 => self.integer(0),
            Value::Number(number) => self.float(*number),
            Value::String(text) => {
                let bytes = text.as_bytes();
                match bytes.len() {
                    length @ ..32 => self.output.push(&[0xa0 | length as u8])?,
                    length @ ..256 => self.tagged(0xd9, length as u64, 1)?,
                    length => self.length(0xda, length)?,
                }
                self.output.push(&bytes)
            }
            Value::Table(table) if depth < PACK_DEPTH_MAX => self.table(table, depth + 1),
            _ => self.output.push(&[0xc0]),
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> Outcome<()> {
        let (mut count, mut last) = (0, Some(0.0_f64));
        for pair in table.pairs::<Value, bool>() {
            self.call.run.work(VALUE_WORK)?;
            let index = number_of(&pair?.0).filter(|index| *index >= 1.0 && index.fract() == 0.0);
            (count, last) = (count + 1, last.zip(index).map(|(last, index)| last.max(index)));
        }
        let is_array = last == Some(count as f64);
        match count {
            ..16 => self.output.push(&[if is_array { 0x90 } else { 0x80 } | count as u8])?,
            _ => self.length(if is_array { 0xdc } else { 0xde }, count)?,
        }
        if is_array {
            return (1..=count).try_for_each(|index| self.value(&table.raw_get(index)?, depth));
        }
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            self.value(&key, depth)?;
            self.value(&value, depth)?;
        }
        Ok(())
    }

    fn integer(&mut self, integer: i64) -> Outcome<()> {
        let (tag, size) = match integer {
            -32..128 => return self.output.push(&[integer as u8]),
            128..0x100 => (0xcc, 1),
            0x100..0x1_0000 => (0xcd, 2),
            0x1_0000..0x1_0000_0000 => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..-32 => (0xd0, 1),
            -0x8000..-0x80 => (0xd1, 2),
            -0x8000_0000..-0x8000 => (0xd2, 4),
            _ => (0xd3, 8),
        };
        self.tagged(tag, integer as u64, size)
    }

    fn float(&mut self, number: f64) -> Outcome<()> {
        if f64::from(number as f32) == number {
            return self.tagged(0xca, (number as f32).to_bits().into(), 4);
        }
        self.tagged(0xcb, number.to_bits(), 8)
    }

    /// `tag` has a length of 16 bits, and the next tag has 32 bits.
    fn length(&mut self, tag: u8, length: usize) -> Outcome<()> {
        if length < 0x1_0000 {
            self.tagged(tag, length as u64, 2)
        } else {
            self.tagged(tag + 1, length as u64, 4)
        }
    }

    fn tagged(&mut self, tag: u8, bits: u64, size: usize) -> Outcome<()> {
        self.output.push(&[tag])?;
        self.output.push(bits.to_be_bytes().get(8 - size..).unwrap_or_default())
    }
}

/// Without a limit and an offset, this returns all values. Otherwise the next offset comes first, or -1 at the end.
fn unpack(call: &Call<'_>, limit: i32, offset: i32) -> Results {
    let input = call.string(1)?.as_bytes();
    let length = input.len();
    if limit < 0 || offset < 0 {
        return Err(Fault::Message(format!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        )));
    }
    let rest = input.get(offset as usize..);
    let rest = rest.ok_or_else(|| {
        Fault::Message(format!("Start offset {offset} greater than input length {length}."))
    })?;
    let (mut unpacker, mut results) = (Unpacker { call, rest }, Vec::new());
    let is_whole = limit == 0 && offset == 0;
    while !unpacker.rest.is_empty() && (is_whole || results.len() < limit as usize) {
        if results.len() >= RESULTS_MAX {
            return Err(
                "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)"
                    .into(),
            );
        }
        results.push(call.decode(unpacker.rest, || unpacker.value(0))?);
    }
    if !is_whole {
        let next = if unpacker.rest.is_empty() { -1.0 } else { (length - unpacker.rest.len()) as f64 };
        results.insert(0, Value::Number(next));
    }
    Ok(results)
}

struct Unpacker<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn value(&mut self, depth: usize) -> Outcome<Value> {
        self.call.run.work(VALUE_WORK)?;
        let tag = self.bits(1)? as u8;
        let (count, is_map) = match tag {
            0x80..=0x9f => (u64::from(tag & 15), tag < 0x90),
            0xdc..=0xdf => (self.bits(2 << (tag & 1))?, tag >= 0xde),
            _ => return self.scalar(tag),
        };
        if depth >= DEPTH_MAX {
            return Err("stack overflow (too many nested tables)".into());
        }
        let table = self.call.lua.create_table()?;
        for index in 1..=count {
            let first = self.value(depth + 1)?;
            match is_map {
                true => table.raw_set(first, self.value(depth + 1)?)?,
                false => table.raw_seti(index as usize, first)?,
            }
        }
        Ok(Value::Table(table))
    }

    fn scalar(&mut self, tag: u8) -> Outcome<Value> {
        Ok(match tag {
            ..=0x7f | 0xe0.. => Value::Number((tag as i8).into()),
            0xa0..=0xbf => self.call.text(self.take(usize::from(tag & 31))?)?,
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(tag == 0xc3),
            0xca => Value::Number(f32::from_bits(self.bits(4)? as u32).into()),
            0xcb => Value::Number(f64::from_bits(self.bits(8)?)),
            // Redis reads an unsigned integer of 64 bits as signed.
            0xcc..=0xcf => Value::Number(self.bits(1 << (tag & 3))? as i64 as f64),
            0xd0..=0xd3 => {
                let unused = 64 - (8 << (tag & 3));
                Value::Number(((self.bits(1 << (tag & 3))? << unused) as i64 >> unused) as f64)
            }
            0xd9..=0xdb => {
                let length = self.bits(1 << (tag - 0xd9))?;
                self.call.text(self.take(length as usize)?)?
            }
            _ => return Err("Bad data format in input.".into()),
        })
    }

    fn bits(&mut self, size: usize) -> Outcome<u64> {
        Ok(self.take(size)?.iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte)))
    }

    fn take(&mut self, size: usize) -> Outcome<&'a [u8]> {
        Ok(self.rest.split_off(..size).ok_or("Missing bytes in input.")?)
    }
}
