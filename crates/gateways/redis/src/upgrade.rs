//! The forms of commands that store something that release 0.1.3 does not know. They wait for the end of an upgrade.
//!
//! Other new commands need no gate: they store the usual records, and an older node rejects them without effect.

use bytes::Bytes;
use slipring_node::Node;

use crate::lua::Library;

/// The first protocol version with idempotent producers of streams, and with `server` in Lua.
const LEVEL: u8 = 14;

/// Checks the words of an `XADD`. Returns the error reply.
pub(crate) fn check_xadd(node: &Node, words: &[Bytes]) -> Result<(), String> {
    if slipring_types::names_producer(words) { check(node, "XADD with IDMP or IDMPAUTO") } else { Ok(()) }
}

/// Checks a library before it is stored. One that an older node cannot load would take all functions of the bucket from that node.
pub(crate) fn check_library(node: &Node, library: &Library) -> Result<(), String> {
    if library.uses_server { check(node, "a library that registers through `server`") } else { Ok(()) }
}

fn check(node: &Node, subject: &str) -> Result<(), String> {
    if node.layout().has_used(LEVEL) {
        return Ok(());
    }
    Err(format!(
        "ERR {subject} must wait for the end of the cluster's upgrade; nothing was done: upgrade all nodes, and run \
         `slipring upgrade finish` if the upgrade is held"
    ))
}
