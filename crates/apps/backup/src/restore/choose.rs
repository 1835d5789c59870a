//! Chooses the backup to restore: by its cluster and its place among the backups of that cluster, never by its time.

use std::collections::{BTreeMap, BTreeSet};

use slipring_model::BucketId;
use slipring_node::backup::Catalogue;
use slipring_ring::Restoring;

use super::{Moment, Selection};
use crate::archive::Archive;
use crate::blobs;
use crate::cluster::Progress;
use crate::error::{Error, time};
use crate::manifest::{CLOCK_SKEW_MS, Cover, Gap, Manifest, SavedBucket, Summary};
use crate::omissions::Omissions;
use crate::timeline::Timeline;

pub(super) fn choose(
    archive: &Archive,
    timeline: &Timeline,
    catalogue: &Catalogue,
    selection: &Selection,
    progress: &mut dyn Progress,
) -> Result<Manifest, Error> {
    let is_same = |(bucket, restoring): &(&BucketId, &Restoring)| {
        let name = selection.name.as_ref().map_or_else(|| restoring.source.clone(), ToString::to_string);
        selection.has(&restoring.source)
            && catalogue.buckets.get(bucket).is_some_and(|entry| entry.name.to_string() == name)
    };
    let unfinished = catalogue.backups.restores.iter().find(is_same).map(|(_, restoring)| &restoring.backup);
    let ids = archive.chosen(selection.backup.as_ref().or(unfinished).map(String::as_str))?;
    let candidates = of_one_cluster(archive, &ids, selection, progress)?;
    if let Some(Moment::At(at_ms)) = selection.moment {
        return with_moment(archive, timeline, &candidates, selection, at_ms, progress);
    }
    let mut newest: Option<Manifest> = None;
    for summary in &candidates {
        let manifest = archive.manifest(&summary.id).map_err(|error| {
            match candidates.iter().find(|earlier| earlier.id < summary.id && archive.has_key_of(earlier)) {
                Some(Summary { id, .. }) if !archive.has_key_of(summary) => {
                    Error::Refused(format!("{error}, or take an earlier backup with --backup {id}"))
                }
                _ => error,
            }
        })?;
        // One unreadable bucket must not set all others back to an earlier backup.
        let is_lacking = |saved: &SavedBucket| match saved.gap {
            Some(Gap::Skipped) => true,
            Some(Gap::Failed(_)) => !selection.buckets.is_empty(),
            Some(Gap::LostBlobs { .. }) | None => false,
        };
        if !selection.of(&manifest).any(is_lacking) {
            check_not_deleted(archive, &manifest, &candidates, selection)?;
            if newest.is_some() {
                progress.warn(&format!(
                    "later backups lack some of the buckets, so this restores the backup {}",
                    summary.id
                ));
            }
            return Ok(manifest);
        }
        newest.get_or_insert(manifest);
    }
    Ok(newest.expect("a cluster has at least one backup"))
}

/// For a restore of all buckets to a moment: removes those that were deleted by then, gives the others their numbers of that
/// moment, and names those that the backup lacks. Any restore to a moment names the buckets that were renamed by then.
pub(super) fn keep_buckets_of_moment(
    manifest: &mut Manifest,
    timeline: &Timeline,
    catalogue: &Catalogue,
    selection: &Selection,
) -> Omissions {
    let mut omissions = Omissions::default();
    let at_ms = match selection.moment {
        None => return omissions,
        Some(Moment::At(at_ms)) => at_ms,
        Some(Moment::Latest) => u64::MAX,
    };
    let segment = timeline.segment_at(manifest, at_ms);
    for SavedBucket { number, name, .. } in selection.of(manifest) {
        let later = segment.and_then(|segment| segment.content.existing.get(number));
        if let Some(later) = later.filter(|later| *later != name) {
            omissions.skipped.push(format!(
                "the renaming of the bucket {name} to {later}; a restore uses the names in the backup"
            ));
        }
    }
    if !selection.buckets.is_empty() {
        return omissions;
    }
    for (number, name) in timeline.newer_buckets(manifest, at_ms) {
        let text = format!(
            "the bucket {name}, which is newer than the backup; if a later backup has it, restore it with --bucket {name}"
        );
        // Only a bucket with a log promises the writes after a backup.
        match timeline.has_log(manifest, number) {
            true => omissions.missing.push(text),
            false => omissions.skipped.push(text),
        }
    }
    if let Some(segment) = segment {
        manifest.content.databases = segment.content.databases.clone();
    }
    let id = &manifest.summary.id;
    for saved in std::mem::take(&mut manifest.content.buckets) {
        let name = saved.name.to_string();
        let has_begun =
            catalogue.backups.restores.values().any(|begun| begun.backup == *id && begun.source == name);
        match timeline.deleted_ms(manifest, &saved) {
            Some(deleted_ms) if deleted_ms <= at_ms && !has_begun => omissions.skipped.push(format!(
                "the bucket {name}, which was deleted before {}; --bucket {name} --backup {id} --at latest restores it",
                time(deleted_ms)
            )),
            _ => manifest.content.buckets.push(saved),
        }
    }
    omissions
}

/// Refuses a chosen bucket that only an earlier backup has, and names that backup.
fn check_not_deleted(
    archive: &Archive,
    manifest: &Manifest,
    newest_first: &[Summary],
    selection: &Selection,
) -> Result<(), Error> {
    let has = |backup: &Manifest, name: &String| {
        let is_saved = |saved: &SavedBucket| saved.saved_parts().len() == saved.parts.len();
        backup.content.buckets.iter().any(|saved| saved.name.to_string() == *name && is_saved(saved))
    };
    let Some(name) = selection.buckets.iter().find(|name| !has(manifest, name)) else { return Ok(()) };
    let mut backups = newest_first.iter().filter_map(|summary| archive.manifest(&summary.id).ok());
    let Some(earlier) = backups.find(|backup| has(backup, name)) else { return Ok(()) };
    Err(Error::Refused(format!(
        "the backup {} has no bucket {name}; take the last one that has it with --backup {}",
        manifest.summary.id, earlier.summary.id
    )))
}

