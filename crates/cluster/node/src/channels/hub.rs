//! The subscribers of this node.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::{Error, ErrorKind, NodeId, Pattern, limits, planted};
use slipring_tasks::{lock, run_for};
use slipring_wire::{Publish, Subscribed, SubscriberCounts, Topic, TopicKind};

use crate::channels::census::{Census, matching};
use crate::channels::counts::Counts;
use crate::channels::demand::{Demand, may_get_events};

/// The most bytes of names in one list of topics. Longer lists are cut off.
const LIST_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The beginning of the channels for events of a key.
const KEY_CHANNELS: &[u8] = b"__keyspace@";
/// The most bytes before the key in the name of such a channel.
const KEY_CHANNEL_BYTES: usize = 32;

/// The approximate memory of a subscription apart from the name of its topic, in bytes.
const TOPIC_BYTES: usize = 256;

/// A message for one subscriber.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'m> {
    /// The topic of the subscription.
    pub topic: &'m Topic,
    /// The channel of the message.
    pub channel: &'m Bytes,
    /// The message.
    pub message: &'m Bytes,
    /// Whether the publisher is on this node.
    pub is_local: bool,
    /// Encodings of this delivery, which all subscribers of the topic share. Each protocol has a place of its own.
    pub encoded: &'m [OnceCell<Bytes>; 2],
}

/// The receiving end of subscriptions.
pub trait Subscriber: Send + Sync {
    /// Takes a message, without waiting. Returns `false` if the subscriber does not take it, has ended or is too slow.
    fn receive(&self, delivery: Delivery<'_>) -> bool;

    /// Whether the subscriber takes events of keys from other nodes. The answer must not change.
    fn takes_remote_events(&self) -> bool {
        true
    }
}

/// All subscribers by topic.
#[derive(Default)]
pub(crate) struct Hub {
    topics: Mutex<Topics>,
    last_id: AtomicU64,
    /// Wakes the task that reports subscriber counts to peers.
    pub(crate) changed: tokio::sync::Notify,
    /// `None` for a hub without a cluster.
    demand: Option<Arc<Demand>>,
    pub(crate) counts: Arc<Counts>,
}

#[derive(Default)]
struct Topics {
    subscribers: BTreeMap<Topic, BTreeMap<u64, Arc<dyn Subscriber>>>,
    patterns: BTreeMap<Topic, Pattern>,
    census: Census,
}

/// The subscriptions of one subscriber. Dropping them ends them.
pub struct Subscriptions {
    hub: Arc<Hub>,
    id: u64,
    subscriber: Arc<dyn Subscriber>,
    topics: BTreeSet<Topic>,
    bytes: usize,
}

impl Hub {
    pub(crate) fn new(demand: Arc<Demand>) -> Self {
        Self { demand: Some(demand), ..Self::default() }
    }

    /// Passes a message to all subscribers of its channel. Returns the number of those that took it.
    ///
    /// `is_local` tells whether the publisher is on this node.
    pub(crate) fn publish(&self, Publish { topic, message }: &Publish, is_local: bool) -> u64 {
        let mut topics = lock(&self.topics);
        let Topics { subscribers, patterns, .. } = &mut *topics;
        let mut count = 0;
        for subscribed in matching(topic, patterns) {
            let all = subscribers.get(subscribed).into_iter().flat_map(BTreeMap::values);
            let (channel, encoded) = (&topic.name, &Default::default());
            let delivery = Delivery { topic: subscribed, channel, message, is_local, encoded };
            count += all.filter(|subscriber| subscriber.receive(delivery)).count() as u64;
        }
        count
    }

    /// The subscribers that would receive a message, on this node and on reachable peers.
    pub(crate) fn count(&self, channel: &Topic, reachable: &[NodeId]) -> u64 {
        let Topics { subscribers, patterns, census } = &mut *lock(&self.topics);
        let here = matching(channel, patterns).filter_map(|topic| subscribers.get(topic)).map(BTreeMap::len);
        census.count(channel, |peer| reachable.contains(&peer)).saturating_add(here.sum::<usize>() as u64)
    }

