//! The counters of channels.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use slipring_model::{Error, NodeId};
use slipring_tasks::warn_limited;

/// The counters of one node.
#[derive(Default)]
pub(crate) struct Counts {
    refused: AtomicU64,
    lost: AtomicU64,
    slow: AtomicU64,
    events_sent: AtomicU64,
}

impl Counts {
    /// Notes a message or a subscription that this node refuses.
    pub(crate) fn refuse(&self, error: &Error) {
        self.refused.fetch_add(1, Relaxed);
        warn_limited!(reason = &*error.message, "a message or a subscription is refused");
    }

    /// Notes a message that a member may have missed.
    pub(crate) fn lose(&self, peer: NodeId, reason: &str) {
        self.lost.fetch_add(1, Relaxed);
        warn_limited!(node = %peer.short(), reason, "the subscribers of a member may miss a message");
    }

    /// Notes the end of a subscription over HTTP, gRPC or the library.
    pub(crate) fn end_slow(&self) {
        self.slow.fetch_add(1, Relaxed);
        warn_limited!(
            "a subscription ends, because its waiting messages take too much memory; read them faster"
        );
    }

    pub(crate) fn send_events(&self, count: usize) {
        self.events_sent.fetch_add(count as u64, Relaxed);
    }

    /// The name, the description and the value of each counter.
    pub(crate) fn all(&self) -> [(&'static str, &'static str, u64); 4] {
        [
            ("channel_refusals", "Messages and subscriptions that were refused", &self.refused),
            ("channel_messages_lost", "Messages that another member has not confirmed", &self.lost),
            ("channel_slow_subscribers", "Subscriptions over HTTP and gRPC that read too slowly", &self.slow),
            ("key_events_sent", "Messages with events of keys that went to other nodes", &self.events_sent),
        ]
        .map(|(name, help, count)| (name, help, count.load(Relaxed)))
    }
}
