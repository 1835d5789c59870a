//! Gives restored buckets the numbers by which Redis clients have selected them.
//!
//! Invariant: a restore changes the number of no bucket that it does not restore.

use std::collections::BTreeMap;

use slipring_model::{BucketName, StateKind};
use slipring_node::backup::{Catalogue, Step};
use slipring_ring::{LabelChange, Labels};

use super::{Selection, named};
use crate::cluster::Session;
use crate::error::Error;
use crate::manifest::{Manifest, SavedBucket};

/// The buckets that get their saved numbers, by number.
pub(super) type Numbers = BTreeMap<u32, BucketName>;

/// Finds the numbers that can be restored. Rejects a restore that would lead clients to the wrong bucket.
pub(super) fn plan(
    manifest: &Manifest,
    selection: &Selection,
    catalogue: &Catalogue,
    effect: &str,
) -> Result<Numbers, Error> {
    if selection.name.is_some() {
        return Ok(Numbers::new());
    }
    // The clients of the saved cluster itself have followed each change since the backup.
    let keeps_present = selection.may_renumber || manifest.summary.cluster == catalogue.cluster;
    let numbers = available(manifest, selection, catalogue, keeps_present);
    let mut lost = Vec::new();
    for saved in selection.of(manifest) {
        let number = manifest.content.database_of(saved);
        let kind = StateKind::of_service(&saved.policy.service);
        let is_used_by_name =
            matches!(kind, StateKind::Blobs | StateKind::AuditLogs | StateKind::UniqueNames);
        if !numbers.contains_key(&number) && !is_used_by_name {
            lost.push(match holder(catalogue, number) {
                Some(holder) => format!("{} had {number}, which now belongs to {holder}", saved.name),
                None => format!("{} had {number}", saved.name),
            });
        }
    }
    if lost.is_empty() || keeps_present {
        return Ok(numbers);
    }
    Err(Error::Refused(format!(
        "{effect}, because the numbers of Redis databases would change: {}; restore into a cluster that no client has used yet, \
         or add --renumber and update your clients",
        lost.join("; ")
    )))
}

/// Applies a plan, once all its buckets exist. Returns the resulting catalogue.
pub(super) fn restore(
    session: &mut Session<'_>,
    manifest: &Manifest,
    selection: &Selection,
    numbers: &Numbers,
) -> Result<Catalogue, Error> {
    let now = session.catalogue()?;
    let reserved = if selection.buckets.is_empty() { manifest.content.databases.count() } else { 0 };
    let present = now.buckets.keys().map(|bucket| now.databases.number_of(*bucket));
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
    if labels.is_empty() && reserved <= now.databases.count() {
        return Ok(now);
    }
    session.ask::<()>(&Step::Relabel(LabelChange::Set(labels)))?;
    session.ask::<()>(&Step::Relabel(LabelChange::Reserve(reserved)))?;
    session.catalogue()
}

/// The saved numbers that are free, or whose buckets get other numbers.
fn available(
    manifest: &Manifest,
    selection: &Selection,
    catalogue: &Catalogue,
    keeps_present: bool,
) -> Numbers {
    let may_change = |saved: &&SavedBucket| {
        !keeps_present
            || named(catalogue, &saved.name)
                .is_none_or(|(bucket, _)| catalogue.backups.restores.contains_key(&bucket))
    };
    let mut numbers: Numbers = selection
        .of(manifest)
        .filter(may_change)
        .map(|saved| (manifest.content.database_of(saved), saved.name.clone()))
        .collect();
    // A bucket that cannot get its number keeps its present one, which may block the next bucket.
    loop {
        let blocked = numbers.iter().find(|(number, name)| {
            let is_taken = holder(catalogue, **number)
                .is_some_and(|holder| !numbers.values().any(|name| name == holder));
            let vacates_zero = !numbers.contains_key(&0) && holder(catalogue, 0) == Some(*name);
            is_taken || vacates_zero
        });
        let Some((&number, _)) = blocked else { return numbers };
        numbers.remove(&number);
    }
}

fn holder(catalogue: &Catalogue, number: u32) -> Option<&BucketName> {
    let found =
        catalogue.buckets.iter().find(|(bucket, _)| catalogue.databases.number_of(**bucket) == number);
    found.map(|(_, entry)| &entry.name)
}
