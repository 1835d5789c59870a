//! Decides which messages may overtake a large one, so that a large value delays only the requests that depend on it.
//!
//! Invariant: messages with a common subject keep their order.

use std::collections::BTreeSet;

use slipring_model::{BucketId, PartitionId, Position, Slot};

use crate::batch::Packed;
use crate::message::Message;
use crate::reply::Reply;
use crate::request::Request;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    /// All keys of a transaction have one slot.
    Slot(BucketId, Slot),
    Shard(BucketId, u8),
    /// A request may have several replies.
    Replies(u64),
    Channels,
    Detours,
    Members,
}

enum Order {
    /// It keeps its order with the messages on these subjects.
    Within(Vec<Subject>),
    /// It overtakes nothing, and no later message depends on it.
    Background,
    /// It keeps its order with all messages.
    Barrier,
}

/// The messages that are ahead in the queue of a connection.
#[derive(Default)]
pub struct Overtaking {
    held: BTreeSet<Subject>,
    has_barrier: bool,
}

impl Overtaking {
    /// Notes a message that keeps its place.
    pub fn hold(&mut self, message: &Message) {
        match order_of(message) {
            Order::Within(subjects) => self.held.extend(subjects),
            Order::Background => {}
            Order::Barrier => self.has_barrier = true,
        }
    }

    /// Whether a later message may arrive before all held ones.
    #[must_use]
    pub fn allows(&self, message: &Message) -> bool {
        let Order::Within(subjects) = order_of(message) else { return false };
        !self.has_barrier && !subjects.iter().any(|subject| self.held.contains(subject))
    }
}

impl Message {
    /// Whether it may be a vote or a heartbeat of the layout group, or the answer to one. The group needs no order of messages.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        const BYTES_MAX: usize = 4096;
        match self {
            Self::Request { request: Request::Layout(bytes), .. }
            | Self::Reply { reply: Reply::Layout(bytes), .. } => bytes.len() <= BYTES_MAX,
            _ => false,
        }
    }
}

fn of_shards<'m>(messages: impl Iterator<Item = &'m [u8]>) -> Order {
    let subject =
        |message| postcard::from_bytes(message).map(|(bucket, number)| Subject::Shard(bucket, number));
    messages.map(subject).collect::<Result<_, _>>().map_or(Order::Barrier, Order::Within)
}

fn order_of(message: &Message) -> Order {
    let request = match message {
        Message::Reply { id, .. } => return Order::Within(vec![Subject::Replies(*id)]),
        Message::Request { request, .. } => request,
    };
    let of_key = |bucket, key: &[u8]| Order::Within(vec![slot(bucket, key)]);
    match request {
        Request::Store(store) | Request::Overwrite(store) => of_key(store.bucket, &store.key),
        Request::Fetch(fetch) => of_key(fetch.bucket, &fetch.key),
        Request::Digest(digest) => of_key(digest.bucket, &digest.key),
        Request::Execute(execute) => of_key(execute.bucket, &execute.key),
        Request::First(first) => of_key(first.bucket, &first.key),
        Request::StoreMany(many) => of_rows(many.bucket, &many.cells),
        Request::ExecuteMany(many) | Request::TransactMany(many) => of_rows(many.bucket, &many.requests),
        Request::Compare(compare) => {
            Order::Within(compare.keys.iter().map(|(key, _)| slot(compare.bucket, key)).collect())
        }
        // An early digest differs, and its key is then read alone.
        Request::DigestMany(_) | Request::DigestScopes(_) => Order::Within(Vec::new()),
        Request::Claim(claim) => {
            let partition = PartitionId(claim.partition);
            let slots = partition.start(claim.bits).slot().0..=partition.end(claim.bits).slot().0;
            Order::Within(slots.map(|slot| Subject::Slot(claim.bucket, Slot(slot))).collect())
        }
        Request::Shard(message) => of_shards([&message[..]].into_iter()),
        Request::Shards(messages) => match messages.rows() {
            Some(rows) => of_shards(rows.into_iter().flatten()),
            None => Order::Barrier,
        },
        Request::Relay(_) | Request::Relayed(_) => Order::Within(vec![Subject::Detours]),
        Request::Publish(_)
        | Request::Subscribed(_)
        | Request::SkipEvents(_)
        | Request::SubscriberCounts(_) => Order::Within(vec![Subject::Channels]),
        Request::Layout(_)
        | Request::Status
        | Request::Clock
        | Request::AgreedTime
        | Request::Gossip(_)
        | Request::Members
        | Request::Room(_) => Order::Within(vec![Subject::Members]),
        Request::Scan(_)
        | Request::Count(_)
        | Request::Retired(_)
        | Request::Digests(_)
        | Request::Sums(_)
        | Request::Pull(_)
        | Request::Moves
        | Request::Survey(_)
        | Request::HandOff(_)
        | Request::CountHeld(_)
        | Request::Confirm(_)
        | Request::CompareClusters(_)
        | Request::Inspect(_)
        | Request::ListConflicts(_)
        | Request::Save(_)
        | Request::SampleKeys(_)
        | Request::MeasureKeys(_)
        | Request::Application(_) => Order::Background,
        Request::Clear(_)
        | Request::MergeCleared(_)
        | Request::Invalidate(_)
        | Request::Restore(_)
        | Request::Load(_)
        | Request::Join(_)
        | Request::Introduce(_)
        | Request::LaterStart(_)
        | Request::Goodbye => Order::Barrier,
    }
}

fn of_rows(bucket: BucketId, rows: &Packed<2>) -> Order {
    let Some(rows) = rows.rows() else { return Order::Barrier };
    Order::Within(rows.into_iter().map(|[key, _]| slot(bucket, key)).collect())
}

fn slot(bucket: BucketId, name: &[u8]) -> Subject {
    Subject::Slot(bucket, Position::of(name).slot())
}
