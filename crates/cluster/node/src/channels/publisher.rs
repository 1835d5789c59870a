//! Publishes messages to the subscribers of all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use slipring_accounts::Right;
use slipring_model::{Error, ErrorKind, NodeId, limits, planted};
use slipring_peering::Peering;
use slipring_wire::{Publish, SkipEvents, Subscribed, SubscriberCounts, Topic, TopicKind};

use crate::channels::demand::{self, Demand};
use crate::channels::hub::{Hub, Subscriber, Subscriptions, check};
use crate::channels::peers;

/// The channels of a cluster, through one node.
pub struct Channels {
    pub(crate) hub: Arc<Hub>,
    pub(crate) peering: Arc<Peering>,
    pub(crate) demand: Arc<Demand>,
    /// The time that a peer has to answer.
    patience: Duration,
}

/// The number of subscribers that received a message.
pub enum Receivers {
    /// There is no other node.
    Counted(u64),
    /// Other nodes still count theirs. The message is on its way to them.
    Pending(Pin<Box<dyn Future<Output = u64> + Send + Sync>>),
}

/// Counts subscribers without waiting for peers. It does not keep its node alive.
#[derive(Clone, Default)]
pub struct SubscriberCounter {
    hub: Weak<Hub>,
    peering: Weak<Peering>,
}

impl SubscriberCounter {
    /// The counter of a node.
    #[must_use]
    pub fn of(channels: &Channels) -> Self {
        Self { hub: Arc::downgrade(&channels.hub), peering: Arc::downgrade(&channels.peering) }
    }

    /// Stores the counts that a peer reports.
    pub fn record(&self, peer: NodeId, report: SubscriberCounts) {
        if let Some(hub) = self.hub.upgrade() {
            hub.with_census(|census| census.record(peer, report));
        }
    }

    /// As [`Channels::subscribed`]. The subscribers of peers count as they were last reported.
    #[must_use]
    pub fn subscribed(&self, kind: TopicKind, names: Vec<Bytes>) -> BTreeMap<Bytes, u64> {
        let Some((hub, peering)) = self.hub.upgrade().zip(self.peering.upgrade()) else {
            return BTreeMap::new();
        };
        let (reachable, _) = peers::reachable_and_away(&peering);
        let which = Subscribed { kind, names };
        let mut all = hub.list(&which).into_iter().collect();
        hub.with_census(|census| census.add_counts(&which, &reachable, &mut all));
        all
    }

    /// The subscribers that would receive a message. Those of peers count as they were last reported.
    ///
    /// # Errors
    /// `Invalid`: the name or the message is too long.
    pub fn count(&self, topic: &Topic, message: &[u8]) -> Result<u64, Error> {
        check(topic)?;
        check_length(message)?;
        let Some((hub, peering)) = self.hub.upgrade().zip(self.peering.upgrade()) else { return Ok(0) };
        let (reachable, _) = peers::reachable_and_away(&peering);
        Ok(hub.count(topic, &reachable))
    }
}

/// Channels whose messages stay on this node. The default value shares no subscriber with the channels of the cluster.
#[derive(Default)]
pub struct LocalChannels(Arc<Hub>);

impl LocalChannels {
    /// This node's part of the channels of the cluster.
    #[must_use]
    pub fn of(channels: &Channels) -> Self {
        Self(Arc::clone(&channels.hub))
    }

    /// Subscriptions of a new subscriber, without topics.
    pub fn subscriptions(&self, subscriber: Arc<dyn Subscriber>) -> Subscriptions {
        Subscriptions::new(&self.0, subscriber)
    }

    /// Sends a message to the subscribers of a channel.
    pub fn publish(&self, name: Bytes, message: Bytes) {
        self.0.publish(&Publish { topic: Topic { kind: TopicKind::Channel, name }, message }, true);
    }
}

impl Receivers {
    /// Waits for the answers of the other nodes. A node that does not answer counts as 0.
    pub async fn count(self) -> u64 {
        match self {
            Self::Counted(count) => count,
            Self::Pending(count) => count.await,
        }
    }
}

impl Channels {
    /// The channels of the cluster of `peering`, which has `patience` for other nodes.
    #[must_use]
    pub fn new(peering: Arc<Peering>, patience: Duration) -> Self {
        let demand = Arc::new(Demand::new(Arc::clone(&peering)));
        Self { hub: Arc::new(Hub::new(Arc::clone(&demand))), peering, demand, patience }
    }

