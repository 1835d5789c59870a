//! The placement solver: which nodes hold each partition.
//!
//! Solved, not hashed. Every node's share follows its weight to within one partition. The copies of each
//! partition are in as many zones as requested. As few copies as possible move. All three are one
//! minimum-cost flow: partition, zone, node. A copy that stays costs nothing, one that moves costs 1, and one
//! beyond a node's share costs more than all moves.
//!
//! Source: the flow formulation of Garage's "Optimal layouts" (2022).

mod flow;
mod uneven;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use slipring_model::NodeId;
use slipring_model::copies::ON_ALL_NODES;

use flow::{EdgeId, Network, Vertex};
pub use uneven::ShardWeight;
pub(crate) use uneven::even_out;

/// The nodes that hold each partition, in preference order, by partition number.
pub type Placement = Vec<Vec<NodeId>>;

/// The input of the solver, besides the current placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The number of partitions.
    pub partitions: u16,
    /// Copies of each partition. If there are fewer nodes, one per node.
    pub replicas: u8,
    /// The distinct zones for each partition's copies. If there are fewer zones, all of them.
    pub zones: u8,
    /// The nodes, each with its zone and its weight.
    pub nodes: BTreeMap<NodeId, (String, u32)>,
}

/// The copies and the primaries that each node has in other placements.
#[derive(Default)]
pub(crate) struct Burdens {
    copies: BTreeMap<NodeId, i64>,
    primaries: BTreeMap<NodeId, i64>,
}

impl Burdens {
    pub(crate) fn add(&mut self, placement: &Placement) {
        placement.iter().flatten().for_each(|node| *self.copies.entry(*node).or_default() += 1);
        placement
            .iter()
            .filter_map(|set| set.first())
            .for_each(|node| *self.primaries.entry(*node).or_default() += 1);
    }
}

/// What the solver weighs against each other, within the fair shares.
#[derive(Clone, Copy)]
struct Costs<'c> {
    burdens: &'c Burdens,
    /// The partitions that move only if no others can.
    firm: &'c BTreeSet<usize>,
}

impl Costs<'_> {
    fn of_move(self, partition: usize) -> i64 {
        if self.firm.contains(&partition) { FIRM_MOVE } else { 1 }
    }
}

/// Why there is no placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Infeasible {
    /// There is no node with a weight above zero.
    NoNodes,
    /// Zero copies, or zero partitions, were asked for.
    NothingToPlace,
    /// The zones have too little room for the copies.
    Zones,
}

impl fmt::Display for Infeasible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoNodes => "no node has a weight above zero; give one a weight or add a node",
            Self::NothingToPlace => "there must be at least one partition and one copy",
            Self::Zones => "the copies do not fit into the zones; add nodes or ask for fewer zones",
        })
    }
}

impl std::error::Error for Infeasible {}

/// The cost of a copy beyond a node's fair share: more than the cost of moving every copy.
const BEYOND_SHARE: i64 = 1 << 24;
/// The number of price steps for copies beyond the fair share, if zones force them.
const EXCESS_STEPS: i64 = 8;
/// The cost of the copy that rounds up a node's share, for each one that it has elsewhere. It is worth a short chain of moves.
const BURDEN: i64 = 4;
/// The cost of a move of a firm partition. It is worth a long chain of other moves.
const FIRM_MOVE: i64 = 16;

/// Places every partition and moves as few copies as possible from `before`.
///
/// # Errors
/// [`Infeasible`], with the reason.
pub fn solve(request: &Request, before: &Placement) -> Result<Placement, Infeasible> {
    solve_beside(request, before, &Burdens::default())
}

/// As [`solve`], but rounds up the shares of the nodes with the least burden. Otherwise small placements would all favor the same nodes.
pub(crate) fn solve_beside(
    request: &Request,
    before: &Placement,
    burdens: &Burdens,
) -> Result<Placement, Infeasible> {
    solve_at(request, before, Costs { burdens, firm: &BTreeSet::new() })
}

