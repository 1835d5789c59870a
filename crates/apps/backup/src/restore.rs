//! Restores a backup: chooses it, checks all buckets, and then fills one after the other.
//!
//! Invariant: the layout names each bucket before its first key, and until the last key of all buckets. So a restore that has not
//! ended is visible, and the same command continues it.

mod choose;
mod cut;
mod fill;
mod flushes;
mod functions;
mod kinds;
mod numbers;
mod open;
mod relabel;
mod setbacks;
mod settings;
mod strings;

use std::collections::BTreeMap;

use serde::Serialize;
use slipring_model::{BucketId, BucketName, BucketPolicy};
use slipring_node::backup::{Catalogue, Step};
use slipring_ring::{BackupChange, BucketEntry, Restoring, TakenBackup};

use crate::archive::Archive;
use crate::blobs;
use crate::cluster::{Cluster, Progress, Session};
use crate::error::{Error, time};
use crate::manifest::{Fate, Manifest, SavedBucket, format_at};
use crate::omissions::Omissions;
use crate::timeline::Timeline;
use choose::{Chosen, choose};
use cut::{Logs, Source};
use fill::fill;
pub use open::{Opened, OpenedBucket, open};

/// The revisions that a restore skips if the clock is of no use: those of 12 days at a million changes a second.
const REVISION_JUMP: u64 = 1 << 40;
/// A clock raises no revision above this, so that JavaScript and Lua still count them exactly.
const CLOCK_REVISION_MAX: u64 = 1 << 52;

/// The state to which strong buckets are restored.
#[derive(Clone, Copy, Debug)]
pub enum Moment {
    /// The state at a Unix millisecond.
    At(u64),
    /// The last state that the archived logs cover.
    Latest,
}

/// The part of a target to restore.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The id of the backup. By default, that of an unfinished restore, or else the last one that fits.
    pub backup: Option<String>,
    /// The names of the buckets in the backup, or at the moment. Without any: all buckets, and the users.
    pub buckets: Vec<String>,
    /// The name under which the only bucket is restored.
    pub name: Option<BucketName>,
    /// The moment to restore strong buckets to. By default, that of the named backup, or else the latest one.
    pub moment: Option<Moment>,
    /// The beginning of the id of the saved cluster. A target with several clusters needs it.
    pub cluster: Option<String>,
    /// Whether buckets may get other numbers than they had.
    pub may_renumber: bool,
}

impl Selection {
    /// Whether it leaves the moment to the restore.
    fn is_open(&self) -> bool {
        self.moment.is_none() && self.backup.is_none()
    }

    /// The policy that a saved bucket gets.
    fn policy_of(&self, saved: &SavedBucket) -> BucketPolicy {
        match &self.name {
            Some(name) if *name != saved.name => settings::of_copy(&saved.policy),
            _ => saved.policy.clone(),
        }
    }

    fn has(&self, name: &String) -> bool {
        self.buckets.is_empty() || self.buckets.contains(name)
    }

    fn of<'m>(&self, manifest: &'m Manifest) -> impl Iterator<Item = &'m SavedBucket> {
        manifest.content.buckets.iter().filter(|saved| self.has(&saved.name.to_string()))
    }
}

/// The result of a restore.
#[derive(Debug, Serialize)]
pub struct Restored {
    /// The id of the backup.
    pub backup: String,
    /// The buckets.
    pub buckets: Vec<RestoredBucket>,
    /// The empty buckets that have got their saved kind and policy.
    pub converted: Vec<String>,
    /// The new number of each bucket that has got no keys, but another number.
    pub renumbered: BTreeMap<String, u32>,
    /// The users that were added.
    pub users: Vec<String>,
    /// Those that the cluster had already. They have kept their own rules.
    pub kept_users: Vec<String>,
    /// The state that was not restored.
    #[serde(flatten)]
    pub omissions: Omissions,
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
    /// The Unix millisecond to which it was restored, if a moment was chosen and it is strong.
    pub at_ms: Option<u64>,
    /// If a moment was chosen and it has no log: the start of its backup. It has every write before that Unix millisecond.
    pub saved_ms: Option<u64>,
}

/// The keys to restore into one bucket.
pub(crate) struct Planned<'p> {
    /// The name of the bucket.
    name: BucketName,
    restoring: Restoring,
    sources: Vec<Source<'p>>,
    /// The revision at which its shards continue.
    revision: u64,
}

