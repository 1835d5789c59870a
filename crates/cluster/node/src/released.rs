//! The methods of [`Node`] that release 0.1.3 offered although they expose its insides. Each forwards to [`Internals`].
//!
//! Invariant: these signatures never change, and Slipring itself calls none of them. When an internal type must change, keep its
//! released form here and convert.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_accounts::Accounts;
use slipring_clients::{ClientLimits, ClientMemory, Quotas};
use slipring_model::{BucketId, BucketPolicy, Error, NodeId};
use slipring_peering::traces::Traces;
use slipring_repair::OtherClusters;
use slipring_requests::{Durations, Turn};
use slipring_ring::{BackupChange, SealedAuthority};
use slipring_transport::{ClusterLink, LinkListener};

use crate::application::Application;
use crate::applications::AuthoritySignature;
use crate::internals::Internals;
use crate::node::Node;
use crate::service_table::{RedisAnswer, RedisOutcome, RedisTarget, ServiceCommand};

#[doc(hidden)]
#[deprecated(
    note = "this exposes the insides of a node; use the methods of `Bucket` and the documented ones of `Node`"
)]
impl Node {
    pub fn accounts(&self) -> &Accounts {
        Internals::of(self).accounts()
    }

    pub fn access_key_secret(&self, seed: &str) -> Option<String> {
        Internals::of(self).access_key_secret(seed)
    }

    pub fn client_limits(&self) -> &ClientLimits {
        Internals::of(self).client_limits()
    }

    pub fn client_memory(&self) -> &ClientMemory {
        Internals::of(self).client_memory()
    }

    pub fn quotas(&self) -> Option<&Quotas> {
        Internals::of(self).quotas()
    }

    pub fn is_load_high(&self) -> bool {
        Internals::of(self).is_load_high()
    }

    pub fn durations(&self) -> &Durations {
        Internals::of(self).durations()
    }

    pub fn traces(&self) -> &Traces {
        Internals::of(self).traces()
    }

    pub fn count_transaction(&self) {
        Internals::of(self).count_transaction();
    }

    pub fn report_missing_tls(&self) {
        Internals::of(self).report_missing_tls();
    }

    pub fn check_not_stalled(&self, before: u64) -> Result<(), Error> {
        Internals::of(self).check_not_stalled(before)
    }

    pub fn stalls(&self) -> u64 {
        Internals::of(self).stalls().count()
    }

    pub fn observe_writes(&self, observer: impl Fn(BucketId, &[u8]) + Send + Sync + 'static) {
        Internals::of(self).observe_writes(observer);
    }

    pub fn own_bucket_name(&self, service: &str) -> Option<&'static str> {
        Internals::of(self).own_bucket_name(service)
    }

    pub async fn bucket_for(&self, service: &str, name: &str) -> Result<Option<BucketId>, Error> {
        Internals::of(self).bucket_for(service, name).await
    }

    pub async fn await_members(&self) {
        Internals::of(self).await_members().await;
    }

    pub fn is_strong_bucket_of(&self, bucket: BucketId, service: &str) -> bool {
        Internals::of(self).is_strong_bucket_of(bucket, service)
    }

    pub fn check_collections(&self, bucket: BucketId) -> Result<(), &'static str> {
        Internals::of(self).check_collections(bucket)
    }

    pub fn gains_from_batch(&self, bucket: BucketId, key: &[u8]) -> bool {
        Internals::of(self).gains_from_batch(bucket, key)
    }

    pub fn note_shared_use(&self, bucket: BucketId, key: &[u8], is_read: bool) {
        Internals::of(self).note_shared_use(bucket, key, is_read);
    }

    pub fn waiter(&self) -> slipring_raft_host::WakeUp {
        Internals::of(self).waiter()
    }

    pub fn tree_of(&self, bucket: BucketId, partition: slipring_model::PartitionId) -> Option<(u64, u64)> {
        Internals::of(self).tree_of(bucket, partition)
    }

    pub fn redis_commands(&self) -> &[ServiceCommand] {
        Internals::of(self).redis_commands()
    }

    pub fn redis_cluster_address(&self, node: NodeId) -> String {
        Internals::of(self).redis_cluster_address(node)
    }

    pub fn bucket_instead(&self, command: &ServiceCommand, selected: BucketId) -> Option<&'static str> {
        Internals::of(self).bucket_instead(command, selected)
    }

    pub fn turn(&self) -> Turn<RedisOutcome> {
        Internals::of(self).turn()
    }

    pub fn call_redis(
        &self,
        command: &ServiceCommand,
        target: RedisTarget<'_>,
        arguments: &[Bytes],
    ) -> RedisAnswer {
        Internals::of(self).call_redis(command, target, arguments)
    }

    pub fn add_application<A: Application>(&self, application: &Arc<A>) {
        Internals::of(self).add_application(application);
    }

    pub fn application<A: Application>(&self) -> Option<Arc<A>> {
        Internals::of(self).application()
    }

    pub fn is_application_bucket(&self, bucket: BucketId) -> bool {
        Internals::of(self).is_application_bucket(bucket)
    }

    pub async fn create_application_bucket(
        &self,
        name: &str,
        policy: BucketPolicy,
    ) -> Result<BucketId, Error> {
        Internals::of(self).create_application_bucket(name, policy).await
    }

    pub async fn ask_application(
        &self,
        (member, service): (NodeId, &str),
        (question, data): (Bytes, Bytes),
        patience: Duration,
    ) -> Result<Bytes, Error> {
        Internals::of(self).ask_application((member, service), (question, data), patience).await
    }

    pub async fn keep_files(&self, keeps: bool) -> Result<(), Error> {
        Internals::of(self).keep_files(keeps).await
    }

    pub fn note_serving(&self) {
        Internals::of(self).note_serving();
    }

    pub fn sign_as(&self, authority: &SealedAuthority, statement: &[u8]) -> Option<AuthoritySignature> {
        Internals::of(self).sign_as(authority, statement)
    }

    pub fn open_link(&self, address: String) -> BoxFuture<'static, Result<Arc<dyn ClusterLink>, String>> {
        Internals::of(self).open_link(address)
    }

    pub fn accept_links(&self, listener: Weak<dyn LinkListener>) {
        Internals::of(self).accept_links(listener);
    }

    pub fn connect_clusters(&self, clusters: Weak<dyn OtherClusters>) {
        Internals::of(self).connect_clusters(clusters);
    }

    pub async fn answer_cluster(&self, question: &[u8]) -> Result<Bytes, Error> {
        Internals::of(self).answer_cluster(question).await
    }

    pub fn has_heard_cluster(&self, member: u32) -> bool {
        Internals::of(self).has_heard_cluster(member)
    }

    pub async fn backup_step(&self, question: &[u8]) -> Result<Bytes, Error> {
        Internals::of(self).backup_step(question).await
    }

    pub async fn change_backups(&self, change: BackupChange) -> Result<u64, Error> {
        Internals::of(self).change_backups(change).await
    }
}
