//! Libraries of functions, for `FUNCTION LOAD` and `FCALL`.

use bytes::Bytes;

use crate::digest::sha1_hex;
use crate::engine::{Engine, Entry, Kind};
use crate::host::{Host, Interrupted, Invocation, Stopped};
use crate::limits::{LOAD_WORK_MAX, MEMORY_BYTES_MAX};
use crate::registration::Function;
use crate::{compiler, header};

const NO_MEMORY: &str = "OVERLOADED the memory budget of this node has no room for the top level of the library; nothing was \
                         done: back off and try again, or give the node more memory";

/// A library that loads.
#[derive(Clone, Debug)]
pub struct Library {
    /// The name from the `#!lua` line.
    pub name: String,
    /// The source, with its `#!lua` line.
    pub code: Bytes,
    /// The functions, in the order of their registration.
    pub functions: Vec<Function>,
}

impl Library {
    /// Runs the top level of a library, within a fixed amount of work. The error is the text of an error reply.
    pub fn load(code: Bytes) -> Result<Self, String> {
        Self::load_within(code, MEMORY_BYTES_MAX)
    }

    /// As [`Library::load`], with `granted_bytes` bytes of memory for the top level.
    pub fn load_within(code: Bytes, granted_bytes: usize) -> Result<Self, String> {
        compiler::check_length(&code).map_err(|text| format!("ERR Error compiling function: {text}"))?;
        let name = header::library_name(&code)?;
        let functions = Engine::with(|engine| {
            let chunk = engine.chunk(Kind::Library, sha1_hex(&code), &code)?;
            let mut host = NoStore { granted_bytes, lacks_memory: false };
            engine.run.fuel.set(Some(LOAD_WORK_MAX));
            let result = engine.hosted(&mut host, code.len(), || engine.register(&chunk));
            engine.run.fuel.set(None);
            match result {
                Ok(Ok(registered)) => Ok(registered.functions),
                Ok(Err(text)) => Err(String::from_utf8_lossy(&text).replace(['\r', '\n'], " ")),
                Err(stopped)
                    if granted_bytes < MEMORY_BYTES_MAX
                        && (host.lacks_memory || stopped == Stopped::Memory) =>
                {
                    Err(NO_MEMORY.into())
                }
                Err(Stopped::Interrupted) => {
                    Err("ERR Error registering functions: ERR FUNCTION LOAD timeout".into())
                }
                Err(_) => Err("ERR Error registering functions: ERR not enough memory".into()),
            }
        })?;
        if functions.is_empty() {
            return Err("ERR No functions registered".into());
        }
        Ok(Self { name, code, functions })
    }
}

/// Calls a function of a library and appends its reply. After a stop, `reply` is as it was.
///
/// The top level of the library runs again for each call, so no state survives a call.
pub fn call_function(
    code: &Bytes,
    name: &str,
    invocation: &Invocation<'_>,
    host: &mut dyn Host,
    reply: &mut Vec<u8>,
) -> Result<(), Stopped> {
    Engine::with(|engine| {
        let chunk = engine.chunk(Kind::Library, sha1_hex(code), code);
        engine.answer(code, invocation, host, reply, |keys, arguments| {
            let registered = match chunk {
                Ok(chunk) => engine.register(&chunk)?,
                Err(text) => Err(text.into_bytes()),
            };
            let registered = match registered {
                Ok(registered) => registered,
                Err(text) => return Ok(Err(text)),
            };
            let Some(function) =
                registered.functions.iter().find(|found| found.name.eq_ignore_ascii_case(name))
            else {
                return Ok(Err(b"ERR Function not found".to_vec()));
            };
            let callback = registered.callbacks.raw_get(name.to_ascii_lowercase())?;
            engine.call(Entry::Function, &callback, function.name.as_bytes(), (keys, arguments))
        })
    })
}

/// The host while a library loads. The top level has no function that reaches the store.
struct NoStore {
    granted_bytes: usize,
    lacks_memory: bool,
}

impl Host for NoStore {
    fn call(&mut self, _: &[Bytes], _: bool, _: &mut Vec<u8>) -> Result<(), Interrupted> {
        Err(Interrupted)
    }

    fn may_run(&mut self, _: &[Bytes]) -> Result<bool, &'static str> {
        Ok(false)
    }

    fn tick(&mut self) -> Result<(), Interrupted> {
        Ok(())
    }

    fn grant(&mut self, needed: usize, _: usize) -> Result<usize, Interrupted> {
        self.lacks_memory = needed > self.granted_bytes;
        if self.lacks_memory { Err(Interrupted) } else { Ok(self.granted_bytes) }
    }

    fn log(&mut self, _: u8, _: &[u8]) {}
}
