//! Turns the result of a script into a reply. All reads are raw, so no code of the script runs here.

use std::io::Write;

use mlua::{Lua, Table, Value};

use crate::host::{Invocation, Stopped};
use crate::limits::DEPTH_MAX;
use crate::native::{VALUE_WORK, number_of, until_zero};
use crate::number;
use crate::run::{Outcome, Run};

pub(crate) struct Writer<'a> {
    lua: &'a Lua,
    run: &'a Run,
    is_resp3: bool,
    output: &'a mut Vec<u8>,
    output_bytes_max: usize,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(
        lua: &'a Lua,
        run: &'a Run,
        invocation: &Invocation<'_>,
        output: &'a mut Vec<u8>,
    ) -> Self {
        let output_bytes_max = output.len().saturating_add(invocation.reply_bytes_max);
        Self { lua, run, is_resp3: invocation.is_resp3, output, output_bytes_max }
    }

    pub(crate) fn value(&mut self, value: &Value, depth: usize) -> Outcome<()> {
        self.run.work(VALUE_WORK)?;
        let Value::Table(table) = value else { return self.scalar(value) };
        if depth >= DEPTH_MAX {
            return self.line(b'-', b"ERR reached lua stack limit");
        }
        if self.tagged_scalar(table)? {
            return Ok(());
        }
        if let Value::Table(map) = table.raw_get("map")? {
            return self.collection(&map, true, depth);
        }
        if let Value::Table(set) = table.raw_get("set")? {
            return self.collection(&set, false, depth);
        }
        let length = self.count(table.sequence_values::<Value>())?;
        self.header(b'*', length as i64)?;
        (1..=length).try_for_each(|index| self.value(&table.raw_get(index)?, depth + 1))
    }

    /// Writes a status or an error. Line breaks become spaces, so that a script cannot forge a second reply.
    pub(crate) fn line(&mut self, kind: u8, text: &[u8]) -> Outcome<()> {
        self.reserve(text.len() + 3)?;
        self.output.push(kind);
        self.output.extend(on_one_line(text));
        self.output.extend_from_slice(b"\r\n");
        Ok(())
    }

    fn collection(&mut self, table: &Table, is_map: bool, depth: usize) -> Outcome<()> {
        let count = self.count(table.pairs::<Value, Value>())? as i64;
        match (self.is_resp3, is_map) {
            (true, _) => self.header(if is_map { b'%' } else { b'~' }, count)?,
            (false, _) => self.header(b'*', if is_map { 2 * count } else { count })?,
        }
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            self.value(&key, depth + 1)?;
            if is_map {
                self.value(&value, depth + 1)?;
            }
        }
        Ok(())
    }

    #[inline(never)]
    fn count<T>(&self, mut items: impl Iterator<Item = mlua::Result<T>>) -> Outcome<usize> {
        items.try_fold(0, |count, item| {
            item?;
            self.run.work(VALUE_WORK).map(|()| count + 1)
        })
    }

    #[inline(never)]
    fn scalar(&mut self, value: &Value) -> Outcome<()> {
        match (value, number_of(value)) {
            (Value::String(text), _) => self.bulk(b'$', b"", &text.as_bytes()),
            (_, Some(number)) => self.header(b':', number::truncate(number)),
            (Value::Boolean(is_true), _) if self.run.is_resp3.get() => match self.is_resp3 {
                true => self.line(b'#', if *is_true { b"t" } else { b"f" }),
                false => self.header(b':', i64::from(*is_true)),
            },
            (Value::Boolean(true), _) => self.header(b':', 1),
            _ if self.is_resp3 => self.line(b'_', b""),
            _ => self.header(b'$', -1),
        }
    }

    /// Returns `false` if the table stands for no single value.
    #[inline(never)]
    fn tagged_scalar(&mut self, table: &Table) -> Outcome<bool> {
        self.run.work(6 * VALUE_WORK)?;
        if let Value::String(text) = table.raw_get("err")? {
            self.line(b'-', until_zero(&text.as_bytes()))?;
        } else if let Value::String(text) = table.raw_get("ok")? {
            self.line(b'+', until_zero(&text.as_bytes()))?;
        } else if let Some(double) = number_of(&table.raw_get("double")?) {
            let text = match double {
                _ if double.is_nan() => "nan".to_owned(),
                _ if double == 0.0 && double.is_sign_negative() => "-0".to_owned(),
                _ => number::exact(double),
            };
            self.numeral(b',', text.as_bytes())?;
        } else if let Value::String(text) = table.raw_get("big_number")? {
            self.numeral(b'(', &on_one_line(&text.as_bytes()).collect::<Vec<_>>())?;
        } else if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let Value::String(format) = verbatim.raw_get("format")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            let mut prefix = *b"   :";
            prefix
                .iter_mut()
                .zip(until_zero(&format.as_bytes()).iter().take(3))
                .for_each(|(to, from)| *to = *from);
            let (kind, prefix) =
                if self.is_resp3 { (b'=', prefix.as_slice()) } else { (b'$', b"".as_slice()) };
            self.bulk(kind, prefix, &text.as_bytes())?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// RESP2 has no such type, and gets the text as a string.
    fn numeral(&mut self, kind: u8, text: &[u8]) -> Outcome<()> {
        if self.is_resp3 { self.line(kind, text) } else { self.bulk(b'$', b"", text) }
    }

    fn bulk(&mut self, kind: u8, prefix: &[u8], bytes: &[u8]) -> Outcome<()> {
        self.header(kind, (prefix.len() + bytes.len()) as i64)?;
        self.reserve(prefix.len() + bytes.len() + 2)?;
        [prefix, bytes, b"\r\n"].into_iter().for_each(|part| self.output.extend_from_slice(part));
        Ok(())
    }

    fn header(&mut self, kind: u8, number: i64) -> Outcome<()> {
        write!(self.output, "{}{number}\r\n", char::from(kind)).expect("a vector takes all bytes");
        self.reserve(0)
    }

    fn reserve(&mut self, bytes: usize) -> Outcome<()> {
        if self.output.len() + bytes > self.output_bytes_max {
            return Err(self.run.halt(Stopped::LargeReply));
        }
        if self.output.len() + bytes > self.output.capacity() {
            // The buffer exists twice while it grows.
            self.run.cover(self.lua, 2 * self.output.len() + bytes)?;
        }
        self.run.work(bytes / 16)
    }
}

fn on_one_line(text: &[u8]) -> impl Iterator<Item = u8> {
    text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte })
}