/// As [`solve`], but the `homes` of shards move only to balance each other. A whole shard follows its home, so a move that only
/// evens out the partitions would copy gigabytes, and take the leader from its clients.
pub(crate) fn solve_with_homes(
    request: &Request,
    before: &Placement,
    homes: &BTreeSet<usize>,
) -> Result<Placement, Infeasible> {
    let placed = solve(request, before)?;
    let homes_in = |placement: &Placement| -> Placement {
        homes.iter().filter_map(|home| placement.get(*home).cloned()).collect()
    };
    let homes_before = homes_in(before);
    if homes_before.is_empty() || homes_in(&placed) == homes_before {
        return Ok(placed);
    }
    let homes_after = solve(&Request { partitions: homes.len() as u16, ..request.clone() }, &homes_before)?;
    let mut wanted = before.clone();
    for (home, nodes) in homes.iter().zip(homes_after) {
        *wanted.get_mut(*home).expect("a home is a partition") = nodes;
    }
    solve_at(request, &wanted, Costs { burdens: &Burdens::default(), firm: homes })
}

fn solve_at(request: &Request, before: &Placement, costs: Costs<'_>) -> Result<Placement, Infeasible> {
    let nodes: Vec<(NodeId, &str, u64)> = request
        .nodes
        .iter()
        .filter(|(_, (_, weight))| *weight > 0)
        .map(|(node, (zone, weight))| (*node, zone.as_str(), u64::from(*weight)))
        .collect();
    if nodes.is_empty() {
        return Err(Infeasible::NoNodes);
    }
    if request.partitions == 0 || request.replicas == 0 {
        return Err(Infeasible::NothingToPlace);
    }
    let sets = match request.replicas == ON_ALL_NODES || usize::from(request.replicas) >= nodes.len() {
        // Each node has a copy of everything, so there is no choice.
        true => vec![nodes.iter().map(|(node, ..)| *node).collect(); request.partitions.into()],
        false => choose_sets(request, &nodes, before, costs)?,
    };
    Ok(order_sets(sets, &nodes, before, costs))
}

/// Chooses each partition's nodes.
fn choose_sets(
    request: &Request,
    nodes: &[(NodeId, &str, u64)],
    before: &Placement,
    costs: Costs<'_>,
) -> Result<Placement, Infeasible> {
    let mut zones: Vec<&str> = nodes.iter().map(|(_, zone, _)| *zone).collect();
    zones.sort_unstable();
    zones.dedup();
    let partitions = usize::from(request.partitions);
    let copies = usize::from(request.replicas).min(nodes.len()) as i64;
    let distinct = i64::from(request.zones.max(1)).min(zones.len() as i64).min(copies);
    let shape = Shape { partitions, zones: zones.len(), nodes: nodes.len() };
    let mut network = Network::new(shape.vertices());
    let mut choices: Vec<Vec<(NodeId, EdgeId)>> = Vec::with_capacity(partitions);
    for partition in 0..partitions {
        network.edge(shape.source(), shape.spread(partition), distinct, 0);
        network.edge(shape.source(), shape.free(partition), copies - distinct, 0);
        for zone in 0..zones.len() {
            network.edge(shape.spread(partition), shape.zone(partition, zone), 1, 0);
            network.edge(shape.free(partition), shape.zone(partition, zone), copies, 0);
        }
        let held = before.get(partition).map_or(&[][..], Vec::as_slice);
        let choice = nodes.iter().enumerate().map(|(index, (node, zone, _))| {
            let zone = zones.binary_search(zone).unwrap_or(0);
            let cost = if held.contains(node) { 0 } else { costs.of_move(partition) };
            (*node, network.edge(shape.zone(partition, zone), shape.node(index), 1, cost))
        });
        choices.push(choice.collect());
    }
    let total = copies * partitions as i64;
    let least = i64::from(distinct == zones.len() as i64);
    let bounds = ZoneBounds { least, most: copies - distinct + 1 };
    for (index, (share, (node, ..))) in
        shares(nodes, total, partitions as i64, bounds).into_iter().zip(nodes).enumerate()
    {
        let burden = costs.burdens.copies.get(node).copied().unwrap_or(0);
        price_share(&mut network, shape.node(index), shape.sink(), (share, burden), partitions as i64);
    }
    if network.solve(shape.source(), shape.sink()) < total {
        return Err(Infeasible::Zones);
    }
    let chosen = |choice: &Vec<(NodeId, EdgeId)>| {
        choice.iter().filter(|(_, edge)| network.flow(*edge) > 0).map(|(node, _)| *node).collect()
    };
    Ok(choices.iter().map(chosen).collect())
}

