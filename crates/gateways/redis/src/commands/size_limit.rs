//! `CONFIG SET maxmemory` and `maxmemory-policy`: the size limit of the selected database, in the whole cluster.
//!
//! A Redis server has one limit for all its databases. So the reserved databases that have no limit get a shared one.

use std::num::NonZeroU64;

use slipring_formats::resp::memory_size;
use slipring_model::bucket::{Eviction, LimitScope, OnFull, SizeLimit};
use slipring_model::{BucketId, BucketPolicy, Error, Parts, limits};
use slipring_node::{BucketLabels, Internals, Node};
use slipring_ring::{Command, Layout};

/// A new value for one setting of a size limit.
#[derive(Clone, Copy)]
pub(super) enum LimitChange {
    MaxBytes(Option<NonZeroU64>),
    Eviction(Eviction),
}

const NEEDS_STRONG: &str =
    "only a strong database of keys has this setting; see `slipring bucket convert --help`";

/// Reads a value of `maxmemory` for a bucket with this policy.
pub(super) fn read_max_bytes(policy: &BucketPolicy, text: &str) -> Result<LimitChange, String> {
    let bytes = memory_size(text).ok_or("argument must be a memory value")?;
    if !has_size_limit(policy) && policy.on_full != OnFull::Evict {
        Err(NEEDS_STRONG.to_owned())
    } else if bytes == 0 || (limits::CACHE_BYTES_MIN..=SizeLimit::BYTES_MAX).contains(&bytes) {
        Ok(LimitChange::MaxBytes(NonZeroU64::new(bytes)))
    } else {
        Err(format!(
            "argument must be 0, or between {} and {}",
            limits::CACHE_BYTES_MIN,
            SizeLimit::BYTES_MAX
        ))
    }
}

/// Reads a value of `maxmemory-policy` for a bucket with this policy.
pub(super) fn read_eviction(policy: &BucketPolicy, text: &str) -> Result<LimitChange, String> {
    let Some(eviction) = Eviction::named(&text.to_ascii_lowercase()) else {
        let names: Vec<_> = Eviction::ALL.iter().map(|eviction| eviction.name()).collect();
        return Err(format!("argument(s) must be one of the following: {}", names.join(", ")));
    };
    if has_size_limit(policy) { Ok(LimitChange::Eviction(eviction)) } else { Err(NEEDS_STRONG.to_owned()) }
}

/// Applies the changes of one command together, so that no key is evicted by a mix of old and new settings.
pub(super) async fn apply(node: &Node, database: u32, changes: &[LimitChange]) -> Result<(), Error> {
    let bucket = BucketLabels(node).open(database).await?;
    let layout = node.layout();
    let deleted = || Error::unavailable("the bucket was deleted; nothing was changed");
    let policy = &layout.buckets().get(&bucket).ok_or_else(deleted)?.policy;
    let mut limit = policy.size_limit();
    for change in changes {
        match *change {
            LimitChange::MaxBytes(max_bytes) => limit.max_bytes = max_bytes,
            LimitChange::Eviction(eviction) => limit.eviction = eviction,
        }
    }
    if !policy.is_strong() {
        let resize = Command::ResizeCache { bucket, max_bytes: limit.max_bytes, expected_epoch: None };
        return node.propose(resize).await.map(drop);
    }

    let mut buckets = unlimited_databases(&layout);
    if buckets.contains(&bucket) {
        limit.scope = LimitScope::Shared;
        // The selected one comes last, so that a repetition after a failure finds the others again.
        buckets.sort_by_key(|other| *other == bucket);
    } else {
        buckets = vec![bucket];
    }
    let mut parts = Parts::default();
    for bucket in buckets {
        if let Err(error) = Internals::of(node).set_size_limit(bucket, limit, None).await {
            parts.note_error(error);
            break;
        }
        parts.note_done();
    }
    parts.outcome("buckets")
}

fn has_size_limit(policy: &BucketPolicy) -> bool {
    policy.is_strong() && policy.service == "kv"
}

/// The buckets of the reserved databases that could have a size limit, and have none of its settings.
fn unlimited_databases(layout: &Layout) -> Vec<BucketId> {
    let is_unlimited = |bucket: &BucketId| {
        let entry = layout.buckets().get(bucket);
        entry.is_some_and(|entry| has_size_limit(&entry.policy) && entry.policy.size_limit().is_default())
    };
    (0..layout.databases().count())
        .filter_map(|number| layout.bucket_of_database(number))
        .filter(is_unlimited)
        .collect()
}
