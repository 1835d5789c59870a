//! Chooses the backup to restore: by its cluster and its place among the backups of that cluster, never by its time.

use std::collections::BTreeMap;

use slipring_model::BucketId;
use slipring_node::backup::Catalogue;
use slipring_ring::Restoring;

use super::{Moment, Selection};
use crate::archive::Archive;
use crate::blobs;
use crate::cluster::Progress;
use crate::error::{Error, time};
use crate::manifest::{CLOCK_SKEW_MS, Cover, Gap, Manifest, SavedBucket, Summary};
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
        return with_moment(archive, timeline, &candidates, selection, at_ms);
    }
    let mut newest: Option<Manifest> = None;
    for summary in &candidates {
        let manifest = archive.manifest(&summary.id)?;
        // One unreadable bucket must not set all others back to an earlier backup.
        let is_lacking = |saved: &SavedBucket| match saved.gap {
            Some(Gap::Skipped) => true,
            Some(Gap::Failed(_)) => !selection.buckets.is_empty(),
            Some(Gap::LostBlobs { .. }) | None => false,
        };
        if !selection.of(&manifest).any(is_lacking) {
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
) -> Result<Manifest, Error> {
    let distance = |cover: &Cover| at_ms.abs_diff(at_ms.clamp(cover.from_ms, cover.until_ms));
    let mut nearest = None;
    let mut successors_ms = u64::MAX;
    for Summary { id, started_ms, .. } in newest_first {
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
        nearest = nearest
            .into_iter()
            .chain(covers.into_iter().filter(|cover| distance(cover) > 0))
            .min_by_key(distance);
    }
    Err(Error::Refused(match nearest {
        Some(Cover { bucket, from_ms, until_ms }) => format!(
            "no saved log covers that moment; the nearest one of the bucket {bucket} covers {} to {}",
            time(from_ms),
            time(until_ms)
        ),
        None => "only a strong bucket has a saved log, from its first backup on; see `slipring backup list`, or leave out --at".to_owned(),
    }))
}
