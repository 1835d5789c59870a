//! Connections from nodes that are not members: their number, duration and data are limited.
//!
//! Each connection to the peer port is a guest until its node has proven to be a member. If there are too
//! many guests, the address with the most of them loses its oldest one. So one machine cannot keep the others
//! out. A guest that has proven an id of a non-member stays a little longer. It may have a question, or be a
//! member that this node has not learned of yet. So a guest that connects as a peer is not disconnected at its limit
//! of bytes: the node stops reading from it. Its time begins only when the node knows its members.
//!
//! Invariant: there are never more than `guests_max` connections from nodes that are not members.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use slipring_model::{NodeId, limits};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::incident::PeerIncident;
use crate::streams::ByteStream;

/// How long a guest with a proven id may stay.
pub(super) const GUEST_STAYS: Duration = Duration::from_secs(10);

/// All guests, in order of arrival.
pub(super) struct Lobby(Mutex<Guests>);

struct Guests {
    /// The most guests.
    guests_max: usize,
    /// False while a starting node has not read its member list.
    knows_members: bool,
    last: u64,
    present: BTreeMap<u64, Guest>,
}

struct Guest {
    source: String,
    leaves_at: Instant,
    /// Set once the guest has proven an id and connects as a peer.
    node: Option<NodeId>,
    seat: Arc<Seat>,
}

/// The limits that the connection itself checks.
#[derive(Default)]
pub(super) struct Seat {
    /// Bytes that it may still send.
    allowed: AtomicU64,
    /// Whether the connection is that of a peer, whose reader obeys [`Seat::must_wait`].
    is_peer: AtomicBool,
    is_over: AtomicBool,
    waker: AtomicWaker,
    /// Signals that the guest is admitted or dismissed.
    pub(super) decided: Notify,
}

/// The guest that a stream belongs to.
#[derive(Clone, Copy)]
pub(super) struct Pass(u64);

impl Lobby {
    /// A lobby for at most `guests_max` guests, but at least one.
    pub(super) fn new(guests_max: usize) -> Self {
        let guests_max = guests_max.max(1);
        Self(Mutex::new(Guests { guests_max, knows_members: false, last: 0, present: BTreeMap::new() }))
    }

    /// Records that the node has a member list, and so can tell strangers from members.
    pub(super) fn note_members_known(&self) {
        self.0.lock().knows_members = true;
    }

    /// Admits a connection for the duration `stays`.
    pub(super) fn enter(&self, source: String, stays: Duration) -> (Pass, Arc<Seat>) {
        let mut guests = self.0.lock();
        if guests.present.len() >= guests.guests_max
            && let Some(number) = guests.first_of_most()
            && let Some(guest) = guests.present.remove(&number)
        {
            guest.dismiss("there are too many such connections");
        }
        guests.last += 1;
        let number = guests.last;
        let (allowed, leaves_at) = (limits::UNPROVEN_BYTES_MAX, Instant::now() + stays);
        let seat = Arc::new(Seat { allowed: allowed.into(), ..Seat::default() });
        guests.present.insert(number, Guest { source, leaves_at, node: None, seat: Arc::clone(&seat) });
        (Pass(number), seat)
    }

    /// Records that a guest has proven its id. A peer's connection stops being a guest once the id is a
    /// member's.
    pub(super) fn proven(&self, pass: Pass, peer: Option<NodeId>) {
        if let Some(guest) = self.0.lock().present.get_mut(&pass.0) {
            guest.node = peer;
            guest.seat.is_peer.store(peer.is_some(), Ordering::Release);
            guest.leaves_at = Instant::now() + GUEST_STAYS;
            guest.seat.allowed.fetch_add(limits::GUEST_BYTES_MAX, Ordering::AcqRel);
        }
    }

    /// Admits members, and disconnects guests after their time limit.
    pub(super) fn sweep(&self, is_member: impl Fn(NodeId) -> bool) {
        let now = Instant::now();
        let mut guests = self.0.lock();
        let knows_members = guests.knows_members;
        guests.present.retain(|_, guest| {
            if guest.node.is_some() && !knows_members {
                guest.leaves_at = now + GUEST_STAYS;
            }
            let is_through = guest.node.is_some_and(&is_member);
            match is_through {
                true => guest.seat.lift_limit(),
                false if now >= guest.leaves_at => guest.dismiss("its time is over"),
                false => return true,
            }
            false
        });
    }

    /// Lifts the limits of a guest.
    pub(super) fn admit(&self, pass: Pass) {
        if let Some(guest) = self.0.lock().present.remove(&pass.0) {
            guest.seat.lift_limit();
        }
    }

    fn leave(&self, pass: Pass) {
        self.0.lock().present.remove(&pass.0);
    }
}

impl Guests {
    /// The oldest guest from the address with the most guests.
    fn first_of_most(&self) -> Option<u64> {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        self.present.values().for_each(|guest| *counts.entry(&guest.source).or_default() += 1);
        let (most, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        self.present.iter().find_map(|(number, guest)| (guest.source == most).then_some(*number))
    }
}

impl Guest {
    fn dismiss(&self, why: &str) {
        PeerIncident::Guest.note(format_args!("{}: {why}", self.source));
        self.seat.end();
    }
}

impl Seat {
    fn end(&self) {
        self.is_over.store(true, Ordering::Release);
        self.waker.wake();
        self.decided.notify_one();
    }

    fn lift_limit(&self) {
        self.allowed.store(u64::MAX, Ordering::Release);
        self.decided.notify_one();
    }

    /// Whether the guest has used up its bytes, and is neither admitted nor dismissed yet.
    pub(super) fn must_wait(&self) -> bool {
        self.allowed.load(Ordering::Acquire) == 0 && !self.is_over.load(Ordering::Acquire)
    }

