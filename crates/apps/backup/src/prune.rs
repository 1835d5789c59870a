//! Removes old chains, and the archived logs that only they need.
//!
//! Invariant: for each cluster, the newest complete backup that verifies stays, and so does the newest one of each bucket that
//! is not known to be deleted. A pinned chain stays too.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use slipring_model::BucketName;

use crate::archive::{Archive, FINISHED, SEGMENT_INDEX, SEGMENTS, UNFINISHED};
use crate::cluster::Progress;
use crate::error::{Error, time};
use crate::files::folder_of;
use crate::manifest::{CLOCK_SKEW_MS, Summary};
use crate::overlap::{REQUESTS_AT_ONCE, overlapped};
use crate::pin::{claim_of, pinned_until_ms};
use crate::target::Listed;
use crate::verify::Verifier;

/// The most files that are deleted between two reports of the progress.
const DELETIONS_MAX: usize = 1_024;

/// The backups that stay. A chain stays if any rule keeps it.
#[derive(Clone, Debug, Default)]
pub struct Retention {
    /// The number of chains for each cluster. At least one stays.
    pub chains: usize,
    /// Keeps the backups that are at most this many milliseconds older than the newest one of their cluster.
    pub within_ms: Option<u64>,
    /// The interval of the schedule that prunes. With it, every moment of `chains` intervals and of `within_ms` can still be
    /// restored, however many other backups the target has.
    pub every_ms: Option<u64>,
    /// The present Unix millisecond. It ends pins, and limits the harm of a backup that is dated in the future.
    pub now_ms: u64,
    /// A backup that was taken just now. Only its cluster is pruned.
    pub after: Option<Summary>,
    /// Whether all stay, and the result only tells which would go.
    pub is_trial: bool,
}

/// The result of pruning.
#[derive(Debug, Default, Serialize)]
pub struct Pruned {
    /// The ids of the backups that are gone, finished or not.
    pub removed: Vec<String>,
    /// The bytes of their files, and of the archived logs that are gone.
    pub bytes: u64,
    /// The ids of the backups that stay only because a restore reads their chain.
    pub pinned: Vec<String>,
    /// The damage in backups that stay.
    pub problems: Vec<String>,
}

struct Stored {
    folder: &'static str,
    summary: Summary,
}

enum Removal {
    Done { bytes: u64 },
    Pinned,
}

