//! The engine of a build without Lua. It has the interface of `slipring-scripts`, and rejects all code.
//!
//! Such a node still stores the libraries of its shards, because the executor treats them as plain bytes.

#![allow(dead_code, reason = "only a script that runs would use the whole interface")]

use bytes::Bytes;
use slipring_model::{Error, ErrorKind};

use super::MISSING;
use crate::executor::message;

// Code is never compiled or run, so these limits have no effect.
pub(crate) const COMPILED_GROWTH: usize = 1;
pub(crate) const MEMORY_BYTES_MAX: usize = 1;
pub(crate) const SOURCE_BYTES_MAX: usize = 1;

#[derive(Clone, Copy)]
pub(crate) struct Flags {
    pub(crate) no_writes: bool,
    pub(crate) allow_oom: bool,
}

impl Flags {
    pub(crate) fn names(self) -> Vec<&'static str> {
        self.no_writes.then_some("no-writes").into_iter().collect()
    }
}

#[derive(Clone)]
pub(crate) struct Script {
    pub(crate) sha: [u8; 40],
    pub(crate) body: Bytes,
    pub(crate) flags: Option<Flags>,
}

impl Script {
    pub(crate) fn compile(_body: Bytes) -> Result<Self, String> {
        Err(MISSING.to_owned())
    }
}

#[derive(Clone)]
pub(crate) struct Function {
    pub(crate) name: String,
    pub(crate) description: Option<Bytes>,
    pub(crate) flags: Flags,
}

#[derive(Clone)]
pub(crate) struct Library {
    pub(crate) name: String,
    pub(crate) code: Bytes,
    pub(crate) functions: Vec<Function>,
}

impl Library {
    pub(crate) fn load_within(_code: Bytes, _granted_bytes: usize) -> Result<Self, String> {
        Err(MISSING.to_owned())
    }
}

pub(crate) struct Invocation<'a> {
    pub(crate) keys: &'a [Bytes],
    pub(crate) arguments: &'a [Bytes],
    pub(crate) is_resp3: bool,
    pub(crate) seed: u64,
    pub(crate) reply_bytes_max: usize,
}

pub(crate) struct Interrupted;

pub(crate) enum Stopped {
    Interrupted,
    Memory,
    LargeReply,
}

pub(crate) trait Host {
    fn call(&mut self, command: &[Bytes], is_resp3: bool, reply: &mut Vec<u8>) -> Result<(), Interrupted>;
    fn may_run(&mut self, command: &[Bytes]) -> Result<bool, &'static str>;
    fn tick(&mut self) -> Result<(), Interrupted>;
    fn grant(&mut self, needed: usize, wanted: usize) -> Result<usize, Interrupted>;
    fn clock(&mut self) -> f64;
    fn log(&mut self, level: u8, text: &[u8]);
}

pub(crate) fn limit_idle_states(_bytes: usize) {}

/// Rejects the script that a peer has sent. The whole transaction fails, so none of its other commands takes effect.
pub(crate) fn run(
    script: &message::Script,
    _invocation: &Invocation<'_>,
    _host: &mut dyn Host,
    _reply: &mut Vec<u8>,
) -> Result<Result<(), Stopped>, Error> {
    let message = format!(
        "node {} must run the scripts for these keys, but was built without Lua; nothing was done: build every node \
         with the Cargo feature `lua`",
        script.node.id
    );
    Err(Error::new(ErrorKind::Invalid, message))
}
