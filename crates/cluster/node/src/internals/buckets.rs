//! Requests of gateways on buckets, and the facts about a bucket by which a gateway chooses their path.

use std::sync::Arc;

use bytes::Bytes;
use slipring_accounts::{Right, check};
use slipring_model::bucket::{Durability, ReadMode, SizeLimit};
use slipring_model::{BucketId, BucketPolicy, Error, Position};
use slipring_replica::KeyTotals;
use slipring_requests::{BucketCounters, CallOptions, Region, ShardLeaders};
use slipring_ring::{Amendment, Applied, Author, Proposal};
use slipring_service::{Access, Footprint, Service};
use slipring_tasks::Boxed;

use super::Internals;
use crate::bucket_figures::ArchivedLogs;
use crate::history::{self, Edit};

impl<'n> Internals<'n> {
    /// The policy for a request that creates a bucket. `with_fields` applies the fields of the request to a preset, and validates them.
    ///
    /// Without a preset, the bucket is strong unless its fields or its service need quorums. Programs repeat a creation at each
    /// start, so a bucket that exists decides what the request leaves open: its kind, and whether it syncs.
    ///
    /// # Errors
    /// Those of `with_fields`.
    pub fn policy_for_creation<E>(
        self,
        name: &str,
        preset: Option<BucketPolicy>,
        with_fields: &dyn Fn(BucketPolicy) -> Result<BucketPolicy, E>,
    ) -> Result<BucketPolicy, E> {
        let is_open = preset.is_none();
        let preset = preset.unwrap_or_else(BucketPolicy::durable);
        let strong = if is_open { with_fields(BucketPolicy::strong()).ok() } else { None };
        let buffered = with_fields(preset.clone().with_durability(Durability::Buffered)).ok();
        let named = with_fields(preset);
        let layout = self.node.layout();
        if let Some((bucket, existing)) = layout.bucket_named(name) {
            // A program may create its bucket at each start, also after that has split.
            let at_creation = BucketPolicy { shards: layout.first_shards(bucket), ..existing.policy.clone() };
            let meant = [strong.as_ref(), buffered.as_ref(), named.as_ref().ok()];
            if meant.contains(&Some(&existing.policy)) || meant.contains(&Some(&at_creation)) {
                return Ok(existing.policy.clone());
            }
        }
        match strong {
            Some(strong)
                if named.is_err()
                    || self.node.running.services.default_policy(&strong.service).is_strong() =>
            {
                Ok(strong)
            }
            _ => named,
        }
    }

    /// The totals of this node's replica of the shard with a position, including expired keys.
    #[must_use]
    pub fn shard_totals(self, bucket: BucketId, position: Position) -> Option<KeyTotals> {
        self.node.running.local.view().bucket(bucket)?.bucket.shard_totals(position, 0)
    }

    /// Gives the engine all entries that this node's replicas of a bucket have applied.
    ///
    /// # Errors
    /// The engine takes no writes.
    pub fn checkpoint_tables(self, bucket: BucketId) -> Result<(), Error> {
        self.node.running.local.view().bucket(bucket).map_or(Ok(()), |known| known.bucket.checkpoint_tables())
    }

    /// As [`Node::clear_region`](crate::Node::clear_region), but does not wait until a strong bucket has removed the records of the keys.
    ///
    /// # Errors
    /// The same.
    pub fn begin_clear(self, bucket: BucketId, region: &'n Region) -> Boxed<'n, Result<u64, Error>> {
        Boxed::new(self.node.begin_clear(bucket, region))
    }

    /// As [`Node::call_shared`](crate::Node::call_shared). `ttl_start_ms` is the time to which a TTL was added for the deadline in the request. A strong
    /// bucket counts that TTL on the clock of its shard, so that no wrong clock shortens it.
    ///
    /// # Errors
    /// Those of [`Node::call`](crate::Node::call).
    pub async fn call_with_ttl<S: Service>(
        self,
        service: &'static S,
        bucket: BucketId,
        key: Bytes,
        request: S::Request,
        options: CallOptions,
        ttl_start_ms: Option<u64>,
    ) -> Result<S::Response, Error> {
        let written = slipring_requests::contain(S::NAME, || {
            (service.access(&request) != Access::Read).then(|| (key.clone(), service.footprint(&request)))
        })?;
        let requests = &self.node.running.requests;
        let result =
            slipring_requests::call_shared(requests, service, bucket, key, request, options, ttl_start_ms)
                .await;
        if let Some((key, footprint)) = written {
            let others = if let Footprint::Keys(others) = &footprint { others.as_slice() } else { &[] };
            std::iter::once(&key)
                .chain(others)
                .for_each(|key| self.node.running.write_observers.report(bucket, key));
        }
        result
    }

    /// Calls `observer` with the keys of each write of [`Node::call_shared`](crate::Node::call_shared), when the write has ended. It must return quickly.
    pub fn observe_writes(self, observer: impl Fn(BucketId, &[u8]) + Send + Sync + 'static) {
        self.node.running.write_observers.add(Box::new(observer));
    }

    /// The name of the own bucket of the service with this name, if this node runs it and it has one.
    #[must_use]
    pub fn own_bucket_name(self, service: &str) -> Option<&'static str> {
        self.node.running.services.own_bucket(service)
    }