/// Removes the backups that no rule keeps.
///
/// # Errors
/// The target is missing, or has refused a request. Another call goes on.
pub fn prune(archive: &Archive, retention: &Retention, progress: &mut dyn Progress) -> Result<Pruned, Error> {
    archive.target.check_exists()?;
    let mut clusters = BTreeMap::<String, Vec<Stored>>::new();
    for folder in [UNFINISHED, FINISHED, SEGMENTS] {
        for (_, read) in Archive::read_each(archive.ids_in(folder)?, |id| archive.summary_in(folder, id))? {
            match read {
                Ok(summary) => {
                    clusters.entry(summary.cluster.clone()).or_default().push(Stored { folder, summary })
                }
                Err(error) => progress.warn(&format!("{error}; it stays")),
            }
        }
    }
    clusters.retain(|cluster, _| retention.after.as_ref().is_none_or(|after| after.cluster == *cluster));
    let mut pruned = Pruned::default();
    for all in clusters.values() {
        let (segments, mut backups): (Vec<&Stored>, Vec<&Stored>) =
            all.iter().partition(|stored| stored.folder == SEGMENTS);
        backups.sort_by(|one, other| other.summary.id.cmp(&one.summary.id));
        let finished: Vec<&Summary> =
            backups.iter().filter(|stored| stored.folder == FINISHED).map(|stored| &stored.summary).collect();
        let mut doomed: BTreeSet<&str> = backups.iter().map(|stored| &*stored.summary.chain).collect();
        // An unfinished backup may be running, unless a later one has ended.
        let running =
            backups.iter().take_while(|stored| stored.folder == UNFINISHED).map(|stored| &stored.summary);
        for kept in
            running.chain(by_count(&finished, retention)).chain(by_age(&finished, retention, progress))
        {
            doomed.remove(&*kept.chain);
        }
        if finished.iter().any(|summary| doomed.contains(&*summary.chain)) {
            let mut verifier = Verifier::new(archive);
            for kept in last_good(archive, &finished, retention, &mut verifier, progress)? {
                doomed.remove(&*kept.chain);
            }
            pruned.problems.append(&mut verifier.verified.problems);
        }
        let mut removed = BTreeSet::new();
        for chain in doomed {
            let members: Vec<&Stored> =
                backups.iter().copied().filter(|stored| stored.summary.chain == chain).collect();
            let ids = members.iter().rev().map(|stored| stored.summary.id.clone());
            match remove(archive, &members, retention, progress)? {
                Removal::Done { bytes } => {
                    pruned.removed.extend(ids);
                    pruned.bytes += bytes;
                    removed.insert(chain);
                }
                Removal::Pinned => pruned.pinned.extend(ids),
            }
        }
        let kept = finished.iter().filter(|summary| !removed.contains(&*summary.chain));
        let oldest_epoch = kept.map(|summary| summary.epoch).min().unwrap_or(0);
        // A segment has ended before a backup if its successor began at an earlier epoch.
        let successors = segments.iter().skip(1).take_while(|next| next.summary.epoch < oldest_epoch);
        for segment in segments.iter().take(successors.count()) {
            if let Removal::Done { bytes } = remove(archive, &[segment], retention, progress)? {
                pruned.bytes += bytes;
            }
        }
    }
    if pruned.bytes > 0 && archive.target.keeps_versions() {
        progress.warn(&format!(
            "{} keeps deleted files as versions, so pruning frees no space; add a lifecycle rule that removes noncurrent versions",
            archive.target.address()
        ));
    }
    Ok(pruned)
}

/// The backups of the last chains. Chains with only partial backups are counted apart, so they displace no complete one.
///
/// A schedule begins at most one chain in an interval. Further ones are from extra backups, and do not count either.
fn by_count<'s>(newest_first: &[&'s Summary], retention: &Retention) -> Vec<&'s Summary> {
    let count = retention.chains.max(1);
    let began_ms: BTreeMap<_, _> =
        newest_first.iter().map(|summary| (&summary.chain, summary.started_ms)).collect();
    let mut complete = BTreeSet::new();
    let mut partial = BTreeSet::new();
    let mut counted_ms: Option<u64> = None;
    let mut kept = Vec::new();
    for summary in newest_first {
        if complete.len() == count {
            break;
        }
        if summary.partial.is_some() {
            if partial.len() < count {
                partial.insert(&summary.chain);
                kept.push(*summary);
            }
            continue;
        }
        let began_ms = began_ms.get(&summary.chain).copied().unwrap_or(summary.started_ms);
        let is_extra =
            counted_ms.is_some_and(|later_ms| later_ms.abs_diff(began_ms) < retention.every_ms.unwrap_or(0));
        if !is_extra && complete.insert(&summary.chain) {
            counted_ms = Some(began_ms);
        }
        kept.push(*summary);
    }
    kept
}

