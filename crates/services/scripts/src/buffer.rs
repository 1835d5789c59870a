//! Bytes that a library function collects for a script. They count as memory and as work of the run.

use mlua::Value;

use crate::native::Call;
use crate::run::Outcome;

const HELD_BYTES_STEP: usize = 4096;

pub(crate) struct Buffer<'a> {
    call: &'a Call<'a>,
    bytes: Vec<u8>,
    held_bytes: usize,
}

impl<'a> Buffer<'a> {
    pub(crate) fn new(call: &'a Call<'a>) -> Self {
        Self { call, bytes: Vec::new(), held_bytes: 0 }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) -> Outcome<()> {
        self.call.run.work(1 + bytes.len() / 16)?;
        let missing = (self.bytes.len() + bytes.len()).saturating_sub(self.held_bytes);
        if missing > 0 {
            self.hold(missing + HELD_BYTES_STEP)?;
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Counts memory until the buffer is dropped.
    pub(crate) fn hold(&mut self, bytes: usize) -> Outcome<()> {
        self.held_bytes = self.held_bytes.saturating_add(bytes);
        self.call.run.hold(self.call.lua, bytes)
    }

    pub(crate) fn finish(self) -> Outcome<Value> {
        self.call.text(&self.bytes)
    }
}

impl Drop for Buffer<'_> {
    fn drop(&mut self) {
        self.call.run.release(self.held_bytes);
    }
}