impl<'p> Planned<'p> {
    pub(crate) fn new(
        archive: &'p Archive,
        timeline: &'p Timeline,
        manifest: &'p Manifest,
        saved: &'p SavedBucket,
        restoring: Restoring,
        catalogue: &Catalogue,
    ) -> Self {
        let sources = sources_of(archive, timeline, manifest, saved, restoring.at_ms.unwrap_or(0));
        let logs = sources.iter().flat_map(|source| source.logs.all());
        let saved_revision = logs.map(|(_, log)| log.last.revision).max().unwrap_or(0);
        let revision = first_revision(saved_revision, manifest.summary.started_ms, catalogue.now_ms);
        Self { name: saved.name.clone(), restoring, sources, revision }
    }

    pub(crate) fn empty(bucket: &BucketEntry, restoring: Restoring, catalogue: &Catalogue) -> Self {
        let revision = first_revision(0, 0, catalogue.now_ms);
        Self { name: bucket.name.clone(), restoring, sources: Vec::new(), revision }
    }
}

/// The parts of a saved bucket, with the logs that lead to a Unix millisecond.
fn sources_of<'s>(
    archive: &'s Archive,
    timeline: &'s Timeline,
    manifest: &'s Manifest,
    saved: &'s SavedBucket,
    at_ms: u64,
) -> Vec<Source<'s>> {
    let chain = saved.origin.as_ref().map_or(&manifest.summary.chain, |origin| &origin.chain);
    let mut sources = Vec::new();
    for (shard, part) in saved.saved_parts().iter().enumerate() {
        let logs = Logs::of(archive, &timeline.log(manifest, saved, shard, at_ms));
        sources.push(Source { files: archive.files(chain), part, logs });
    }
    sources
}

/// The newest format among the logs that lead a saved bucket to a Unix millisecond. 0 for a bucket without shards, whose records are
/// the same in formats 2 and 3.
fn format_of(timeline: &Timeline, manifest: &Manifest, saved: &SavedBucket, at_ms: u64) -> u32 {
    let logs = (0..saved.saved_parts().len()).map(|shard| timeline.log(manifest, saved, shard, at_ms));
    let origin = saved.origin.as_ref().map_or(0, |origin| origin.format);
    logs.filter_map(|log| log.all_runs().map(|run| run.format.max(origin)).max()).max().unwrap_or(0)
}

