//! Restores a backup: chooses it, checks all buckets, and then fills one after the other.
//!
//! Invariant: the layout names each bucket before its first key, and until the last key of all buckets. So a restore that has not
//! ended is visible, and the same command continues it.

mod fill;

use serde::Serialize;
use slipring_model::bucket::OnFull;
use slipring_model::{BucketId, BucketName, BucketPolicy};
use slipring_node::backup::{Catalogue, Step};
use slipring_ring::{BackupChange, BucketEntry, Restoring};

use crate::archive::Archive;
use crate::blobs;
use crate::cluster::{Cluster, Progress, Session};
use crate::error::{Error, time};
use crate::manifest::{Cover, Manifest, Part, SavedBucket};
use fill::fill;

/// The part of a target to restore.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The id of the backup. By default, that of an unfinished restore, or else the last one that fits.
    pub backup: Option<String>,
    /// The names of the buckets in the backup. Without any: all buckets, and the users.
    pub buckets: Vec<String>,
    /// The name under which the only bucket is restored.
    pub name: Option<BucketName>,
    /// The moment to restore strong buckets to, in Unix milliseconds.
    pub at_ms: Option<u64>,
}

/// The result of a restore.
#[derive(Debug, Serialize)]
pub struct Restored {
    /// The id of the backup.
    pub backup: String,
    /// The buckets.
    pub buckets: Vec<RestoredBucket>,
    /// The users that were added.
    pub users: Vec<String>,
    /// Those that the cluster had already. They have kept their own rules.
    pub kept_users: Vec<String>,
}

/// One restored bucket.
#[derive(Debug, Serialize)]
pub struct RestoredBucket {
    /// Its name now.
    pub name: String,
    /// Its number now.
    pub number: u32,
    /// Its number in the backup.
    pub saved_number: u32,
    /// The keys that this run has sent.
    pub keys: u64,
    /// Whether an earlier run had begun it.
    pub is_continued: bool,
}

/// Restores buckets that are new or empty.
///
/// # Errors
/// A bucket has keys or another kind, the backup is damaged, or the cluster has failed. If the cluster has changed, `slipring backup
/// status` names the buckets.
pub fn restore(
    archive: &Archive,
    cluster: &mut dyn Cluster,
    selection: &Selection,
    progress: &mut dyn Progress,
) -> Result<Restored, Error> {
    let mut session = Session::new(cluster);
    let before = session.catalogue()?;
    let manifest = choose(archive, &before, selection)?;
    let (backup, files) = (manifest.summary.id.clone(), archive.files(&manifest.summary.chain));
    let plan = plan(&manifest, selection, &before)?;
    files.check_listed(plan.iter().flat_map(|(saved, ..)| &saved.parts).flat_map(Part::files))?;
    for list in plan.iter().flat_map(|(saved, ..)| &saved.parts).flat_map(|part| &part.blobs) {
        blobs::check_listed(files, list)?;
    }
    for (saved, name, restoring) in &plan {
        check(&mut session, &before, (saved, name), restoring)?;
    }
    for (saved, name, restoring) in &plan {
        let number = if selection.name.is_some() { 0 } else { saved.number };
        session.change(&BackupChange::Begin {
            name: name.clone(),
            policy: saved.policy.clone(),
            number,
            restoring: restoring.clone(),
        })?;
    }
    let (now, mut buckets) = (session.catalogue()?, Vec::new());
    for (saved, name, fresh) in plan {
        let ended =
            || Error::Refused(format!("the restore of the bucket {name} was ended by another command"));
        let (bucket, noted) = named(&now, &name)
            .and_then(|(id, _)| Some((id, now.backups.restores.get(&id)?)))
            .ok_or_else(ended)?;
        // After a start of any node, the cluster may lack keys that it had only in memory.
        let restoring = if noted.starts == now.starts {
            noted.clone()
        } else {
            Restoring { starts: now.starts, ..fresh }
        };
        let keys = match saved.parts.iter().find_map(|part| part.blobs.as_ref()) {
            Some(list) => {
                blobs::fill((files, list), &mut session, (bucket, &format!("restoring {name}")), progress)?
            }
            None => fill((files, saved), &mut session, (bucket, restoring), progress)?,
        };
        let is_continued = before.backups.restores.contains_key(&bucket);
        buckets.push(RestoredBucket {
            name: name.to_string(),
            number: bucket.0,
            saved_number: saved.number,
            keys,
            is_continued,
        });
    }
    let saved_users =
        if selection.buckets.is_empty() { manifest.content.users.clone() } else { Default::default() };
    let (kept_users, users) = saved_users.keys().cloned().partition(|name| now.users.contains_key(name));
    session.ask::<()>(&Step::Finish(
        buckets.iter().map(|bucket| BucketId(bucket.number)).collect(),
        saved_users,
    ))?;
    Ok(Restored { backup, buckets, users, kept_users })
}

