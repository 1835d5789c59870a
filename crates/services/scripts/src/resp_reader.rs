//! Turns the reply of a command into a Lua value.

use mlua::{Table, Value};

use crate::limits::DEPTH_MAX;
use crate::native::{Call, VALUE_WORK, with_small_input};
use crate::run::Outcome;

/// The elements for which an array gets room in advance.
const CAPACITY_MAX: usize = 1024;
const MALFORMED: &str = "the reply of the command is malformed";

pub(crate) fn read(call: &Call<'_>, reply: &[u8]) -> Outcome<Value> {
    with_small_input(call.lua, reply.len(), || Reader { call, rest: reply }.value(0))
}

struct Reader<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn value(&mut self, depth: usize) -> Outcome<Value> {
        self.call.run.work(VALUE_WORK)?;
        let end = memchr::memchr(b'\r', self.rest).filter(|_| depth < DEPTH_MAX).ok_or(MALFORMED)?;
        let (kind, line) = self.take(end)?.split_first().ok_or(MALFORMED)?;
        match kind {
            b'$' | b'*' if line == b"-1" => Ok(Value::Boolean(false)),
            b'*' | b'>' => Ok(Value::Table(self.table(*kind, parse(line)?, depth)?)),
            b'%' | b'~' => {
                let table = self.table(*kind, parse(line)?, depth)?;
                self.call.tagged(if *kind == b'%' { "map" } else { "set" }, Value::Table(table))
            }
            // A script does not see attributes.
            b'|' => self.table(b'%', parse(line)?, depth).and_then(|_| self.value(depth + 1)),
            _ => self.scalar(*kind, line),
        }
    }

    fn table(&mut self, kind: u8, count: usize, depth: usize) -> Outcome<Table> {
        let capacity = if kind == b'*' { count.min(self.rest.len()).min(CAPACITY_MAX) } else { 0 };
        let table = self.call.lua.create_table_with_capacity(capacity, 0)?;
        for index in 1..=count {
            let first = self.value(depth + 1)?;
            match kind {
                b'%' => table.raw_set(first, self.value(depth + 1)?)?,
                b'~' => table.raw_set(first, true)?,
                _ => table.raw_set(index, first)?,
            }
        }
        Ok(table)
    }

    #[inline(never)]
    fn scalar(&mut self, kind: u8, line: &[u8]) -> Outcome<Value> {
        let call = self.call;
        match kind {
            b'$' => call.text(self.take(parse(line)?)?),
            b':' => Ok(Value::Number(parse::<i64>(line)? as f64)),
            b'+' => call.tagged("ok", call.text(line)?),
            b'-' => call.tagged("err", call.text(line)?),
            b'!' => call.tagged("err", call.text(self.take(parse(line)?)?)?),
            b'_' => Ok(Value::Nil),
            b'#' => Ok(Value::Boolean(line == b"t")),
            b',' => call.tagged("double", Value::Number(parse(line)?)),
            b'(' => call.tagged("big_number", call.text(line)?),
            b'=' => {
                let (body, table) = (self.take(parse(line)?)?, call.lua.create_table()?);
                table.raw_set("string", call.text(body.get(4..).ok_or(MALFORMED)?)?)?;
                table.raw_set("format", call.text(body.get(..3).ok_or(MALFORMED)?)?)?;
                call.tagged("verbatim_string", Value::Table(table))
            }
            _ => Err(MALFORMED.into()),
        }
    }

    /// Takes some bytes and the line break after them.
    fn take(&mut self, length: usize) -> Outcome<&'a [u8]> {
        let bytes = self.rest.split_off(..length).ok_or(MALFORMED)?;
        self.rest = self.rest.strip_prefix(b"\r\n").ok_or(MALFORMED)?;
        Ok(bytes)
    }
}

fn parse<T: std::str::FromStr>(line: &[u8]) -> Outcome<T> {
    Ok(std::str::from_utf8(line).ok().and_then(|text| text.parse().ok()).ok_or(MALFORMED)?)
}
