//! Library functions in Rust: their arguments, and errors that look like those of functions in C.

use std::rc::Rc;

use mlua::{IntoLuaMulti, Lua, LuaString, MultiValue, Table, Value, Variadic};

use crate::host::Stopped;
use crate::limits::{DECODED_GROWTH_MAX, STRING_BYTES};
use crate::number;
use crate::run::{Fault, Outcome, Run};

/// The work of a call or of a value that crosses between Lua and Rust.
pub(crate) const VALUE_WORK: usize = 32;
/// The work of an error, for which `mlua` writes a traceback.
const ERROR_WORK: usize = 4096;

pub(crate) type Results = Outcome<Vec<Value>>;

/// One call of a library function. Arguments are counted from 1.
pub(crate) struct Call<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) run: &'a Rc<Run>,
    pub(crate) values: MultiValue,
}

impl Call<'_> {
    pub(crate) fn get(&self, position: usize) -> &Value {
        self.values.get(position.wrapping_sub(1)).unwrap_or(&Value::Nil)
    }

    pub(crate) fn string(&self, position: usize) -> Outcome<LuaString> {
        self.as_string(self.get(position))?.ok_or_else(|| self.expected(position, "string"))
    }

    pub(crate) fn number(&self, position: usize) -> Outcome<f64> {
        self.as_number(self.get(position))?.ok_or_else(|| self.expected(position, "number"))
    }

    pub(crate) fn integer(&self, position: usize) -> Outcome<i64> {
        self.number(position).map(number::truncate)
    }

    pub(crate) fn integer_or(&self, position: usize, default: i64) -> Outcome<i64> {
        if self.get(position).is_nil() { Ok(default) } else { self.integer(position) }
    }

    /// Accepts a string or a number.
    pub(crate) fn as_string(&self, value: &Value) -> Outcome<Option<LuaString>> {
        Ok(self.lua.coerce_string(value.clone())?)
    }

    /// Accepts a number, or a string that holds a number.
    pub(crate) fn as_number(&self, value: &Value) -> Outcome<Option<f64>> {
        if let Value::String(text) = value {
            self.run.work(text.as_bytes().len())?;
            return Ok(self.lua.coerce_number(value.clone())?);
        }
        Ok(number_of(value))
    }

    /// Makes a string, and counts the work.
    pub(crate) fn text(&self, bytes: &[u8]) -> Outcome<Value> {
        self.run.work(VALUE_WORK + bytes.len() / 16)?;
        self.run.convert(self.lua, bytes.len() + STRING_BYTES, || {
            Ok(Value::String(self.lua.create_string(bytes)?))
        })
    }

    /// Runs `decode`, which makes Lua values from an encoded input and runs no code of a script.
    pub(crate) fn decode<T>(&self, input: &[u8], decode: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
        self.run.convert(self.lua, input.len().saturating_mul(DECODED_GROWTH_MAX), decode)
    }

    /// Makes a table with one field, such as `{ok = "PONG"}`.
    pub(crate) fn tagged(&self, tag: &str, value: Value) -> Outcome<Value> {
        let table = self.lua.create_table()?;
        table.raw_set(tag, value)?;
        Ok(Value::Table(table))
    }

    /// Makes the error `{err = text}`.
    pub(crate) fn refusal(&self, text: &str) -> Fault {
        self.text(text.as_bytes())
            .and_then(|text| self.tagged("err", text))
            .map_or_else(|fault| fault, Fault::Value)
    }

    fn expected(&self, position: usize, kind: &str) -> Fault {
        let found = if position > self.values.len() { "no value" } else { type_name(self.get(position)) };
        Fault::Argument(position, format!("{kind} expected, got {found}"))
    }
}

/// A table that is being filled with library functions.
pub(crate) struct Module<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) run: &'a Rc<Run>,
    pub(crate) table: Table,
}