    fn check(&self) -> std::io::Result<()> {
        match self.is_over.load(Ordering::Acquire) {
            true => Err(std::io::ErrorKind::ConnectionAborted.into()),
            false => Ok(()),
        }
    }

    /// Counts received bytes. Fails beyond the limit, except for a peer, which exceeds it by one read at most.
    fn take(&self, bytes: u64) -> std::io::Result<()> {
        let is_peer = self.is_peer.load(Ordering::Acquire);
        let take = |allowed: u64| match allowed {
            u64::MAX => Some(allowed),
            _ if is_peer => Some(allowed.saturating_sub(bytes)),
            _ => allowed.checked_sub(bytes),
        };
        let taken = self.allowed.try_update(Ordering::AcqRel, Ordering::Acquire, take);
        let why = "it has sent more than a node that is no member may";
        taken.map(drop).map_err(|_| std::io::Error::new(std::io::ErrorKind::ConnectionAborted, why))
    }
}

/// A connection that ends when its guest must leave.
pub(super) struct Visit {
    stream: Box<dyn ByteStream>,
    lobby: Arc<Lobby>,
    pass: Pass,
    seat: Arc<Seat>,
}

impl Visit {
    pub(super) fn new(
        stream: Box<dyn ByteStream>,
        lobby: Arc<Lobby>,
        (pass, seat): (Pass, Arc<Seat>),
    ) -> Self {
        Self { stream, lobby, pass, seat }
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.lobby.leave(self.pass);
    }
}

impl AsyncRead for Visit {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        self.seat.waker.register(context.waker());
        self.seat.check()?;
        let before = buffer.filled().len();
        std::task::ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        Poll::Ready(self.seat.take((buffer.filled().len() - before) as u64))
    }
}

impl AsyncWrite for Visit {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(3_600);

    fn address(last: u8) -> String {
        format!("127.0.0.{last}")
    }

    #[test]
    fn the_oldest_of_the_busiest_address_gives_way() {
        let lobby = Lobby::new(limits::UNPROVEN_CONNECTIONS_MAX);
        let member = lobby.enter(address(9), LONG).1;
        let first = lobby.enter(address(1), LONG).1;
        let rest: Vec<_> =
            (2..limits::UNPROVEN_CONNECTIONS_MAX).map(|_| lobby.enter(address(1), LONG).1).collect();
        assert_eq!(lobby.0.lock().present.len(), limits::UNPROVEN_CONNECTIONS_MAX);
        assert!(first.check().is_ok(), "there is room for as many");
        lobby.enter(address(1), LONG);
        assert!(first.check().is_err(), "and for no more");
        assert!(member.check().is_ok() && rest.iter().all(|seat| seat.check().is_ok()));
        for _ in 0..limits::UNPROVEN_CONNECTIONS_MAX {
            lobby.enter(address(1), LONG);
        }
        assert!(member.check().is_ok(), "it is alone from its address");
        assert_eq!(lobby.0.lock().present.len(), limits::UNPROVEN_CONNECTIONS_MAX);
    }

    #[test]
    fn guests_leave_in_time_unless_they_are_members() {
        let (lobby, member, stranger) =
            (Lobby::new(limits::UNPROVEN_CONNECTIONS_MAX), NodeId([1; 32]), NodeId([2; 32]));
        let [silent, known, unknown] = [(); 3].map(|()| lobby.enter(address(1), Duration::ZERO));
        lobby.proven(known.0, Some(member));
        lobby.proven(unknown.0, Some(stranger));
        lobby.sweep(|node| node == member);
        assert!(silent.1.check().is_err());
        assert!(known.1.check().is_ok() && unknown.1.check().is_ok());
        assert_eq!(lobby.0.lock().present.len(), 1, "the member is no guest any more");
        assert!(known.1.take(u64::MAX - 1).is_ok(), "and has no limit");
    }

    #[test]
    fn peer_waits_at_its_limit_until_it_is_admitted_or_dismissed() {
        let (lobby, member, stranger) = (Lobby::new(2), NodeId([1; 32]), NodeId([2; 32]));
        let [known, unknown] = [member, stranger].map(|node| {
            let (pass, seat) = lobby.enter(address(1), LONG);
            lobby.proven(pass, Some(node));
            assert!(!seat.must_wait());
            assert!(seat.take(limits::UNPROVEN_BYTES_MAX + limits::GUEST_BYTES_MAX + 1).is_ok());
            assert!(seat.must_wait());
            seat
        });
        let expire =
            || lobby.0.lock().present.values_mut().for_each(|guest| guest.leaves_at = Instant::now());
        expire();
        lobby.sweep(|_| false);
        assert!(known.must_wait() && unknown.must_wait(), "the members are not known yet");
        lobby.note_members_known();
        expire();
        lobby.sweep(|node| node == member);
        assert!(!known.must_wait() && known.check().is_ok());
        assert!(!unknown.must_wait() && unknown.check().is_err());
    }

    #[test]
    fn guests_have_a_limit_of_bytes() {
        let lobby = Lobby::new(limits::UNPROVEN_CONNECTIONS_MAX);
        let unproven = limits::UNPROVEN_BYTES_MAX;
        for (bytes, is_fine) in [(unproven - 1, true), (unproven, true), (unproven + 1, false)] {
            assert_eq!(lobby.enter(address(1), LONG).1.take(bytes).is_ok(), is_fine, "{bytes}");
        }
        let (pass, seat) = lobby.enter(address(1), LONG);
        lobby.proven(pass, None);
        assert!(seat.take(unproven + limits::GUEST_BYTES_MAX).is_ok() && seat.take(1).is_err());
    }
}
