//! The requests on a queue, and their responses.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::saved_queue::SavedQueue;

use crate::header::Stats;
use crate::limits::{BATCH_MAX, BODY_BYTES_MAX, DELAY_MS_MAX, LEASE_MS_MAX};
use crate::receipt::{Receipt, is_id};
use crate::refusal::Refusal;

/// A request. Peers exchange it, so new variants must come at the end, and fields must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Adds messages, except for duplicates. Response: `Sent`.
    Send(Vec<Outgoing>),
    /// Leases the first visible messages. If the last lease of one has ended, it becomes a dead letter instead. Response:
    /// `Received`.
    Receive {
        /// The most messages.
        count: usize,
        /// The length of the lease.
        lease_ms: u64,
        /// Whether to receive dead letters. They have any number of attempts.
        is_dead: bool,
    },
    /// Deletes messages. A receipt stays valid after its lease, until a receive finds its message. Response: `Acknowledged`.
    Acknowledge {
        /// The receipts.
        receipts: Vec<Receipt>,
        /// Whether a stale receipt is only reported. Otherwise the whole request is refused.
        skips_stale: bool,
    },
    /// Lets leases that still run end `lease_ms` from now. Response: `Done`.
    Extend {
        /// The receipts, which stay valid.
        receipts: Vec<Receipt>,
        /// The new length of the leases.
        lease_ms: u64,
    },
    /// Ends attempts as failed. A message without another attempt becomes a dead letter. Response: `Moved`.
    Release {
        /// The receipts.
        receipts: Vec<Receipt>,
        /// The time until the next attempt.
        delay_ms: u64,
    },
    /// Sends the first dead letters without a lease back, with all their attempts. Response: `Moved`.
    Redrive {
        /// The most dead letters.
        count: usize,
    },
    /// Looks at one batch of the first messages. If the last lease of one has ended, it becomes a dead letter. Response: `Moved`.
    Sweep,
    /// Reads the counters. Response: `Stats`.
    Stats,
    /// Deletes the queue with its messages, ids and counters. Response: `Done`.
    Delete,
    /// Adds exported messages, except for duplicates, so it may be repeated. It needs protocol level 13. Response: `Done`.
    Load(SavedQueue),
    /// As `Send`, for an outbox, which may repeat it after any time. The ids stay taken until `Settle`. It needs
    /// [`OUTBOX_LEVEL`](crate::limits::OUTBOX_LEVEL). Response: `Sent`.
    Deliver {
        /// The messages.
        messages: Vec<Outgoing>,
        /// A Unix millisecond before their outbox was read.
        read_ms: u64,
    },
    /// Tells that these ids of a `Deliver` have left their outbox. Response: `Done`.
    Settle(Vec<String>),
}

/// A message to send.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outgoing {
    /// The id. The message is a duplicate if the queue has this id already.
    pub id: String,
    /// Whether the id outlasts an acknowledgement, until [`DUPLICATE_WINDOW_MS`](crate::limits::DUPLICATE_WINDOW_MS) after the send.
    pub keeps_id: bool,
    /// The body.
    pub body: Bytes,
    /// The time until the message is visible.
    pub delay_ms: u64,
    /// The number of failed attempts that make the message a dead letter.
    pub attempts: u32,
}

/// A received message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The name of this attempt, with the id of the message.
    pub receipt: Receipt,
    /// The body.
    pub body: Bytes,
    /// The number of this attempt, from 1. For a dead letter, the number of its failed attempts.
    pub attempt: u32,
    /// The time of the send, in Unix milliseconds.
    pub sent_at_ms: u64,
}

/// A response. Peers exchange it, so new variants must come at the end, and fields must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// For each message of the request, whether it was a duplicate.
    Sent(Vec<bool>),
    /// The leased messages, in their order.
    Received {
        /// The messages.
        messages: Vec<Message>,
        /// If there are none: the time until one may be visible. 0 if the request has found only new dead letters, and `None` if
        /// no message is stored.
        retry_in_ms: Option<u64>,
    },
    /// The receipts that were stale. The messages of all others are deleted.
    Acknowledged(Vec<Receipt>),
    /// The number of messages that became dead letters, or that were sent back.
    Moved(usize),
    /// The counters.
    Stats(Stats),
    /// The request is done.
    Done,
    /// Nothing was changed.
    Refused(Refusal),
}

impl Request {
    /// Checks the request against the limits.
    ///
    /// # Errors
    /// The limit that it exceeds.
    pub fn check(&self) -> Result<(), Refusal> {
        match self {
            Self::Send(messages) | Self::Deliver { messages, .. } => {
                check_count(messages.len()).and_then(|()| messages.iter().try_for_each(Outgoing::check))
            }
            Self::Receive { count, lease_ms, .. } => check_count(*count).and(check_lease(*lease_ms)),
            Self::Acknowledge { receipts, .. } => check_receipts(receipts),
            Self::Extend { receipts, lease_ms } => check_receipts(receipts).and(check_lease(*lease_ms)),
            Self::Release { receipts, delay_ms } => check_receipts(receipts).and(check_delay(*delay_ms)),
            Self::Redrive { count } => check_count(*count),
            Self::Load(saved) => check_saved(saved),
            Self::Settle(ids) => {
                check_count(ids.len()).and(require(ids.iter().all(|id| is_id(id)), Refusal::InvalidId))
            }
            Self::Sweep | Self::Stats | Self::Delete => Ok(()),
        }
    }
}

impl Outgoing {
    fn check(&self) -> Result<(), Refusal> {
        require(is_id(&self.id), Refusal::InvalidId)?;
        require(self.body.len() <= BODY_BYTES_MAX, Refusal::LargeBody)?;
        require(self.attempts > 0, Refusal::NoAttempts)?;
        check_delay(self.delay_ms)
    }
}

fn check_saved(saved: &SavedQueue) -> Result<(), Refusal> {
    require(saved.ids().count() <= BATCH_MAX, Refusal::InvalidCount)?;
    require(saved.ids().all(is_id), Refusal::InvalidId)?;
    for message in &saved.messages {
        require(message.body.len() <= BODY_BYTES_MAX, Refusal::LargeBody)?;
        require(message.attempts > 0, Refusal::NoAttempts)?;
    }
    Ok(())
}

fn check_count(count: usize) -> Result<(), Refusal> {
    require((1..=BATCH_MAX).contains(&count), Refusal::InvalidCount)
}

fn check_receipts(receipts: &[Receipt]) -> Result<(), Refusal> {
    check_count(receipts.len())?;
    require(receipts.iter().all(|receipt| is_id(&receipt.id)), Refusal::InvalidId)
}

fn check_lease(lease_ms: u64) -> Result<(), Refusal> {
    require((1..=LEASE_MS_MAX).contains(&lease_ms), Refusal::InvalidLease)
}

fn check_delay(delay_ms: u64) -> Result<(), Refusal> {
    require(delay_ms <= DELAY_MS_MAX, Refusal::LongDelay)
}

fn require(holds: bool, refusal: Refusal) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(refusal) }
}