impl<'a> Module<'a> {
    pub(crate) fn new(lua: &'a Lua, run: &'a Rc<Run>) -> mlua::Result<Self> {
        Ok(Self { lua, run, table: lua.create_table()? })
    }

    pub(crate) fn define(
        &self,
        name: &str,
        body: impl Fn(&Call<'_>) -> Results + 'static,
    ) -> mlua::Result<()> {
        self.define_boxed(name, Box::new(move |call| body(call).map(Variadic::from)))
    }

    /// As [`Module::define`], for any type of result. The glue of `mlua` is compiled once for each such type.
    pub(crate) fn define_boxed<R: IntoLuaMulti + 'static>(
        &self,
        name: &str,
        body: Box<dyn Fn(&Call<'_>) -> Outcome<R>>,
    ) -> mlua::Result<()> {
        let run = Rc::clone(self.run);
        let function = self.lua.create_function(move |lua, values: MultiValue| {
            let results = run
                .work(VALUE_WORK * (1 + values.len()))
                .and_then(|()| body(&Call { lua, run: &run, values }));
            results.map_err(|fault| raise(lua, &run, fault))
        })?;
        self.table.raw_set(name, function)
    }
}

pub(crate) fn number_of(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(integer) => Some(*integer as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

pub(crate) fn is_true(value: &Value) -> bool {
    !matches!(value, Value::Nil | Value::Boolean(false))
}

pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        _ => value.type_name(),
    }
}

/// Returns the bytes before the first zero, as C reads a string.
pub(crate) fn until_zero(bytes: &[u8]) -> &[u8] {
    memchr::memchr(0, bytes).and_then(|end| bytes.get(..end)).unwrap_or(bytes)
}

/// Returns the text of an error of the engine. If memory has run out, this stops the run.
pub(crate) fn describe(run: &Run, error: &mlua::Error) -> String {
    match error {
        mlua::Error::CallbackError { cause, .. } | mlua::Error::BadArgument { cause, .. } => {
            describe(run, cause)
        }
        mlua::Error::MemoryError(text) => {
            run.halt(Stopped::Memory);
            text.clone()
        }
        mlua::Error::RuntimeError(text) | mlua::Error::SyntaxError { message: text, .. } => {
            text.split("\nstack traceback:").next().unwrap_or_default().to_owned()
        }
        mlua::Error::StackError => "stack overflow".to_owned(),
        _ => error.to_string(),
    }
}

/// Leaves the value of the error in the run, where `catch` finds it, and returns a placeholder.
fn raise(lua: &Lua, run: &Run, fault: Fault) -> mlua::Error {
    let text = match run.work(ERROR_WORK).err().unwrap_or(fault) {
        Fault::Stop => return mlua::Error::StackError,
        Fault::Value(value) => {
            run.raised.replace(Some(value));
            return mlua::Error::StackError;
        }
        Fault::Engine(error) => describe(run, &error),
        Fault::Message(text) => caller_position(lua) + &text,
        Fault::Argument(position, text) => caller_position(lua) + &bad_argument(lua, position, &text),
    };
    run.raised.take();
    mlua::Error::RuntimeError(text)
}

fn caller_position(lua: &Lua) -> String {
    let position = lua
        .inspect_stack(1, |frame| Some(format!("{}:{}: ", frame.source().short_src?, frame.current_line()?)));
    position.flatten().unwrap_or_default()
}

fn bad_argument(lua: &Lua, position: usize, text: &str) -> String {
    let names = lua.inspect_stack(0, |frame| {
        let names = frame.names();
        (names.name.map(String::from), names.name_what == Some("method"))
    });
    let (name, is_method) = names.unwrap_or_default();
    let name = name.as_deref().unwrap_or("?");
    match position {
        1 if is_method => format!("calling '{name}' on bad self ({text})"),
        _ => {
            format!("bad argument #{} to '{name}' ({text})", position.saturating_sub(usize::from(is_method)))
        }
    }
}
