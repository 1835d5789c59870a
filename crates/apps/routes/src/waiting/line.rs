//! The clients of one node that wait on one key, in the order of their arrival.
//!
//! Invariant: the table has a line exactly as long as a client has a place in it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::{BucketId, NodeId};
use tokio::sync::MutexGuard;

/// A node, a bucket, a key, and the part of the key for which clients wait.
pub(super) type Name = (NodeId, BucketId, Bytes, Awaited);

/// The thing for which a client waits. Each has its own line, so that a waiter for one never hides another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Awaited {
    Lock,
    Message,
    DeadLetter,
}

/// The number of places in a line, and the turn of its first client. Tokio's mutex is fair.
type Line = (usize, Arc<tokio::sync::Mutex<()>>);

/// One table serves all nodes of the process, so the ports and the program around a node share its lines.
static LINES: Mutex<BTreeMap<Name, Line>> = Mutex::new(BTreeMap::new());

/// The place of one client in a line.
pub(super) struct Place {
    name: Name,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Place {
    pub(super) fn take(name: Name) -> Self {
        let mut lines = LINES.lock();
        let (places, turn) = lines.entry(name.clone()).or_default();
        *places += 1;
        Self { name, turn: Arc::clone(turn) }
    }

    /// Waits until all earlier clients have left.
    pub(super) async fn first(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut lines = LINES.lock();
        match lines.get_mut(&self.name) {
            Some((places @ 2.., _)) => *places -= 1,
            _ => drop(lines.remove(&self.name)),
        }
    }
}

/// Whether a client waits in this line.
pub(super) fn exists(name: &Name) -> bool {
    LINES.lock().contains_key(name)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn line_serves_the_oldest_and_ends_with_its_last_client() {
        let name = (NodeId([1; 32]), BucketId(1), Bytes::from_static(b"k"), Awaited::Lock);
        let places = [(); 4].map(|()| Place::take(name.clone()));
        let [first, mut gone, mut second, mut third] = places.each_ref().map(|place| place.first().boxed());
        let turn = first.await;
        assert!([&mut gone, &mut second, &mut third].into_iter().all(|next| next.now_or_never().is_none()));
        drop((gone, turn));
        assert!((&mut third).now_or_never().is_none());
        drop(second.await);
        drop(third.await);
        for place in places {
            assert!(exists(&name));
            drop(place);
        }
        assert!(!exists(&name));
    }
}