/// The numbering of the network's vertices.
struct Shape {
    partitions: usize,
    zones: usize,
    nodes: usize,
}

impl Shape {
    fn vertices(&self) -> usize {
        2 + self.partitions * (2 + self.zones) + self.nodes
    }

    fn source(&self) -> Vertex {
        0
    }

    fn sink(&self) -> Vertex {
        1
    }

    /// The copies that must each be in a different zone.
    fn spread(&self, partition: usize) -> Vertex {
        2 + partition * (2 + self.zones)
    }

    /// The copies that may be in any zone.
    fn free(&self, partition: usize) -> Vertex {
        self.spread(partition) + 1
    }

    fn zone(&self, partition: usize, zone: usize) -> Vertex {
        self.spread(partition) + 2 + zone
    }

    fn node(&self, node: usize) -> Vertex {
        2 + self.partitions * (2 + self.zones) + node
    }
}

/// A node's fair share: its whole copies, and whether it may take one more.
#[derive(Clone, Copy, Default)]
struct Share {
    whole: i64,
    has_rest: bool,
}

/// Divides `total` copies in proportion to weight, as far as zones permit. If a zone must take more or can
/// take less than its weight demands, it divides its copies among its own nodes. The other nodes divide the
/// rest.
fn shares(nodes: &[(NodeId, &str, u64)], total: i64, partitions: i64, bounds: ZoneBounds) -> Vec<Share> {
    let mut shares = vec![Share::default(); nodes.len()];
    let mut pool: Vec<usize> = (0..nodes.len()).collect();
    let mut left = total;
    let weight_of = |index: &usize| nodes.get(*index).map_or(0, |(_, _, weight)| i128::from(*weight));
    loop {
        let weight: i128 = pool.iter().map(weight_of).sum();
        let mut by_zone: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for index in &pool {
            by_zone.entry(nodes.get(*index).map_or("", |(_, zone, _)| zone)).or_default().push(*index);
        }
        let forced = by_zone.into_values().find_map(|zone| {
            let fair = i128::from(left) * zone.iter().map(weight_of).sum::<i128>();
            let most = i128::from(partitions * bounds.most.min(zone.len() as i64));
            let least = i128::from(partitions * bounds.least);
            let own = if fair > most * weight { most } else { least };
            (fair > most * weight || fair < least * weight).then_some((zone, own as i64))
        });
        let Some((zone, own)) = forced else { break };
        share_out(nodes, &zone, own, partitions, &mut shares);
        pool.retain(|index| !zone.contains(index));
        left -= own;
    }
    share_out(nodes, &pool, left, partitions, &mut shares);
    shares
}

/// The minimum and maximum of a partition's copies in one zone.
#[derive(Clone, Copy)]
struct ZoneBounds {
    least: i64,
    most: i64,
}

/// Divides `total` among the nodes of `pool` by weight. No node gets two copies of a partition.
fn share_out(
    nodes: &[(NodeId, &str, u64)],
    pool: &[usize],
    total: i64,
    partitions: i64,
    shares: &mut [Share],
) {
    let mut pool: Vec<(usize, i128)> =
        pool.iter().filter_map(|index| Some((*index, i128::from(nodes.get(*index)?.2)))).collect();
    let mut left = i128::from(total);
    loop {
        let weight: i128 = pool.iter().map(|(_, own)| own).sum();
        let is_over = |own: i128| left * own >= i128::from(partitions) * weight;
        let (over, rest): (Vec<_>, Vec<_>) = pool.iter().partition(|(_, own)| is_over(*own));
        for (index, own) in if over.is_empty() { &rest } else { &over } {
            if let Some(share) = shares.get_mut(*index) {
                let exact = left * own;
                *share = if over.is_empty() {
                    Share { whole: (exact / weight) as i64, has_rest: exact % weight != 0 }
                } else {
                    Share { whole: partitions, has_rest: false }
                };
            }
        }
        if over.is_empty() {
            return;
        }
        left -= i128::from(partitions) * over.len() as i128;
        pool = rest;
    }
}

