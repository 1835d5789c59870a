//! The library `cjson`.

mod decoder;
mod encoder;
mod settings;

use std::cell::Cell;
use std::rc::Rc;

use mlua::Value;

use crate::native::{Call, Module};
use crate::run::{Fault, Outcome};

pub(crate) use settings::Settings;

pub(crate) fn install(module: &Module<'_>, settings: &Rc<Cell<Settings>>) -> mlua::Result<()> {
    module.table.raw_set("_NAME", "cjson")?;
    module.table.raw_set("_VERSION", "2.1.0")?;
    module.table.raw_set("null", Value::NULL)?;
    let current = Rc::clone(settings);
    module.define("encode", move |call| {
        check_one_argument(call)?;
        Ok(vec![encoder::encode(call, current.get(), call.get(1))?])
    })?;
    let current = Rc::clone(settings);
    module.define("decode", move |call| {
        check_one_argument(call)?;
        let input = call.string(1)?.as_bytes();
        Ok(vec![call.decode(&input, || decoder::decode(call, current.get(), &input))?])
    })?;
    module.define("new", |call| {
        call.run.work(4096)?;
        let module = Module::new(call.lua, call.run)?;
        install(&module, &Rc::default())?;
        Ok(vec![Value::Table(module.table)])
    })?;
    settings::install(module, settings)
}

fn check_one_argument(call: &Call<'_>) -> Outcome<()> {
    if call.values.len() == 1 { Ok(()) } else { Err(Fault::Argument(1, "expected 1 argument".into())) }
}
