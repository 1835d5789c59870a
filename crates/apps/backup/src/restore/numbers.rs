//! Gives restored buckets the numbers by which Redis clients have selected them.
//!
//! Invariant: a bucket that is not in the backup keeps its number, unless it is empty, and a restore of all buckets needs that number.

use std::collections::{BTreeMap, BTreeSet};

use slipring_model::{BucketId, BucketName, StateKind};
use slipring_node::backup::{Catalogue, Step};
use slipring_ring::{LabelChange, Labels};

use super::{Selection, named};
use crate::cluster::Session;
use crate::error::Error;
use crate::manifest::{Manifest, SavedBucket};

/// The changes of numbers in a restore.
#[derive(Default)]
pub(super) struct Numbers {
    /// The buckets that get their saved numbers, by number.
    saved: BTreeMap<u32, BucketName>,
    /// The empty buckets that may give their numbers up, such as a database that a client has only selected.
    yielding: BTreeSet<BucketName>,
}

/// Finds the numbers that can be restored. Rejects a restore that would lead clients to the wrong bucket.
pub(super) fn plan(
    session: &mut Session<'_>,
    manifest: &Manifest,
    selection: &Selection,
    catalogue: &Catalogue,
) -> Result<Numbers, Error> {
    if selection.name.is_some() {
        return Ok(Numbers::default());
    }
    // The clients of the saved cluster itself have followed each change since the backup.
    let keeps_present = selection.may_renumber || manifest.summary.cluster == catalogue.cluster;
    let mut yielding = BTreeSet::new();
    // A restore of single buckets may run beside clients, whose buckets are empty now and then.
    if selection.buckets.is_empty() && !keeps_present {
        for saved in selection.of(manifest) {
            if let Some((bucket, name)) = holder(catalogue, manifest.content.database_of(saved))
                && selection.of(manifest).all(|other| other.name != *name)
                && session.ask::<u64>(&Step::Count(bucket))? == 0
            {
                yielding.insert(name.clone());
            }
        }
    }
    let numbers = available(manifest, selection, catalogue, keeps_present, &yielding);
    let mut lost = Vec::new();
    for saved in selection.of(manifest) {
        let number = manifest.content.database_of(saved);
        let kind = StateKind::of_service(&saved.policy.service);
        let is_used_by_name =
            matches!(kind, StateKind::Blobs | StateKind::AuditLogs | StateKind::UniqueNames);
        if !numbers.contains_key(&number) && !is_used_by_name {
            lost.push(match holder(catalogue, number) {
                Some((_, holder)) => format!("{} had {number}, which now belongs to {holder}", saved.name),
                None => format!("{} had {number}", saved.name),
            });
        }
    }
    if lost.is_empty() || keeps_present {
        return Ok(Numbers { saved: numbers, yielding });
    }
    Err(Error::Refused(format!(
        "nothing was restored, because the numbers of Redis databases would change: {}; restore into a cluster that no client has used yet, \
         or add --renumber and update your clients",
        lost.join("; ")
    )))
}

/// Applies a plan, once all its buckets exist. Returns the resulting catalogue.
pub(super) fn restore(
    session: &mut Session<'_>,
    manifest: &Manifest,
    selection: &Selection,
    Numbers { saved: numbers, yielding }: &Numbers,
) -> Result<Catalogue, Error> {
    let now = session.catalogue()?;
    let reserved = if selection.buckets.is_empty() { manifest.content.databases.count() } else { 0 };
    let present = now.buckets.keys().map(|bucket| now.databases.number_of(*bucket));
    let present = present.chain([now.databases.count()]);
    let mut highest = present.chain(numbers.keys().copied()).fold(reserved, u32::max);
    let mut labels = Vec::new();
    for saved in selection.of(manifest) {
        let Some((bucket, _)) = named(&now, &saved.name) else { continue };
        let present = now.databases.number_of(bucket);
        let mut number = manifest.content.database_of(saved);
        if !numbers.contains_key(&number) {
            if !numbers.contains_key(&present) {
                continue;
            }
            // The new bucket has lost its own number, and was created with that of another.
            highest = highest.saturating_add(1);
            number = highest;
        }
        if number != present {
            labels.push(Labels { bucket, name: None, number: Some(number) });
        }
    }
    for (bucket, _) in yielding.iter().filter_map(|name| named(&now, name)) {
        if numbers.contains_key(&now.databases.number_of(bucket)) {
            highest = highest.saturating_add(1);
            labels.push(Labels { bucket, name: None, number: Some(highest) });
        }
    }
    if labels.is_empty() && reserved <= now.databases.count() {
        return Ok(now);
    }
    session.ask::<()>(&Step::Relabel(LabelChange::Set(labels)))?;
    session.ask::<()>(&Step::Relabel(LabelChange::Reserve(reserved)))?;
    session.catalogue()
}

/// The new number of each bucket that has got another one, by name.
pub(super) fn changed(before: &Catalogue, now: &Catalogue) -> BTreeMap<String, u32> {
    let mut changed = BTreeMap::new();
    for (bucket, entry) in &now.buckets {
        let number = now.databases.number_of(*bucket);
        if named(before, &entry.name).is_some_and(|(former, _)| before.databases.number_of(former) != number)
        {
            changed.insert(entry.name.to_string(), number);
        }
    }
    changed
}

/// The saved numbers that are free, or whose buckets get other numbers.
fn available(
    manifest: &Manifest,
    selection: &Selection,
    catalogue: &Catalogue,
    keeps_present: bool,
    yielding: &BTreeSet<BucketName>,
) -> BTreeMap<u32, BucketName> {
    let may_change = |saved: &&SavedBucket| {
        !keeps_present
            || named(catalogue, &saved.name)
                .is_none_or(|(bucket, _)| catalogue.backups.restores.contains_key(&bucket))
    };
    let mut numbers: BTreeMap<u32, BucketName> = selection
        .of(manifest)
        .filter(may_change)
        .map(|saved| (manifest.content.database_of(saved), saved.name.clone()))
        .collect();
    // A bucket that cannot get its number keeps its present one, which may block the next bucket.
    loop {
        let blocked = numbers.iter().find(|(number, name)| {
            let is_taken = holder(catalogue, **number).is_some_and(|(_, holder)| {
                !yielding.contains(holder) && !numbers.values().any(|name| name == holder)
            });
            let vacates_zero =
                !numbers.contains_key(&0) && holder(catalogue, 0).is_some_and(|(_, holder)| holder == *name);
            is_taken || vacates_zero
        });
        let Some((&number, _)) = blocked else { return numbers };
        numbers.remove(&number);
    }
}

fn holder(catalogue: &Catalogue, number: u32) -> Option<(BucketId, &BucketName)> {
    let found =
        catalogue.buckets.iter().find(|(bucket, _)| catalogue.databases.number_of(**bucket) == number);
    found.map(|(bucket, entry)| (*bucket, &entry.name))
}
