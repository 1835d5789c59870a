//! One side of a connection: the queue of outgoing messages, and the peer's credit.
//!
//! The receiver grants credit for messages that it has handled, so at most one window of messages is
//! unhandled. Further messages wait here. If the queue is full, the sender gets `Overloaded`.
//! Urgent messages have a queue of their own, and need no credit. Small messages may overtake a large one while it travels.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slipring_model::limits;
use slipring_wire::{Hello, Message, Overtaking};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::SendError;
use crate::incident::PeerIncident;

/// The most messages that a peer has received and not handled yet.
const CREDIT_WINDOW: u32 = 16 * 1024;
/// A longer frame travels in pieces of this size, with urgent messages between them. A piece takes 21 ms at 50 Mbit/s.
pub(crate) const PIECE_BYTES: usize = 128 * 1024;
/// Small messages share a frame up to this size.
const SHARED_FRAME_BYTES_MAX: usize = 12 * 1024 * 1024;
/// The most urgent messages that wait for one peer.
const URGENT_MESSAGES_MAX: usize = 16 * limits::SHARDS_MAX;
/// A full queue still takes this many messages of up to [`RESERVE_MESSAGE_BYTES`]. A write with a dropped acknowledgement would
/// wait for its timeout.
const RESERVE_MESSAGES: usize = 2048;
const RESERVE_MESSAGE_BYTES: usize = 1024;
/// Messages of one piece always get this fraction (a quarter) of the queue's bytes, even if large values have filled it.
const SMALL_SHARE: usize = 4;
/// No message counts for more. Otherwise the largest value would fill the queue alone, and writes of other keys would be rejected.
const COUNTED_BYTES_MAX: usize = limits::PEER_QUEUE_BYTES_MAX / 2;
/// Once this many messages are held behind a large one, no more overtake it. This bounds the search.
const HELD_MESSAGES_MAX: usize = 1024;

/// A connection with a peer.
pub(crate) struct Link {
    pub(crate) peer: Hello,
    /// Whether this node dialled.
    pub(crate) is_ours: bool,
    /// The agreed protocol version.
    pub(crate) version: u8,
    queue: Mutex<Queue>,
    /// Messages from the peer that this node has handled but not credited yet.
    handled: AtomicU32,
    is_closed: AtomicBool,
    /// Whether a frame is due even if there is no message.
    must_speak: AtomicBool,
    /// Whether the peer has sent anything since the last check.
    was_heard: AtomicBool,
    /// The last call of [`Link::keep_alive`].
    kept_alive: Mutex<Instant>,
    pub(crate) work: Notify,
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<Message>,
    urgent: VecDeque<Message>,
    bytes: QueuedBytes,
    bytes_max: usize,
    outstanding: u32,
    /// Set while a message of several pieces travels.
    overtaking: Option<Overtaking>,
    /// The number of messages at the front that may not overtake it.
    held: usize,
}

#[derive(Default)]
struct QueuedBytes {
    /// Those of messages that fit into one piece.
    small: usize,
    large: usize,
}

impl QueuedBytes {
    fn add(&mut self, weight: usize) {
        *self.sum_for(weight) += weight.min(COUNTED_BYTES_MAX);
    }

    fn remove(&mut self, weight: usize) {
        *self.sum_for(weight) -= weight.min(COUNTED_BYTES_MAX);
    }

    fn sum_for(&mut self, weight: usize) -> &mut usize {
        if weight > PIECE_BYTES { &mut self.large } else { &mut self.small }
    }

    fn total(&self) -> usize {
        self.small + self.large
    }
}

/// The content of the next frame.
pub(crate) struct Outgoing {
    pub(crate) credit: u32,
    pub(crate) messages: Vec<Message>,
    /// Whether the messages fill more than one piece. Such a frame contains no urgent message.
    pub(crate) is_long: bool,
}

impl Queue {
    /// Adds as many urgent messages to those of a frame as fit.
    fn move_urgent(&mut self, messages: &mut Vec<Message>) {
        let count = self.urgent.len().min(limits::FRAME_MESSAGES_MAX - messages.len());
        // The peer returns credit for every message.
        self.outstanding = self.outstanding.saturating_add(count as u32);
        messages.extend(self.urgent.drain(..count));
    }

