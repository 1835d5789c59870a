//! Estimates the bytes and the time that a plan takes, from the number of keys and a sample of their sizes.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slipring_model::{Error, NodeId, Position};
use slipring_replica::{Bucket, stored};
use slipring_requests::{Counted, LocalNode, Ranges, Region};
use slipring_ring::{Changes, Layout, Plan, TableId, objection};
use slipring_tasks::{Boxed, block_in_place};

/// The number of records in the sample.
const SAMPLE: usize = 256;
/// The processor time of the receiving node for one record, and the bytes that cost one microsecond. Both are rough
/// values, measured with `cargo xtask bench moving`.
const RECORD_COST: Duration = Duration::from_micros(13);
const BYTES_PER_MICROSECOND: u64 = 100;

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
struct Amount {
    records: u64,
    bytes: u64,
}

impl Amount {
    fn plus(self, other: Self) -> Self {
        Self {
            records: self.records.saturating_add(other.records),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    /// The amount in `taken` of its `whole` equal parts.
    fn parts(self, taken: u64, whole: u64) -> Self {
        let share = |all: u64| all.saturating_mul(taken) / whole.max(1);
        Self { records: share(self.records), bytes: share(self.bytes) }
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
    changes: &'a Changes,
) -> Boxed<'a, Result<Proposal, Error>> {
    Boxed::new(async move {
        let view = local.view();
        let plan = block_in_place(|| view.layout.plan(changes))?;
        // A bucket that gets its own table leaves the shared one.
        let next = block_in_place(|| view.layout.with(changes))?;
        let mut of_table: BTreeMap<TableId, Amount> = BTreeMap::new();
        for bucket in view.buckets() {
            let Some(table) = next.table_of(bucket.bucket.id) else { continue };
            let counted = ranges.count(bucket.bucket.id, &Region::whole(), Counted::Keys).await;
            let records = counted.unwrap_or(0);
            let amount = Amount { records, bytes: records.saturating_mul(record_bytes(&bucket.bucket)?) };
            let all = of_table.entry(table).or_default();
            *all = all.plus(amount);
        }
        let taken = copies_taken(&plan);
        let mut by_node: BTreeMap<NodeId, Amount> = BTreeMap::new();
        for ((node, table), copies) in &taken {
            let all = of_table.get(table).copied().unwrap_or_default();
            let amount = by_node.entry(*node).or_default();
            *amount = amount.plus(all.parts(*copies, u64::from(view.layout.partition_count())));
        }
        let slowest = by_node.values().map(|amount| amount.cost()).max().unwrap_or_default();
        Ok(Proposal {
            plan,
            copies: taken.values().sum(),
            bytes: by_node.values().map(|amount| amount.bytes).sum(),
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

/// The number of partition copies that each node would receive, for each table.
fn copies_taken(plan: &Plan) -> BTreeMap<(NodeId, TableId), u64> {
    let mut taken = BTreeMap::new();
    for moved in &plan.moves {
        for node in moved.to.iter().filter(|node| !moved.from.contains(node)) {
            *taken.entry((*node, moved.table)).or_insert(0) += 1;
        }
    }
    taken
}

fn whole_seconds(time: Duration) -> u64 {
    time.as_millis().div_ceil(1_000) as u64
}

/// The mean size of a sample of records, including their keys.
fn record_bytes(bucket: &Bucket) -> Result<u64, Error> {
    let (mut seen, mut bytes) = (0, 0);
    bucket
        .engine
        .scan(bucket.id, Position(0)..=Position(u64::MAX), None, &mut |_, key, record| {
            seen += 1;
            bytes += key.len() + record.map_or(0, <[u8]>::len);
            seen < SAMPLE
        })
        .map_err(stored)?;
    Ok(bytes.checked_div(seen).unwrap_or(0) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_of_a_move_depends_on_its_records_and_bytes() {
        let million = Amount { records: 1_000_000, bytes: 133_000_000 };
        assert_eq!(whole_seconds(million.parts(3, 4).cost()), 11, "measured: 9 s");
        let large = Amount { records: 1_000, bytes: 1_000_000_000 };
        assert_eq!(whole_seconds(large.cost()), 11);
        assert_eq!(whole_seconds(Amount::default().parts(1, 0).cost()), 0);
        let endless = Amount { records: u64::MAX, bytes: u64::MAX };
        assert!(endless.parts(u64::MAX, 1).cost() > Duration::from_secs(3_600));
    }
}
