//! The one door through which an error reaches a script or its reply.
//!
//! `pcall`, `xpcall` and `coroutine.resume` pass each error through `caught`. It replaces the userdata of `mlua` by the
//! real value, and it tells them when the run is stopped.

use std::rc::Rc;

use mlua::{Lua, MultiValue, Value};

use crate::host::Stopped;
use crate::native::{Module, describe};
use crate::run::Run;

/// The chunk name of `prelude.lua`.
pub(crate) const PRELUDE: &str = "=[sandbox]";
const PRELUDE_POSITION: &[u8] = b"[sandbox]:";
/// The frames that are searched for a line of the script.
const LEVELS_MAX: usize = 100;
const SOURCE_NAME_LETTERS_MAX: usize = 200;

/// Defines `caught` and `uncaught`. Both return whether the run goes on, and the error. Neither raises after a stop.
pub(crate) fn install(module: &Module<'_>) -> mlua::Result<()> {
    for (name, is_final) in [("caught", false), ("uncaught", true)] {
        let run = Rc::clone(module.run);
        let function = module.lua.create_function(move |lua, mut values: MultiValue| {
            let error = resolve(lua, &run, values.pop_front().unwrap_or(Value::Nil)).or_else(|failure| {
                // At the end of the stack, this failure replaces the error. A lack of memory is a stop.
                describe(&run, &failure);
                if run.stop.get().is_some() { Ok(Value::Nil) } else { Err(failure) }
            })?;
            if is_final {
                let (source, _, line) = script_frame(lua, &run);
                run.error_place.replace(Some(format!("{source}:{line}")));
            }
            Ok((run.stop.get().is_none(), error))
        })?;
        module.table.raw_set(name, function)?;
    }
    Ok(())
}

/// Returns the error as a script may see it.
pub(crate) fn resolve(lua: &Lua, run: &Run, error: Value) -> mlua::Result<Value> {
    let error = match error {
        Value::Error(error) => match run.raised.take() {
            Some(value) => value,
            None => Value::String(lua.create_string(describe(run, &error))?),
        },
        error => error,
    };
    let Value::String(text) = &error else { return Ok(error) };
    let text = text.as_bytes();
    // Lua reports a refused allocation only by this text.
    if *text == *b"not enough memory" {
        run.halt(Stopped::Memory);
    }
    let Some(rest) = text.strip_prefix(PRELUDE_POSITION) else { return Ok(error) };
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (_, name, line) = script_frame(lua, run);
    let moved = [format!("{name}:{line}").as_bytes(), rest.get(digits..).unwrap_or_default()].concat();
    Ok(Value::String(lua.create_string(moved)?))
}

/// Returns the source, its short name and the line of the innermost function of the script.
fn script_frame(lua: &Lua, run: &Run) -> (String, String, usize) {
    let mut frames = (0..LEVELS_MAX).map_while(|level| {
        lua.inspect_stack(level, |frame| {
            let (line, names) = (frame.current_line()?, frame.source());
            let source = names.source.filter(|source| source != PRELUDE)?;
            Some((
                source.chars().take(SOURCE_NAME_LETTERS_MAX).collect(),
                names.short_src?.into_owned(),
                line,
            ))
        })
    });
    // A tail call into the prelude leaves no frame of the script. That call is usually its last line.
    frames.find_map(|frame| frame).unwrap_or_else(|| {
        let (source, line) = run.source_end.get();
        (source.to_owned(), source.trim_start_matches('@').to_owned(), line)
    })
}