    /// Takes messages that may overtake the large one. They get about as much of the link as it does.
    fn take_overtaking(&mut self) -> Vec<Message> {
        let mut messages = Vec::new();
        let Some(overtaking) = &mut self.overtaking else { return messages };
        let mut bytes = 0;
        while bytes < PIECE_BYTES
            && messages.len() < limits::FRAME_MESSAGES_MAX
            && self.outstanding < CREDIT_WINDOW
            && self.held < HELD_MESSAGES_MAX
            && let Some(next) = self.messages.get(self.held)
        {
            let weight = next.weight();
            if weight > PIECE_BYTES || !overtaking.allows(next) {
                overtaking.hold(next);
                self.held += 1;
                continue;
            }
            bytes += weight;
            self.bytes.remove(weight);
            self.outstanding += 1;
            messages.extend(self.messages.remove(self.held));
        }
        messages
    }

    fn is_full(&self) -> bool {
        self.messages.len() >= limits::PEER_QUEUE_MESSAGES_MAX || self.bytes.total() >= self.bytes_max
    }

    fn has_room_for(&self, weight: usize) -> bool {
        let fits_share = weight <= PIECE_BYTES
            && self.bytes.small < self.bytes_max / SMALL_SHARE
            && self.messages.len() < limits::PEER_QUEUE_MESSAGES_MAX;
        let fits_reserve = weight <= RESERVE_MESSAGE_BYTES && self.messages.len() < RESERVE_MESSAGES;
        !self.is_full() || fits_share || fits_reserve
    }
}

impl Link {
    pub(crate) fn new(peer: Hello, is_ours: bool, version: u8, bytes_max: usize) -> Self {
        Self {
            peer,
            is_ours,
            version,
            queue: Mutex::new(Queue { bytes_max, ..Queue::default() }),
            handled: AtomicU32::new(0),
            is_closed: AtomicBool::new(false),
            must_speak: AtomicBool::new(false),
            was_heard: AtomicBool::new(false),
            kept_alive: Mutex::new(Instant::now()),
            work: Notify::new(),
        }
    }

    pub(crate) fn push(&self, message: Message) -> Result<(), SendError> {
        let mut queue = self.queue.lock();
        // Checked under the lock. Otherwise a message pushed during the close would be missing from the list
        // of unsent requests.
        if self.is_closed() {
            return Err(SendError::NotConnected);
        }
        let weight = message.weight();
        if !queue.has_room_for(weight) {
            drop(queue);
            PeerIncident::QueueFull.note(format_args!("node {}", self.peer.node.short()));
            return Err(SendError::Overloaded);
        }
        queue.bytes.add(weight);
        queue.messages.push_back(message);
        // With earlier messages in the queue, the writer is awake or waits for credit.
        let is_first = queue.messages.len() == 1;
        drop(queue);
        if is_first {
            self.work.notify_one();
        }
        Ok(())
    }

    pub(crate) fn push_urgent(&self, message: Message) -> Result<(), SendError> {
        let mut queue = self.queue.lock();
        if self.is_closed() {
            return Err(SendError::NotConnected);
        }
        if queue.urgent.len() >= URGENT_MESSAGES_MAX {
            return Err(SendError::Overloaded);
        }
        queue.urgent.push_back(message);
        drop(queue);
        self.work.notify_one();
        Ok(())
    }

    /// Takes the content of a frame that goes before the next piece of a long one.
    pub(crate) fn take_between_pieces(&self) -> Outgoing {
        let mut queue = self.queue.lock();
        let mut messages = queue.take_overtaking();
        queue.move_urgent(&mut messages);
        Outgoing { credit: self.handled.swap(0, Ordering::Relaxed), messages, is_long: false }
    }

    /// Whether the queue accepts no more messages for now.
    pub(crate) fn is_full(&self) -> bool {
        self.queue.lock().is_full()
    }