/// Restores buckets that are new or empty.
///
/// # Errors
/// The user must choose a moment, a bucket has keys or another service, a bucket with keys has a saved number, the backup is damaged, or the cluster has failed. If the cluster has changed, `slipring backup
/// status` names the buckets.
pub fn restore(
    archive: &Archive,
    cluster: &mut dyn Cluster,
    selection: &Selection,
    progress: &mut dyn Progress,
) -> Result<Restored, Error> {
    let mut session = Session::new(cluster);
    let before = session.catalogue()?;
    let timeline = timeline_for(archive, selection, progress)?;
    let Chosen { manifest, moment, mut omissions } =
        choose(archive, &timeline, &before, selection, progress)?;
    let selection = &Selection { moment, ..selection.clone() };
    let origins = manifest.content.buckets.iter().filter_map(|saved| saved.origin.as_ref());
    let _pins = archive.pin_all(origins.chain([&manifest.summary]), progress)?;
    let Manifest { summary, content } = &manifest;
    let plan = plan(archive, &timeline, &manifest, selection, &before, &mut omissions)?;
    check_files(plan.iter().map(|(_, planned)| planned))?;
    let check_all = |session: &mut Session<'_>, catalogue: &Catalogue| {
        plan.iter().try_for_each(|(saved, planned)| check(session, catalogue, saved, planned))
    };
    check_all(&mut session, &before)?;
    let numbers = numbers::plan(&mut session, &manifest, selection, &before)?;
    let conversions = kinds::plan(&mut session, &manifest, selection, &before)?;
    if !conversions.is_empty() {
        let converted = kinds::convert(&mut session, &conversions)?;
        // Clients may have written meanwhile.
        check_all(&mut session, &converted)?;
    }
    for (saved, Planned { name, restoring, .. }) in &plan {
        let number = if selection.name.is_some() { 0 } else { saved.number };
        session.change(&BackupChange::Begin {
            name: name.clone(),
            policy: selection.policy_of(saved),
            number,
            restoring: restoring.clone(),
        })?;
    }
    let now = numbers::restore(&mut session, &manifest, selection, &numbers)?;
    let mut ids = Vec::new();
    let mut buckets = Vec::new();
    for (saved, planned) in &plan {
        let (bucket, entry) = named(&now, &planned.name).ok_or_else(|| ended(&planned.name))?;
        let keys = fill_bucket(&mut session, &now, bucket, &entry.policy, planned, &mut omissions, progress)?;
        let started_ms = saved.origin.as_ref().map_or(summary.started_ms, |origin| origin.started_ms);
        let is_older = selection.moment.is_some() && !saved.has_log() && !planned.sources.is_empty();
        ids.push(bucket);
        buckets.push(RestoredBucket {
            name: planned.name.to_string(),
            number: now.databases.number_of(bucket),
            saved_number: content.database_of(saved),
            keys,
            is_continued: before.backups.restores.contains_key(&bucket),
            at_ms: planned.restoring.at_ms,
            saved_ms: is_older.then_some(started_ms),
        });
    }
    let is_whole = selection.buckets.is_empty();
    for (saved, planned) in &plan {
        settings::restore_growth(&mut session, &now, (saved, &planned.name), &mut omissions)?;
        if !is_whole {
            settings::make_room(
                &mut session,
                &now,
                (&selection.policy_of(saved), &planned.name),
                &mut omissions,
            )?;
        }
    }
    if is_whole {
        settings::restore(&mut session, &now, content, &mut omissions)?;
    }
    let now = session.catalogue()?;
    for saved in selection.of(&manifest) {
        let present = named(&now, selection.name.as_ref().unwrap_or(&saved.name));
        let grows = saved.shard_bytes.is_some();
        omissions.skipped.extend(
            present.and_then(|(_, entry)| settings::difference(&selection.policy_of(saved), grows, entry)),
        );
    }
    if is_whole && summary.cluster != now.cluster {
        omissions.add_cluster(content);
    }
    // The alert for old backups needs a time to count from.
    if now.backups.last.is_none() && now.backups.schedule.is_none() && summary.partial.is_none() {
        session.change(&BackupChange::Took(TakenBackup {
            id: summary.id.clone(),
            target: archive.target.address().to_owned(),
            started_ms: summary.started_ms.min(now.now_ms),
        }))?;
    }
    let mut renumbered = numbers::changed(&before, &now);
    renumbered.retain(|name, _| buckets.iter().all(|restored| restored.name != *name));
    let saved_users = if is_whole { content.users.clone() } else { Default::default() };
    let (kept_users, users) = saved_users.keys().cloned().partition(|name| now.users.contains_key(name));
    session.ask::<()>(&Step::Finish(ids, saved_users))?;
    Ok(Restored {
        backup: summary.id.clone(),
        buckets,
        converted: conversions.iter().map(|conversion| conversion.name.to_string()).collect(),
        renumbered,
        users,
        kept_users,
        omissions,
    })
}

fn timeline_for(
    archive: &Archive,
    selection: &Selection,
    progress: &mut dyn Progress,
) -> Result<Timeline, Error> {
    let timeline = Timeline::read(archive)?;
    if let Some(refusal) = &timeline.refusal
        && (selection.is_open() || matches!(selection.moment, Some(Moment::Latest)))
    {
        return Err(refusal.clone());
    }
    for problem in &timeline.problems {
        progress.warn(problem);
    }
    Ok(timeline)
}

/// Returns the number of keys that were sent.
pub(crate) fn fill_bucket(
    session: &mut Session<'_>,
    catalogue: &Catalogue,
    bucket: BucketId,
    policy: &BucketPolicy,
    planned: &Planned<'_>,
    omissions: &mut Omissions,
    progress: &mut dyn Progress,
) -> Result<u64, Error> {
    let name = &planned.name;
    let noted = catalogue.backups.restores.get(&bucket).ok_or_else(|| ended(name))?;
    if let Some(Source { files, part, .. }) = planned.sources.first()
        && let Some(list) = &part.blobs
    {
        let sent = blobs::fill((*files, list), session, (bucket, &format!("restoring {name}")), progress)?;
        for kept in blobs::restore_settings(*files, list, session, bucket)? {
            omissions.skipped.push(format!(
                "the setting {kept} of the bucket {name}, which keeps its own; the backup has another or none"
            ));
        }
        return Ok(sent);
    }
    // After a start of any node, a quorum bucket may lack keys that it had only in memory.
    let restoring = match noted.starts == catalogue.starts || policy.is_strong() {
        true => noted.clone(),
        false => Restoring { starts: catalogue.starts, ..planned.restoring.clone() },
    };
    if policy.is_strong() && !restoring.is_served {
        session.ask::<()>(&Step::Load(bucket, Vec::new(), planned.revision))?;
    }
    let filled = fill(&planned.sources, session, bucket, restoring.clone(), progress)?;
    if let Some(record) = filled.own_record
        && let Some(reason) = functions::restore(session, bucket, policy.shards.unwrap_or(1), record)?
    {
        // The end stays unnoted, so that a continued restore reports this too.
        omissions.missing.push(format!("the functions of the bucket {name}: {reason}"));
    } else {
        session.change(&BackupChange::Progress(bucket, Restoring { next: None, ..restoring }))?;
    }
    Ok(filled.keys)
}

