//! A pair of hosts and their connection: two sides, 0 the lower host's and 1 the higher's.
//!
//! Invariant: a new connection begins only when both sides of the old one have ended.

use std::collections::VecDeque;

use bytes::Bytes;
use slipring_model::{ClusterId, NodeId, limits};
use slipring_wire::{Frame, Message};

/// Between two connections to an address at which another node answers, in milliseconds.
const DIAL_EVERY_MS: u64 = 400;

/// Two hosts.
#[derive(Default)]
pub(super) struct Pair {
    sides: [Side; 2],
    redial_at: u64,
    /// When a host next connects to the other one's address, but finds another node there.
    dial_at: u64,
    /// Whether one side's task waits for a disk, so that the connection carries nothing.
    pub(super) is_stuck: bool,
}

/// One host's end of the connection.
#[derive(Default)]
struct Side {
    is_up: bool,
    peer: NodeId,
    heard_at: u64,
    /// When it learns that the other side has ended.
    notice_at: Option<u64>,
    /// Messages that wait for the next frame.
    outgoing: Vec<Message>,
    messages: u64,
    urgent: Vec<Message>,
    /// When a narrow way has carried the last frame of this side, in microseconds.
    busy_until_us: u64,
    /// Frames with urgent messages on their way to this side.
    overtaking: VecDeque<(u64, Bytes)>,
    /// Frames on their way to this side, with their times of arrival.
    incoming: VecDeque<(u64, Bytes)>,
    /// Repeated frames on their way to this side, in no order.
    echoes: Vec<(u64, Bytes)>,
}

impl Pair {
    pub(super) fn is_up(&self, side: usize) -> bool {
        self.side(side).is_up
    }

    /// Whether a new connection may begin.
    pub(super) fn is_free(&self, now: u64) -> bool {
        !self.is_up(0) && !self.is_up(1) && now >= self.redial_at
    }

    pub(super) fn open(&mut self, now: u64, low: NodeId, high: NodeId) {
        let side = |peer| Side { is_up: true, peer, heard_at: now, ..Side::default() };
        self.sides = [side(high), side(low)];
        self.is_stuck = false;
    }

    /// Whether it is time to connect to an address where another node answers. If so, the next time is later.
    pub(super) fn is_dial_due(&mut self, now: u64) -> bool {
        let is_due = now >= self.dial_at;
        if is_due {
            self.dial_at = now + DIAL_EVERY_MS;
        }
        is_due
    }

    /// No new connection begins before this.
    pub(super) fn redial_at(&mut self, at: u64) {
        self.redial_at = self.redial_at.max(at);
    }

    /// Ends one side. Returns how many frames are lost.
    pub(super) fn end(&mut self, side: usize) -> usize {
        let ended = std::mem::take(self.side_mut(side));
        ended.incoming.len() + usize::from(!ended.outgoing.is_empty())
    }

    pub(super) fn peer(&self, side: usize) -> NodeId {
        self.side(side).peer
    }

    pub(super) fn heard(&mut self, side: usize, now: u64) {
        self.side_mut(side).heard_at = now;
    }

    pub(super) fn heard_at(&self, side: usize) -> u64 {
        self.side(side).heard_at
    }

    /// Whether the notice has arrived that the other side has ended. The first call sends it.
    pub(super) fn is_notice_due(&mut self, side: usize, now: u64, arrives_at: u64) -> bool {
        *self.side_mut(side).notice_at.get_or_insert(arrives_at) <= now
    }

    /// Frames that have reached a side.
    pub(super) fn arrived(&mut self, side: usize, now: u64) -> Vec<Bytes> {
        let Side { incoming, overtaking, echoes, .. } = self.side_mut(side);
        let urgent = overtaking.iter().take_while(|(due, _)| *due <= now).count();
        let count = incoming.iter().take_while(|(due, _)| *due <= now).count();
        let again = echoes.extract_if(.., |(due, _)| *due <= now);
        overtaking
            .drain(..urgent)
            .chain(incoming.drain(..count))
            .chain(again)
            .map(|(_, bytes)| bytes)
            .collect()
    }

    /// Delivers a frame of a side once more, at `due`.
    pub(super) fn echo(&mut self, side: usize, due: u64, bytes: Bytes) {
        let other = self.side_mut(1 - side);
        if other.is_up {
            other.echoes.push((due, bytes));
        }
    }

    /// Whether a side has messages to send.
    pub(super) fn is_speaking(&self, side: usize) -> bool {
        !self.side(side).outgoing.is_empty() || !self.side(side).urgent.is_empty()
    }