    /// Removes requests that are still queued. Returns their ids.
    pub(crate) fn withdraw(&self, ids: &BTreeSet<u64>) -> BTreeSet<u64> {
        let mut queue = self.queue.lock();
        let Queue { messages, bytes, .. } = &mut *queue;
        let mut withdrawn = BTreeSet::new();
        messages.retain(|message| match message {
            Message::Request { id, .. } if ids.contains(id) => {
                withdrawn.insert(*id);
                bytes.remove(message.weight());
                false
            }
            _ => true,
        });
        // Messages that were not examined may have moved to the front.
        queue.held = 0;
        withdrawn
    }

    /// Closes the link. Returns the ids of the requests that were still queued.
    pub(crate) fn close_and_drain(&self) -> BTreeSet<u64> {
        self.close();
        let mut queue = self.queue.lock();
        queue.bytes = QueuedBytes::default();
        let request = |message| match message {
            Message::Request { id, .. } => Some(id),
            Message::Reply { .. } => None,
        };
        queue.messages.drain(..).filter_map(request).collect()
    }

    /// Takes as many messages as fit into one frame; `None` if there is nothing to send.
    pub(crate) fn take(&self) -> Option<Outgoing> {
        let mut queue = self.queue.lock();
        let mut messages = Vec::with_capacity(queue.messages.len().min(limits::FRAME_MESSAGES_MAX));
        let mut bytes = 0;
        queue.overtaking = None;
        queue.held = 0;
        while queue.overtaking.is_none()
            && queue.outstanding < CREDIT_WINDOW
            && messages.len() < limits::FRAME_MESSAGES_MAX
        {
            let Some(next) = queue.messages.front() else { break };
            let weight = next.weight();
            // The peer handles only whole frames, so a large message has its own.
            let is_large = weight > PIECE_BYTES;
            if !messages.is_empty() && (is_large || bytes + weight > SHARED_FRAME_BYTES_MAX) {
                break;
            }
            if is_large {
                let mut overtaking = Overtaking::default();
                overtaking.hold(next);
                queue.overtaking = Some(overtaking);
            }
            bytes += weight;
            queue.bytes.remove(weight);
            queue.outstanding += 1;
            messages.extend(queue.messages.pop_front());
        }
        let is_long = bytes > PIECE_BYTES;
        if !is_long {
            queue.move_urgent(&mut messages);
        }
        let has_credit = self.handled.load(Ordering::Relaxed) >= CREDIT_WINDOW / 4;
        let must_speak = self.must_speak.swap(false, Ordering::Relaxed);
        if messages.is_empty() && !has_credit && !must_speak {
            return None;
        }
        Some(Outgoing { credit: self.handled.swap(0, Ordering::Relaxed), messages, is_long })
    }

    /// Sends a frame soon, also without a message.
    pub(crate) fn keep_alive(&self) {
        *self.kept_alive.lock() = Instant::now();
        self.must_speak.store(true, Ordering::Relaxed);
        self.work.notify_one();
    }

    /// Whether the task of the connection has not run for this long, as after a pause of the process.
    pub(crate) fn is_stuck_for(&self, limit: Duration) -> bool {
        self.kept_alive.lock().elapsed() > limit
    }

    /// Records that the peer has sent something.
    pub(crate) fn heard(&self) {
        self.was_heard.store(true, Ordering::Relaxed);
    }

    /// Whether the peer has sent anything since the last call.
    pub(crate) fn take_heard(&self) -> bool {
        self.was_heard.swap(false, Ordering::Relaxed)
    }

    /// Records that the peer has handled `credit` messages.
    pub(crate) fn credited(&self, credit: u32) {
        let mut queue = self.queue.lock();
        queue.outstanding = queue.outstanding.saturating_sub(credit);
        let has_more = credit > 0 && !queue.messages.is_empty();
        drop(queue);
        if has_more {
            self.work.notify_one();
        }
    }

