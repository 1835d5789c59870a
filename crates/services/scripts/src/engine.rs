//! The Lua state of a thread, with its compiled chunks.
//!
//! A run takes the state out of its thread and puts it back at the end. So a panic, a lack of memory or a large run
//! drops it. A stop by the host does not: each script that meets a key of another shard has one, and a new state takes milliseconds.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use mlua::{Lua, LuaOptions, LuaString, RegistryKey, StdLib, Table, Value};

use crate::globals::Globals;
use crate::host::{Host, Invocation, Stopped};
use crate::limits::{
    CACHE_BYTES_MAX, CACHE_CHUNKS_MAX, IDLE_BYTES_MAX, IDLE_FREE_BYTES, MEMORY_BYTES_MAX, STRING_BYTES,
};
use crate::native::{VALUE_WORK, describe, until_zero};
use crate::registration::Registered;
use crate::resp_writer::Writer;
use crate::run::{Fault, Outcome, Run};
use crate::{catch, compiler, header, random};

thread_local! {
    static IDLE: Cell<Option<Box<Engine>>> = const { Cell::new(None) };
}

/// The bytes by which the states of all threads exceed `IDLE_FREE_BYTES`, and their limit.
static KEPT_BYTES: AtomicUsize = AtomicUsize::new(0);
static KEPT_BYTES_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Limits the memory of the large Lua states that all threads of this process keep between runs.
pub fn limit_idle_states(bytes: usize) {
    KEPT_BYTES_MAX.store(bytes, Ordering::Relaxed);
}

#[cfg(test)]
pub(crate) fn has_idle_state() -> bool {
    let engine = IDLE.take();
    let has_one = engine.is_some();
    IDLE.set(engine);
    has_one
}

/// The text of an error is cut to this length.
const ERROR_BYTES_MAX: usize = 1 << 20;
/// The memory of the field names, such as `err`, that are looked up in the result of a script.
const FIELD_NAME_BYTES: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Script,
    Library,
}

/// The kind of code that runs. `prelude.lua` has the same numbers.
#[derive(Clone, Copy)]
pub(crate) enum Entry {
    Script = 1,
    Function = 2,
    TopLevel = 3,
}

struct Chunk {
    /// `mlua` has only 8,000 handles, and the arguments of a command need them. A registry key takes none.
    function: RegistryKey,
    last_line: usize,
}

pub(crate) struct Engine {
    pub(crate) run: Rc<Run>,
    globals: Globals,
    chunks: BTreeMap<(Kind, [u8; 40]), Chunk>,
    source_bytes: usize,
    /// Its part of `KEPT_BYTES`.
    kept_bytes: usize,
    lua: Lua,
}

impl Drop for Engine {
    fn drop(&mut self) {
        KEPT_BYTES.fetch_sub(self.kept_bytes, Ordering::Relaxed);
    }
}

impl Engine {
    /// Lends the state of this thread to `task`.
    pub(crate) fn with<T>(task: impl FnOnce(&mut Self) -> T) -> T {
        let mut engine = IDLE.take().unwrap_or_else(|| Box::new(Self::new().expect("the prelude is valid")));
        let result = task(&mut engine);
        let is_sound = matches!(engine.run.stop.take(), None | Some(Stopped::Interrupted));
        if is_sound && !engine.run.has_huge_values() && engine.try_keep() {
            IDLE.set(Some(engine));
        }
        result
    }