    /// The bucket with this name, for a request of a service. Creates it if it is the service's own and is missing.
    /// Returns `None` if another bucket is missing.
    ///
    /// # Errors
    /// Those of [`Node::propose`](crate::Node::propose).
    pub async fn bucket_for(self, service: &str, name: &str) -> Result<Option<BucketId>, Error> {
        match self.node.bucket_named(name) {
            None if self.own_bucket_name(service) == Some(name) => {
                self.node.own_bucket_named(name, service).await.map(Some)
            }
            found => Ok(found),
        }
    }

    /// Waits a short time until all members that answer have the layout of this node.
    pub async fn await_members(self) {
        self.node.poll_members().await;
    }

    /// Whether a bucket is strong, and belongs to the service with this name.
    #[must_use]
    pub fn is_strong_bucket_of(self, bucket: BucketId, service: &str) -> bool {
        let view = self.node.running.local.routing.load();
        view.bucket(bucket)
            .is_some_and(|known| known.bucket.policy.is_strong() && known.bucket.policy.service == service)
    }

    /// Whether a bucket belongs to the service `kv`, and keeps siblings.
    #[must_use]
    pub fn keeps_string_siblings(self, bucket: BucketId) -> bool {
        let view = self.node.running.local.routing.load();
        view.bucket(view.layout.conversions().current_id(bucket))
            .is_some_and(|known| known.bucket.policy.service == "kv" && known.bucket.policy.keeps_siblings())
    }

