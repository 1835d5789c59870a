//! Estimates the bytes and the time that a plan takes, from the sizes of the partitions that it moves.

pub(crate) mod sizes;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slipring_model::{Error, NodeId, PartitionId};
use slipring_requests::{LocalNode, Ranges};
use slipring_ring::{Changes, Layout, Plan, objection};
use slipring_tasks::{Boxed, block_in_place};
use slipring_wire::OwnShard;

use sizes::{SizeEstimator, TablePartition};

/// The processor time of the receiving node for one record, and the bytes that cost one microsecond. Both are rough
/// values, measured with `cargo xtask bench moving`.
const RECORD_COST: Duration = Duration::from_micros(13);
const BYTES_PER_MICROSECOND: u64 = 100;
/// The assumed size of a record where only the bytes are known.
const RECORD_BYTES: u64 = 500;

/// A plan and its cost.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Proposal {
    /// The partitions that would move.
    pub plan: Plan,
    /// The number of partition copies that would be created.
    pub copies: u64,
    /// The estimated bytes of these copies.
    pub bytes: u64,
    /// The estimated duration without clients, in seconds. Nodes receive their copies in parallel.
    pub seconds: u64,
    /// The estimated duration under constant load from clients, in seconds. Moves then keep to the `background_share`
    /// of the node that made the estimate.
    #[serde(default)]
    pub seconds_beside_clients: u64,
    /// The reason why the change needs force, if it does.
    #[serde(default)]
    pub objection: Option<String>,
}

/// The amount of data in some partitions, or the amount that a node receives.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Amount {
    records: u64,
    pub(crate) bytes: u64,
}

impl Amount {
    fn of_bytes(bytes: u64) -> Self {
        Self { records: bytes / RECORD_BYTES, bytes }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            records: self.records.saturating_add(other.records),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    /// The processor time that the receiving node needs.
    fn cost(self) -> Duration {
        let records = u32::try_from(self.records).unwrap_or(u32::MAX);
        RECORD_COST * records + Duration::from_micros(self.bytes / BYTES_PER_MICROSECOND)
    }
}

/// The plan of some changes, and its estimated cost.
///
/// # Errors
/// `Conflict`: the changes would be refused.
pub(crate) fn plan<'a>(
    local: &'a LocalNode,
    ranges: &'a Ranges,
    own_shards: Vec<OwnShard>,
    changes: &'a Changes,
) -> Boxed<'a, Result<Proposal, Error>> {
    Boxed::new(async move {
        let view = local.view();
        let plan = block_in_place(|| view.layout.plan(changes))?;
        // A bucket that gets its own table leaves the shared one.
        let next = block_in_place(|| view.layout.with(changes))?;
        let taken = copies_taken(&plan);
        let wanted = taken.iter().map(|(_, partition)| *partition).collect();
        // A peer that builds its hash trees answers after one request timeout, with the sums that it has by then.
        let patience = local.timeouts.request * 2;
        let estimator = SizeEstimator { local, ranges, own_shards: &own_shards, patience, may_scan: true };
        let sizes = estimator.sizes(&next, &wanted).await;
        let mut by_node: BTreeMap<NodeId, Amount> = BTreeMap::new();
        for (node, partition) in &taken {
            let amount = by_node.entry(*node).or_default();
            *amount = amount.plus(sizes.amounts.get(partition).copied().unwrap_or_default());
        }
        let slowest = by_node.values().map(|amount| amount.cost()).max().unwrap_or_default();
        Ok(Proposal {
            plan,
            copies: taken.len() as u64,
            bytes: by_node.values().map(|amount| amount.bytes).fold(0, u64::saturating_add),
            seconds: whole_seconds(slowest),
            seconds_beside_clients: whole_seconds(local.stores.budget.stretched(slowest)),
            objection: block_in_place(|| objection(&view.layout, changes, |node| local.peering.is_up(node)))?,
        })
    })
}

/// The plan of a split into `1 << bits` partitions. It copies no data.
///
/// # Errors
/// `Conflict`: the split would be refused.
pub(crate) fn plan_split(layout: &Layout, bits: u8) -> Result<Proposal, Error> {
    let plan = block_in_place(|| layout.plan_split(bits))?;
    Ok(Proposal { plan, copies: 0, bytes: 0, seconds: 0, seconds_beside_clients: 0, objection: None })
}

/// Each copy of a partition that a node would receive.
fn copies_taken(plan: &Plan) -> Vec<(NodeId, TablePartition)> {
    let mut taken = Vec::new();
    for moved in &plan.moves {
        for node in moved.to.iter().filter(|node| !moved.from.contains(node)) {
            taken.push((*node, (moved.table, PartitionId(moved.partition))));
        }
    }
    taken
}

fn whole_seconds(time: Duration) -> u64 {
    time.as_millis().div_ceil(1_000) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_of_a_move_depends_on_its_records_and_bytes() {
        let small = Amount { records: 750_000, bytes: 99_750_000 };
        assert_eq!(whole_seconds(small.cost()), 11, "measured: 9 s");
        let large = Amount { records: 1_000, bytes: 1_000_000_000 };
        assert_eq!(whole_seconds(large.cost()), 11);
        assert_eq!(whole_seconds(Amount::default().cost()), 0);
        let endless = Amount { records: u64::MAX, bytes: u64::MAX };
        assert!(endless.plus(endless).cost() > Duration::from_secs(3_600));
    }
}
