//! The subscriber counts of all nodes, so that `PUBLISH` and `PUBSUB` in a script can reply without waiting for peers.
//!
//! A node reports all its topics to a peer, and then each change. It starts over after a failed report or a new connection. Delivery
//! of messages never depends on these counts.
//!
//! Invariant: at most one report to each peer is in flight, so an old count cannot overtake a newer one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_model::{NodeId, Pattern};
use slipring_wire::{Subscribed, SubscriberCounts, Topic, TopicKind};

/// The memory for the topics of one peer. Further topics are not counted.
const PEER_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The memory of a topic besides its name.
const TOPIC_BYTES: usize = 128;
const PEER_TOPICS_MAX: usize = PEER_BYTES_MAX / TOPIC_BYTES;
/// A peer that falls further behind starts over.
const UNSENT_BYTES_MAX: usize = 2 * PEER_BYTES_MAX;
const REPORT_BYTES_MAX: usize = 256 * 1024;

#[derive(Default)]
pub(crate) struct Census {
    /// A peer without an entry needs all topics.
    unsent: BTreeMap<NodeId, UnsentTopics>,
    received: BTreeMap<NodeId, PeerTopics>,
}

#[derive(Default)]
struct UnsentTopics {
    topics: BTreeSet<Topic>,
    bytes: usize,
}

#[derive(Default)]
struct PeerTopics {
    counts: BTreeMap<Topic, u64>,
    patterns: BTreeMap<Topic, Pattern>,
    bytes: usize,
}

impl Census {
    /// Notes that a topic has gained or lost a subscriber on this node.
    pub(crate) fn note_change(&mut self, topic: &Topic) {
        self.unsent.retain(|_, unsent| {
            unsent.insert(topic);
            unsent.bytes <= UNSENT_BYTES_MAX
        });
    }

    /// Notes that a peer may have lost reports.
    pub(crate) fn start_over(&mut self, peer: NodeId) {
        self.unsent.remove(&peer);
    }

    /// Stops collecting changes for peers that cannot be reached, and forgets the topics of former members.
    pub(crate) fn retain(&mut self, reachable: &[NodeId], is_member: impl Fn(NodeId) -> bool) {
        self.unsent.retain(|peer, _| reachable.contains(peer));
        self.received.retain(|peer, _| is_member(*peer));
    }

    /// The next report for a peer, if it needs one. `own` contains the subscribers of this node.
    pub(crate) fn next_report<S>(
        &mut self,
        peer: NodeId,
        own: &BTreeMap<Topic, BTreeMap<u64, S>>,
    ) -> Option<SubscriberCounts> {
        let is_first = !self.unsent.contains_key(&peer);
        let unsent = self.unsent.entry(peer).or_default();
        if is_first {
            for topic in own.keys().take(PEER_TOPICS_MAX) {
                if unsent.bytes < PEER_BYTES_MAX {
                    unsent.insert(topic);
                }
            }
        }
        let left_bytes = unsent.bytes.saturating_sub(REPORT_BYTES_MAX);
        let mut counts = Vec::new();
        while unsent.bytes > left_bytes
            && let Some(topic) = unsent.topics.pop_first()
        {
            unsent.bytes -= bytes_of(&topic);
            let count = own.get(&topic).map_or(0, BTreeMap::len);
            counts.push((topic, count as u64));
        }
        (is_first || !counts.is_empty()).then_some(SubscriberCounts { is_first, counts })
    }

    pub(crate) fn record(&mut self, peer: NodeId, report: SubscriberCounts) {
        let topics = self.received.entry(peer).or_default();
        if report.is_first {
            *topics = PeerTopics::default();
        }
        for (topic, count) in report.counts {
            topics.set(topic, count);
        }
    }

    /// Adds the subscribers on these peers to `all`. Without names, it adds every topic of the kind.
    pub(crate) fn add_counts(&self, which: &Subscribed, peers: &[NodeId], all: &mut BTreeMap<Bytes, u64>) {
        let named: BTreeSet<Topic> =
            which.names.iter().map(|name| Topic { kind: which.kind, name: name.clone() }).collect();
        for PeerTopics { counts, .. } in peers.iter().filter_map(|peer| self.received.get(peer)) {
            let every =
                counts.iter().take_while(|_| named.is_empty()).filter(|(topic, _)| topic.kind == which.kind);
            for (topic, count) in named.iter().filter_map(|topic| counts.get_key_value(topic)).chain(every) {
                let sum = all.entry(topic.name.clone()).or_default();
                *sum = sum.saturating_add(*count);
            }
        }
    }

