//! Turns the result of a script into a reply. All reads are raw, so no code of the script runs here.

use mlua::{Lua, Table, Value};
use slipring_formats::resp::Sink;

use crate::host::{Invocation, Stopped};
use crate::limits::DEPTH_MAX;
use crate::native::{VALUE_WORK, number_of, until_zero};
use crate::number;
use crate::run::{Outcome, Run};

pub(crate) struct Writer<'a> {
    lua: &'a Lua,
    run: &'a Run,
    sink: Sink<'a>,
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
        Self { lua, run, sink: Sink { out: output, is_resp3: invocation.is_resp3 }, output_bytes_max }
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
        let length = self.count(table.sequence_values::<bool>())?;
        self.write(0, |sink| sink.array(length))?;
        (1..=length).try_for_each(|index| self.value(&table.raw_get(index)?, depth + 1))
    }

    /// Writes a status or an error.
    pub(crate) fn line(&mut self, kind: u8, text: &[u8]) -> Outcome<()> {
        self.write(text.len(), |sink| sink.line(kind, text))
    }

    fn collection(&mut self, table: &Table, is_map: bool, depth: usize) -> Outcome<()> {
        let count = self.count(table.pairs::<bool, bool>())?;
        self.write(0, |sink| if is_map { sink.map(count) } else { sink.set(count) })?;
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
            (Value::String(text), _) => self.bulk(&text.as_bytes()),
            (_, Some(number)) => self.integer(number::truncate(number)),
            (Value::Boolean(is_true), _) if self.run.is_resp3.get() => match self.sink.is_resp3 {
                true => self.line(b'#', if *is_true { b"t" } else { b"f" }),
                false => self.integer(i64::from(*is_true)),
            },
            (Value::Boolean(true), _) => self.integer(1),
            _ => self.write(0, Sink::null),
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
            let mut prefix = *b"   ";
            prefix
                .iter_mut()
                .zip(until_zero(&format.as_bytes()).iter().take(3))
                .for_each(|(to, from)| *to = *from);
            let text = text.as_bytes();
            self.write(text.len(), |sink| sink.verbatim(prefix, &text))?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// RESP2 has no such type, and gets the text as a string.
    fn numeral(&mut self, kind: u8, text: &[u8]) -> Outcome<()> {
        if self.sink.is_resp3 { self.line(kind, text) } else { self.bulk(text) }
    }

    fn bulk(&mut self, bytes: &[u8]) -> Outcome<()> {
        self.write(bytes.len(), |sink| sink.bulk(bytes))
    }

    fn integer(&mut self, number: i64) -> Outcome<()> {
        self.write(0, |sink| sink.integer(number))
    }

    /// Writes an element whose content has the size `bytes`, within the limits of the run.
    fn write(&mut self, bytes: usize, write: impl FnOnce(&mut Sink<'a>)) -> Outcome<()> {
        self.check_length(bytes)?;
        if self.sink.out.len() + Sink::bulk_bytes(bytes) > self.sink.out.capacity() {
            // The buffer exists twice while it grows.
            self.run.cover(self.lua, 2 * self.sink.out.len() + bytes)?;
        }
        self.run.work(bytes / 16)?;
        write(&mut self.sink);
        self.check_length(0)
    }

    fn check_length(&self, more: usize) -> Outcome<()> {
        if self.sink.out.len() + more > self.output_bytes_max {
            return Err(self.run.halt(Stopped::LargeReply));
        }
        Ok(())
    }
}

fn on_one_line(text: &[u8]) -> impl Iterator<Item = u8> {
    text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte })
}
