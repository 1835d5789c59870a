//! A pool of memory: a count of bytes with a limit. Pools form a tree, and bytes count in each pool up to its root.
//!
//! Bytes count from their arrival, not from their announcement, until they are freed. No request waits for memory: if
//! there is none, the request is rejected.
//!
//! Invariant: the bytes of a pool are the sum over all [`Held`] values of it and of the pools below it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use slipring_model::{Error, ErrorKind};

const BUDGET_IS_FULL: &str = "the memory budget of this node has no room for the request; nothing was done: back off and try \
                              again, do less in one request, or give the node more memory";

/// A pool of the node's memory budget, such as the one for the data that clients have in flight. Clones share it.
#[derive(Clone, Debug)]
pub struct ClientMemory(Arc<Shared>);

/// The owner of a pool's limit, which decides the advice of a rejection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Owner {
    #[default]
    Clients,
    User,
    Node,
}

#[derive(Debug, Default)]
struct Shared {
    owner: Owner,
    bytes_max: usize,
    held: AtomicUsize,
    /// The maximum number of held bytes since the last call of `take_peak`.
    peak: AtomicUsize,
    /// The root counts for all pools.
    refused: AtomicU64,
    parent: Option<Arc<Shared>>,
    /// The bytes of the parent that this pool leaves free for the other pools.
    headroom: usize,
}

impl Shared {
    fn try_add(&self, more: usize, headroom: usize) -> bool {
        let limit = self.bytes_max.saturating_sub(headroom);
        let grown = self.held.try_update(Ordering::Relaxed, Ordering::Relaxed, |held| {
            held.checked_add(more).filter(|held| *held <= limit)
        });
        let Ok(before) = grown else {
            self.root().refused.fetch_add(1, Ordering::Relaxed);
            return false;
        };
        if self.parent.as_ref().is_some_and(|parent| !parent.try_add(more, self.headroom)) {
            self.held.fetch_sub(more, Ordering::Relaxed);
            return false;
        }
        if before + more > self.peak.load(Ordering::Relaxed) {
            self.peak.fetch_max(before + more, Ordering::Relaxed);
        }
        true
    }

    fn replace(&self, before: usize, now: usize) {
        self.held.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
        if let Some(parent) = &self.parent {
            parent.replace(before, now);
        }
    }

    fn available(&self) -> usize {
        let own = self.bytes_max.saturating_sub(self.held.load(Ordering::Relaxed));
        self.parent.as_ref().map_or(own, |parent| own.min(parent.available().saturating_sub(self.headroom)))
    }

    fn root(&self) -> &Self {
        self.parent.as_ref().map_or(self, |parent| parent.root())
    }
}

/// The bytes that one connection, request or reply holds. Dropping this value frees them.
#[derive(Debug)]
pub struct Held {
    memory: ClientMemory,
    bytes: usize,
}

impl ClientMemory {
    /// Creates a memory with a limit of `bytes_max`.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Shared { bytes_max, ..Shared::default() }))
    }

    /// A part of this memory for one user, with a limit of its own.
    pub(crate) fn part(&self, bytes_max: usize) -> Self {
        self.child(Owner::User, bytes_max, 0)
    }

    /// A pool below this one, which leaves `headroom` bytes of this one free.
    pub(crate) fn child(&self, owner: Owner, bytes_max: usize, headroom: usize) -> Self {
        let parent = Some(Arc::clone(&self.0));
        Self(Arc::new(Shared { owner, bytes_max, parent, headroom, ..Shared::default() }))
    }

    /// The bytes that could be held in addition now.
    #[must_use]
    pub fn available(&self) -> usize {
        self.0.available()
    }

    /// Returns a holder without any bytes.
    #[must_use]
    pub fn held(&self) -> Held {
        Held { memory: self.clone(), bytes: 0 }
    }

    /// Holds `bytes`.
    ///
    /// # Errors
    /// `Overloaded`: there is no room.
    pub fn hold(&self, bytes: usize) -> Result<Held, Error> {
        let mut held = self.held();
        if held.try_set(bytes) { Ok(held) } else { Err(self.refusal()) }
    }

    /// The error for a client if there is no room.
    #[must_use]
    pub fn refusal(&self) -> Error {
        let (max, setting) = match (self.0.owner, &self.0.parent) {
            (Owner::Node, _) => return Error::new(ErrorKind::Overloaded, BUDGET_IS_FULL),
            (Owner::Clients, _) | (_, None) => (self.bytes_max().to_string(), "clients_memory"),
            (Owner::User, Some(whole)) => (
                format!("{} for this user and {} for all", self.bytes_max(), whole.bytes_max),
                "user_memory or clients_memory",
            ),
        };
        let message = format!(
            "clients have too many bytes in flight on this node, of {max} at most; nothing was done: back off and try again, \
             or raise {setting}"
        );
        Error::new(ErrorKind::Overloaded, message)
    }

    /// Bytes in flight now.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.held.load(Ordering::Relaxed)
    }

    /// Returns the maximum number of bytes in flight since the last call.
    #[must_use]
    pub fn take_peak(&self) -> usize {
        self.0.peak.swap(self.bytes(), Ordering::Relaxed).max(self.bytes())
    }

    /// The limit on the bytes in flight.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    /// How often there was no room.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.0.root().refused.load(Ordering::Relaxed)
    }
}

impl Held {
    /// Holds `bytes` from now on. If there is no room for more, returns `false` and holds as many bytes as before.
    pub fn try_set(&mut self, bytes: usize) -> bool {
        let Some(more) = bytes.checked_sub(self.bytes) else {
            self.set(bytes);
            return true;
        };
        let has_room = more == 0 || self.memory.0.try_add(more, 0);
        if has_room {
            self.bytes = bytes;
        }
        has_room
    }

    /// Holds `bytes` from now on, even without room. This is for data that has already arrived.
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.memory.0.replace(self.bytes, bytes);
        }
        self.bytes = bytes;
    }

    /// The number of held bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The error for a client if there is no room for more.
    #[must_use]
    pub fn refusal(&self) -> Error {
        self.memory.refusal()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_granted_up_to_its_limit() {
        let memory = ClientMemory::new(100);
        for (bytes, is_given) in [(0, true), (99, true), (100, true), (101, false), (usize::MAX, false)] {
            assert_eq!(memory.hold(bytes).is_ok(), is_given, "{bytes}");
            assert_eq!(memory.bytes(), 0);
        }
        assert_eq!(memory.refused(), 2);
    }

    #[test]
    fn peak_restarts_with_each_reading() {
        let memory = ClientMemory::new(100);
        drop(memory.hold(70));
        let held = memory.hold(20);
        assert_eq!((memory.take_peak(), memory.take_peak()), (70, 20));
        drop(held);
        assert_eq!((memory.take_peak(), memory.take_peak()), (20, 0));
    }

    #[test]
    fn refused_growth_keeps_the_held_bytes() {
        let memory = ClientMemory::new(100);
        let (mut one, other) = (memory.held(), memory.hold(60).expect("room"));
        assert!(one.try_set(40) && !one.try_set(41));
        assert_eq!((one.bytes(), memory.bytes()), (40, 100));
        drop(other);
        assert!(one.try_set(41) && one.try_set(10));
        assert_eq!(memory.bytes(), 10);
        one.set(500);
        assert_eq!(memory.bytes(), 500, "data that has arrived counts beyond the limit, too");
        drop(one);
        assert_eq!(memory.bytes(), 0);
    }
}
