//! The forms of commands that store something that release 0.1.3 does not know. They wait for the end of an upgrade.
//!
//! Other new commands need no gate: they store the usual records, and an older node rejects them without effect.

use bytes::Bytes;
use slipring_model::Feature;
use slipring_node::Node;

use crate::lua::Library;

/// Checks the words of an `XADD`. Returns the error reply.
pub(crate) fn check_xadd(node: &Node, words: &[Bytes]) -> Result<(), String> {
    if slipring_types::names_producer(words) {
        check(node, Feature::StreamProducers, "XADD with IDMP or IDMPAUTO")
    } else {
        Ok(())
    }
}

/// Checks a library before it is stored. One that an older node cannot load would take all functions of the bucket from that node.
pub(crate) fn check_library(node: &Node, library: &Library) -> Result<(), String> {
    if library.uses_server {
        check(node, Feature::ServerInLibraries, "a library that registers through `server`")
    } else {
        Ok(())
    }
}

fn check(node: &Node, feature: Feature, subject: &str) -> Result<(), String> {
    if node.layout().uses(feature) {
        return Ok(());
    }
    Err(format!(
        "ERR {subject} must wait for the end of the cluster's upgrade; nothing was done: upgrade all nodes, and run \
         `slipring upgrade finish` if the upgrade is held"
    ))
}
