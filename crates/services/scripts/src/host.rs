//! The contract between the sandbox and its caller.

use bytes::Bytes;

use crate::limits::MEMORY_BYTES_MAX;

/// The host has ended the script. It keeps the reason itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interrupted;

/// The store, as a script sees it.
pub trait Host {
    /// Runs a command and appends its reply, in RESP3 if `is_resp3`. A refused command gives an error reply.
    fn call(&mut self, command: &[Bytes], is_resp3: bool, reply: &mut Vec<u8>) -> Result<(), Interrupted>;

    /// Answers `redis.acl_check_cmd`. The error is the text to raise, with its code.
    fn may_run(&mut self, command: &[Bytes]) -> Result<bool, &'static str>;

    /// Lets the host end a long script. The sandbox counts work between ticks, and has no other limit on time.
    fn tick(&mut self) -> Result<(), Interrupted>;

    /// Returns the bytes that the run may use in all: at least `needed`, and `wanted` if the host can spare them.
    fn grant(&mut self, _needed: usize, _wanted: usize) -> Result<usize, Interrupted> {
        Ok(MEMORY_BYTES_MAX)
    }

    /// Answers `os.clock`: seconds from any origin, which advance while the script runs.
    fn clock(&mut self) -> f64 {
        0.0
    }

    /// Takes a line of `redis.log`. Levels go from 0 (debug) to 3 (warning).
    fn log(&mut self, level: u8, text: &[u8]);
}

/// Why a script has no reply. The caller drops all changes of the script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// The host returned [`Interrupted`].
    Interrupted,
    /// The script needed more than [`MEMORY_BYTES_MAX`], or one of its allocations exceeded the grant of the host.
    Memory,
    /// The reply is longer than [`Invocation::reply_bytes_max`].
    LargeReply,
}

/// The input of one run.
#[derive(Clone, Copy, Debug)]
pub struct Invocation<'a> {
    /// `KEYS`, or the first argument of a function.
    pub keys: &'a [Bytes],
    /// `ARGV`, or the second argument of a function.
    pub arguments: &'a [Bytes],
    /// Whether the client speaks RESP3.
    pub is_resp3: bool,
    /// The seed of `math.random`.
    pub seed: u64,
    /// The length of the longest reply.
    pub reply_bytes_max: usize,
}
