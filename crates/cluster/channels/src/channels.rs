//! Publishes messages to the subscribers of all nodes.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use slipring_accounts::Right;
use slipring_model::{Error, ErrorKind, Mutant, NodeId, limits};
use slipring_peering::Peering;
use slipring_wire::{Publish, Question, Subscribed, Topic, TopicKind};

use crate::hub::{Hub, Subscriber, Subscriptions, check};

/// The channels of a cluster, through one node.
pub struct Channels {
    pub(crate) hub: Arc<Hub>,
    pub(crate) peering: Arc<Peering>,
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
        Self { hub: Arc::default(), peering, patience }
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
        check(&topic)?;
        slipring_accounts::check(Right::Publish, None, &[], &[(&topic.name, false)])?;
        if message.len() > limits::VALUE_BYTES_MAX {
            let text = format!("a message has at most {} bytes; nothing was sent", limits::VALUE_BYTES_MAX);
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        let publish = Publish { topic, message };
        let here = self.hub.publish(&publish, true);
        let answers = self.ask_all(&publish);
        let mut total = Box::pin(async move { here + answers.await.into_iter().sum::<u64>() });
        let first = if Mutant::PublishLater.is_planted() { None } else { total.as_mut().now_or_never() };
        Ok(first.map_or(Receivers::Pending(total), Receivers::Counted))
    }

    /// The topics of a kind with subscribers in the cluster, and the number of subscribers of each. With `names`, only
    /// those.
    pub async fn subscribed(&self, kind: TopicKind, names: Vec<Bytes>) -> BTreeMap<Bytes, u64> {
        let which = Subscribed { kind, names };
        let mut sums = BTreeMap::new();
        let answers = self.ask_all(&which).await;
        for (name, count) in answers.into_iter().chain([self.hub.list(&which)]).flatten() {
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

    /// Asks all other members that can be reached. The question is on its way to all of them when this returns.
    fn ask_all<Q>(&self, question: &Q) -> impl Future<Output = Vec<Q::Answer>> + Send + Sync + use<Q>
    where
        Q: Question + Clone + Sync + 'static,
        Q::Answer: Sync,
    {
        let layout = self.peering.layout();
        let members = layout.iter().flat_map(|layout| layout.nodes());
        let members = members
            .filter(|(_, entry)| entry.incarnation == 1 || !Mutant::SkipRestarted.is_planted())
            .map(|(node, _)| *node);
        let is_peer = |node: &NodeId| *node != self.peering.own.id && self.peering.is_reachable(*node);
        let asking = members.filter(is_peer).map(|peer| {
            let (peering, question, patience) = (Arc::clone(&self.peering), question.clone(), self.patience);
            let mut answer = Box::pin(async move {
                if Mutant::RepeatMessage.is_planted()
                    && let Ok(answer) = peering.ask(peer, question.clone(), patience / 20).await
                {
                    return Some(answer);
                }
                peering.ask(peer, question, patience).await.ok()
            });
            // The first poll sends the question.
            let first = if Mutant::PublishLater.is_planted() { None } else { answer.as_mut().now_or_never() };
            async move { if let Some(answer) = first { answer } else { answer.await } }
        });
        let asking: Vec<_> = asking.collect();
        join_all(asking).map(|answers| answers.into_iter().flatten().collect())
    }
}
