//! The records of a bucket of keys, for an export. Unlike a scan, they include siblings, cells, and keys that one replica lacks.

use slipring_accounts::{KeyUse, Right, check};
use slipring_model::{BucketId, Error, ErrorKind, Position, record_name};
use slipring_tasks::Boxed;
use slipring_wire::SavedPage;

use crate::node::Node;

impl Node {
    /// The next records that the caller may read, and the number of the other keys among them.
    ///
    /// # Errors
    /// `Unavailable`: too few replicas answer to find every acknowledged write.
    #[doc(hidden)]
    pub fn export_page(
        &self,
        bucket: BucketId,
        from: Position,
    ) -> Boxed<'_, Result<(SavedPage, u64), Error>> {
        Boxed::new(async move {
            check(Right::List, Some(bucket), &[], &[])?;
            check(Right::Read, Some(bucket), &[], &[])?;
            if self.layout().buckets().get(&bucket).is_none_or(|entry| entry.policy.service != "kv") {
                return Err(Error::new(
                    ErrorKind::Invalid,
                    "only a bucket of the service kv can be exported",
                ));
            }
            let mut page = match self.shard_count(bucket) {
                None => self.running.repair.backup().page(bucket, from).await?,
                Some(count) => {
                    let shard = self.running.shards.backup(bucket, from.shard(count))?;
                    let (mut page, _) = shard.page(from, shard.mark().await?.index).await?;
                    let end = *Position::of_shard(from.shard(count), count).end();
                    page.next = page.next.or(end.0.checked_add(1).map(Position));
                    page
                }
            };
            let now_ms = self.wall_ms();
            let mut forbidden = 0;
            page.records.retain(|record| {
                let key = record_name::key_of(&record.name);
                let may_read = check(Right::Read, Some(bucket), &[(&key, KeyUse::READS)], &[]).is_ok();
                forbidden +=
                    u64::from(!may_read && record.is_live(now_ms) && !record_name::is_cell(&record.name));
                may_read
            });
            Ok((page, forbidden))
        })
    }
}
