//! The only way from source text to a Lua function.

use mlua::chunk::ChunkMode;
use mlua::{Lua, Table};

use crate::limits::{JUMPS_MAX, SOURCE_BYTES_MAX};

/// Compiles text. Lua 5.1 does not verify bytecode, so that is refused.
pub(crate) fn compile(lua: &Lua, source: &[u8], name: &str, globals: &Table) -> mlua::Result<mlua::Function> {
    check_length(source).map_err(mlua::Error::RuntimeError)?;
    let jumps: usize =
        ["elseif", "break"].iter().map(|word| memchr::memmem::find_iter(source, word).count()).sum();
    if jumps > JUMPS_MAX {
        return Err(mlua::Error::runtime(format!(
            "the source has more than {JUMPS_MAX} of 'elseif' and 'break'"
        )));
    }
    // The parser does not protect the name of the chunk from the collector (CVE-2025-49844).
    lua.gc_stop();
    let function = lua
        .load(source)
        .set_name(name)
        .set_mode(ChunkMode::Text)
        .set_environment(globals.clone())
        .into_function();
    lua.gc_restart();
    function
}

pub(crate) fn check_length(source: &[u8]) -> Result<(), String> {
    if source.len() > SOURCE_BYTES_MAX {
        return Err(format!("the source is longer than {SOURCE_BYTES_MAX} bytes"));
    }
    Ok(())
}