    pub(crate) fn next_report(&self, peer: NodeId) -> Option<SubscriberCounts> {
        let Topics { subscribers, census, .. } = &mut *lock(&self.topics);
        census.next_report(peer, subscribers)
    }

    pub(crate) fn with_census(&self, change: impl FnOnce(&mut Census)) {
        change(&mut lock(&self.topics).census);
    }

    /// The topics with subscribers, and the number of subscribers of each.
    pub(crate) fn list(&self, Subscribed { kind, names }: &Subscribed) -> Vec<(Bytes, u64)> {
        let topics = lock(&self.topics);
        let count = |topic: &Topic| topics.subscribers.get(topic).map(|subscribers| subscribers.len() as u64);
        if !names.is_empty() {
            let named = names.iter().map(|name| Topic { kind: *kind, name: name.clone() });
            return named.filter_map(|topic| Some((topic.name.clone(), count(&topic)?))).collect();
        }
        let mut room = LIST_BYTES_MAX;
        let all = topics.subscribers.iter().filter(|(topic, _)| topic.kind == *kind);
        let all = all.map(|(topic, subscribers)| (topic.name.clone(), subscribers.len() as u64));
        all.take_while(|(name, _)| {
            let has_room = name.len() <= room;
            room = room.saturating_sub(name.len());
            has_room
        })
        .collect()
    }
}

impl Subscriptions {
    /// A subscriber without subscriptions.
    pub(crate) fn new(hub: &Arc<Hub>, subscriber: Arc<dyn Subscriber>) -> Self {
        let id = hub.last_id.fetch_add(1, Ordering::Relaxed);
        Self { hub: Arc::clone(hub), id, subscriber, topics: BTreeSet::new(), bytes: 0 }
    }

    /// The topics of the subscriber.
    #[must_use]
    pub fn topics(&self) -> &BTreeSet<Topic> {
        &self.topics
    }

    /// About how many bytes the subscriptions take in memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Subscribes to a topic. Returns `false` if the subscriber has this subscription already.
    ///
    /// # Errors
    /// `Invalid`: the name is too long.
    pub fn add(&mut self, topic: &Topic) -> Result<bool, Error> {
        check(topic).inspect_err(|error| self.hub.counts.refuse(error))?;
        if self.topics.contains(topic) {
            return Ok(false);
        }
        let pattern = match topic.kind {
            TopicKind::Pattern => Some(Pattern::read(&topic.name)),
            TopicKind::Channel | TopicKind::Sharded => None,
        };
        let pattern =
            pattern.transpose().map_err(|error| Error::new(ErrorKind::Invalid, error.to_string()))?;
        self.bytes += bytes_of(topic);
        let mut topics = lock(&self.hub.topics);
        topics.patterns.extend(pattern.map(|pattern| (topic.clone(), pattern)));
        let subscribers = topics.subscribers.entry(topic.clone()).or_default();
        subscribers.insert(self.id, Arc::clone(&self.subscriber));
        topics.census.note_change(topic);
        drop(topics);
        self.hub.changed.notify_one();
        self.topics.insert(topic.clone());
        self.demand_of(topic).into_iter().for_each(Demand::add);
        Ok(true)
    }

    /// Waits until the other nodes send the messages of a new subscription. Only events of keys need this, for up to a second.
    pub fn settled(&self, topic: &Topic) -> impl Future<Output = ()> + Send + use<> {
        let answers = self.demand_of(topic).and_then(Demand::withdrawal);
        async move {
            if let Some(answers) = answers {
                answers.await;
            }
        }
    }

    /// The demand in which a topic counts.
    fn demand_of(&self, topic: &Topic) -> Option<&Demand> {
        self.hub.demand.as_deref().filter(|_| self.subscriber.takes_remote_events() && may_get_events(topic))
    }

    /// Ends the subscription to a topic, if there is one.
    pub fn remove(&mut self, topic: &Topic) -> bool {
        let is_subscribed = self.topics.remove(topic);
        // Planted bug: a subscriber receives messages from channels that it has left.
        if is_subscribed && !planted("KeepSubscription") {
            self.bytes -= bytes_of(topic);
            self.end(topic);
        }
        is_subscribed
    }

