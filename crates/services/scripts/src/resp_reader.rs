//! Turns the reply of a command into a Lua value.

use mlua::{Table, Value};
use slipring_formats::resp::{Element, Elements};

use crate::limits::DEPTH_MAX;
use crate::native::{Call, VALUE_WORK};
use crate::run::Outcome;

/// The elements for which an array gets room in advance.
const CAPACITY_MAX: usize = 1024;
const MALFORMED: &str = "the reply of the command is malformed";

pub(crate) fn read(call: &Call<'_>, reply: &[u8]) -> Outcome<Value> {
    let mut reader = Reader { call, elements: Elements::of(reply) };
    // A number needs no memory in the Lua state.
    if reply.starts_with(b":") {
        return reader.value(0);
    }
    call.decode(reply, || reader.value(0))
}

struct Reader<'a> {
    call: &'a Call<'a>,
    elements: Elements<'a>,
}

impl Reader<'_> {
    fn value(&mut self, depth: usize) -> Outcome<Value> {
        self.call.run.work(VALUE_WORK)?;
        let element = self.elements.next().filter(|_| depth < DEPTH_MAX).ok_or(MALFORMED)?;
        let (Element::Array(count) | Element::Set(count) | Element::Map(count) | Element::Attributes(count)) =
            element
        else {
            return self.scalar(element);
        };
        let table = Value::Table(self.table(&element, count, depth)?);
        match element {
            Element::Set(_) => self.call.tagged("set", table),
            Element::Map(_) => self.call.tagged("map", table),
            // A script does not see attributes.
            Element::Attributes(_) => self.value(depth + 1),
            _ => Ok(table),
        }
    }

    fn table(&mut self, head: &Element<'_>, count: usize, depth: usize) -> Outcome<Table> {
        let capacity = if matches!(head, Element::Array(_)) { count.min(CAPACITY_MAX) } else { 0 };
        let table = self.call.lua.create_table_with_capacity(capacity, 0)?;
        for index in 1..=count {
            let first = self.value(depth + 1)?;
            match head {
                Element::Array(_) => table.raw_seti(index, first)?,
                Element::Set(_) => table.raw_set(first, true)?,
                _ => table.raw_set(first, self.value(depth + 1)?)?,
            }
        }
        Ok(table)
    }

    #[inline(never)]
    fn scalar(&self, element: Element<'_>) -> Outcome<Value> {
        let call = self.call;
        match element {
            Element::Bulk(bytes) => call.text(bytes),
            Element::Integer(number) => Ok(Value::Number(number as f64)),
            Element::Simple(text) => call.tagged("ok", call.text(text)?),
            Element::Error(text) => call.tagged("err", call.text(text)?),
            Element::Absent => Ok(Value::Boolean(false)),
            Element::Null => Ok(Value::Nil),
            Element::Boolean(is_true) => Ok(Value::Boolean(is_true)),
            Element::Double(text) => {
                let number = str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(MALFORMED)?;
                call.tagged("double", Value::Number(number))
            }
            Element::BigNumber(digits) => call.tagged("big_number", call.text(digits)?),
            Element::Verbatim { format, text } => {
                let table = call.lua.create_table()?;
                table.raw_set("string", call.text(text)?)?;
                table.raw_set("format", call.text(format)?)?;
                call.tagged("verbatim_string", Value::Table(table))
            }
            _ => Err(MALFORMED.into()),
        }
    }
}