/// The backups of the cluster that the user means, the newest first.
fn of_one_cluster(
    archive: &Archive,
    ids: &[String],
    selection: &Selection,
    progress: &mut dyn Progress,
) -> Result<Vec<Summary>, Error> {
    let is_meant =
        |cluster: &String| selection.cluster.as_ref().is_none_or(|prefix| cluster.starts_with(prefix));
    let mut clusters = BTreeMap::<String, Vec<Summary>>::new();
    for id in ids.iter().rev() {
        match archive.summary(id) {
            Ok(summary) => clusters.entry(summary.cluster.clone()).or_default().push(summary),
            Err(error @ Error::Target(_)) => return Err(error),
            Err(error) if clusters.keys().any(is_meant) => progress.warn(&error.to_string()),
            // It may be the newest backup, and only the user may settle for an older one.
            Err(error) => {
                return Err(Error::Refused(format!("{error}; choose another backup with --backup")));
            }
        }
    }
    let describe = |backups: &Vec<Summary>| {
        let Summary { cluster, total_bytes, started_ms, .. } = backups.first()?;
        Some(format!("{cluster:.8} (last backup {}, {total_bytes} bytes)", time(*started_ms)))
    };
    let choices = clusters.values().filter_map(describe).collect::<Vec<_>>().join(", ");
    clusters.retain(|cluster, _| is_meant(cluster));
    let problem = match clusters.pop_first() {
        Some((_, backups)) if clusters.is_empty() => return Ok(backups),
        Some(_) => "backups of several clusters",
        None => "no such backup of that cluster",
    };
    let target = archive.target.address();
    Err(Error::Refused(format!(
        "nothing was restored, because {target} has {problem}; choose with --cluster: {choices}"
    )))
}

fn with_moment(
    archive: &Archive,
    timeline: &Timeline,
    newest_first: &[Summary],
    selection: &Selection,
    at_ms: u64,
    progress: &mut dyn Progress,
) -> Result<Manifest, Error> {
    let distance = |cover: &Cover| at_ms.abs_diff(at_ms.clamp(cover.from_ms, cover.until_ms));
    let mut misses = Vec::new();
    let mut successors_ms = u64::MAX;
    let mut covered = BTreeSet::new();
    let mut deletions = BTreeMap::new();
    let has_any_key = newest_first.iter().any(|summary| archive.has_key_of(summary));
    for summary @ Summary { id, started_ms, .. } in newest_first {
        if has_any_key && !archive.has_key_of(summary) {
            if *started_ms <= at_ms {
                progress.warn(&format!("the backup {id} has another key, so it is passed over"));
            }
            continue;
        }
        let manifest = archive.manifest(id)?;
        let mut covers = timeline.covers(&manifest);
        covers.retain(|cover| selection.has(&cover.bucket));
        let is_covered =
            |name: &String| covers.iter().any(|cover| cover.bucket == *name && distance(cover) == 0);
        let is_ready =
            |saved: &SavedBucket| match saved.policy.is_strong() && saved.policy.service != blobs::SERVICE {
                true => is_covered(&saved.name.to_string()),
                false => saved.gap != Some(Gap::Skipped),
            };
        let is_deleted = |saved: &SavedBucket| {
            timeline.deleted_ms(&manifest, saved).is_some_and(|deleted_ms| deleted_ms <= at_ms)
        };
        let fits = match selection.buckets.is_empty() {
            true => {
                *started_ms <= at_ms
                    && !covers.is_empty()
                    && manifest.content.buckets.iter().all(|saved| is_ready(saved) || is_deleted(saved))
            }
            false => selection.buckets.iter().all(is_covered),
        };
        if fits && *started_ms > successors_ms.saturating_add(CLOCK_SKEW_MS) {
            return Err(Error::Refused(format!(
                "the backup {id} is dated after a later one, so a clock was wrong; if you trust its times, name it with --backup"
            )));
        } else if fits {
            return Ok(manifest);
        }
        successors_ms = successors_ms.min(*started_ms);
        for saved in selection.of(&manifest) {
            deletions.extend(
                timeline.deleted_ms(&manifest, saved).map(|deleted_ms| (saved.name.to_string(), deleted_ms)),
            );
        }
        for cover in covers {
            if distance(&cover) == 0 {
                covered.insert(cover.bucket);
            } else {
                misses.push(cover);
            }
        }
    }
    let nearest = misses.into_iter().filter(|cover| !covered.contains(&cover.bucket)).min_by_key(distance);
    let choices = covered.iter().map(|name| format!("--bucket {name}")).collect::<Vec<_>>().join(", ");
    let advice = if covered.is_empty() {
        String::new()
    } else {
        format!("; these can be restored to it one by one: {choices}")
    };
    Err(Error::Refused(match nearest {
        Some(Cover { bucket, from_ms, until_ms }) => {
            let deletion = deletions.get(&bucket).map_or_else(String::new, |deleted_ms| {
                format!(", and the bucket was deleted before {}", time(*deleted_ms))
            });
            format!(
                "no saved log covers that moment for the bucket {bucket}; the nearest one covers {} to {}{deletion}{advice}",
                time(from_ms),
                time(until_ms)
            )
        }
        None if !covered.is_empty() => format!("no single backup has all buckets at that moment{advice}"),
        None => "only a strong bucket has a saved log, from its first backup on; see `slipring backup list`, or leave out --at".to_owned(),
    }))
}
