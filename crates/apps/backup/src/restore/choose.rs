//! Chooses the backup to restore: by its cluster and its place among the backups of that cluster, never by its time.

use std::collections::{BTreeMap, BTreeSet};

use slipring_model::BucketId;
use slipring_node::backup::Catalogue;
use slipring_ring::Restoring;

use super::relabel::{exclude_later_writes, keep_buckets_of_moment, relabel, set_limits};
use super::{Moment, Selection, setbacks};
use crate::archive::Archive;
use crate::blobs;
use crate::cluster::Progress;
use crate::error::{Error, time};
use crate::manifest::{CLOCK_SKEW_MS, Cover, Fate, Gap, Manifest, SavedBucket, Summary};
use crate::moment::BucketsAt;
use crate::omissions::Omissions;
use crate::timeline::Timeline;

/// What a restore brings back.
pub(super) struct Chosen {
    /// For a moment, its buckets are those of that moment.
    pub(super) manifest: Manifest,
    /// `None` for the backup alone.
    pub(super) moment: Option<Moment>,
    pub(super) omissions: Omissions,
}

pub(super) fn choose(
    archive: &Archive,
    timeline: &Timeline,
    catalogue: &Catalogue,
    selection: &Selection,
    progress: &mut dyn Progress,
) -> Result<Chosen, Error> {
    let is_same = |(bucket, restoring): &(&BucketId, &Restoring)| {
        let name = selection.name.as_ref().map_or_else(|| restoring.source.clone(), ToString::to_string);
        selection.has(&restoring.source)
            && catalogue.buckets.get(bucket).is_some_and(|entry| entry.name.to_string() == name)
    };
    let begun: Vec<_> = catalogue.backups.restores.iter().filter(is_same).collect();
    let unfinished = begun.first().map(|(_, restoring)| &restoring.backup);
    let ids = archive.chosen(selection.backup.as_ref().or(unfinished).map(String::as_str))?;
    let candidates = of_one_cluster(archive, &ids, selection, progress)?;
    // An unfinished restore of a strong bucket has decided between the backup and a moment.
    let has_begun_moment = begun.iter().any(|(_, restoring)| restoring.at_ms.is_some());
    let has_begun_log = begun
        .iter()
        .filter_map(|(bucket, _)| catalogue.buckets.get(*bucket))
        .any(|entry| entry.policy.is_strong() && entry.policy.service != blobs::SERVICE);
    let has_logs = candidates.first().is_some_and(|backup| timeline.may_have_logs(backup));
    let takes_latest = selection.is_open() && (has_begun_moment || has_logs && !has_begun_log);
    let Some(moment) = selection.moment.or(takes_latest.then_some(Moment::Latest)) else {
        let manifest = newest(archive, &candidates, selection, None, progress)?;
        return Ok(Chosen { manifest, moment: None, omissions: Omissions::default() });
    };
    // An unfinished restore fixes its backup, but it must find the same moment as before.
    let known = match (unfinished.filter(|_| selection.backup.is_none()), candidates.first()) {
        (Some(_), Some(backup)) => archive.backups_of(&backup.cluster)?,
        _ => candidates.clone(),
    };
    let is_live = candidates.iter().any(|backup| backup.cluster == catalogue.cluster);
    let (mut manifest, buckets) = match moment {
        Moment::At(at_ms) => {
            let buckets = BucketsAt::read(archive, timeline, &known, is_live.then_some(catalogue), at_ms)?;
            for change in
                buckets.undated_changes().iter().filter(|change| change.concerns(&selection.buckets))
            {
                progress.warn(&format!(
                    "{change}; this restore assumes the earlier name and number, so check them before clients use the bucket"
                ));
            }
            let mut manifest = with_moment(archive, timeline, &candidates, selection, &buckets, progress)?;
            let earlier = archive.backups_of(&manifest.summary.cluster)?;
            exclude_later_writes(&mut manifest, (archive, timeline), &earlier, &buckets, selection)?;
            (manifest, buckets)
        }
        Moment::Latest => {
            let buckets = BucketsAt::read(archive, timeline, &known, None, u64::MAX)?;
            let manifest = newest(archive, &candidates, selection, Some(&buckets), progress)?;
            // The logs of a backup that is named end where a rewind has replaced its buckets, and its user asks for just that.
            let lacks_rewind = selection.backup.is_none() && setbacks::lacks_rewind(&manifest, selection);
            if (takes_latest || lacks_rewind) && !has_begun_moment {
                setbacks::check(archive, timeline, &manifest, &buckets, selection)?;
            }
            (manifest, buckets)
        }
    };
    set_limits(&mut manifest, timeline, &buckets);
    let omissions = keep_buckets_of_moment(&mut manifest, timeline, &buckets, catalogue, selection);
    Ok(Chosen { manifest, moment: Some(moment), omissions })
}