    /// Checks that a bucket has Redis' collections and scripts.
    ///
    /// # Errors
    /// The reason, and the next step.
    pub fn check_collections(self, bucket: BucketId) -> Result<(), &'static str> {
        let view = self.node.running.local.routing.load();
        match view.bucket(view.layout.conversions().current_id(bucket)).map(|known| &known.bucket.policy) {
            Some(policy) if policy.service == "kv" && policy.is_strong() => Ok(()),
            Some(policy) if policy.service == "kv" && policy.keeps_siblings() => {
                Err("it keeps siblings; nothing was done: SELECT a bucket with on_conflict=latest")
            }
            Some(policy) if policy.service == "kv" => Ok(()),
            _ => Err("it is no bucket of the service kv; nothing was done: SELECT one"),
        }
    }

    /// Whether requests on a key wait for a sync or another node, and need the same replicas in a transaction as on their own.
    #[must_use]
    pub fn gains_from_batch(self, bucket: BucketId, key: &[u8]) -> bool {
        let view = self.node.running.local.routing.load();
        let Some((known, place)) = view.place(bucket, view.layout.together(bucket).position(key)) else {
            return false;
        };
        let policy = &known.bucket.policy;
        let waits = place.alone().is_none() || policy.durability == Durability::Fsync;
        (policy.is_strong() || waits && place.quorum.r == place.quorum.w)
            && self.check_collections(bucket).is_ok()
    }

    /// Whether a key is in a sloppy bucket, and one of its replicas is away. Stand-ins take single writes, but no transaction.
    #[must_use]
    pub fn may_need_stand_ins(self, bucket: BucketId, key: &[u8]) -> bool {
        let local = &self.node.running.local;
        let view = local.routing.load();
        view.place(bucket, view.layout.together(bucket).position(key)).is_some_and(|(_, place)| {
            place.is_sloppy && !place.members().all(|node| local.peering.is_reachable(node))
        })
    }

    /// Counts a command for the hot keys, if it shares the request of another one.
    pub fn note_shared_use(self, bucket: BucketId, key: &[u8], is_read: bool) {
        self.node.running.requests.hot_keys.note_shared(bucket, key, is_read);
    }

    /// A new waiter, for a client that may wait for a change of keys in a strong bucket.
    #[must_use]
    pub fn waiter(self) -> slipring_raft_host::WakeUp {
        self.node.running.shards.waiter()
    }

    /// Whether this node knows a leader for the shard of a key.
    #[must_use]
    pub fn has_shard_leader(self, bucket: BucketId, key: &[u8]) -> bool {
        self.node.running.shards.leader(bucket, self.node.layout().together(bucket).position(key)).is_some()
    }

    /// Sets whether the shards of a bucket record the edits of collections. Returns when the members that answer know it.
    pub fn record_edits(self, bucket: BucketId, is_wanted: bool) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            let local = &self.node.running.local;
            let proposal = Proposal::Amendment(Amendment::RecordEdits(bucket, is_wanted));
            if let Applied::Changed { epoch } = local.routing.submit(proposal).await? {
                local.routing.at_least(epoch, local.timeouts.request).await;
            }
            if self.node.layout().records_edits(bucket) == is_wanted && self.node.poll_members().await {
                return Ok(());
            }
            Err(Error::unavailable("some nodes have an old layout; try again, and see `slipring status`"))
        })
    }

    /// Sets how a strong bucket confirms its reads. It has the errors of [`Node::propose`](crate::Node::propose).
    pub fn set_reads(
        self,
        bucket: BucketId,
        reads: ReadMode,
        expected_epoch: Option<u64>,
    ) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            check(Right::Manage, None, &[], &[])?;
            self.node.commit_edit(Edit::Reads { bucket, reads, expected_epoch }).await.map(drop)
        })
    }

    /// Sets the size limit of a strong bucket, and of the buckets that share it. It has the errors of [`Self::set_reads`].
    pub fn set_size_limit(
        self,
        bucket: BucketId,
        limit: SizeLimit,
        expected_epoch: Option<u64>,
    ) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            check(Right::Manage, None, &[], &[])?;
            self.node.commit_edit(Edit::SizeLimit { bucket, limit, expected_epoch }).await.map(drop)
        })
    }

    /// Lets the shards of a strong bucket split above a size, or fixes their number. It has the errors of [`Self::set_reads`].
    pub fn set_shard_bytes(
        self,
        bucket: BucketId,
        shard_bytes: Option<u64>,
        expected_epoch: Option<u64>,
    ) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            check(Right::Manage, None, &[], &[])?;
            for application in self.node.running.applications().into_iter().filter(|_| shard_bytes.is_some())
            {
                application.prepare_splits(bucket).await?;
            }
            self.node.commit_edit(Edit::ShardBytes { bucket, shard_bytes, expected_epoch }).await.map(drop)
        })
    }

    /// The counters to which a gateway adds the commands and the errors of a bucket.
    #[must_use]
    pub fn bucket_counters(self, bucket: BucketId) -> Arc<BucketCounters> {
        self.node.running.local.bucket_counters.of(bucket)
    }

    /// Tells the figures of buckets how far the logs reach that this node archives.
    pub fn report_archived_logs(self, logs: Option<ArchivedLogs>) {
        *self.node.running.archived_logs.lock() = logs;
    }

    /// Adds a client's flush to the audit. Its description begins with `flush`, and its time precedes the first deletion.
    pub fn note_flush(self, author: Author) -> Boxed<'n, ()> {
        let running = &self.node.running;
        Boxed::new(history::note_flush(&running.local, &running.last_flush, author))
    }

    /// The number of expired values that this node has removed since its start.
    #[must_use]
    pub fn expired_keys(self) -> u64 {
        self.node.running.local.expired_keys.get()
    }

    /// The number of keys that this node has evicted since its start.
    #[must_use]
    pub fn evicted_keys(self) -> u64 {
        self.node.running.repair.count_evicted()
    }

    /// The bytes that count against the size limit of a strong bucket. `None` without a limit.
    #[must_use]
    pub fn limited_bytes(self, bucket: BucketId) -> Option<u64> {
        self.node.running.shards.limited_bytes(bucket)
    }

    /// The number of records and their hash in this node's tree of a partition, if it has built that tree.
    #[must_use]
    pub fn tree_of(self, bucket: BucketId, partition: slipring_model::PartitionId) -> Option<(u64, u64)> {
        let view = self.node.running.local.routing.load();
        let sum = view
            .bucket(bucket)?
            .bucket
            .quorum()
            .known_sum(&(partition.start(view.bits)..=partition.end(view.bits)))?;
        Some((sum.count, sum.hash))
    }
}
