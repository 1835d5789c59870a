//! The free room in the stores of peers. A peer reports when its disk or its memory accepts fewer writes than before.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use slipring_model::bucket::EngineKind;
use slipring_model::{NodeId, Room};
use slipring_wire::StoreRooms;

fn of(rooms: StoreRooms, engine: EngineKind) -> Room {
    match engine {
        EngineKind::Disk => rooms.disk,
        EngineKind::Memory => rooms.memory,
    }
}

/// Whether either store has more room than before.
#[must_use]
pub fn has_more(now: StoreRooms, before: StoreRooms) -> bool {
    now.disk < before.disk || now.memory < before.memory
}

/// The room that peers have reported, and the room that this node has reported to them.
#[derive(Default)]
pub struct PeerRooms {
    /// Peers with ample room have no entry.
    peers: Mutex<BTreeMap<NodeId, StoreRooms>>,
    /// Whether any peer has less than ample room. Most writes check only this.
    has_scarce: AtomicBool,
    own: Mutex<StoreRooms>,
}

impl PeerRooms {
    /// Whether every peer has ample room.
    #[must_use]
    #[inline]
    pub fn are_ample(&self) -> bool {
        !self.has_scarce.load(Ordering::Acquire)
    }

    /// The room on a peer for buckets of one kind.
    #[must_use]
    pub fn of(&self, peer: NodeId, engine: EngineKind) -> Room {
        if self.are_ample() {
            return Room::Ample;
        }
        of(self.peers.lock().get(&peer).copied().unwrap_or_default(), engine)
    }

    /// Records the room of this node's stores. Returns the previous room.
    pub fn replace_own(&self, now: StoreRooms) -> StoreRooms {
        std::mem::replace(&mut *self.own.lock(), now)
    }

    /// The room of this node's stores, as last reported.
    pub(crate) fn own(&self) -> StoreRooms {
        *self.own.lock()
    }

    /// Records the room of a peer. Returns whether the peer has more room than before.
    pub(crate) fn note(&self, peer: NodeId, now: StoreRooms) -> bool {
        let mut peers = self.peers.lock();
        let before = match now == StoreRooms::default() {
            true => peers.remove(&peer),
            false => peers.insert(peer, now),
        };
        self.has_scarce.store(!peers.is_empty(), Ordering::Release);
        has_more(now, before.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NodeId = NodeId([1; 32]);
    const TWO: NodeId = NodeId([2; 32]);

    #[test]
    fn room_of_a_peer_is_its_last_report() {
        let rooms = PeerRooms::default();
        let full = StoreRooms { disk: Room::Scarce, memory: Room::Ample };
        assert!(!rooms.note(ONE, full) && !rooms.are_ample());
        assert_eq!(rooms.of(ONE, EngineKind::Disk), Room::Scarce);
        assert_eq!(rooms.of(ONE, EngineKind::Memory), Room::Ample);
        assert_eq!(rooms.of(TWO, EngineKind::Disk), Room::Ample);
        assert!(!rooms.note(ONE, StoreRooms { disk: Room::Spent, ..full }), "it has less");
        assert!(rooms.note(ONE, full), "it has more");
        assert!(rooms.note(ONE, StoreRooms::default()) && rooms.are_ample());
    }
}
