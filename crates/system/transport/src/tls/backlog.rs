//! The received messages of one connection whose handlers may block: on a partition's lock, on the disk, or in a large transaction.
//!
//! They have a task of their own. So the connection keeps sending and receiving meanwhile, and no Raft group misses a heartbeat.
//!
//! Invariant: these messages reach the inbox in their order. Only consensus messages and clock probes overtake them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slipring_tasks::block_in_place;
use slipring_wire::{Message, Reply, Request};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::link::Link;
use crate::transport::Inbox;

/// Once this many bytes are unhandled, the connection reads no more. The peer's credit limits the number of messages.
const BYTES_MAX: usize = 4 * 1024 * 1024;
const BYTES_PER_SECOND_MIN: usize = 1024 * 1024;
/// After handling messages for this long, a task lets their answers leave.
pub(super) const TIME_SLICE: Duration = Duration::from_millis(20);
/// The pause between two time slices. After a mere yield, the runtime might not look at its sockets and timers.
pub(super) const SLICE_PAUSE: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct Backlog {
    state: Mutex<State>,
    has_messages: Notify,
    pub(super) has_room: Notify,
}

#[derive(Default)]
struct State {
    messages: Vec<Message>,
    /// Includes the messages that the task has taken and not finished.
    bytes: usize,
    /// The start of the running call of the inbox.
    busy_since: Option<Instant>,
    has_ended: bool,
}

/// Whether the handler of a message only queues it or answers from memory.
fn never_blocks(message: &Message) -> bool {
    matches!(
        message,
        Message::Request {
            request: Request::Shard(_)
                | Request::Shards(_)
                | Request::Relay(_)
                | Request::Layout(_)
                | Request::Clock,
            ..
        } | Message::Reply { reply: Reply::Layout(_) | Reply::Clock { .. }, .. }
    )
}

impl Backlog {
    /// Takes the messages of a frame that may block. Returns the others.
    pub(super) fn take_blocking(&self, mut messages: Vec<Message>) -> Vec<Message> {
        if messages.iter().all(never_blocks) {
            return messages;
        }
        let others = messages.extract_if(.., |message| never_blocks(message)).collect();
        let mut state = self.state.lock();
        state.bytes += messages.iter().map(Message::weight).sum::<usize>();
        if state.messages.is_empty() {
            state.messages = messages;
        } else {
            state.messages.append(&mut messages);
        }
        drop(state);
        self.has_messages.notify_one();
        others
    }

    pub(super) fn is_full(&self) -> bool {
        self.state.lock().bytes >= BYTES_MAX
    }

    /// Whether one call of the inbox has lasted for this long.
    pub(super) fn is_stuck_for(&self, limit: Duration) -> bool {
        self.state.lock().busy_since.is_some_and(|since| since.elapsed() > limit)
    }

    /// The time that a busy machine may need for the unhandled messages, if they consist of small cells.
    pub(super) fn work_time(&self) -> Duration {
        Duration::from_secs((self.state.lock().bytes / BYTES_PER_SECOND_MIN) as u64)
    }

    /// Lets the task end after the last message.
    pub(super) fn end(&self) {
        self.state.lock().has_ended = true;
        self.has_messages.notify_one();
    }

    /// Passes the messages to the inbox, until the connection ends or has sent nothing for `silence`.
    pub(super) async fn run(self: Arc<Self>, inbox: Arc<dyn Inbox>, link: Arc<Link>, silence: Duration) {
        let mut slice_end = None;
        loop {
            let (mut messages, bytes, has_ended) = {
                let mut state = self.state.lock();
                (std::mem::take(&mut state.messages).into_iter(), state.bytes, state.has_ended)
            };
            if messages.len() == 0 {
                if has_ended {
                    return;
                }
                slice_end = None;
                self.has_messages.notified().await;
                continue;
            }
            while messages.len() > 0 {
                // After a pause of this node, the peer has given up these requests. To run them would overwrite later writes.
                if link.is_closed() || link.is_stuck_for(silence) {
                    return;
                }
                let now = Instant::now();
                if slice_end.take_if(|end| now >= *end).is_some() {
                    sleep(SLICE_PAUSE).await;
                    continue;
                }
                self.state.lock().busy_since = Some(now);
                let end = *slice_end.get_or_insert(now + TIME_SLICE);
                let mut handle = || handle_until(&*inbox, &link, &mut messages, end);
                // No other thread can take the task that this one has woken last, which may be that of a connection.
                if bytes >= BYTES_MAX { block_in_place(handle) } else { handle() }
            }
            self.release(bytes);
        }
    }

    fn release(&self, bytes: usize) {
        let mut state = self.state.lock();
        if state.bytes >= BYTES_MAX {
            self.has_room.notify_one();
        }
        state.bytes -= bytes;
        state.busy_since = None;
    }
}

/// Passes messages to the inbox until a time slice ends.
pub(super) fn handle_until(
    inbox: &dyn Inbox,
    link: &Link,
    messages: &mut std::vec::IntoIter<Message>,
    end: Instant,
) {
    let before = messages.len();
    let next = || if messages.len() > 0 && Instant::now() < end { messages.next() } else { None };
    inbox.messages(link.peer.node, &mut std::iter::from_fn(next));
    link.handled(before - messages.len());
}