    /// Keeps a message until its host's turn is over.
    pub(super) fn push(&mut self, side: usize, message: Message) {
        self.side_mut(side).messages += 1;
        self.side_mut(side).outgoing.push(message);
    }

    pub(super) fn push_urgent(&mut self, side: usize, message: Message) {
        self.side_mut(side).messages += 1;
        self.side_mut(side).urgent.push(message);
    }

    /// Queues the messages of a side for a narrow way. Returns the milliseconds until their last byte has left.
    pub(super) fn occupy(&mut self, side: usize, now: u64, bytes_per_ms: u64) -> u64 {
        let side = self.side_mut(side);
        let bytes: usize = side.outgoing.iter().take(limits::FRAME_MESSAGES_MAX).map(Message::weight).sum();
        side.busy_until_us = side.busy_until_us.max(now * 1_000) + bytes as u64 * 1_000 / bytes_per_ms;
        side.busy_until_us / 1_000 - now
    }

    /// Sends the urgent messages of a side as one frame, which waits only for earlier urgent ones.
    pub(super) fn send_urgent(&mut self, side: usize, cluster: ClusterId, due: u64) -> Option<Bytes> {
        let bytes = take_frame(&mut self.side_mut(side).urgent, cluster)?;
        let other = self.side_mut(1 - side);
        if other.is_up {
            other.overtaking.push_back((due, bytes.clone()));
        }
        Some(bytes)
    }

    /// Sends the messages of a side as one frame, which arrives at `due` or right after the frame before it.
    pub(super) fn send(&mut self, side: usize, cluster: ClusterId, due: u64) -> Option<Bytes> {
        let bytes = take_frame(&mut self.side_mut(side).outgoing, cluster)?;
        let other = self.side_mut(1 - side);
        if other.is_up {
            let due = other.incoming.back().map_or(due, |(last, _)| due.max(*last));
            other.incoming.push_back((due, bytes.clone()));
        }
        Some(bytes)
    }

    /// The number of messages that a side has sent on this connection.
    pub(super) fn messages(&self, side: usize) -> u64 {
        self.side(side).messages
    }

    fn side(&self, side: usize) -> &Side {
        self.sides.get(side).expect("a pair has two sides")
    }

    fn side_mut(&mut self, side: usize) -> &mut Side {
        self.sides.get_mut(side).expect("a pair has two sides")
    }
}

/// Encodes the first messages of a queue, if it has any.
fn take_frame(queue: &mut Vec<Message>, cluster: ClusterId) -> Option<Bytes> {
    let count = queue.len().min(limits::FRAME_MESSAGES_MAX);
    (count > 0).then(|| Frame::new(cluster, 0, queue.drain(..count).collect()).encode())
}

#[cfg(test)]
mod tests {
    use slipring_wire::Reply;

    use super::*;

    fn open() -> Pair {
        let mut pair = Pair::default();
        pair.open(0, NodeId([1; 32]), NodeId([2; 32]));
        pair
    }

    fn say(pair: &mut Pair, id: u64, due: u64) -> Bytes {
        pair.push(0, Message::Reply { id, reply: Reply::Done });
        pair.send(0, ClusterId::default(), due).expect("a frame")
    }

    #[test]
    fn frames_arrive_in_the_order_of_sending() {
        let mut pair = open();
        let (first, second) = (say(&mut pair, 1, 9), say(&mut pair, 2, 4));
        assert!(pair.arrived(1, 8).is_empty());
        assert_eq!(pair.arrived(1, 9), [first, second]);
    }

    #[test]
    fn connection_begins_after_both_sides_of_the_last_ended() {
        let mut pair = open();
        say(&mut pair, 1, 5);
        pair.redial_at(10);
        assert_eq!(pair.end(1), 1, "the frame on the way is lost");
        assert!(!pair.is_free(10));
        pair.end(0);
        assert!(!pair.is_free(9) && pair.is_free(10));
        pair.open(10, NodeId([1; 32]), NodeId([2; 32]));
        assert!(pair.arrived(1, 99).is_empty());
    }

    #[test]
    fn repeated_frame_does_not_enter_the_next_connection() {
        let mut pair = open();
        let (first, second) = (say(&mut pair, 1, 5), say(&mut pair, 2, 7));
        pair.echo(0, 6, first.clone());
        pair.echo(0, 9, first.clone());
        assert_eq!(pair.arrived(1, 5), std::slice::from_ref(&first));
        assert_eq!(pair.arrived(1, 8), [second, first]);
        pair.end(0);
        pair.end(1);
        pair.open(10, NodeId([1; 32]), NodeId([2; 32]));
        assert!(pair.arrived(1, 99).is_empty());
    }
}