    /// Counts this state among those that threads keep. Returns `false` if it is too large.
    fn try_keep(&mut self) -> bool {
        let used = self.lua.used_memory();
        let bytes = used - used % IDLE_FREE_BYTES;
        if bytes == self.kept_bytes {
            return true;
        }
        let before = std::mem::replace(&mut self.kept_bytes, bytes);
        let all = KEPT_BYTES.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed) + bytes - before;
        bytes < before || used <= IDLE_BYTES_MAX && all <= KEPT_BYTES_MAX.load(Ordering::Relaxed)
    }

    fn new() -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::default())?;
        let run = Rc::new(Run::default());
        let globals = Globals::new(&lua, &run)?;
        run.watch(&lua)?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        Ok(Self { run, globals, chunks: BTreeMap::new(), source_bytes: 0, kept_bytes: 0, lua })
    }

    /// Returns the compiled source, or an error reply.
    pub(crate) fn chunk(
        &mut self,
        kind: Kind,
        sha: [u8; 40],
        source: &[u8],
    ) -> Result<mlua::Function, String> {
        self.cached(kind, sha, source).map_err(|error| {
            let text = describe(&self.run, &error).replace(['\r', '\n'], " ");
            match kind {
                Kind::Script => format!("ERR Error compiling script (new function): {text}"),
                Kind::Library => format!("ERR Error compiling function: {text}"),
            }
        })
    }

    fn cached(&mut self, kind: Kind, sha: [u8; 40], source: &[u8]) -> mlua::Result<mlua::Function> {
        let (name, globals) = match kind {
            Kind::Script => ("@user_script", &self.globals.of_scripts),
            Kind::Library => ("@user_function", &self.globals.of_libraries),
        };
        if let Some(chunk) = self.chunks.get(&(kind, sha)) {
            self.run.source_end.set((name, chunk.last_line));
            return self.lua.registry_value(&chunk.function);
        }
        let function = compiler::compile(&self.lua, header::code(source), name, globals)?;
        if self.chunks.len() >= CACHE_CHUNKS_MAX || self.source_bytes + source.len() > CACHE_BYTES_MAX {
            self.chunks.clear();
            self.source_bytes = 0;
            self.lua.expire_registry_values();
        }
        let last_line = 1 + memchr::memchr_iter(b'\n', source.trim_ascii_end()).count();
        self.run.source_end.set((name, last_line));
        self.chunks
            .insert((kind, sha), Chunk { function: self.lua.create_registry_value(&function)?, last_line });
        self.source_bytes += source.len();
        Ok(function)
    }

    /// Starts a run, and connects it to `host` while `task` runs.
    pub(crate) fn hosted<T>(
        &self,
        host: &mut dyn Host,
        value_bytes_max: usize,
        task: impl FnOnce() -> Outcome<T>,
    ) -> Result<T, Stopped> {
        self.run.begin(&self.lua, value_bytes_max);
        self.globals.json_settings.take();
        if self.run.limit(&self.lua, host).is_err() {
            return Err(Stopped::Interrupted);
        }
        let result = Run::with_host(host, task);
        // The compiler runs before the next grant.
        let result = self.lua.set_memory_limit(MEMORY_BYTES_MAX).map(|_| result);
        if let (Ok(Ok(value)), None) = (result, self.run.stop.get()) {
            return Ok(value);
        }
        // Outside the code of the script, the engine fails only for lack of memory.
        self.run.halt(Stopped::Memory);
        Err(self.run.stop.get().unwrap_or(Stopped::Memory))
    }

    /// Runs `task`, and appends its result or its error as a reply. After a stop, `reply` is as it was.
    pub(crate) fn answer(
        &self,
        source: &[u8],
        invocation: &Invocation<'_>,
        host: &mut dyn Host,
        reply: &mut Vec<u8>,
        task: impl FnOnce(Table, Table) -> Outcome<Result<Value, Vec<u8>>>,
    ) -> Result<(), Stopped> {
        let start = reply.len();
        let longest =
            invocation.keys.iter().chain(invocation.arguments).map(Bytes::len).fold(source.len(), usize::max);
        random::seed(&self.run, invocation.seed);
        let result = self.hosted(host, longest, || {
            let input = || Ok((self.strings(invocation.keys)?, self.strings(invocation.arguments)?));
            let words = invocation.keys.iter().chain(invocation.arguments);
            let input_bytes = words.map(|word| word.len() + STRING_BYTES).sum();
            self.run.cover(&self.lua, input_bytes)?;
            let (keys, arguments) = self.run.convert(&self.lua, input_bytes, input)?;
            let result = task(keys, arguments)?;
            let mut writer = Writer::new(&self.lua, &self.run, invocation, reply);
            match result {
                Ok(value) => self.run.convert(&self.lua, FIELD_NAME_BYTES, || writer.value(&value, 0)),
                Err(text) => writer.line(b'-', &text),
            }
        });
        result.inspect_err(|_| reply.truncate(start))
    }

    /// Calls a script or a function. An error gets the suffix with `name` and the line.
    pub(crate) fn call(
        &self,
        entry: Entry,
        body: &mlua::Function,
        name: &[u8],
        input: (Table, Table),
    ) -> Outcome<Result<Value, Vec<u8>>> {
        Ok(self.enter(entry, body, Some(input))?.map_err(|text| match self.run.error_place.take() {
            Some(place) => [&text, b" script: ".as_slice(), name, b", on ", place.as_bytes(), b"."].concat(),
            None => text,
        }))
    }

    /// Runs the top level of a library.
    pub(crate) fn register(&self, library: &mlua::Function) -> Outcome<Result<Registered, Vec<u8>>> {
        self.globals
            .registry
            .replace(Some(Registered { functions: Vec::new(), callbacks: self.lua.create_table()? }));
        let result = self.enter(Entry::TopLevel, library, None);
        let registered = self.globals.registry.take().ok_or(Fault::Stop)?;
        Ok(result?
            .map(|_| registered)
            .map_err(|text| [b"ERR Error registering functions: ", text.as_slice()].concat()))
    }

    fn enter(
        &self,
        entry: Entry,
        body: &mlua::Function,
        input: Option<(Table, Table)>,
    ) -> Outcome<Result<Value, Vec<u8>>> {
        let (keys, arguments) = input.unzip();
        let (is_ok, value): (bool, Value) = self.globals.enter.call((entry as u8, body, keys, arguments))?;
        if is_ok {
            return Ok(Ok(value));
        }
        // Lua calls no handler when memory runs out, so the error may be unresolved.
        let error = catch::resolve(&self.lua, &self.run, value)?;
        self.run.work(0)?;
        self.error_text(error).map(Err)
    }

    fn error_text(&self, error: Value) -> Outcome<Vec<u8>> {
        let (code, value) = match error {
            Value::Table(table) => ("", table.raw_get("err")?),
            Value::Nil => return Ok(b"ERR nil".to_vec()),
            Value::Boolean(is_true) => return Ok(format!("ERR {is_true}").into_bytes()),
            value => ("ERR ", value),
        };
        let Some(text) = self.lua.coerce_string(value)? else { return Ok(b"ERR unknown error".to_vec()) };
        let text = text.as_bytes();
        Ok([code.as_bytes(), until_zero(text.get(..ERROR_BYTES_MAX).unwrap_or(&text))].concat())
    }

    fn strings(&self, items: &[Bytes]) -> Outcome<Table> {
        // After a stop, the table ends early and is dropped.
        let items = items
            .iter()
            .map(|item| self.run.work(VALUE_WORK + item.len() / 16).is_ok().then(|| LuaString::wrap(item)));
        let table = self.lua.create_sequence_from(items)?;
        self.run.work(0).map(|()| table)
    }
}