/// The newest backup with the chosen buckets.
fn newest(
    archive: &Archive,
    candidates: &[Summary],
    selection: &Selection,
    buckets: Option<&BucketsAt>,
    progress: &mut dyn Progress,
) -> Result<Manifest, Error> {
    let mut newest: Option<Manifest> = None;
    for summary in candidates {
        let mut manifest = archive.manifest(&summary.id).map_err(|error| {
            match candidates.iter().find(|earlier| earlier.id < summary.id && archive.has_key_of(earlier)) {
                Some(Summary { id, .. }) if !archive.has_key_of(summary) => {
                    Error::Refused(format!("{error}, or take an earlier backup with --backup {id}"))
                }
                _ => error,
            }
        })?;
        if let Some(buckets) = buckets {
            relabel(&mut manifest, buckets, selection);
        }
        // One unreadable bucket must not set all others back to an earlier backup.
        let is_lacking = |saved: &SavedBucket| match saved.gap {
            Some(Gap::Skipped) => true,
            Some(Gap::Failed(_)) => !selection.buckets.is_empty(),
            Some(Gap::LostBlobs { .. } | Gap::ReadLater) | None => false,
        };
        if !selection.of(&manifest).any(is_lacking) {
            check_not_deleted(archive, &manifest, candidates, selection)?;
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
    for (_, read) in Archive::read_each(ids.to_vec(), |id| archive.summary(id))?.into_iter().rev() {
        match read {
            Ok(summary) => clusters.entry(summary.cluster.clone()).or_default().push(summary),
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
    buckets: &BucketsAt,
    progress: &mut dyn Progress,
) -> Result<Manifest, Error> {
    let at_ms = buckets.at_ms;
    let distance = |cover: &Cover| at_ms.abs_diff(at_ms.clamp(cover.from_ms, cover.until_ms));
    let mut misses = Vec::new();
    // A restore of all buckets leaves these out, so they explain a refusal only if there is no other bucket.
    let mut needless = Vec::new();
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
        let mut manifest = archive.manifest(id)?;
        relabel(&mut manifest, buckets, selection);
        let mut covers = timeline.covers(&manifest);
        covers.retain(|cover| selection.has(&cover.bucket));
        let is_covered =
            |name: &String| covers.iter().any(|cover| cover.bucket == *name && distance(cover) == 0);
        let is_ready = |saved: &SavedBucket| match saved.fate {
            Fate::Absent => true,
            // Its log has ended with the conversion.
            Fate::Converted if saved.has_log() => timeline.cover(&manifest, saved).is_some(),
            _ if saved.has_log() => is_covered(&saved.name.to_string()),
            _ => saved.gap != Some(Gap::Skipped),
        };
        let fits = match selection.buckets.is_empty() {
            true => {
                *started_ms <= at_ms && !covers.is_empty() && manifest.content.buckets.iter().all(is_ready)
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
        for saved in
            selection.of(&manifest).filter(|saved| matches!(saved.fate, Fate::Present | Fate::Absent))
        {
            deletions.extend(
                timeline.deleted_ms(&manifest, saved).map(|deleted_ms| (saved.name.to_string(), deleted_ms)),
            );
        }
        let is_absent = |name: &str| {
            manifest
                .content
                .buckets
                .iter()
                .any(|saved| saved.fate == Fate::Absent && saved.name.to_string() == name)
        };
        for cover in covers {
            if distance(&cover) == 0 {
                covered.insert(cover.bucket);
            } else if selection.buckets.is_empty() && is_absent(&cover.bucket) {
                needless.push(cover);
            } else {
                misses.push(cover);
            }
        }
    }
    if covered.is_empty() {
        misses.append(&mut needless);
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
        None if !covered.is_empty() => format!("no single backup has all buckets at that moment; if it was only seconds ago, try again{advice}"),
        None => "only a strong bucket has a saved log, from its first backup on; see `slipring backup list`, or leave out --at".to_owned(),
    }))
}
