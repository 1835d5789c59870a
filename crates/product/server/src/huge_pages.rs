//! Defers transparent huge pages until the heap is large. They speed up a node with much data, but double the heap of an empty one.

use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::prctl::{get_thp_disable, set_thp_disable};

/// The size of the heap from which on new memory gets huge pages.
const HEAP_BYTES_MIN: usize = 32 << 20;

static ARE_DEFERRED: AtomicBool = AtomicBool::new(false);

/// Turns huge pages off for now, if this process becomes a node or a sidecar. If they are off already, they stay so.
pub(crate) fn defer() {
    // The parser of the command line would already touch several huge pages.
    if !std::env::args_os()
        .nth(1)
        .is_some_and(|command| command == "start" || command == "join" || command == "sidecar")
    {
        return;
    }
    ARE_DEFERRED.store(get_thp_disable() == Ok(false) && set_thp_disable(true).is_ok(), Ordering::Relaxed);
}

/// Allows huge pages once the heap has grown.
pub(crate) fn follow_heap() {
    if ARE_DEFERRED.load(Ordering::Relaxed) && heap_bytes().is_none_or(|bytes| bytes >= HEAP_BYTES_MIN) {
        ARE_DEFERRED.store(set_thp_disable(false).is_err(), Ordering::Relaxed);
    }
}

fn heap_bytes() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let (_, rest) = status.split_once("RssAnon:")?;
    Some(rest.split_whitespace().next()?.parse::<usize>().ok()? << 10)
}
