//! `redis.register_function`, which collects the functions of a library while its top level runs.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use mlua::{LuaString, Table, Value};

use crate::flags::Flags;
use crate::header;
use crate::native::{Call, Module, Results, VALUE_WORK};
use crate::run::Outcome;

/// A function of a library.
#[derive(Clone, Debug)]
pub struct Function {
    /// The name for `FCALL`, which ignores case.
    pub name: String,
    /// The text for `FUNCTION LIST`.
    pub description: Option<Bytes>,
    /// The declared flags.
    pub flags: Flags,
}

pub(crate) struct Registered {
    pub(crate) functions: Vec<Function>,
    /// The callbacks by their names in lowercase.
    pub(crate) callbacks: Table,
}

/// This is `None` unless the top level of a library runs.
pub(crate) type Registry = Rc<RefCell<Option<Registered>>>;

#[derive(Default)]
struct Declaration {
    name: Option<LuaString>,
    description: Option<LuaString>,
    callback: Option<mlua::Function>,
    flags: Flags,
}

pub(crate) fn install(module: &Module<'_>, registry: &Registry) -> mlua::Result<()> {
    let registry = Rc::clone(registry);
    module.define("register_function", move |call| match registry.borrow_mut().as_mut() {
        Some(registered) => register(call, registered),
        None => Err(call.refusal("ERR redis.register_function can only be called on FUNCTION LOAD command")),
    })
}

fn register(call: &Call<'_>, registered: &mut Registered) -> Results {
    let refuse = |text: &str| call.refusal(&format!("ERR {text}"));
    let declaration = match (call.values.len(), call.get(1)) {
        (1, Value::Table(table)) => named_arguments(call, table)?,
        (1, _) => {
            return Err(refuse(
                "calling redis.register_function with a single argument is only applicable to Lua table \
                 (representing named arguments).",
            ));
        }
        (2, name) => {
            let name = call.as_string(name)?;
            let name =
                name.ok_or_else(|| refuse("first argument to redis.register_function must be a string"))?;
            let callback = call.get(2).as_function().cloned();
            let callback = callback
                .ok_or_else(|| refuse("second argument to redis.register_function must be a function"))?;
            Declaration { name: Some(name), callback: Some(callback), ..Declaration::default() }
        }
        _ => return Err(refuse("wrong number of arguments to redis.register_function")),
    };
    let name = declaration
        .name
        .ok_or_else(|| refuse("redis.register_function must get a function name argument"))?;
    let callback =
        declaration.callback.ok_or_else(|| refuse("redis.register_function must get a callback argument"))?;
    header::check_name(&name.as_bytes()).map_err(|text| call.refusal(text))?;
    let description = declaration.description.map(|text| text.as_bytes());
    let bytes =
        size_of::<Function>() + name.as_bytes().len() + description.as_ref().map_or(0, |text| text.len());
    call.run.hold(call.lua, bytes)?;
    call.run.work(bytes)?;
    let name = name.to_string_lossy();
    let key = name.to_ascii_lowercase();
    if !registered.callbacks.raw_get::<Value>(key.as_str())?.is_nil() {
        return Err(refuse("Function already exists in the library"));
    }
    registered.callbacks.raw_set(key, callback)?;
    let description = description.map(|text| Bytes::copy_from_slice(&text));
    registered.functions.push(Function { name, description, flags: declaration.flags });
    Ok(vec![])
}

fn named_arguments(call: &Call<'_>, table: &Table) -> Outcome<Declaration> {
    let mistyped = |name: &str, kind: &str| {
        call.refusal(&format!("ERR {name} argument given to redis.register_function must be a {kind}"))
    };
    let string = |value: &Value, name: &str| call.as_string(value)?.ok_or_else(|| mistyped(name, "string"));
    let mut declaration = Declaration::default();
    for pair in table.pairs::<Value, Value>() {
        call.run.work(VALUE_WORK)?;
        let (key, value) = pair?;
        let key = call.as_string(&key)?;
        let key = key.ok_or_else(|| {
            call.refusal("ERR named argument key given to redis.register_function must be a string")
        })?;
        match key.as_bytes().to_ascii_lowercase().as_slice() {
            b"function_name" => declaration.name = Some(string(&value, "function_name")?),
            b"description" => declaration.description = Some(string(&value, "description")?),
            b"callback" => {
                declaration.callback =
                    Some(value.as_function().ok_or_else(|| mistyped("callback", "function"))?.clone());
            }
            b"flags" => declaration.flags = flags(call, &value)?,
            _ => return Err(call.refusal("ERR unknown argument given to redis.register_function")),
        }
    }
    Ok(declaration)
}

fn flags(call: &Call<'_>, names: &Value) -> Outcome<Flags> {
    let names = names.as_table().ok_or_else(|| {
        call.refusal(
            "ERR flags argument to redis.register_function must be a table representing function flags",
        )
    })?;
    let mut flags = Flags::default();
    for name in names.sequence_values::<Value>() {
        call.run.work(VALUE_WORK)?;
        if !call.as_string(&name?)?.is_some_and(|name| flags.set(&name.as_bytes().to_ascii_lowercase())) {
            return Err(call.refusal("ERR unknown flag given"));
        }
    }
    Ok(flags)
}