fn choose(archive: &Archive, catalogue: &Catalogue, selection: &Selection) -> Result<Manifest, Error> {
    let is_selected = |name: &String| selection.buckets.is_empty() || selection.buckets.contains(name);
    let is_same = |(bucket, restoring): &(&BucketId, &Restoring)| {
        let name = selection.name.as_ref().map_or_else(|| restoring.source.clone(), ToString::to_string);
        is_selected(&restoring.source)
            && catalogue.buckets.get(bucket).is_some_and(|entry| entry.name.to_string() == name)
    };
    let unfinished = catalogue.backups.restores.iter().find(is_same).map(|(_, restoring)| &restoring.backup);
    let mut nearest = None;
    for id in archive.chosen(selection.backup.as_ref().or(unfinished).map(String::as_str))?.iter().rev() {
        let manifest = archive.manifest(id)?;
        let Some(at_ms) = selection.at_ms else { return Ok(manifest) };
        let covers: Vec<Cover> =
            manifest.covers().into_iter().filter(|cover| is_selected(&cover.bucket)).collect();
        let has_moment = |cover: &Cover| (cover.from_ms..=cover.until_ms).contains(&at_ms);
        if selection
            .buckets
            .iter()
            .all(|name| covers.iter().any(|cover| cover.bucket == *name && has_moment(cover)))
        {
            return Ok(manifest);
        }
        let distance = |cover: &Cover| at_ms.abs_diff(at_ms.clamp(cover.from_ms, cover.until_ms));
        nearest = nearest
            .into_iter()
            .chain(covers.into_iter().filter(|cover| !has_moment(cover)))
            .min_by_key(distance);
    }
    Err(Error::Refused(match nearest {
        Some(Cover { bucket, from_ms, until_ms }) => format!(
            "no saved log covers that moment; the nearest one of the bucket {bucket} covers {} to {}",
            time(from_ms),
            time(until_ms)
        ),
        None => {
            "only a strong bucket has a saved log; see `slipring backup list`, or leave out --at".to_owned()
        }
    }))
}

/// The buckets to restore, each with its new name.
fn plan<'m>(
    manifest: &'m Manifest,
    selection: &Selection,
    catalogue: &Catalogue,
) -> Result<Vec<(&'m SavedBucket, BucketName, Restoring)>, Error> {
    let (id, all) = (&manifest.summary.id, &manifest.content.buckets);
    let names: Vec<String> = all.iter().map(|saved| saved.name.to_string()).collect();
    if let Some(missing) = selection.buckets.iter().find(|name| !names.contains(name)) {
        return Err(Error::Refused(format!(
            "the backup {id} has no bucket {missing}; it has {}",
            names.join(", ")
        )));
    }
    let planned = |(saved, source): (&'m SavedBucket, String)| {
        let name = selection.name.as_ref().unwrap_or(&saved.name).clone();
        let is_selected = selection.buckets.is_empty() || selection.buckets.contains(&source);
        // A cache has only its policy in a backup.
        let has_work = !saved.parts.is_empty()
            || named(catalogue, &name).is_none_or(|(id, _)| catalogue.backups.restores.contains_key(&id));
        let restoring = Restoring {
            backup: id.clone(),
            source,
            at_ms: selection.at_ms,
            next: Some(0),
            starts: catalogue.starts,
            is_served: saved.policy.service == blobs::SERVICE,
        };
        (is_selected && has_work).then_some((saved, name, restoring))
    };
    Ok(all.iter().zip(names).filter_map(planned).collect())
}

/// Checks that a bucket is missing, empty, or has a part of this restore.
fn check(
    session: &mut Session<'_>,
    catalogue: &Catalogue,
    (saved, name): (&SavedBucket, &BucketName),
    restoring: &Restoring,
) -> Result<(), Error> {
    let Some((bucket, BucketEntry { policy, .. })) = named(catalogue, name) else { return Ok(()) };
    let kind = |policy: &BucketPolicy| {
        let consistency = match policy.on_full {
            OnFull::Evict => "cache",
            _ if policy.is_strong() => "strong bucket",
            _ => "quorum bucket",
        };
        format!("{consistency} of the service {}", policy.service)
    };
    let beside = format!("restore it under another name with --bucket {} --as NAME", saved.name);
    let problem = match catalogue.backups.restores.get(&bucket) {
        Some(known) if known.is_same(restoring) => return Ok(()),
        Some(known) => format!(
            "has an unfinished restore of the backup {}; repeat that command, or see `slipring backup status`",
            known.backup
        ),
        None if kind(policy) != kind(&saved.policy) => {
            let founding = if bucket == BucketId(0) {
                "found the cluster with the same --default-preset"
            } else {
                "delete it"
            };
            format!(
                "is a {}, and the backup has a {}; {founding}, or {beside}",
                kind(policy),
                kind(&saved.policy)
            )
        }
        None if policy.service == blobs::SERVICE => match blobs::is_empty(session, bucket)? {
            true => return Ok(()),
            false => format!("has blobs; empty or delete it, or {beside}"),
        },
        None => match session.ask::<u64>(&Step::Count(bucket))? {
            0 => return Ok(()),
            keys => format!("has {keys} keys; empty or delete it, or {beside}"),
        },
    };
    Err(Error::Refused(format!("nothing was restored, because the bucket {name} {problem}")))
}

fn named<'c>(catalogue: &'c Catalogue, name: &BucketName) -> Option<(BucketId, &'c BucketEntry)> {
    catalogue.buckets.iter().find(|(_, entry)| entry.name == *name).map(|(id, entry)| (*id, entry))
}
