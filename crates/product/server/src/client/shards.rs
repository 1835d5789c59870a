//! The shards of strong buckets in `status`: leader, lag, size and load.

use std::collections::BTreeSet;

use indicatif::BinaryBytes;
use slipring_client::output::{explain, say, visible};
use slipring_model::NodeId;
use slipring_node::{BucketStatus, HeldSplitStatus, ShardStatus, Status};

use super::{few, table, titled};

/// The most shards that get a row each. Beyond it, the shards of each bucket share a row.
const ROWS_MAX: usize = 16;
/// From this share on, commands across shards take about half of a bucket's CPU time.
const SPANNING_SHARE_HIGH: f64 = 0.2;

/// Prints a table of the shards, if the cluster has some, and names those without a leader.
pub(super) fn tell(status: &Status) -> anyhow::Result<()> {
    let count: usize = status.buckets.iter().map(|bucket| bucket.shards.len()).sum();
    if count == 0 {
        return Ok(());
    }
    let head =
        ["strong bucket", "shard", "leader", "replicas", "lag", "revision", "size", "commands/s", "nodes"];
    let mut table = table(&head).optional(&["revision", "size", "nodes", "replicas"]);
    for bucket in &status.buckets {
        let together = if count > ROWS_MAX { bucket.shards.len().max(1) } else { 1 };
        bucket.shards.chunks(together).for_each(|shards| table.add_row(row(status, bucket, shards)));
    }
    say!("{table}");
    if count > ROWS_MAX {
        explain!(
            "each row has the fewest replicas and the largest lag of its shards; --json shows each shard"
        );
    }
    for bucket in &status.buckets {
        let Some(strong) = &bucket.strong else { continue };
        if let Some(share) = strong.spanning_share.filter(|share| *share > 0.0) {
            let advice = if share >= SPANNING_SHARE_HIGH {
                "; a common hash tag makes them several times cheaper"
            } else {
                ""
            };
            explain!(
                "{:.1} % of the commands of bucket \"{}\" span shards{advice}",
                100.0 * share,
                bucket.name
            );
        }
        if strong.is_splitting {
            explain!(
                "the shards of bucket \"{}\" are splitting; that waits while one of their replicas is away",
                bucket.name
            );
        }
        if let Some(held) = &strong.held_split {
            tell_held_split(&bucket.name, held)?;
        }
        if strong.needs_more_shards {
            explain!(
                "bucket \"{0}\" has a large shard, and some nodes have none; `slipring bucket set {0} --set shards=auto` lets it grow over them",
                bucket.name
            );
        }
        let leaderless = bucket.shards.iter().filter(|shard| shard.leader.is_none());
        let numbers: Vec<String> = leaderless.map(|shard| shard.shard.to_string()).collect();
        if !numbers.is_empty() {
            explain!(
                "bucket \"{}\" has no leader in shard {}; if that lasts, start or reconnect the nodes of its replicas",
                bucket.name,
                few(&numbers)
            );
        }
    }
    Ok(())
}

fn tell_held_split(bucket: &str, held: &HeldSplitStatus) -> anyhow::Result<()> {
    let keys = match held.keys.as_slice() {
        [] => String::new(),
        keys => format!(", such as those on {}", keys.join(", ")),
    };
    let remedy = match &held.together {
        Some(rules) => {
            let quoted = visible(rules).replace('\'', r"'\''");
            format!(
                "`slipring bucket convert {bucket} --set together='{quoted}'` keeps their keys in one shard"
            )
        }
        None => format!("`slipring bucket set {bucket} --set shard_bytes=1000MiB` splits it all the same"),
    };
    explain!(
        "bucket \"{bucket}\" does not spread over more nodes until a disk is half full, because a split would slow {:.0} % of its \
         commands{keys}; {remedy}",
        100.0 * held.straddling_share
    );
    Ok(())
}

/// The row for one shard, or for all shards of a bucket.
fn row(status: &Status, bucket: &BucketStatus, shards: &[ShardStatus]) -> [String; 9] {
    let rate: f64 = shards.iter().map(|shard| shard.commands_per_second).sum();
    let (numbers, revision) = match shards {
        [shard] => (shard.shard.to_string(), shard.revision.to_string()),
        _ => (format!("all {}", shards.len()), "-".to_owned()),
    };
    let whole = |shard: &ShardStatus| shard.replicas.iter().filter(|replica| replica.is_whole).count();
    let lag = shards.iter().flat_map(|shard| &shard.replicas).map(|replica| replica.lag).max();
    [
        bucket.name.clone(),
        numbers,
        leaders(status, shards),
        format!("{} of {}", shards.iter().map(whole).min().unwrap_or(0), bucket.copies),
        lag.map_or_else(|| "?".to_owned(), |lag| lag.to_string()),
        revision,
        BinaryBytes(shards.iter().map(|shard| shard.bytes).sum()).to_string(),
        format!("{rate:.0}"),
        holders(status, shards),
    ]
}

/// The nodes with a replica that have answered, by name if they have one.
fn holders(status: &Status, shards: &[ShardStatus]) -> String {
    let ids: BTreeSet<NodeId> =
        shards.iter().flat_map(|shard| &shard.replicas).map(|replica| replica.node).collect();
    let mut names = Vec::new();
    for node in status.nodes.iter().filter(|node| ids.contains(&node.id)) {
        let name = &node.addresses.name;
        names.push(if name.is_empty() { node.id.short() } else { name.clone() });
    }
    names.sort();
    few(&names)
}

fn leaders(status: &Status, shards: &[ShardStatus]) -> String {
    let leaders: BTreeSet<NodeId> = shards.iter().filter_map(|shard| shard.leader).collect();
    match leaders.first() {
        None => "NONE".to_owned(),
        Some(leader) if leaders.len() == 1 => {
            let node = status.nodes.iter().find(|node| node.id == *leader);
            node.map_or_else(|| leader.short(), |node| titled(node.id, "", &node.addresses))
        }
        Some(_) => format!("on {} nodes", leaders.len()),
    }
}
