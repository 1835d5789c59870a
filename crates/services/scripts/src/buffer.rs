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
        self.hold_up_to(self.bytes.len() + bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Makes sure that at least the given number of bytes are counted.
    #[inline]
    pub(crate) fn hold_up_to(&mut self, bytes: usize) -> Outcome<()> {
        match bytes.saturating_sub(self.held_bytes) {
            0 => Ok(()),
            missing => self.hold(missing + HELD_BYTES_STEP),
        }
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