    /// Reports this node's subscriber counts and its demand for key events to the peers, until it stops.
    pub async fn run(self: Arc<Self>) {
        let mut timer =
            tokio::time::interval_at(tokio::time::Instant::now() + demand::INTERVAL, demand::INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut reports = FuturesUnordered::new();
        let mut busy_peers = BTreeSet::new();
        loop {
            tokio::select! {
                biased;
                _ = timer.tick() => self.demand.renew(),
                Some(peer) = reports.next() => {
                    busy_peers.remove(&peer);
                }
                () = self.hub.changed.notified() => {}
            }
            for peer in self.peers_for_reports() {
                if !busy_peers.contains(&peer)
                    && let Some(report) = self.hub.next_report(peer)
                {
                    busy_peers.insert(peer);
                    reports.push(self.send_report(peer, report).map(move |()| peer));
                }
            }
        }
    }

    fn peers_for_reports(&self) -> Vec<NodeId> {
        let Some(layout) = self.peering.layout() else { return Vec::new() };
        let (reachable, _) = peers::reachable_and_away(&self.peering);
        // A new member may report before it is in this node's layout.
        let is_member = |peer| layout.nodes().contains_key(&peer) || self.peering.is_reachable(peer);
        self.hub.with_census(|census| census.retain(&reachable, is_member));
        reachable
    }

    async fn send_report(&self, peer: NodeId, report: SubscriberCounts) {
        if self.peering.ask(peer, report, self.patience).await.is_err() {
            self.hub.with_census(|census| census.start_over(peer));
            tokio::time::sleep(demand::INTERVAL).await;
        }
    }

    /// Notes that a peer needs no events of keys for a while.
    pub fn skip_events(&self, peer: NodeId, skip: SkipEvents) {
        self.demand.note(peer, skip);
    }

    /// Notes a new connection. The peer may have got subscribers while it could not say so.
    pub fn peer_connected(&self, peer: NodeId) {
        self.demand.note(peer, SkipEvents { for_ms: 0 });
        self.hub.with_census(|census| census.start_over(peer));
        self.hub.changed.notify_one();
    }

    /// The name, the description and the value of each counter, for the metrics.
    pub fn counters(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> + use<> {
        self.hub.counts.all().into_iter()
    }

    /// Subscriptions of a new subscriber, without topics.
    pub fn subscriptions(&self, subscriber: Arc<dyn Subscriber>) -> Subscriptions {
        Subscriptions::new(&self.hub, subscriber)
    }

    /// Sends a message to all subscribers in the cluster. Messages leave in the order of the calls.
    ///
    /// # Errors
    /// `Invalid`: the name or the message is too long. `Forbidden`: the client may not publish there. Nothing was sent.
    pub fn publish(&self, topic: Topic, message: Bytes) -> Result<Receivers, Error> {
        let publish = Publish { topic, message };
        check_message(&publish).inspect_err(|error| self.hub.counts.refuse(error))?;
        Ok(self.send(&publish, peers::reachable_and_away(&self.peering)))
    }

    /// Sends a message to the subscribers of this node and of the `reachable` peers. Those that are `away` miss it.
    pub(crate) fn send(&self, publish: &Publish, (reachable, away): (Vec<NodeId>, Vec<NodeId>)) -> Receivers {
        let (here, counts) = (self.hub.publish(publish, true), Arc::clone(&self.hub.counts));
        away.into_iter().for_each(|peer| counts.lose(peer, "it cannot be reached"));
        let answers = peers::ask(&self.peering, reachable, publish, self.patience);
        let mut total = Box::pin(async move {
            let mut total = here;
            for (peer, answer) in answers.await {
                match answer {
                    Some(count) => total += count,
                    None => counts.lose(peer, "it refuses the message, or does not answer in time"),
                }
            }
            total
        });
        // Planted bug: a message for subscribers leaves when its publisher waits for the number of receivers.
        let first = if planted("PublishLater") { None } else { total.as_mut().now_or_never() };
        first.map_or(Receivers::Pending(total), Receivers::Counted)
    }

    /// The topics of a kind with subscribers in the cluster, and the number of subscribers of each. With `names`, only
    /// those.
    pub async fn subscribed(&self, kind: TopicKind, names: Vec<Bytes>) -> BTreeMap<Bytes, u64> {
        let which = Subscribed { kind, names };
        let mut sums = BTreeMap::new();
        let (reachable, _) = peers::reachable_and_away(&self.peering);
        let answers = peers::ask(&self.peering, reachable, &which, self.patience).await;
        for (name, count) in
            answers.into_iter().filter_map(|(_, answer)| answer).chain([self.hub.list(&which)]).flatten()
        {
            *sums.entry(name).or_default() += count;
        }
        sums
    }

    /// As [`Self::subscribed`], but only with the subscribers of this node.
    #[must_use]
    pub fn subscribed_on_node(&self, kind: TopicKind, names: Vec<Bytes>) -> BTreeMap<Bytes, u64> {
        self.hub.list(&Subscribed { kind, names }).into_iter().collect()
    }

    /// Passes a message from another node to the subscribers of this one. Returns their number.
    #[must_use]
    pub fn receive(&self, publish: &Publish) -> u64 {
        self.hub.publish(publish, false)
    }

    /// The topics with subscribers on this node, and their numbers.
    #[must_use]
    pub fn subscribed_here(&self, which: &Subscribed) -> Vec<(Bytes, u64)> {
        self.hub.list(which)
    }
}

fn check_message(Publish { topic, message }: &Publish) -> Result<(), Error> {
    check(topic)?;
    slipring_accounts::check(Right::Publish, None, &[], &[(&topic.name, false)])?;
    check_length(message)
}

fn check_length(message: &[u8]) -> Result<(), Error> {
    if message.len() > limits::PUBLISHED_BYTES_MAX {
        let text = format!("a message has at most {} bytes; nothing was sent", limits::PUBLISHED_BYTES_MAX);
        return Err(Error::new(ErrorKind::Invalid, text));
    }
    Ok(())
}
