//! Restores the settings that a new cluster has before any restore. A value that its operator has chosen stays, and is listed.

use slipring_model::bucket::LimitScope;
use slipring_model::{BucketId, BucketName, BucketPolicy, limits};
use slipring_node::backup::{Catalogue, Setting, Step};
use slipring_ring::BucketEntry;

use super::named;
use crate::cluster::Session;
use crate::error::Error;
use crate::manifest::{Content, SavedBucket};
use crate::omissions::Omissions;
use crate::size_limits::{unless_it_crowds, unless_it_evicts};

/// The buckets up to this one exist from the founding of a cluster.
const LAST_FOUNDED: BucketId = BucketId(1);

pub(super) fn restore(
    session: &mut Session<'_>,
    catalogue: &Catalogue,
    content: &Content,
    omissions: &mut Omissions,
) -> Result<(), Error> {
    let mut settings = Vec::new();
    let present = catalogue.key_events.unwrap_or_default();
    if let Some(saved) = content.key_events.filter(|saved| !saved.is_empty() && *saved != present) {
        match present.is_empty() {
            true => settings.push((Setting::KeyEvents(saved), format!("the key events \"{saved}\""))),
            false => {
                omissions.skipped.push(format!("the key events \"{saved}\"; the cluster keeps \"{present}\""))
            }
        }
    }
    for saved in &content.buckets {
        let Some((bucket, BucketEntry { name, policy, made_with })) = named(catalogue, &saved.name) else {
            continue;
        };
        // Even a limit that the operator has chosen must go, because it could evict the restored keys.
        let limit = saved.policy.size_limit();
        if policy.is_strong() && policy.size_limit() != limit {
            settings
                .push((Setting::SizeLimit(bucket, limit), format!("the size limit of the bucket {name}")));
        }
        if bucket > LAST_FOUNDED || policy.on_full != saved.policy.on_full {
            continue;
        }
        if let Some(bytes) =
            saved.policy.max_bytes.filter(|_| policy.max_bytes.is_none() && limit.is_default())
        {
            settings.push((
                Setting::CacheBytes(bucket, Some(bytes)),
                format!("the size of the cache {name}, {bytes} bytes"),
            ));
        }
        let copies = saved.policy.replicas;
        let is_same_otherwise = has_same_storage(policy, &saved.policy);
        if made_with.is_none() && policy.replicas != copies && is_same_otherwise {
            settings.push((
                Setting::Copies(bucket, copies),
                format!("the number of copies of the bucket {name}"),
            ));
        }
    }
    settings.into_iter().try_for_each(|(setting, described)| set(session, setting, &described, omissions))
}

/// Whether two buckets commit and store their values alike, apart from the number of copies.
fn has_same_storage(present: &BucketPolicy, saved: &BucketPolicy) -> bool {
    present.service == saved.service
        && present.shards == saved.shards
        && present.read_acks == saved.read_acks
        && present.write_acks == saved.write_acks
        && present.keeps_siblings() == saved.keeps_siblings()
        && present.engine == saved.engine
        && present.durability == saved.durability
        && present.ttl_ms == saved.ttl_ms
}

/// Gives a bucket that has existed its saved size limit, if its own could evict the restored keys. The bucket also leaves
/// a shared limit under which those keys could push out the keys of another bucket.
pub(super) fn make_room(
    session: &mut Session<'_>,
    catalogue: &Catalogue,
    (saved, name): (&BucketPolicy, &BucketName),
    omissions: &mut Omissions,
) -> Result<(), Error> {
    let Some((bucket, entry)) = named(catalogue, name) else { return Ok(()) };
    let own = entry.policy.size_limit();
    let others = catalogue.buckets.iter().filter(|(other, _)| **other != bucket);
    let others = others.map(|(_, other)| other.policy.size_limit());
    let limit = unless_it_crowds(unless_it_evicts(own, saved.size_limit()), others);
    if limit == own {
        return Ok(());
    }
    set(
        session,
        Setting::SizeLimit(bucket, limit),
        &format!("the size limit of the bucket {name}"),
        omissions,
    )
}

/// Lets a restored bucket split, or order its pipelines, like the saved one. That setting is no part of its policy.
pub(super) fn restore_growth(
    session: &mut Session<'_>,
    catalogue: &Catalogue,
    (saved, name): (&SavedBucket, &BucketName),
    omissions: &mut Omissions,
) -> Result<(), Error> {
    let Some((bucket, entry)) = named(catalogue, name).filter(|(_, entry)| entry.policy.is_strong()) else {
        return Ok(());
    };
    let present = catalogue.shard_bytes.iter().find(|(other, _)| *other == bucket).map(|(_, bytes)| *bytes);
    // Every new bucket has the default, so only another size is a choice of its owner.
    let is_open = present.is_none_or(|bytes| bytes == limits::SHARD_BYTES_DEFAULT);
    // A bucket with fewer shards than the saved one must be able to reach their number.
    let may_fix = present.is_none() || is_open && entry.policy.shards >= saved.policy.shards;
    let (setting, described) = match saved.shard_bytes {
        Some(bytes) if is_open && present != Some(bytes) => {
            (Setting::ShardBytes(bucket, bytes), "shards=auto of")
        }
        None if saved.is_ordered && may_fix && !catalogue.ordered.contains(&bucket) => {
            (Setting::OrderedShards(bucket), "the fixed shards of")
        }
        _ => return Ok(()),
    };
    set(session, setting, &format!("{described} the bucket {name}"), omissions)
}

fn set(
    session: &mut Session<'_>,
    setting: Setting,
    described: &str,
    omissions: &mut Omissions,
) -> Result<(), Error> {
    match session.ask::<()>(&Step::Set(setting)) {
        Err(Error::Cluster(error)) => omissions.missing.push(format!("{described}: {}", error.message)),
        done => done?,
    }
    Ok(())
}

/// The policy of a bucket that is restored under another name. If it shared a limit, it would make the original evict.
pub(super) fn of_copy(saved: &BucketPolicy) -> BucketPolicy {
    saved.clone().with_limit_scope(LimitScope::Bucket)
}

/// The saved settings that differ from those of the bucket, as a phrase. A bucket that `grows` finds its number of shards itself.
pub(super) fn difference(
    saved: &BucketPolicy,
    grows: bool,
    BucketEntry { name, policy, .. }: &BucketEntry,
) -> Option<String> {
    let saved = serde_json::json!(saved);
    let present = serde_json::json!(policy);
    let mut fields: Vec<&String> = saved.as_object()?.keys().chain(present.as_object()?.keys()).collect();
    fields.sort();
    fields.dedup();
    fields.retain(|field| saved.get(field) != present.get(field) && !(grows && *field == "shards"));
    let values: Vec<String> =
        fields.iter().map(|field| format!("{field}={}", saved.get(field).unwrap_or_default())).collect();
    (!values.is_empty()).then(|| {
        format!("the settings {} of the bucket {name}, which existed and keeps its own", values.join(", "))
    })
}