    /// The subscribers on reachable peers that would receive a message.
    pub(crate) fn count(&mut self, channel: &Topic, is_reachable: impl Fn(NodeId) -> bool) -> u64 {
        let reachable = self.received.iter_mut().filter(|(peer, _)| is_reachable(**peer));
        let counts = reachable.flat_map(|(_, PeerTopics { counts, patterns, .. })| {
            matching(channel, patterns).filter_map(|topic| counts.get(topic).copied())
        });
        counts.fold(0, u64::saturating_add)
    }
}

impl UnsentTopics {
    fn insert(&mut self, topic: &Topic) {
        if self.topics.insert(topic.clone()) {
            self.bytes += bytes_of(topic);
        }
    }
}

impl PeerTopics {
    fn set(&mut self, topic: Topic, count: u64) {
        let bytes = bytes_of(&topic);
        if self.counts.remove(&topic).is_some() {
            self.patterns.remove(&topic);
            self.bytes -= bytes;
        }
        if count == 0 || self.bytes + bytes > PEER_BYTES_MAX {
            return;
        }
        if topic.kind == TopicKind::Pattern {
            let Ok(pattern) = Pattern::read(&topic.name) else { return };
            self.patterns.insert(topic.clone(), pattern);
        }
        self.counts.insert(topic, count);
        self.bytes += bytes;
    }
}

/// The topics whose subscribers receive the messages of a channel: the channel itself, and the matching patterns.
pub(crate) fn matching<'t>(
    channel: &'t Topic,
    patterns: &'t mut BTreeMap<Topic, Pattern>,
) -> impl Iterator<Item = &'t Topic> {
    let own = (channel.kind != TopicKind::Pattern).then_some(channel);
    let patterns = patterns.iter_mut().take_while(|_| channel.kind == TopicKind::Channel);
    own.into_iter()
        .chain(patterns.filter_map(|(topic, pattern)| pattern.matches(&channel.name).then_some(topic)))
}

fn bytes_of(topic: &Topic) -> usize {
    let pattern = if topic.kind == TopicKind::Pattern { Pattern::bytes_for(topic.name.len()) } else { 0 };
    TOPIC_BYTES + topic.name.len() + pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId([1; 32]);

    fn channel(number: usize) -> Topic {
        Topic { kind: TopicKind::Channel, name: format!("{number:04000}").into() }
    }

    #[test]
    fn counts_converge_although_reports_are_lost() {
        for seed in 0..20 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut own = BTreeMap::<Topic, BTreeMap<u64, ()>>::new();
            let mut sender = Census::default();
            let mut receiver = Census::default();
            for _ in 0..500 {
                let topic = channel(rng.usize(..200));
                sender.note_change(&topic);
                match rng.u64(..4) {
                    0 => own.remove(&topic),
                    count => own.insert(topic, (0..count).map(|id| (id, ())).collect()),
                };
                if rng.u8(..10) == 0
                    && let Some(report) = sender.next_report(PEER, &own)
                {
                    if rng.u8(..4) == 0 { sender.start_over(PEER) } else { receiver.record(PEER, report) }
                }
            }
            while let Some(report) = sender.next_report(PEER, &own) {
                receiver.record(PEER, report);
            }
            for topic in (0..200).map(channel) {
                let expected = own.get(&topic).map_or(0, BTreeMap::len) as u64;
                assert_eq!(receiver.count(&topic, |_| true), expected, "seed {seed}");
                assert_eq!(receiver.count(&topic, |_| false), 0);
            }
        }
    }

    #[test]
    fn topics_of_a_peer_take_bounded_memory() {
        let mut topics = PeerTopics::default();
        for number in 0..5000 {
            topics.set(channel(number), 1);
        }
        assert_eq!(topics.counts.len(), PEER_BYTES_MAX / bytes_of(&channel(0)));
    }
}
