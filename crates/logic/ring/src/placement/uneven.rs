//! Spreads pieces of different weights, such as shards of which one has a large or a hot key.
//!
//! A flow cannot express such pieces. So a local search moves one copy or one primary at a time, from the most burdened node that has
//! a move. It begins where the pieces are, so a placement that is good enough stays.
//!
//! Invariant: each move leaves both nodes with a smaller burden than the giver had, so the search ends.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slipring_model::NodeId;

use super::{Placement, Request};

/// The burden of a shard, in multiples of a usual one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardWeight {
    /// The size of each copy.
    pub bytes: u8,
    /// The work of its leader.
    pub load: u8,
}

impl ShardWeight {
    /// The weight of most shards.
    pub const USUAL: Self = Self { bytes: 1, load: 1 };
}

struct Search<'s> {
    request: &'s Request,
    placement: Placement,
}

/// Improves the solver's placement for pieces with these weights.
pub(crate) fn even_out(
    request: &Request,
    before: &Placement,
    solved: Placement,
    weights: &[ShardWeight],
) -> Placement {
    if weights.iter().all(|weight| *weight == ShardWeight::USUAL) {
        return solved;
    }
    let mut search = Search { request, placement: Placement::new() };
    for (piece, solved) in solved.into_iter().enumerate() {
        let may_stay = |held: &&Vec<NodeId>| {
            held.len() == solved.len()
                && held.iter().all(|node| search.capacity(*node) > 0)
                && search.zones(held) >= search.zones(&solved)
        };
        let set = before.get(piece).filter(may_stay).cloned().unwrap_or(solved);
        search.placement.push(set);
    }
    let bytes: Vec<u64> = weights.iter().map(|weight| weight.bytes.into()).collect();
    while search.improve(&bytes, usize::MAX, Search::with_copy_moved) {}
    let loads: Vec<u64> = weights.iter().map(|weight| weight.load.into()).collect();
    while search.improve(&loads, 1, |_, set, _, to| {
        let mut set = set.to_vec();
        let place = set.iter().position(|node| *node == to)?;
        set.swap(0, place);
        Some(set)
    }) {}
    search.placement
}

impl Search<'_> {
    /// Makes the best move, if there is one. Only the first `places` of each set are a burden.
    fn improve(
        &mut self,
        weights: &[u64],
        places: usize,
        moved: impl Fn(&Self, &[NodeId], NodeId, NodeId) -> Option<Vec<NodeId>>,
    ) -> bool {
        let with_capacity = self.request.nodes.keys().filter(|node| self.capacity(**node) > 0);
        let mut burdens: BTreeMap<NodeId, u64> = with_capacity.map(|node| (*node, 0)).collect();
        let mut pieces = Vec::new();
        for (piece, (set, weight)) in self.placement.iter().zip(weights).enumerate() {
            for node in set.iter().take(places) {
                *burdens.entry(*node).or_default() += weight;
                pieces.push((piece, set, *node, *weight));
            }
        }
        let fullness = |node: NodeId, added: u64| {
            (u128::from(burdens.get(&node).unwrap_or(&0) + added) << 64)
                / u128::from(self.capacity(node).max(1))
        };
        pieces.sort_by_cached_key(|(_, _, from, weight)| (Reverse(fullness(*from, 0)), *weight));
        let found = pieces.into_iter().find_map(|(piece, set, from, weight)| {
            let takers = burdens.keys().filter(|to| fullness(**to, weight) < fullness(from, 0));
            let moves = takers.filter_map(|to| Some((fullness(*to, weight), moved(self, set, from, *to)?)));
            moves.min().map(|(_, set)| (piece, set))
        });
        found.and_then(|(piece, set)| self.placement.get_mut(piece).map(|place| *place = set)).is_some()
    }

    fn with_copy_moved(&self, set: &[NodeId], from: NodeId, to: NodeId) -> Option<Vec<NodeId>> {
        let moved: Vec<NodeId> = set.iter().map(|node| if *node == from { to } else { *node }).collect();
        (!set.contains(&to) && self.zones(&moved) >= self.zones(set)).then_some(moved)
    }

    fn capacity(&self, node: NodeId) -> u32 {
        self.request.nodes.get(&node).map_or(0, |(_, weight)| *weight)
    }

    fn zones(&self, set: &[NodeId]) -> usize {
        let zones = set.iter().filter_map(|node| self.request.nodes.get(node)).map(|(zone, _)| zone);
        zones.collect::<BTreeSet<_>>().len()
    }
}
