//! Moves Sentinel clients to other nodes before this one stops.
//!
//! A command that meets a closing connection costs some libraries a timeout of several seconds. So the node first serves on while
//! Sentinels report it as down. Then it closes each connection right after a reply, when the next command is furthest away.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;

/// Covers a probe of the other nodes, and the second in which Redisson polls its Sentinel.
const NOTICE_TIME: Duration = Duration::from_millis(1500);
/// A connection without a command in this time is unlikely to have one when the node stops.
const LAST_CALL_TIME: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Drain {
    has_begun: AtomicBool,
    last_call: watch::Sender<()>,
}

impl Drain {
    pub(super) fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Relaxed)
    }

    /// Changes when the plain port must stop listening, and close its connections after their next replies.
    pub(crate) fn last_call(&self) -> watch::Receiver<()> {
        self.last_call.subscribe()
    }

    pub(crate) async fn run(&self) {
        self.has_begun.store(true, Ordering::Relaxed);
        tokio::time::sleep(NOTICE_TIME).await;
        self.last_call.send_replace(());
        tokio::time::sleep(LAST_CALL_TIME).await;
    }
}
