//! The keys that load a cluster: the most used and the largest. A caller sees only keys that it may list and read.

use slipring_accounts::{KeyUse, Right, check, sees};
use slipring_model::{BucketId, Cursor, Error, NodeId};
use slipring_requests::{HOT_KEYS_WINDOW, Region};
use slipring_tasks::join_all;
use slipring_wire::{HotKey, LargeKey, MeasuredKeys, SampleKeys, most_used};

use crate::node::Node;

/// The most hot keys in an answer.
const HOT_KEYS_MAX: usize = 20;

/// The most used keys of a cluster in one second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HotKeyReport {
    /// The keys, the most used first. Above 4,096 requests on a node, the numbers are estimates.
    pub keys: Vec<HotKey>,
    /// The nodes that have not answered. The requests of their clients are missing.
    pub silent: Vec<NodeId>,
}

/// The largest keys of a part of a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LargeKeyPage {
    /// At most 20 keys, the largest first.
    pub keys: Vec<LargeKey>,
    /// The number of keys that were measured.
    pub measured: u64,
    /// The begin of the next part. [`Cursor::START`] after the last one.
    pub cursor: Cursor,
}

impl Node {
    /// Watches the requests on all nodes for a second.
    ///
    /// # Errors
    /// `Forbidden`: the caller may not list keys.
    pub async fn hot_keys(&self) -> Result<HotKeyReport, Error> {
        check(Right::List, None, &[], &[])?;
        let (local, view) = (&self.running.local, self.running.local.view());
        let ask = async |node: NodeId| match node == local.me {
            true => Ok(self.running.requests.hot_keys.watch().await),
            false => local.peering.ask(node, SampleKeys, HOT_KEYS_WINDOW * 3).await.map_err(|_| node),
        };
        let answers = join_all(view.layout.nodes().keys().copied().map(ask)).await;
        let silent = answers.iter().filter_map(|answer| answer.as_ref().err().copied()).collect();
        let shown = answers.into_iter().flatten().flatten().filter(|hot| {
            view.bucket(hot.bucket).is_some()
                && self.check_no_application(hot.bucket).is_ok()
                && may_see(hot.bucket, &hot.key)
        });
        let uses = shown.map(|hot| ((hot.bucket, hot.key), (hot.reads, hot.writes)));
        Ok(HotKeyReport { keys: most_used(uses, HOT_KEYS_MAX), silent })
    }

    /// Measures keys from `cursor` on, for about a quarter of a second. All pages together cover the bucket.
    ///
    /// # Errors
    /// `Forbidden`: the caller may not list the bucket. `Unavailable`: no replica of a partition answers. Continue with the
    /// same cursor.
    pub async fn large_keys(&self, bucket: BucketId, cursor: Cursor) -> Result<LargeKeyPage, Error> {
        check(Right::List, Some(bucket), &[], &[])?;
        self.check_no_application(bucket)?;
        self.running.shards.confirm_leaders(bucket, &Region::whole()).await?;
        let MeasuredKeys { mut keys, count, next } =
            self.running.ranges.largest(bucket, cursor.position()).await?;
        keys.retain(|large| may_see(bucket, &large.key));
        Ok(LargeKeyPage { keys, measured: count, cursor: next.map_or(Cursor::START, Cursor::of) })
    }
}

fn may_see(bucket: BucketId, key: &[u8]) -> bool {
    check(Right::List, Some(bucket), &[], &[]).is_ok()
        && sees(bucket, key)
        && check(Right::Read, Some(bucket), &[(key, KeyUse::READS)], &[]).is_ok()
}