/// The oldest backup within the age, and all its successors whatever their times. So one wrong clock only keeps more.
///
/// A schedule also keeps the backup before those, because the oldest moments of its history are restored from that one.
fn by_age<'s>(
    newest_first: &[&'s Summary],
    retention: &Retention,
    progress: &mut dyn Progress,
) -> Vec<&'s Summary> {
    let intervals_ms = retention.every_ms.map(|every_ms| every_ms.saturating_mul(retention.chains as u64));
    let (Some(within_ms), Some(newest)) = (retention.within_ms.max(intervals_ms), newest_first.first())
    else {
        return Vec::new();
    };
    let is_future = |summary: &&&Summary| summary.started_ms > retention.now_ms.saturating_add(CLOCK_SKEW_MS);
    if let Some(Summary { id, started_ms, .. }) = newest_first.iter().rfind(is_future) {
        progress.warn(&format!(
            "the backup {id} is dated {}, so a clock is or was wrong; it stays with all later ones, unless you prune with --keep alone",
            time(*started_ms)
        ));
    }
    let oldest_ms = newest.started_ms.min(retention.now_ms).saturating_sub(within_ms);
    let within =
        newest_first.iter().rposition(|summary| summary.started_ms >= oldest_ms).map_or(0, |last| last + 1);
    let (within, earlier) = newest_first.split_at(within);
    let mut kept = within.to_vec();
    if retention.every_ms.is_some() {
        let complete = || earlier.iter().copied().filter(|summary| summary.partial.is_none());
        kept.extend(earlier.first());
        kept.extend(complete().next());
        // The archived logs cannot continue a backup that somebody has taken with another key.
        kept.extend(
            complete().find(|summary| retention.after.as_ref().is_some_and(|own| own.key == summary.key)),
        );
    }
    kept
}

/// The backups of the invariant. If no complete backup verifies, the damaged ones stay too: their other buckets may be intact.
fn last_good<'s>(
    archive: &Archive,
    newest_first: &[&'s Summary],
    retention: &Retention,
    verifier: &mut Verifier<'_>,
    progress: &mut dyn Progress,
) -> Result<Vec<&'s Summary>, Error> {
    let mut good = Vec::new();
    let mut damaged = Vec::new();
    // The buckets that a good backup has in full, and those of which it has any data.
    let mut covered = BTreeSet::<u32>::new();
    let mut seen = BTreeMap::<u32, BucketName>::new();
    // The newest complete backup, if it may have taken a conversion for a deletion, and whether its buckets are known.
    let mut doubted: Option<(&Summary, bool)> = None;
    for summary in newest_first.iter().copied() {
        let buckets = saved_buckets(archive, summary)?;
        let is_needed = match (doubted, &summary.partial) {
            (None, None) => true,
            (None, Some(whole)) => {
                good.is_empty()
                    || whole.iter().any(|bucket| !covered.contains(bucket))
                    || buckets.iter().flatten().any(|(bucket, _)| !seen.contains_key(bucket))
            }
            (Some((_, true)), _) if buckets.is_some() => {
                // A conversion changes the id of a bucket, and a renaming its name.
                let is_new =
                    |(bucket, name)| !seen.contains_key(bucket) && !seen.values().any(|known| known == name);
                buckets.iter().flatten().any(is_new)
            }
            (Some(_), partial) => partial.is_none(),
        };
        if !is_needed {
            continue;
        }
        // An increment has not read the files of earlier backups.
        let is_fresh =
            retention.after.as_ref().is_some_and(|after| after.id == summary.id && after.increment == 0);
        if !is_fresh && !verifier.has_files(summary, progress)? {
            progress.warn(&format!("the backup {} is DAMAGED, so an earlier one stays", summary.id));
            damaged.push(summary);
            continue;
        }
        good.push(summary);
        let is_known = buckets.is_some();
        seen.extend(buckets.into_iter().flatten());
        match (doubted, &summary.partial) {
            (None, Some(whole)) => covered.extend(whole),
            (None, None) if summary.follows_conversions => return Ok(good),
            (None, None) => doubted = Some((summary, is_known)),
            (Some((newer, is_newer_known)), _) => {
                progress.warn(&format!(
                    "the backup {} stays, because {} is from an earlier release, and may lack a bucket that was not deleted; take \
                     a backup with this release",
                    summary.id, newer.id
                ));
                if !is_known || !is_newer_known {
                    break;
                }
            }
        }
    }
    Ok(if doubted.is_some() { good } else { [good, damaged].concat() })
}