    fn end(&self, topic: &Topic) {
        lock(&self.hub.topics).remove(topic, self.id);
        self.hub.changed.notify_one();
        self.demand_of(topic).into_iter().for_each(Demand::remove);
    }
}

/// Checks the length of a name.
///
/// # Errors
/// `Invalid`: the name is too long.
pub(crate) fn check(topic: &Topic) -> Result<(), Error> {
    let is_of_key = topic.name.starts_with(KEY_CHANNELS);
    let more = if is_of_key { KEY_CHANNEL_BYTES } else { 0 };
    if topic.name.len() <= limits::KEY_BYTES_MAX + more {
        return Ok(());
    }
    let message = format!("the name of a channel has at most {} bytes", limits::KEY_BYTES_MAX);
    Err(Error::new(ErrorKind::Invalid, message))
}

fn bytes_of(topic: &Topic) -> usize {
    let pattern = if topic.kind == TopicKind::Pattern { Pattern::bytes_for(topic.name.len()) } else { 0 };
    TOPIC_BYTES + topic.name.len() + pattern
}

impl Topics {
    fn remove(&mut self, topic: &Topic, id: u64) {
        let Some(subscribers) = self.subscribers.get_mut(topic) else { return };
        subscribers.remove(&id);
        self.census.note_change(topic);
        if subscribers.is_empty() {
            self.subscribers.remove(topic);
            self.patterns.remove(topic);
        }
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        // Others may publish between two topics.
        let end_all = || self.topics.iter().for_each(|topic| self.end(topic));
        run_for(self.bytes, end_all);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Log(Mutex<Vec<String>>);

    impl Subscriber for Log {
        fn receive(&self, delivery: Delivery<'_>) -> bool {
            let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
            let Delivery { topic, channel, message, .. } = delivery;
            self.0.lock().push([&topic.name, channel, message].map(text).join(" "));
            true
        }
    }

    fn topic(kind: TopicKind, name: &str) -> Topic {
        Topic { kind, name: Bytes::copy_from_slice(name.as_bytes()) }
    }

    fn publish(hub: &Hub, kind: TopicKind, channel: &str) -> u64 {
        hub.publish(&Publish { topic: topic(kind, channel), message: "m".into() }, true)
    }

    #[test]
    fn message_reaches_each_matching_subscription() {
        let (hub, log) = (Arc::new(Hub::default()), Arc::new(Log::default()));
        let mut subscriptions = Subscriptions::new(&hub, Arc::clone(&log) as Arc<dyn Subscriber>);
        for (kind, name) in [(TopicKind::Channel, "a"), (TopicKind::Pattern, "a*"), (TopicKind::Sharded, "a")]
        {
            assert_eq!(subscriptions.add(&topic(kind, name)), Ok(true));
            assert_eq!(subscriptions.add(&topic(kind, name)), Ok(false));
        }
        assert_eq!(publish(&hub, TopicKind::Channel, "a"), 2);
        assert_eq!(publish(&hub, TopicKind::Channel, "ab"), 1);
        assert_eq!(publish(&hub, TopicKind::Sharded, "a"), 1, "no pattern matches it");
        assert_eq!(publish(&hub, TopicKind::Pattern, "a*"), 0, "a pattern is no channel");
        assert_eq!(*log.0.lock(), ["a a m", "a* a m", "a* ab m", "a a m"]);
        let subscribed = |kind| hub.list(&Subscribed { kind, names: Vec::new() });
        assert_eq!(subscribed(TopicKind::Pattern), [("a*".into(), 1)]);
        assert!(subscriptions.remove(&topic(TopicKind::Pattern, "a*")));
        assert_eq!(publish(&hub, TopicKind::Channel, "ab"), 0);
        drop(subscriptions);
        assert_eq!(publish(&hub, TopicKind::Channel, "a"), 0);
        assert!(hub.topics.lock().subscribers.is_empty() && hub.topics.lock().patterns.is_empty());
    }
}
