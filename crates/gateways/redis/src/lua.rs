//! The Lua engine. This is the only module that depends on the feature `lua`.
//!
//! Invariant: both builds have the same commands and messages, so their nodes can share a cluster.

#[cfg(not(feature = "lua"))]
mod absent;
#[cfg(feature = "lua")]
mod present;

#[cfg(not(feature = "lua"))]
pub(crate) use absent::*;
#[cfg(feature = "lua")]
pub(crate) use present::*;

/// Whether this build can run scripts.
pub(crate) const IS_PRESENT: bool = cfg!(feature = "lua");

/// The error reply to a scripting command on a node without Lua.
pub(crate) const MISSING: &str =
    "ERR this node was built without Lua; nothing was done: build it with the Cargo feature `lua`";