/// The buckets of which a backup has data, by id. `None` if its manifest needs another key, or is damaged.
fn saved_buckets(archive: &Archive, summary: &Summary) -> Result<Option<BTreeMap<u32, BucketName>>, Error> {
    let key = archive.key.as_ref().filter(|_| summary.key.is_some());
    match archive.manifest_with(FINISHED, &summary.id, key) {
        Ok(manifest) => {
            let saved = manifest.content.buckets.into_iter().filter(|saved| !saved.saved_parts().is_empty());
            Ok(Some(saved.map(|saved| (saved.number, saved.name)).collect()))
        }
        Err(error @ Error::Target(_)) => Err(error),
        Err(_) => Ok(None),
    }
}

/// Removes a chain or a segment. One manifest goes last, so that another call finds the files.
///
/// A full target rejects even small writes, so the removal depends on none.
fn remove(
    archive: &Archive,
    newest_first: &[&Stored],
    retention: &Retention,
    progress: &mut dyn Progress,
) -> Result<Removal, Error> {
    let Some(Stored { folder, summary: oldest }) = newest_first.last() else {
        return Ok(Removal::Done { bytes: 0 });
    };
    let is_pinned = |files: &BTreeMap<String, Listed>| pinned_until_ms(files.keys()) > Some(retention.now_ms);
    let needs_claim = !retention.is_trial && newest_first.iter().any(|stored| stored.folder == FINISHED);
    let lacks_claim = needs_claim && archive.target.put(&claim_of(&oldest.chain), &[]).is_err();
    let files = archive.files(&oldest.chain).listed()?;
    if is_pinned(&files) {
        if needs_claim {
            archive.target.delete(&claim_of(&oldest.chain))?;
        }
        return Ok(Removal::Pinned);
    }
    let bytes = files.values().map(|file| file.bytes).sum();
    if retention.is_trial {
        return Ok(Removal::Done { bytes });
    }

    let mut last = format!("{folder}/{}", oldest.id);
    let mut unwritten = None;
    // An interrupted call must leave no backup that looks whole.
    if *folder == FINISHED {
        last = format!("{UNFINISHED}/{}", oldest.id);
        unwritten = Some(archive.read(folder, &oldest.id)?.0);
    } else if *folder == SEGMENTS {
        archive.target.delete(&format!("{SEGMENT_INDEX}/{}", oldest.id))?;
    }
    let mut write_last = || {
        if unwritten.as_ref().is_some_and(|manifest| archive.target.put(&last, manifest).is_ok()) {
            unwritten = None;
        }
    };
    write_last();
    let manifests = newest_first.iter().map(|stored| format!("{}/{}", stored.folder, stored.summary.id));
    delete_all(archive, manifests.filter(|name| *name != last))?;
    write_last();
    // A reader looks for its manifest after it has written its pin. So the deletion of the manifests serves as a claim too.
    if lacks_claim && is_pinned(&archive.files(&oldest.chain).listed()?) {
        return Err(Error::Refused(format!(
            "a restore began to read the chain {} while it was being removed, so its files stay; prune again after the restore",
            oldest.chain
        )));
    }
    let mut names = files.keys().map(|name| format!("{}/{name}", folder_of(&oldest.chain)));
    let mut done = 0;
    while done < files.len() {
        progress.show(&format!("removing {}", oldest.id), done as f64 / files.len() as f64);
        // Each deletion makes room, but a rejected write may take long. So the batches double.
        let count = done.clamp(1, DELETIONS_MAX);
        delete_all(archive, names.by_ref().take(count))?;
        done += count;
        if done.is_power_of_two() {
            write_last();
        }
    }
    archive.target.delete(&last)?;
    Ok(Removal::Done { bytes })
}

fn delete_all(archive: &Archive, names: impl Iterator<Item = String>) -> Result<(), Error> {
    overlapped(names.collect(), REQUESTS_AT_ONCE, |name| archive.target.delete(&name)).map(drop)
}

#[cfg(test)]
mod tests;