fn ended(name: &BucketName) -> Error {
    Error::Refused(format!("the restore of the bucket {name} was ended by another command"))
}

fn plan<'p>(
    archive: &'p Archive,
    timeline: &'p Timeline,
    manifest: &'p Manifest,
    selection: &Selection,
    catalogue: &Catalogue,
    omissions: &mut Omissions,
) -> Result<Vec<(&'p SavedBucket, Planned<'p>)>, Error> {
    let summary = &manifest.summary;
    let is_saved = |saved: &&SavedBucket| saved.saved_parts().len() == saved.parts.len();
    let names: Vec<String> =
        manifest.content.buckets.iter().filter(is_saved).map(|saved| saved.name.to_string()).collect();
    if let Some(missing) = selection.buckets.iter().find(|name| !names.contains(name)) {
        return Err(Error::Refused(format!(
            "the backup {} has no bucket {missing}; it has {}",
            summary.id,
            names.join(", ")
        )));
    }
    let mut plan = Vec::new();
    for saved in selection.of(manifest) {
        omissions.add_bucket(saved);
        let name = selection.name.as_ref().unwrap_or(&saved.name).clone();
        let present = named(catalogue, &name);
        let unfinished = present.and_then(|(bucket, _)| catalogue.backups.restores.get(&bucket));
        // A bucket without data is only created, so that it keeps its number.
        if saved.saved_parts().is_empty() && present.is_some() && unfinished.is_none() {
            continue;
        }
        let latest_ms = timeline.cover(manifest, saved).map(|cover| cover.until_ms);
        let at_ms = match (selection.moment, unfinished) {
            (None, _) => None,
            (Some(Moment::At(at_ms)), _) if saved.fate == Fate::Converted => latest_ms.min(Some(at_ms)),
            (Some(Moment::At(at_ms)), _) => latest_ms.and(Some(at_ms)),
            // The archive may have grown since the restore began.
            (Some(Moment::Latest), Some(Restoring { at_ms: Some(at_ms), .. })) => latest_ms.min(Some(*at_ms)),
            (Some(Moment::Latest), _) => latest_ms,
        };
        if let Some(latest_ms) = latest_ms {
            let latest = time(latest_ms);
            match selection.moment {
                None if timeline.has_later_writes(manifest, saved) => omissions.skipped.push(format!(
                    "the writes to the bucket {} after the backup; --at latest restores them up to {latest}", saved.name
                )),
                Some(Moment::Latest) if timeline.is_broken_after(manifest, saved) => omissions.missing.push(format!(
                    "the writes to the bucket {} after {latest}, where its archived log has a gap or damage", saved.name
                )),
                Some(Moment::Latest) if saved.fate == Fate::Absent => omissions.skipped.push(format!(
                    "any writes to the bucket {} between {latest} and its deletion, which the archive has not received", saved.name
                )),
                Some(Moment::Latest) if timeline.is_locked_after(manifest, latest_ms) => omissions.missing.push(format!(
                    "the writes to the bucket {} after {latest}, whose archived log has another key; \
                     choose a backup of the schedule with --backup, and its key", saved.name
                )),
                _ => {}
            }
        }
        let restoring = Restoring {
            backup: summary.id.clone(),
            source: saved.name.to_string(),
            at_ms,
            next: Some(0),
            starts: catalogue.starts,
            is_served: saved.policy.service == blobs::SERVICE,
        };
        if format_of(timeline, manifest, saved, at_ms.unwrap_or(0)) > format_at(catalogue.level) {
            return Err(Error::Refused(format!(
                "the backup of the bucket {} has records that 0.1.4 cannot read, and the cluster has not finished its upgrade; \
                 nothing was restored: see `slipring upgrade status`",
                saved.name
            )));
        }
        let planned = Planned::new(archive, timeline, manifest, saved, restoring, catalogue);
        plan.push((saved, Planned { name, ..planned }));
    }
    Ok(plan)
}

