//! The history of the masters that this node shows to Redis Cluster clients.
//!
//! A cluster client sends `DBSIZE`, `KEYS`, `SCAN` and `FLUSHDB` to each master of its own list. With an old list it would miss the
//! slots of a new master, or get those of a former master's successor twice. No connection says which list its client has, so the node
//! counts the changes, and a connection remembers their number.
//!
//! A scan takes many commands, on any connections. Its cursor names the slots with which it began, and it keeps them to its end.

use std::collections::{BTreeSet, VecDeque};

use parking_lot::Mutex;
use slipring_model::{Cursor, NodeId, Position, Together};
use slipring_node::{Node, Presence, Region};
use tokio::time::Instant;

use crate::slots::SlotTable;

/// The most regions with begun scans that the node remembers.
const REGIONS_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct Masters {
    list: Mutex<List>,
    /// The latest comes first.
    regions: Mutex<VecDeque<(u16, Region)>>,
}

#[derive(Default)]
struct List {
    masters: BTreeSet<NodeId>,
    latest: Option<Change>,
}

/// A change that makes the earlier lists of masters wrong.
#[derive(Clone, Copy)]
pub(crate) struct Change {
    pub(crate) number: u64,
    pub(crate) noticed_at: Instant,
}

impl List {
    fn update(
        &mut self,
        masters: BTreeSet<NodeId>,
        is_present: impl Fn(NodeId) -> bool,
        now: Instant,
    ) -> Change {
        // A client finds out by itself that a master is gone.
        let misleads =
            !masters.is_subset(&self.masters) || self.masters.difference(&masters).copied().any(is_present);
        self.masters = masters;
        let change = match self.latest {
            Some(latest) if !misleads => latest,
            latest => Change { number: latest.map_or(0, |latest| latest.number + 1), noticed_at: now },
        };
        *self.latest.insert(change)
    }
}

impl Masters {
    /// Looks at the masters of database 0, and returns their latest change.
    pub(crate) fn look(&self, node: &Node) -> Change {
        // The lock comes first, so that no older table follows a newer one.
        let mut list = self.list.lock();
        let layout = node.layout();
        let mut masters = BTreeSet::new();
        if let Some(bucket) = layout.bucket_of_database(0) {
            masters.extend(SlotTable::new(node, &layout, bucket).ranges.iter().map(|range| range.master));
        }
        list.update(masters, |member| node.presence(member) == Presence::Present, Instant::now())
    }

    /// The scan that a client's cursor begins or continues. `own` has the present slots of this node.
    ///
    /// `None` if the scan began with other slots, and this node does not know them, or under other rules.
    pub(crate) fn scan_at(&self, cursor: Cursor, own: Region, together: &Together) -> Option<SlotScan> {
        let own_tag = tag_of(&own);
        let tag = if cursor.is_start() { own_tag } else { cursor.stamp() ^ together.stamp() };
        let mut regions = self.regions.lock();
        if tag == own_tag {
            regions.retain(|(known, _)| *known != tag);
            regions.push_front((tag, own));
            regions.truncate(REGIONS_MAX);
        }
        let (_, region) = regions.iter().find(|(known, _)| *known == tag)?;
        let from = if cursor.is_start() { cursor } else { cursor.stamped(tag) };
        Some(SlotScan { region: region.clone(), from, tag })
    }
}

/// One page of a scan on the cluster port. Its cursors have the tag of the region as a further stamp.
pub(crate) struct SlotScan {
    pub(crate) region: Region,
    pub(crate) from: Cursor,
    tag: u16,
}

impl SlotScan {
    /// The cursor for the client if the page has been read up to `reached`.
    pub(crate) fn cursor_at(&self, reached: Cursor) -> u64 {
        if reached.is_start() { 0 } else { reached.stamped(self.tag).number() }
    }
}

/// A hash of a region that a restart does not change.
fn tag_of(region: &Region) -> u16 {
    let mut hash = sha1_smol::Sha1::new();
    for range in region.within(&(Position(0)..=Position(u64::MAX))) {
        hash.update(&range.start().0.to_be_bytes());
        hash.update(&range.end().0.to_be_bytes());
    }
    let [high, low, ..] = hash.digest().bytes();
    u16::from_be_bytes([high, low])
}

#[cfg(test)]
mod tests {
    use slipring_model::Slot;

    use super::*;

    #[test]
    fn only_changes_that_a_client_cannot_notice_count() {
        let [a, b, c] = [1, 2, 3].map(|byte| NodeId([byte; 32]));
        let mut list = List::default();
        let mut changes = |masters: &[NodeId], present: &[NodeId]| {
            list.update(masters.iter().copied().collect(), |node| present.contains(&node), Instant::now())
                .number
        };
        assert_eq!(changes(&[a, b], &[a, b, c]), 0);
        assert_eq!(changes(&[a, b], &[a, b, c]), 0);
        assert_eq!(changes(&[a], &[a, c]), 0, "a master has died");
        assert_eq!(changes(&[a, b], &[a, b, c]), 1, "it has returned");
        assert_eq!(changes(&[a], &[a, b, c]), 2, "it has become a replica");
    }

    #[test]
    fn scan_keeps_the_slots_with_which_it_began() {
        let [wide, narrow] = [0..=16_383, 0..=99].map(|slots| Region::of_slots([slots]));
        let rules = &"bull:*:".parse().expect("a rule");
        let masters = Masters::default();
        let first = masters.scan_at(Cursor::START, wide.clone(), rules).expect("a new scan");
        let reached = Cursor::of_block(Slot(7).start(), rules);
        let cursor = Cursor::new(first.cursor_at(reached)).expect("a cursor");

        let next = masters.scan_at(cursor, narrow.clone(), rules).expect("a known scan");
        assert_eq!((&next.region, next.from), (&wide, reached));
        assert_eq!(next.cursor_at(Cursor::START), 0);

        let restarted = Masters::default();
        assert!(restarted.scan_at(cursor, narrow, rules).is_none());
        assert!(restarted.scan_at(cursor, wide.clone(), rules).is_some());
        assert!(restarted.scan_at(cursor, wide, Together::NONE).is_none());
    }
}
