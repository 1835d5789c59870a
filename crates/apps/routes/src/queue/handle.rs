//! One queue, for a program or a gateway.

use std::time::Duration;

use bytes::Bytes;
use slipring_model::{BucketId, Error};
use slipring_node::Node;
use slipring_queue::{Message, QUEUES, Receipt, Request, Response, Stats};

use super::message::{NewMessage, Sent, with_ids};
use crate::target::{Target, milliseconds, wrong_response};
use crate::waiting::{Attempt, Awaited, until_done};

/// A handle for one queue in a strong bucket. The first message creates the queue.
///
/// A call takes 1 to 128 messages or receipts, and changes all of them or none. Every method fails with `Invalid` if the bucket
/// is not strong, the key has another value or a limit is exceeded. It fails with `Unavailable` if the shard has no leader, and
/// with `OutcomeUnknown` if a change may have happened.
#[derive(Clone, Debug)]
pub struct Queue(pub(super) Target);

/// The queue on a key of a bucket.
#[must_use]
pub fn queue_at(node: &Node, bucket: BucketId, name: Bytes) -> Queue {
    Queue(Target::new(node, bucket, name))
}

impl Queue {
    /// Adds messages, except for duplicates. Returns their outcomes in the same order.
    ///
    /// # Errors
    /// `Overloaded` if the queue is full, and those of every method.
    pub async fn send(&self, messages: impl IntoIterator<Item = NewMessage>) -> Result<Vec<Sent>, Error> {
        let messages = with_ids(messages.into_iter(), self.0.node.wall_ms());
        let ids: Vec<String> = messages.iter().map(|message| message.id.clone()).collect();
        let Response::Sent(duplicates) = self.call(Request::Send(messages)).await? else {
            return Err(wrong_response());
        };
        Ok(ids.into_iter().zip(duplicates).map(|(id, is_duplicate)| Sent { id, is_duplicate }).collect())
    }

    /// Leases up to `count` messages for `lease`, and waits up to `wait` for the first one. Returns none if the time has passed.
    ///
    /// If the call is dropped, it may have leased messages. They return after their lease.
    ///
    /// # Errors
    /// Those of every method.
    pub async fn receive(
        &self,
        count: usize,
        lease: Duration,
        wait: Duration,
    ) -> Result<Vec<Message>, Error> {
        let request = Request::Receive { count, lease_ms: milliseconds(lease), is_dead: false };
        until_done((&self.0, Awaited::Message), wait, || self.attempt(&request)).await
    }

    /// As [`Queue::receive`], for dead letters. They stay dead letters until they are acknowledged or sent back.
    ///
    /// # Errors
    /// Those of every method.
    pub async fn receive_dead(
        &self,
        count: usize,
        lease: Duration,
        wait: Duration,
    ) -> Result<Vec<Message>, Error> {
        let request = Request::Receive { count, lease_ms: milliseconds(lease), is_dead: true };
        let attempt = || async {
            // Without a receiver of live messages, no other request finds the last leases that have ended.
            self.moved(Request::Sweep).await?;
            self.attempt(&request).await
        };
        until_done((&self.0, Awaited::DeadLetter), wait, attempt).await
    }

    async fn attempt(&self, request: &Request) -> Result<Attempt<Vec<Message>>, Error> {
        loop {
            let Response::Received { messages, retry_in_ms } = self.call(request.clone()).await? else {
                return Err(wrong_response());
            };
            match retry_in_ms {
                _ if !messages.is_empty() => return Ok(Attempt::Done(messages)),
                // The first messages have become dead letters, and visible ones may follow. A sweep moves more at once.
                Some(0) => drop(self.moved(Request::Sweep).await?),
                later => return Ok(Attempt::Later(messages, later.map(Duration::from_millis))),
            }
        }
    }

    /// Deletes received messages. A receipt stays valid after its lease, until another receive finds its message.
    ///
    /// # Errors
    /// `Conflict` if a receipt is stale, and those of every method.
    pub async fn acknowledge(&self, receipts: impl IntoIterator<Item = Receipt>) -> Result<(), Error> {
        self.acknowledge_or_skip(receipts.into_iter().collect(), false).await.map(drop)
    }

    /// As [`Queue::acknowledge`], but skips stale receipts, and returns them.
    ///
    /// # Errors
    /// Those of every method.
    pub async fn acknowledge_valid(
        &self,
        receipts: impl IntoIterator<Item = Receipt>,
    ) -> Result<Vec<Receipt>, Error> {
        self.acknowledge_or_skip(receipts.into_iter().collect(), true).await
    }

    pub(super) async fn acknowledge_or_skip(
        &self,
        receipts: Vec<Receipt>,
        skips_stale: bool,
    ) -> Result<Vec<Receipt>, Error> {
        match self.call(Request::Acknowledge { receipts, skips_stale }).await? {
            Response::Acknowledged(stale) => Ok(stale),
            _ => Err(wrong_response()),
        }
    }

    /// Lets leases end `lease` from now. The receipts stay the same.
    ///
    /// # Errors
    /// `Conflict` if a lease has ended or a receipt is stale, and those of every method.
    pub async fn extend(
        &self,
        receipts: impl IntoIterator<Item = Receipt>,
        lease: Duration,
    ) -> Result<(), Error> {
        let receipts = receipts.into_iter().collect();
        self.call(Request::Extend { receipts, lease_ms: milliseconds(lease) }).await.map(drop)
    }

    /// Ends attempts as failed. The messages return after `delay`. Returns the number of those that became dead letters instead.
    ///
    /// # Errors
    /// `Conflict` if a receipt is stale, and those of every method.
    pub async fn release(
        &self,
        receipts: impl IntoIterator<Item = Receipt>,
        delay: Duration,
    ) -> Result<usize, Error> {
        let receipts = receipts.into_iter().collect();
        self.moved(Request::Release { receipts, delay_ms: milliseconds(delay) }).await
    }

    /// Sends up to `count` of the oldest dead letters back, with all their attempts. Returns their number.
    ///
    /// # Errors
    /// Those of every method.
    pub async fn redrive(&self, count: usize) -> Result<usize, Error> {
        self.moved(Request::Redrive { count }).await
    }

    /// Returns the counters of the queue.
    ///
    /// # Errors
    /// Those of every method.
    pub async fn stats(&self) -> Result<Stats, Error> {
        match self.call(Request::Stats).await? {
            Response::Stats(stats) => Ok(stats),
            _ => Err(wrong_response()),
        }
    }

    /// Deletes the queue with its messages, its ids and its counters.
    ///
    /// # Errors
    /// Those of every method.
    pub async fn delete(&self) -> Result<(), Error> {
        self.call(Request::Delete).await.map(drop)
    }

    async fn moved(&self, request: Request) -> Result<usize, Error> {
        match self.call(request).await? {
            Response::Moved(count) => Ok(count),
            _ => Err(wrong_response()),
        }
    }

    async fn call(&self, request: Request) -> Result<Response, Error> {
        // A request beyond the limits may be too large to reach the leader.
        request.check()?;
        match self.0.call(&QUEUES, request).await? {
            Response::Refused(refusal) => Err(refusal.into()),
            response => Ok(response),
        }
    }
}