/// A revision above all that a shard has given out since a backup, as fencing tokens need.
///
/// A fixed jump would repeat its revisions in a second restore of the same backup. The time in microseconds does not, because
/// it rises faster than the revisions of any shard.
fn first_revision(saved: u64, saved_ms: u64, now_ms: u64) -> u64 {
    let clock = now_ms.saturating_mul(1_000).min(CLOCK_REVISION_MAX);
    let was_below_clock = saved <= saved_ms.saturating_mul(1_000);
    match was_below_clock
        && saved_ms <= now_ms
        && (REVISION_JUMP.max(saved)..CLOCK_REVISION_MAX).contains(&clock)
    {
        true => clock,
        false => clock.max(saved).saturating_add(REVISION_JUMP),
    }
}

/// Checks that the target lists every file with its size.
pub(crate) fn check_files<'p>(plan: impl IntoIterator<Item = &'p Planned<'p>>) -> Result<(), Error> {
    let sources: Vec<&Source<'_>> = plan.into_iter().flat_map(|planned| &planned.sources).collect();
    // Each check lists a whole chain.
    for same in sources.chunk_by(|one, other| one.files.chain == other.files.chain) {
        if let Some(first) = same.first() {
            first.files.check_listed(same.iter().flat_map(|source| source.part.files()))?;
        }
    }
    for source in sources {
        if let Some(list) = &source.part.blobs {
            blobs::check_listed(source.files, list)?;
        }
        for (files, log) in source.logs.all().into_iter().skip(1).filter(|(_, log)| !log.files.is_empty()) {
            files.check_listed(log.files.iter())?;
        }
    }
    Ok(())
}

/// Checks that a bucket is missing, is empty and can get the saved kind, or has a part of this restore.
fn check(
    session: &mut Session<'_>,
    catalogue: &Catalogue,
    saved: &SavedBucket,
    Planned { name, restoring, sources, .. }: &Planned<'_>,
) -> Result<(), Error> {
    let Some((bucket, BucketEntry { policy, .. })) = named(catalogue, name) else { return Ok(()) };
    let beside = format!("restore it under another name with --bucket {} --as NAME", saved.name);
    let problem = match catalogue.backups.restores.get(&bucket) {
        Some(known) if known.is_same(restoring) => return Ok(()),
        Some(known) => format!(
            "has an unfinished restore of the backup {}; repeat that command, or see `slipring backup status`",
            known.backup
        ),
        None if !kinds::fits(policy, &saved.policy) && !kinds::is_convertible(policy, &saved.policy) => {
            format!(
                "is a {}, and the backup has a {}; delete it, or {beside}",
                kinds::kind_of(policy),
                kinds::kind_of(&saved.policy)
            )
        }
        None if policy.service == blobs::SERVICE => match blobs::is_empty(session, bucket)? {
            true if has_other_lifecycle(session, bucket, sources)? => format!(
                "has lifecycle rules that the backup lacks, and they could delete the restored blobs; remove them, or {beside}"
            ),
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

fn has_other_lifecycle(
    session: &mut Session<'_>,
    bucket: BucketId,
    sources: &[Source<'_>],
) -> Result<bool, Error> {
    let Some(Source { files, part, .. }) = sources.first() else { return Ok(false) };
    part.blobs.as_ref().map_or(Ok(false), |list| blobs::has_other_lifecycle(*files, list, session, bucket))
}

fn named<'c>(catalogue: &'c Catalogue, name: &BucketName) -> Option<(BucketId, &'c BucketEntry)> {
    catalogue.buckets.iter().find(|(_, entry)| entry.name == *name).map(|(id, entry)| (*id, entry))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    #[test]
    fn restores_repeat_no_revision() {
        let first = first_revision(7, NOW_MS, NOW_MS + 1);
        // The shard makes half a million changes a second.
        let lost = first + 30_000_000;
        assert!(first_revision(7, NOW_MS, NOW_MS + 60_000) > lost, "the same backup again");
        for now_ms in [NOW_MS + 60_000, 0, NOW_MS + 500, u64::MAX] {
            let next = first_revision(first + 9, NOW_MS + 1_000, now_ms);
            assert!((lost..1 << 53).contains(&next), "a later backup at {now_ms}");
        }
        assert!(first_revision(7, 0, 1) > REVISION_JUMP, "both clocks are in 1970");
    }
}