/// Prices a node's copies: its share is free, one more has a price, and further ones cost more and more.
fn price_share(
    network: &mut Network,
    node: Vertex,
    sink: Vertex,
    (share, burden): (Share, i64),
    partitions: i64,
) {
    network.edge(node, sink, share.whole, 0);
    let extra = i64::from(share.has_rest);
    network.edge(node, sink, extra, BEYOND_SHARE + BURDEN * burden);
    let mut left = partitions - share.whole - extra;
    let step = left / EXCESS_STEPS + 1;
    let mut price = BEYOND_SHARE * 2;
    while left > 0 {
        network.edge(node, sink, step.min(left), price);
        left -= step;
        price *= 2;
    }
}

/// Puts each set in preference order: first the primary, balanced over the nodes, then the previous holders.
fn order_sets(
    sets: Placement,
    nodes: &[(NodeId, &str, u64)],
    before: &Placement,
    costs: Costs<'_>,
) -> Placement {
    let primaries = choose_primaries(&sets, nodes, before, costs);
    let order = |(partition, (mut set, primary)): (usize, (Vec<NodeId>, Option<NodeId>))| {
        let held = before.get(partition).map_or(&[][..], Vec::as_slice);
        let rank = |node: &NodeId| held.iter().position(|other| other == node).unwrap_or(usize::MAX);
        set.sort_by_cached_key(|node| (Some(*node) != primary, rank(node), turn(partition, *node, nodes)));
        set
    };
    sets.into_iter().zip(primaries).enumerate().map(order).collect()
}

/// Balances the second and later places over the nodes.
fn turn(partition: usize, node: NodeId, nodes: &[(NodeId, &str, u64)]) -> usize {
    let index = nodes.iter().position(|(other, ..)| *other == node).unwrap_or(0);
    (index + nodes.len() - partition % nodes.len()) % nodes.len()
}

/// Chooses a primary for each set, balanced by weight, and changes as few as possible.
fn choose_primaries(
    sets: &Placement,
    nodes: &[(NodeId, &str, u64)],
    before: &Placement,
    costs: Costs<'_>,
) -> Vec<Option<NodeId>> {
    let (partitions, count) = (sets.len(), nodes.len());
    let (source, sink) = (0, 1);
    let mut network = Network::new(2 + partitions + count);
    let mut choices: Vec<Vec<(NodeId, EdgeId)>> = Vec::with_capacity(partitions);
    for (partition, set) in sets.iter().enumerate() {
        network.edge(source, 2 + partition, 1, 0);
        let was = before.get(partition).and_then(|held| held.first());
        let choice = nodes.iter().enumerate().filter(|(_, (node, ..))| set.contains(node)).map(
            |(index, (node, ..))| {
                let cost = if was == Some(node) { 0 } else { costs.of_move(partition) };
                (*node, network.edge(2 + partition, 2 + partitions + index, 1, cost))
            },
        );
        choices.push(choice.collect());
    }
    let mut shares = vec![Share::default(); count];
    let everyone: Vec<usize> = (0..count).collect();
    share_out(nodes, &everyone, partitions as i64, partitions as i64, &mut shares);
    for (index, (share, (node, ..))) in shares.into_iter().zip(nodes).enumerate() {
        let burden = costs.burdens.primaries.get(node).copied().unwrap_or(0);
        price_share(&mut network, 2 + partitions + index, sink, (share, burden), partitions as i64);
    }
    network.solve(source, sink);
    let chosen = |choice: &Vec<(NodeId, EdgeId)>| {
        choice.iter().find(|(_, edge)| network.flow(*edge) > 0).map(|(node, _)| *node)
    };
    choices.iter().map(chosen).collect()
}

#[cfg(test)]
mod tests;