    /// Records that this node has handled `count` messages of the peer.
    pub(crate) fn handled(&self, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        let before = self.handled.fetch_add(count, Ordering::Relaxed);
        if before.saturating_add(count) >= CREDIT_WINDOW / 4 {
            self.work.notify_one();
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.work.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use slipring_model::{BucketId, NodeId, StorageId};
    use slipring_wire::{PROTOCOL_VERSION, PROTOCOL_VERSIONS, Packed, Reply, Request, Store, StoreMany};

    use super::*;

    fn link() -> Link {
        let peer = Hello {
            versions: PROTOCOL_VERSIONS,
            cluster: None,
            node: NodeId::default(),
            storage: StorageId::default(),
            incarnation: 1,
            boot: 1,
            peer_address: String::new(),
            is_question: false,
            redis_cluster_address: String::new(),
        };
        Link::new(peer, true, PROTOCOL_VERSION, limits::PEER_QUEUE_BYTES_MAX)
    }

    fn message(id: u64) -> Message {
        Message::Reply { id, reply: Reply::Done }
    }

    #[test]
    fn queued_messages_leave_in_one_frame() {
        let link = link();
        (0..100).for_each(|id| link.push(message(id)).expect("room"));
        assert_eq!(link.take().expect("messages").messages.len(), 100);
        assert!(link.take().is_none());
    }

    #[test]
    fn sender_stops_at_its_window_and_continues_with_credit() {
        let link = link();
        (0..u64::from(CREDIT_WINDOW) + 5).for_each(|id| link.push(message(id)).expect("room"));
        let mut sent = 0;
        while let Some(outgoing) = link.take() {
            sent += outgoing.messages.len();
        }
        assert_eq!(sent, CREDIT_WINDOW as usize);
        link.credited(3);
        assert_eq!(link.take().expect("credit").messages.len(), 3);
    }

    #[test]
    fn urgent_message_needs_neither_room_nor_credit() {
        let link = link();
        while link.push(message(0)).is_ok() {}
        link.push_urgent(message(1)).expect("room");
        assert!(link.take().expect("messages").is_long);
        assert_eq!(link.take_between_pieces().messages, [message(1)]);
        while link.take().is_some() {}
        link.push_urgent(message(2)).expect("room");
        assert_eq!(link.take().expect("the urgent message").messages, [message(2)]);
    }

    /// A message on one of six subjects.
    fn about(subject: u8, id: u64, bytes: usize) -> Message {
        let bucket = BucketId(1);
        let key = format!("{{{subject}}}{id}");
        let cell = vec![0; bytes];
        let request = match subject {
            0 | 1 => Request::Shard([&[1, subject], &cell[..]].concat().into()),
            2 => {
                return Message::Reply {
                    id: u64::MAX,
                    reply: Reply::ExecutedOne { index: id as u32, response: cell.into() },
                };
            }
            _ if id.is_multiple_of(2) => {
                Request::Store(Store { bucket, epoch: 1, key: key.into(), cell: cell.into() })
            }
            _ => {
                let cells = Packed::of([[key.as_bytes(), &cell[..]]].into_iter());
                Request::StoreMany(StoreMany { bucket, epoch: 1, is_overwrite: true, cells })
            }
        };
        Message::request(id, request)
    }

    fn ids(outgoing: &Outgoing) -> Vec<u64> {
        let id = |message: &Message| match message {
            Message::Reply { reply: Reply::ExecutedOne { index, .. }, .. } => u64::from(*index),
            Message::Request { id, .. } | Message::Reply { id, .. } => *id,
        };
        outgoing.messages.iter().map(id).collect()
    }

    #[test]
    fn other_keys_overtake_a_large_value_up_to_a_barrier() {
        let link = link();
        let barrier = Message::request(5, Request::Goodbye);
        let large = about(3, 1, PIECE_BYTES);
        for next in
            [about(3, 0, 1), large, about(3, 2, 1), about(4, 3, 1), about(0, 4, 1), barrier, about(5, 6, 1)]
        {
            link.push(next).expect("room");
        }
        assert_eq!(ids(&link.take().expect("the small message")), [0]);
        assert_eq!(ids(&link.take().expect("the large message")), [1]);
        assert_eq!(ids(&link.take_between_pieces()), [3, 4]);
        assert_eq!(ids(&link.take().expect("the rest")), [2, 5, 6]);
    }

    #[test]
    fn messages_on_one_subject_arrive_once_and_in_order() {
        for seed in 0..50 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let link = link();
            let mut sent = BTreeMap::new();
            let mut travelling = Vec::new();
            let mut arrived = Vec::new();
            for id in 0..400 {
                match rng.u8(..10) {
                    0 => {
                        arrived.append(&mut travelling);
                        travelling.extend(link.take().iter().flat_map(ids));
                    }
                    1 => {
                        let withdrawn = link.withdraw(&BTreeSet::from([id - rng.u64(..=id.min(9))]));
                        sent.retain(|id, _| !withdrawn.contains(id));
                    }
                    2 | 3 => arrived.extend(ids(&link.take_between_pieces())),
                    _ => {
                        let subject = rng.u8(..6);
                        let bytes = if rng.u8(..12) == 0 { PIECE_BYTES } else { 1 };
                        link.push(about(subject, id, bytes)).expect("room");
                        sent.insert(id, subject);
                    }
                }
            }
            arrived.append(&mut travelling);
            while let Some(outgoing) = link.take() {
                arrived.extend(ids(&outgoing));
            }
            assert!(!arrived.is_sorted(), "seed {seed} has no overtaking");
            assert_eq!(link.queue.lock().bytes.total(), 0);
            for subject in 0..6 {
                let is_about = |id: &&u64| sent[*id] == subject;
                assert!(arrived.iter().filter(is_about).eq(sent.keys().filter(is_about)), "seed {seed}");
            }
        }
    }

    #[test]
    fn large_values_leave_room_for_some_small_messages() {
        let link = Link::new(link().peer, true, PROTOCOL_VERSION, PIECE_BYTES);
        link.push(about(3, 0, PIECE_BYTES)).expect("room");
        assert_eq!(link.push(about(4, 2, PIECE_BYTES)), Err(SendError::Overloaded));
        link.push(about(4, 2, PIECE_BYTES / SMALL_SHARE)).expect("room in the share");
        assert_eq!(link.push(about(4, 2, RESERVE_MESSAGE_BYTES)), Err(SendError::Overloaded));
        while link.push(message(0)).is_ok() {}
        assert_eq!(link.queue.lock().messages.len(), RESERVE_MESSAGES);
    }

    #[test]
    fn it_takes_two_of_the_largest_values_to_fill_the_queue() {
        let link = link();
        let largest = about(3, 0, limits::VALUE_BYTES_MAX);
        link.push(largest.clone()).expect("room");
        assert!(!link.is_full());
        link.push(largest).expect("room");
        assert!(link.is_full());
    }

    #[test]
    fn a_full_queue_is_overloaded_and_a_closed_one_not_connected() {
        let link = link();
        (0..limits::PEER_QUEUE_MESSAGES_MAX as u64).for_each(|id| link.push(message(id)).expect("room"));
        assert_eq!(link.push(message(0)), Err(SendError::Overloaded));
        link.close();
        assert_eq!(link.push(message(0)), Err(SendError::NotConnected));
    }

    #[test]
    fn request_that_has_not_left_is_taken_back() {
        let link = link();
        let request = |id| Message::request(id, Request::Status);
        (1..=3).for_each(|id| link.push(request(id)).expect("room"));
        link.push(message(2)).expect("room");
        assert_eq!(link.withdraw(&BTreeSet::from([2, 9])), BTreeSet::from([2]));
        assert_eq!(link.take().expect("the rest").messages, [request(1), request(3), message(2)]);
        assert_eq!(link.withdraw(&BTreeSet::from([1])), BTreeSet::new(), "it has left");
        assert_eq!(link.queue.lock().bytes.total(), 0);
    }

    #[test]
    fn closed_link_names_requests_that_have_not_left() {
        let link = link();
        let request = |id| Message::request(id, Request::Status);
        link.push(request(1)).expect("room");
        assert!(link.take().is_some());
        [request(2), message(3), request(4)].into_iter().for_each(|next| link.push(next).expect("room"));
        assert_eq!(link.close_and_drain(), BTreeSet::from([2, 4]));
        assert!(link.take().is_none());
    }

    #[test]
    fn credit_is_due_after_a_quarter_of_the_window() {
        let link = link();
        link.handled(CREDIT_WINDOW as usize / 4 - 1);
        assert!(link.take().is_none());
        link.handled(1);
        assert_eq!(link.take().expect("credit").credit, CREDIT_WINDOW / 4);
    }
}
