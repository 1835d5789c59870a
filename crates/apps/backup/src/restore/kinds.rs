//! Gives empty buckets the kinds that they have in the backup. A cluster has `default` and `cache` from its founding, of any kind.
//!
//! Invariant: no write is lost. A bucket is converted, never replaced, so it keeps the keys that a client writes after the check.

use slipring_model::bucket::OnFull;
use slipring_model::{BucketId, BucketName, BucketPolicy};
use slipring_node::backup::{Catalogue, Step};

use super::{Selection, named};
use crate::cluster::Session;
use crate::error::Error;
use crate::manifest::Manifest;

/// An empty bucket, and the policy that it gets.
pub(super) struct Conversion {
    bucket: BucketId,
    pub(super) name: BucketName,
    policy: BucketPolicy,
}

/// The kind of a bucket, in words. The records of a backup fit only into a bucket of the same kind.
pub(super) fn kind_of(policy: &BucketPolicy) -> String {
    let consistency = match policy.on_full {
        OnFull::Evict => "cache",
        _ if policy.is_strong() => "strong bucket",
        _ if policy.is_global() => "global bucket",
        _ => "quorum bucket",
    };
    format!("{consistency} of the service {}", policy.service)
}

/// Whether a restore can fill a bucket with the `present` policy as it is.
pub(super) fn fits(present: &BucketPolicy, saved: &BucketPolicy) -> bool {
    present.service == saved.service
        && present.is_strong() == saved.is_strong()
        && present.on_full == saved.on_full
        && (saved.together.is_empty() || present.together == saved.together)
}

pub(super) fn is_convertible(present: &BucketPolicy, saved: &BucketPolicy) -> bool {
    present.service == saved.service && !present.is_global() && !saved.is_global()
}

/// Finds the empty buckets that have another kind than in the backup.
pub(super) fn plan(
    session: &mut Session<'_>,
    manifest: &Manifest,
    selection: &Selection,
    catalogue: &Catalogue,
) -> Result<Vec<Conversion>, Error> {
    let mut conversions = Vec::new();
    for saved in selection.of(manifest) {
        let name = selection.name.as_ref().unwrap_or(&saved.name);
        let Some((bucket, present)) = named(catalogue, name) else { continue };
        if !fits(&present.policy, &saved.policy)
            && is_convertible(&present.policy, &saved.policy)
            // The caller has checked each bucket that gets keys. Any other may keep its keys, and then its kind.
            && (!saved.saved_parts().is_empty() || session.ask::<u64>(&Step::Count(bucket))? == 0)
        {
            conversions.push(Conversion { bucket, name: name.clone(), policy: selection.policy_of(saved) });
        }
    }
    Ok(conversions)
}

/// Applies a plan. Returns the resulting catalogue.
pub(super) fn convert(session: &mut Session<'_>, conversions: &[Conversion]) -> Result<Catalogue, Error> {
    let failed = |Conversion { name, policy, .. }: &Conversion, cause: &str| {
        Error::Refused(format!(
            "nothing was restored, because the empty bucket {name} has not become a {}: {cause}",
            kind_of(policy)
        ))
    };
    for conversion in conversions {
        let policy = serde_json::to_string(&conversion.policy).expect("plain data");
        let converted = session.ask::<()>(&Step::Convert(conversion.bucket, policy));
        converted.map_err(|error| failed(conversion, &error.to_string()))?;
    }
    let catalogue = session.catalogue()?;
    for conversion in conversions {
        if !named(&catalogue, &conversion.name).is_some_and(|(_, now)| fits(&now.policy, &conversion.policy))
        {
            return Err(failed(conversion, "another command has interfered; run this one again"));
        }
    }
    Ok(catalogue)
}
