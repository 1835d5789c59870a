//! The records of a bucket of keys, for an export. Unlike a scan, they include siblings, cells, and keys that one replica lacks.

use slipring_accounts::{KeyUse, Right, check, sees};
use slipring_model::bucket::OnFull;
use slipring_model::{BucketId, Cursor, Error, ErrorKind, Position, Together, record_name};
use slipring_requests::{Region, ScanPage};
use slipring_ring::GROWTH_LEVEL;
use slipring_tasks::Boxed;
use slipring_wire::SavedPage;

use crate::internals::Internals;

impl<'n> Internals<'n> {
    /// The next records that the caller may read, and the number of the other keys among them.
    ///
    /// # Errors
    /// `Unavailable`: too few replicas answer to find every acknowledged write.
    pub fn export_page(self, bucket: BucketId, from: Position) -> Boxed<'n, Result<(SavedPage, u64), Error>> {
        Boxed::new(async move {
            check(Right::List, Some(bucket), &[], &[])?;
            check(Right::Read, Some(bucket), &[], &[])?;
            if self.node.layout().buckets().get(&bucket).is_none_or(|entry| entry.policy.service != "kv") {
                return Err(Error::new(
                    ErrorKind::Invalid,
                    "only a bucket of the service kv can be exported",
                ));
            }
            let mut page = match self.node.shard_count(bucket) {
                None => self.node.running.repair.backup().page(bucket, from).await?,
                Some(count) => {
                    // The records of flushed keys look like any others.
                    if from == Position(0) {
                        self.node.running.shards.await_flush(bucket, &Region::whole()).await?;
                    }
                    let shard = self.node.running.shards.backup(bucket, from.shard(count))?;
                    let (mut page, _) = shard.page(from, shard.mark().await?.index).await?;
                    let end = *Position::of_shard(from.shard(count), count).end();
                    page.next = page.next.or(end.0.checked_add(1).map(Position));
                    page.records.retain(|record| !record_name::is_of_object(&record.name));
                    page
                }
            };
            let now_ms = self.node.wall_ms();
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

    /// Like [`Node::scan_region`](crate::Node::scan_region), but asks enough replicas to find every acknowledged key, even if reads do not. In a quorum bucket, bytes limit a page
    /// instead of `count`.
    ///
    /// # Errors
    /// `Unavailable`: too few replicas answer to find every acknowledged write. `Forbidden`: the page has a key that the
    /// caller may not see.
    pub fn scan_quorum(
        self,
        bucket: BucketId,
        region: &'n Region,
        cursor: Cursor,
        count: usize,
    ) -> Boxed<'n, Result<ScanPage, Error>> {
        Boxed::new(async move {
            // The leader of a shard has every key, and the replicas of a cache differ on purpose.
            let is_cache = self
                .node
                .layout()
                .buckets()
                .get(&bucket)
                .is_some_and(|entry| entry.policy.on_full == OnFull::Evict);
            check(Right::List, Some(bucket), &[], &[])?;
            self.node.check_no_application(bucket)?;
            if is_cache || self.node.shard_count(bucket).is_some() {
                self.node.running.shards.confirm_leaders(bucket, region).await?;
                return check_visible(
                    bucket,
                    self.node.running.ranges.scan(bucket, region, cursor, count, None).await?,
                );
            }
            let now_ms = self.node.wall_ms();
            let mut names = Vec::new();
            let begun = cursor.block(Together::NONE, self.node.layout().has_used(GROWTH_LEVEL));
            let mut next = Some(*begun.start());
            // A cursor is coarser than a position, so a page must pass all positions of its own cursor.
            while let Some(from) = next.filter(|from| from <= begun.end()) {
                let page = self.node.running.repair.backup().page(bucket, from).await?;
                let live = page.records.into_iter().filter(|record| record.is_live(now_ms));
                names.extend(live.map(|record| record.name).filter(|name| !record_name::is_cell(name)));
                next = page.next;
            }
            let next = next.map(|next| Cursor::of_block(next, Together::NONE));
            let mut keys = Vec::new();
            for name in names {
                let position = Position::of(&name);
                let key = record_name::key_of(&name);
                let is_on_page = next.is_none_or(|next| position < next.position());
                if is_on_page && region.contains(position) {
                    keys.push(key.into_owned().into());
                }
            }
            check_visible(bucket, ScanPage { keys, cursor: next.unwrap_or(Cursor::START) })
        })
    }
}

/// A scan that promises all keys must fail where a plain scan would hide some.
fn check_visible(bucket: BucketId, page: ScanPage) -> Result<ScanPage, Error> {
    if page.keys.iter().all(|key| sees(bucket, key)) {
        return Ok(page);
    }
    let message = "the bucket has keys that this user may not see; use a plain SCAN, or another user";
    Err(Error::new(ErrorKind::Forbidden, message))
}
