//! The clients of a strong run, as a guest of the cluster.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use slipring_model::BucketPolicy;
use slipring_model::bucket::ReadMode;
use slipring_node::Builder;

use super::aborts::Aborts;
use super::accounts::Accounts;
use super::leases::Leases;
use super::watchers::Watchers;
use crate::guest::{Guest, GuestClient};
use crate::history::{Action, Outcome};
use crate::violation::Violation;
use crate::workload::redis::Redis;
use crate::workload::{Client, STRONG};

/// Between two operations of one client, in milliseconds.
const REST_MS: Range<u64> = 5..70;
/// The entries of a short log. A replica or a watcher falls out of it within a second.
const SHORT_LOG: u64 = 24;
/// The length of a lease. Several end in one storm.
const LEASE_MS: u64 = 2_000;

/// The clients of one run.
pub(super) struct Clients {
    shards: u8,
    has_short_log: bool,
    pub(super) reads: ReadMode,
    pub(super) accounts: Accounts,
    pub(super) aborts: Aborts,
    pub(super) leases: Leases,
    pub(super) watchers: Arc<Watchers>,
}

impl Clients {
    pub(super) fn new(seed: u64) -> Self {
        Self::with_shards(seed, 1 << (seed % 3))
    }

    pub(super) fn with_shards(seed: u64, shards: u8) -> Self {
        let (accounts, watchers) = (Accounts::new(shards), Arc::new(Watchers::new(shards)));
        Self {
            shards,
            has_short_log: seed % 2 == 1,
            reads: if seed % 4 >= 2 { ReadMode::Lease } else { ReadMode::Quorum },
            accounts,
            aborts: Aborts::new(true),
            leases: Leases::new(LEASE_MS),
            watchers,
        }
    }
}

/// A client for single keys, on the node of another client.
fn for_single_keys(client: &mut GuestClient, name: String) -> Client {
    Client::new(Arc::clone(&client.workload), client.node.clone(), name, client.rng.u64(..))
}

/// Reads every key that a client ever named, and writes one. Returns whether each was answered.
async fn use_every_key(client: &mut GuestClient) -> bool {
    let name = format!("{}-{}", client.name, client.journal.now_ms());
    let mut single = for_single_keys(client, name);
    let write = Action::Set { value: single.fresh_value(), expires_at: None };
    if single.perform(STRONG, "last".to_owned(), write, true).await != Outcome::Written {
        return false;
    }
    let operations = client.workload.history.operations();
    let keys: BTreeSet<String> = operations.into_iter().map(|operation| operation.key).collect();
    let reads = keys.iter().map(|key| single.perform(STRONG, key.clone(), STRONG.full_read(key), true));
    join_all(reads).await.iter().all(Outcome::is_answer)
}

impl Guest for Clients {
    fn install(&self, builder: Builder) -> Builder {
        let builder = Leases::install(builder);
        if self.has_short_log { builder.shard_log_entries(SHORT_LOG) } else { builder }
    }

    fn policy(&self) -> BucketPolicy {
        BucketPolicy::strong().with_shards(self.shards).with_reads(self.reads)
    }

    fn work(self: Arc<Self>, mut client: GuestClient) -> BoxFuture<'static, ()> {
        let name = client.name.clone();
        let single = for_single_keys(&mut client, name);
        let mut single = if client.rng.bool() { single.over_redis() } else { single };
        let mut redis = Redis::new(client.node.clone(), client.name.clone(), Arc::clone(&client.workload));
        Box::pin(async move {
            self.watchers.adopt_one(&mut client);
            loop {
                tokio::time::sleep(Duration::from_millis(client.rng.u64(REST_MS))).await;
                if !client.workload.is_open() {
                    return;
                }
                match client.rng.u8(..100) {
                    0 => self.watchers.adopt_one(&mut client),
                    1..25 => self.accounts.use_any(&mut client).await,
                    25..28 => drop(self.aborts.watch_one(&mut client, 300).await),
                    28..40 => self.leases.try_any(&mut client, &mut redis).await,
                    _ => single.use_strong_bucket().await,
                }
            }
        })
    }

    /// The clients end with the workload.
    fn close(&self) {}

    fn finish(self: Arc<Self>, mut client: GuestClient) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            self.accounts.use_all(&mut client).await
                && use_every_key(&mut client).await
                && self.watchers.catch_up(&client).await
        })
    }

    fn requests(&self) -> usize {
        self.accounts.transactions()
    }

    /// The rules about answers need the ledger of the run, so the run applies them.
    fn check(&self) -> Result<(), Violation> {
        Ok(())
    }
}
