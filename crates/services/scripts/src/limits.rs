//! The limits of the sandbox. A unit of work is about one instruction of Lua, or five nanoseconds.

/// The memory of one run: the Lua state with its garbage, and the buffers of library functions.
pub const MEMORY_BYTES_MAX: usize = 128 << 20;
/// Compiled code takes about this many times the bytes of its source.
pub const COMPILED_GROWTH: usize = 4;
/// The length of a script, of a library, and of a chunk for `loadstring`.
pub const SOURCE_BYTES_MAX: usize = 4 << 20;

/// The memory that a run may use beyond the grant of its host. Most scripts need no more.
pub(crate) const FREE_BYTES: usize = 256 << 10;
/// The memory of a string in a table, besides its bytes.
pub(crate) const STRING_BYTES: usize = 64;
/// The most memory that one byte of RESP, JSON or MessagePack takes as a Lua value: a table, and its place in another one.
pub(crate) const DECODED_GROWTH_MAX: usize = 128;
/// The words `elseif` and `break` in one source. The compiler's time grows with the square of their number.
pub(crate) const JUMPS_MAX: usize = 10_000;
/// The nesting of replies, JSON and MessagePack, and the recursion of a pattern.
pub(crate) const DEPTH_MAX: usize = 1000;
/// The results of one library function. Each needs one of the 8,000 slots of a Lua stack.
pub(crate) const RESULTS_MAX: usize = 7900;
/// The work between two ticks.
pub(crate) const TICK_WORK: usize = 16_384;
/// The work of the top level of a library.
pub(crate) const LOAD_WORK_MAX: usize = 40_000_000;
/// A state that is larger after a run is dropped.
pub(crate) const IDLE_BYTES_MAX: usize = 16 << 20;
/// Each thread may keep a state of this size. Larger states share one limit.
pub(crate) const IDLE_FREE_BYTES: usize = 512 << 10;
/// The compiled chunks of one thread.
pub(crate) const CACHE_CHUNKS_MAX: usize = 1000;
/// The sources of the compiled chunks of one thread.
pub(crate) const CACHE_BYTES_MAX: usize = 2 << 20;
