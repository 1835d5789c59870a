//! The demand for events of keys: a node without subscribers for them asks its peers to skip it.
//!
//! A peer obeys for a few seconds, and not beyond its connection. So a lost message or a restart stops no events for long.
//!
//! Invariant: a node withdraws its request before its first such subscription exists for the client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use slipring_model::{Moment, NodeId};
use slipring_peering::Peering;
use slipring_wire::{SkipEvents, Topic, TopicKind};

use crate::channels::peers;

/// The interval of the requests, which is also the time for their answers, and the milliseconds for which each holds.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
const SKIP_MS: u32 = 3_000;
/// The beginnings of the channels for events of keys.
const EVENTS: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];

/// The answers of all peers to one request.
type Answers = Shared<BoxFuture<'static, ()>>;

/// The demand of this node and of its peers.
pub(crate) struct Demand {
    peering: Arc<Peering>,
    /// Requests are sent under this lock, so they arrive in the order of the changes.
    own: Mutex<Own>,
    /// The time until which each peer wants no events.
    skipped: Mutex<BTreeMap<NodeId, Moment>>,
}

#[derive(Default)]
struct Own {
    subscriptions: usize,
    /// Whether peers may skip this node.
    is_skipped: bool,
    withdrawal: Option<Answers>,
}

impl Demand {
    pub(crate) fn new(peering: Arc<Peering>) -> Self {
        Self { peering, own: Mutex::default(), skipped: Mutex::default() }
    }

    /// Counts a subscription that may receive events.
    pub(crate) fn add(&self) {
        let mut own = self.own.lock();
        own.subscriptions += 1;
        if std::mem::take(&mut own.is_skipped) {
            own.withdrawal = Some(self.tell(0));
        }
    }

    pub(crate) fn remove(&self) {
        self.own.lock().subscriptions -= 1;
    }

    /// The answers to the last withdrawal. After them, every peer that has answered sends events.
    pub(crate) fn withdrawal(&self) -> Option<Answers> {
        self.own.lock().withdrawal.clone()
    }

    /// Asks the peers to skip this node, if the cluster has events and this node no subscriber for them.
    pub(crate) fn renew(&self) {
        let has_events = self.peering.layout().is_some_and(|layout| layout.key_events().are_on());
        let mut own = self.own.lock();
        if has_events && own.subscriptions == 0 {
            own.is_skipped = true;
            drop(self.tell(SKIP_MS));
        }
    }

    /// Notes the request of a peer.
    pub(crate) fn note(&self, peer: NodeId, SkipEvents { for_ms }: SkipEvents) {
        let (mut skipped, now) = (self.skipped.lock(), self.peering.now());
        skipped.insert(peer, now.after(Duration::from_millis(for_ms.min(SKIP_MS).into())));
        skipped.retain(|_, until| now < *until);
    }

    /// Removes the peers that want no events.
    pub(crate) fn keep_wanting(&self, peers: &mut Vec<NodeId>) {
        let (skipped, now) = (self.skipped.lock(), self.peering.now());
        peers.retain(|peer| skipped.get(peer).is_none_or(|until| *until <= now));
    }

    fn tell(&self, for_ms: u32) -> Answers {
        let (reachable, _) = peers::reachable_and_away(&self.peering);
        let answers = peers::ask(&self.peering, reachable, &SkipEvents { for_ms }, INTERVAL);
        let answers = answers.map(drop).boxed().shared();
        // Without this task, the answers would count as late.
        self.peering.tasks.spawn("demand for events", answers.clone());
        answers
    }
}

/// Whether a subscription may receive events of keys. A pattern may, unless its plain beginning excludes them.
pub(crate) fn may_get_events(Topic { kind, name }: &Topic) -> bool {
    let plain = name.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
    match kind {
        TopicKind::Channel => EVENTS.iter().any(|start| name.starts_with(start)),
        TopicKind::Pattern => EVENTS.iter().any(|start| plain.starts_with(start) || start.starts_with(plain)),
        TopicKind::Sharded => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_topics_that_exclude_events_want_none() {
        let wants = |kind, name: &'static str| may_get_events(&Topic { kind, name: name.into() });
        for pattern in
            ["*", "?_key*", "__key*__:*", "[_]*", "\\_*", "__keyspace@0__:a*", "__keyevent@0__:set"]
        {
            assert!(wants(TopicKind::Pattern, pattern), "{pattern}");
        }
        assert!(!wants(TopicKind::Pattern, "news.*") && !wants(TopicKind::Pattern, "__redis__:*"));
        assert!(wants(TopicKind::Channel, "__keyevent@0__:set") && !wants(TopicKind::Channel, "*"));
    }
}
