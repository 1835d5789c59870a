//! The settings of `cjson`. Each function changes a setting if it gets an argument, and returns the setting.

use std::cell::Cell;
use std::rc::Rc;

use mlua::Value;

use crate::native::{Call, Module, Results};
use crate::run::{Fault, Outcome};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Switch {
    Off,
    On,
    /// Only for `encode_invalid_numbers`.
    Null,
}

#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub(super) sparse_as_object: Switch,
    pub(super) sparse_ratio: usize,
    pub(super) sparse_safe: usize,
    pub(super) encode_depth_max: usize,
    pub(super) decode_depth_max: usize,
    pub(super) digits: usize,
    pub(super) encode_invalid_numbers: Switch,
    pub(super) decode_invalid_numbers: Switch,
    keep_buffer: Switch,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            sparse_as_object: Switch::Off,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth_max: 1000,
            decode_depth_max: 1000,
            digits: 14,
            encode_invalid_numbers: Switch::Off,
            decode_invalid_numbers: Switch::On,
            keep_buffer: Switch::On,
        }
    }
}

pub(super) fn install(module: &Module<'_>, settings: &Rc<Cell<Settings>>) -> mlua::Result<()> {
    let define = |name: &str, count: usize, change: fn(&Call<'_>, &mut Settings) -> Results| {
        let settings = Rc::clone(settings);
        module.define(name, move |call| {
            if call.values.len() > count {
                return Err(Fault::Argument(count + 1, "found too many arguments".into()));
            }
            let mut changed = settings.get();
            change(call, &mut changed).inspect(|_| settings.set(changed))
        })
    };
    define("encode_sparse_array", 3, |call, to| {
        Ok(vec![
            switch(call, &mut to.sparse_as_object, false)?,
            integer(call, 2, &mut to.sparse_ratio, 0, i32::MAX)?,
            integer(call, 3, &mut to.sparse_safe, 0, i32::MAX)?,
        ])
    })?;
    define("encode_max_depth", 1, |call, to| {
        Ok(vec![integer(call, 1, &mut to.encode_depth_max, 1, i32::MAX)?])
    })?;
    define("decode_max_depth", 1, |call, to| {
        Ok(vec![integer(call, 1, &mut to.decode_depth_max, 1, i32::MAX)?])
    })?;
    define("encode_number_precision", 1, |call, to| Ok(vec![integer(call, 1, &mut to.digits, 1, 14)?]))?;
    define("encode_keep_buffer", 1, |call, to| Ok(vec![switch(call, &mut to.keep_buffer, false)?]))?;
    define("encode_invalid_numbers", 1, |call, to| {
        Ok(vec![switch(call, &mut to.encode_invalid_numbers, true)?])
    })?;
    define("decode_invalid_numbers", 1, |call, to| {
        Ok(vec![switch(call, &mut to.decode_invalid_numbers, false)?])
    })
}

fn integer(call: &Call<'_>, position: usize, setting: &mut usize, least: i32, most: i32) -> Outcome<Value> {
    let value = call.integer_or(position, *setting as i64)? as i32;
    if !(least..=most).contains(&value) {
        return Err(Fault::Argument(1, format!("expected integer between {least} and {most}")));
    }
    *setting = value as usize;
    Ok(Value::Number(value.into()))
}

fn switch(call: &Call<'_>, setting: &mut Switch, has_null: bool) -> Outcome<Value> {
    *setting = match call.get(1) {
        Value::Nil => *setting,
        Value::Boolean(true) => Switch::On,
        Value::Boolean(false) => Switch::Off,
        _ => match call.string(1)?.to_string_lossy().as_str() {
            "on" => Switch::On,
            "off" => Switch::Off,
            "null" if has_null => Switch::Null,
            other => return Err(Fault::Argument(1, format!("invalid option '{other:.200}'"))),
        },
    };
    if *setting == Switch::Null { call.text(b"null") } else { Ok(Value::Boolean(*setting == Switch::On)) }
}
