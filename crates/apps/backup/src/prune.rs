//! Removes old chains, and the archived logs that only they need.
//!
//! Invariant: for each cluster, the newest complete backup that verifies stays, and so does the newest one of each bucket after it.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::archive::{Archive, FINISHED, SEGMENT_INDEX, SEGMENTS, UNFINISHED};
use crate::cluster::Progress;
use crate::error::{Error, time};
use crate::files::folder_of;
use crate::manifest::{CLOCK_SKEW_MS, Summary};
use crate::verify::Verifier;

/// The backups that stay. A chain stays if any rule keeps it.
#[derive(Clone, Debug, Default)]
pub struct Retention {
    /// The number of chains for each cluster. At least one stays.
    pub chains: usize,
    /// Keeps the backups that are at most so many milliseconds older than the newest one of their cluster.
    pub within_ms: Option<u64>,
    /// The present Unix millisecond. It limits the harm of a backup that is dated in the future.
    pub now_ms: u64,
    /// A backup that was verified just now. Only its cluster is pruned.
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
    /// The damage in backups that stay.
    pub problems: Vec<String>,
}

struct Stored {
    folder: &'static str,
    summary: Summary,
}

/// Removes the backups that no rule keeps.
///
/// # Errors
/// The target is missing, or has refused a request. Another call goes on.
pub fn prune(archive: &Archive, retention: &Retention, progress: &mut dyn Progress) -> Result<Pruned, Error> {
    archive.target.check_exists()?;
    let mut clusters = BTreeMap::<String, Vec<Stored>>::new();
    for folder in [UNFINISHED, FINISHED, SEGMENTS] {
        for id in archive.ids_in(folder)? {
            match archive.summary_in(folder, &id) {
                Ok(summary) => {
                    clusters.entry(summary.cluster.clone()).or_default().push(Stored { folder, summary })
                }
                Err(error @ Error::Target(_)) => return Err(error),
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
            running.chain(by_count(&finished, retention.chains)).chain(by_age(&finished, retention, progress))
        {
            doomed.remove(&*kept.chain);
        }
        if finished.iter().any(|summary| doomed.contains(&*summary.chain)) {
            let mut verifier = Verifier::new(archive);
            for kept in last_good(&finished, retention, &mut verifier, progress)? {
                doomed.remove(&*kept.chain);
            }
            pruned.problems.append(&mut verifier.verified.problems);
        }
        for chain in &doomed {
            let members: Vec<&Stored> =
                backups.iter().copied().filter(|stored| stored.summary.chain == *chain).collect();
            pruned.removed.extend(members.iter().rev().map(|stored| stored.summary.id.clone()));
            pruned.bytes += remove(archive, &members, retention, progress)?;
        }
        let kept = finished.iter().filter(|summary| !doomed.contains(&*summary.chain));
        let oldest_epoch = kept.map(|summary| summary.epoch).min().unwrap_or(0);
        // A segment has ended before a backup if its successor began at an earlier epoch.
        let successors = segments.iter().skip(1).take_while(|next| next.summary.epoch < oldest_epoch);
        for segment in segments.iter().take(successors.count()) {
            pruned.bytes += remove(archive, &[segment], retention, progress)?;
        }
    }
    Ok(pruned)
}

/// The backups of the last chains. Chains with only partial backups are counted apart, so they displace no complete one.
fn by_count<'s>(newest_first: &[&'s Summary], count: usize) -> Vec<&'s Summary> {
    let count = count.max(1);
    let mut complete = BTreeSet::new();
    let mut partial = BTreeSet::new();
    let mut kept = Vec::new();
    for summary in newest_first {
        if complete.len() == count {
            break;
        }
        let chains = if summary.partial.is_some() { &mut partial } else { &mut complete };
        if chains.len() < count {
            chains.insert(&summary.chain);
            kept.push(*summary);
        }
    }
    kept
}

/// The oldest backup within the age, and all its successors whatever their times. So one wrong clock only keeps more.
fn by_age<'s>(
    newest_first: &[&'s Summary],
    retention: &Retention,
    progress: &mut dyn Progress,
) -> Vec<&'s Summary> {
    let (Some(within_ms), Some(newest)) = (retention.within_ms, newest_first.first()) else {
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
    newest_first.iter().rev().copied().skip_while(|summary| summary.started_ms < oldest_ms).collect()
}

/// The backups of the invariant. If no complete backup verifies, the damaged ones stay too: their other buckets may be intact.
fn last_good<'s>(
    newest_first: &[&'s Summary],
    retention: &Retention,
    verifier: &mut Verifier<'_>,
    progress: &mut dyn Progress,
) -> Result<Vec<&'s Summary>, Error> {
    let mut good = Vec::new();
    let mut damaged = Vec::new();
    let mut covered = BTreeSet::<u32>::new();
    for summary in newest_first.iter().copied() {
        let adds_nothing = |buckets: &Vec<u32>| buckets.iter().all(|bucket| covered.contains(bucket));
        if !good.is_empty() && summary.partial.as_ref().is_some_and(adds_nothing) {
            continue;
        }
        let is_fresh = retention.after.as_ref().is_some_and(|after| after.id == summary.id);
        if !is_fresh && !verifier.has_files(summary, progress)? {
            progress.warn(&format!("the backup {} is DAMAGED, so an earlier one stays", summary.id));
            damaged.push(summary);
            continue;
        }
        good.push(summary);
        match &summary.partial {
            Some(buckets) => covered.extend(buckets),
            None => return Ok(good),
        }
    }
    Ok([good, damaged].concat())
}

/// Removes a chain or a segment, and returns its bytes. One manifest goes last, so that another call finds the files.
fn remove(
    archive: &Archive,
    newest_first: &[&Stored],
    retention: &Retention,
    progress: &mut dyn Progress,
) -> Result<u64, Error> {
    let Some(Stored { folder, summary: oldest }) = newest_first.last() else { return Ok(0) };
    let files = archive.files(&oldest.chain).listed()?;
    let bytes = files.values().sum();
    if retention.is_trial {
        return Ok(bytes);
    }
    let mut last = format!("{folder}/{}", oldest.id);
    // An interrupted call must leave no backup that looks whole.
    if *folder == FINISHED {
        last = format!("{UNFINISHED}/{}", oldest.id);
        archive.target.put(&last, &archive.read(folder, &oldest.id)?.0)?;
    } else if *folder == SEGMENTS {
        archive.target.delete(&format!("{SEGMENT_INDEX}/{}", oldest.id))?;
    }
    let mut names: Vec<String> =
        newest_first.iter().map(|stored| format!("{}/{}", stored.folder, stored.summary.id)).collect();
    names.retain(|name| *name != last);
    names.extend(files.keys().map(|name| format!("{}/{name}", folder_of(&oldest.chain))));
    names.push(last);
    for (done, name) in names.iter().enumerate() {
        progress.show(&format!("removing {}", oldest.id), done as f64 / names.len() as f64);
        archive.target.delete(name)?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests;
