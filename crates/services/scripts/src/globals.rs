//! Sets up a Lua state: defines the functions in Rust, and lets `prelude.lua` build the globals from them.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, Table, Value};

use crate::native::{Call, Module, Results, describe, type_name, until_zero};
use crate::registration::Registry;
use crate::run::{Fault, Run};
use crate::{bit, catch, compiler, json, msgpack, number, random, records, redis, registration, strings};

/// The registry key of the environment for `loadstring`.
const ENVIRONMENT: &str = "environment";
/// Errors show only the start of the name of a chunk.
const CHUNK_NAME_BYTES_MAX: usize = 200;

pub(crate) struct Globals {
    pub(crate) of_scripts: Table,
    pub(crate) of_libraries: Table,
    /// Runs a function, and returns whether it succeeded and its result.
    pub(crate) enter: mlua::Function,
    pub(crate) json_settings: Rc<Cell<json::Settings>>,
    pub(crate) registry: Registry,
}

impl Globals {
    pub(crate) fn new(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Self> {
        let (json_settings, registry) = (Rc::default(), Registry::default());
        let table = |install: &dyn Fn(&Module<'_>) -> mlua::Result<()>| {
            let module = Module::new(lua, run)?;
            install(&module).map(|()| module.table)
        };
        let libraries = lua.create_table_from([
            ("redis", table(&redis::install)?),
            ("cjson", table(&|module| json::install(module, &json_settings))?),
            ("cmsgpack", table(&msgpack::install)?),
            ("struct", table(&records::install)?),
            ("bit", table(&bit::install)?),
            ("os", table(&|module| module.define("clock", clock))?),
        ])?;
        let loading_redis = table(&|module| {
            redis::install_for_loading(module)?;
            registration::install(module, &registry)
        })?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name(catch::PRELUDE);
        let (of_scripts, of_libraries, enter): (Table, _, _) =
            prelude.call((table(&install_for_prelude)?, libraries, loading_redis))?;
        lua.set_named_registry_value(ENVIRONMENT, &of_scripts)?;
        Ok(Self { of_scripts, of_libraries, enter, json_settings, registry })
    }
}

fn install_for_prelude(module: &Module<'_>) -> mlua::Result<()> {
    catch::install(module)?;
    random::install(module)?;
    strings::install(module, module.lua.globals().raw_get("pcall")?)?;
    module.define("work", |call| call.run.work(call.number(1)? as usize).map(|()| vec![]))?;
    module.define("step", |call| call.run.step(call.lua).map(|()| vec![]))?;
    module.define("integer", integer)?;
    module.define("loadstring", load_string)
}

fn clock(call: &Call<'_>) -> Results {
    call.run.ask(|host| Ok(vec![Value::Number(host.clock())]))
}

/// Converts a value to an `int` of C. The other arguments are its position and the name of the function, for the error.
fn integer(call: &Call<'_>) -> Results {
    let Some(number) = call.as_number(call.get(1))? else {
        let (position, name, found) = (call.integer(2)?, call.string(3)?, type_name(call.get(1)));
        let name = name.display();
        return Err(Fault::Message(format!(
            "bad argument #{position} to '{name}' (number expected, got {found})"
        )));
    };
    Ok(vec![Value::Number((number::truncate(number) as i32).into())])
}

fn load_string(call: &Call<'_>) -> Results {
    let source = call.string(1)?.as_bytes();
    let name = call.string(if call.get(2).is_nil() { 1 } else { 2 })?.as_bytes();
    let name = String::from_utf8_lossy(until_zero(name.get(..CHUNK_NAME_BYTES_MAX).unwrap_or(&name)));
    call.run.work(1000 + 8 * source.len())?;
    match compiler::compile(call.lua, &source, &name, &call.lua.named_registry_value(ENVIRONMENT)?) {
        Ok(function) => Ok(vec![Value::Function(function)]),
        Err(error) => Ok(vec![Value::Nil, call.text(describe(call.run, &error).as_bytes())?]),
    }
}
