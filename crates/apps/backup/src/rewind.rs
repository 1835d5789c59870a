//! The part of a rewind that needs the target: its plan, and the restore of its hidden buckets. The layout has the rest.
//!
//! Invariant: a plan gives each strong bucket its state of the moment, or it is refused.

use std::collections::{BTreeMap, BTreeSet};

use slipring_model::{BucketId, BucketPolicy};
use slipring_node::BucketRewinds;
use slipring_node::backup::{Catalogue, RewindEffect, RewindPreview, RewindRequest, RewoundData};
use slipring_ring::{BucketEntry, Label, LabelMap, Restoring, RewindPlan, RewoundBucket};

use crate::archive::Archive;
use crate::cluster::{Progress, Session};
use crate::error::{Error, time};
use crate::manifest::{SavedBucket, Summary};
use crate::moment::{BucketsAt, Source};
use crate::omissions::Omissions;
use crate::restore::{Planned, check_files, fill_bucket};
use crate::size_limits::{unless_it_crowds, unless_it_evicts, with_limit};
use crate::timeline::{Timeline, merge_covers};

/// Why there is no plan.
pub(crate) enum Unplanned {
    /// The log of a bucket ends before the moment, or has a gap there. The archiver may still store the moment.
    Uncovered(Error),
    Failed(Error),
}

impl From<Error> for Unplanned {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

struct Planner<'p> {
    archive: &'p Archive,
    timeline: Timeline,
    /// The backups of this cluster, the newest first.
    backups: Vec<Summary>,
    live: &'p Catalogue,
    request: &'p RewindRequest,
    then: BucketsAt,
    preview: RewindPreview,
}

pub(crate) fn plan(
    archive: &Archive,
    live: &Catalogue,
    request: &RewindRequest,
) -> Result<RewindPreview, Unplanned> {
    let timeline = Timeline::read(archive)?;
    let backups = archive.backups_of(&live.cluster)?;
    let Some(oldest) = backups.last() else {
        return Err(
            refused("the target has no backup of this cluster yet; see `slipring backup status`").into()
        );
    };
    let oldest_ms = oldest.started_ms;
    let then = BucketsAt::read(archive, &timeline, &backups, Some(live), request.to_ms)?;
    if let Some(change) = then.undated_changes().iter().find(|change| change.concerns(&request.chosen)) {
        let advice = "choose a moment that is not between them, or other buckets with --bucket, or run `slipring backup restore` \
                      with --bucket, --as and --at";
        return Err(refused(&format!("{change}; {advice}")).into());
    }
    let label = |(bucket, entry): (&BucketId, &BucketEntry)| {
        (*bucket, Label { name: entry.name.clone(), number: live.databases.number_of(*bucket) })
    };
    let plan = RewindPlan {
        to_ms: request.to_ms,
        chosen: request.chosen.clone(),
        present: live.buckets.iter().map(label).collect(),
        restored: Vec::new(),
        relabeled: BTreeMap::new(),
    };
    let preview = RewindPreview { plan, buckets: Vec::new() };
    let mut planner = Planner { archive, timeline, backups, live, request, then, preview };
    planner.add_buckets_of_moment()?;
    if planner.preview.plan.restored.is_empty() {
        let advice = format!("the first backup began at {}; see `slipring backup status`", time(oldest_ms));
        return Err(refused(&format!(
            "no backup has the data of any bucket from before that moment; {advice}"
        ))
        .into());
    }
    if request.chosen.is_empty() {
        planner.add_newer_buckets();
    }
    planner.spare_other_buckets();
    planner.check_labels()?;
    Ok(planner.preview)
}

impl Planner<'_> {
    fn add_buckets_of_moment(&mut self) -> Result<(), Unplanned> {
        let chosen = self.chosen()?;
        let wanted = chosen.keys().copied().collect();
        let mut sources = self.then.sources(self.archive, &self.timeline, &self.backups, wanted)?;
        for (bucket, label) in chosen {
            let present =
                Some(self.live.history.current_id(bucket)).filter(|id| self.live.buckets.contains_key(id));
            let source = sources.remove(&bucket);
            let fixed = present.and_then(|present| self.request.fixed.get(&present)).map(String::as_str);
            let obstacle = source.as_ref().and_then(|source| BucketRewinds::obstacle(&source.saved.policy));
            let reason = match (fixed.or(obstacle), source) {
                (Some(reason), _) => reason,
                (None, Some(source))
                    if source.log_ms == Some(self.request.to_ms) || !self.had_log(bucket) =>
                {
                    self.restore(present, label, source)?;
                    continue;
                }
                (None, _) if self.had_log(bucket) => return Err(Unplanned::Uncovered(self.gap(&label)?)),
                (None, _) => "no backup had read it before that moment",
            };
            if !self.request.chosen.is_empty() {
                return Err(refused(&format!("the bucket {} cannot be rewound: {reason}", label.name)).into());
            }
            self.leave_alone(present, label, reason.to_owned());
        }
        Ok(())
    }

    /// The chosen buckets, with their ids and labels of the moment.
    fn chosen(&self) -> Result<LabelMap, Error> {
        let mut chosen = self.then.labels.clone();
        if let Some(name) = self.request.chosen.iter().find(|name| self.then.named(name).is_none()) {
            let names: Vec<String> = chosen.values().map(|label| label.name.to_string()).collect();
            return Err(refused(&format!(
                "no bucket was called {name} at that moment; there were {}",
                names.join(", ")
            )));
        }
        let names = &self.request.chosen;
        chosen.retain(|_, label| names.is_empty() || names.contains(&label.name.to_string()));
        Ok(chosen)
    }

    /// Whether the bucket with this id is or was strong.
    fn had_log(&self, bucket: BucketId) -> bool {
        let is_archived = |backup: &Summary| self.timeline.has_log_in(backup, bucket.0);
        self.live.buckets.get(&bucket).is_some_and(|entry| entry.policy.is_strong())
            || self.backups.first().is_some_and(is_archived)
    }

    fn restore(&mut self, present: Option<BucketId>, label: Label, source: Source) -> Result<(), Error> {
        let Source { backup, saved, log_ms } = source;
        let manifest = self.archive.manifest(&backup.id)?;
        let restoring = Restoring {
            backup: backup.id.clone(),
            source: saved.name.to_string(),
            at_ms: log_ms,
            next: Some(0),
            starts: self.live.starts,
            is_served: false,
        };
        let planned =
            Planned::new(self.archive, &self.timeline, &manifest, &saved, restoring.clone(), self.live);
        check_files([&planned])?;
        let data = match log_ms {
            Some(log_ms) if log_ms == self.request.to_ms => RewoundData::Exact,
            _ => RewoundData::Older { saved_ms: log_ms.unwrap_or(backup.started_ms) },
        };
        let held = self.then.limits.of(&backup, &saved, log_ms.unwrap_or(backup.started_ms));
        let policy = match present.and_then(|present| self.unconverted_policy(present, &saved)) {
            Some(policy) => with_limit(policy, unless_it_evicts(policy.size_limit(), held)),
            None => with_limit(&saved.policy, held),
        };
        let entry = present.and_then(|present| self.live.buckets.get(&present));
        let size_limit = Some(policy.size_limit())
            .filter(|limit| entry.is_some_and(|entry| entry.policy.size_limit() != *limit));
        let now = self.present_label(present);
        self.preview.buckets.push(RewindEffect { now, then: Some(label.clone()), data, size_limit });
        self.preview.plan.restored.push(RewoundBucket { replaces: present, label, policy, restoring });
        Ok(())
    }

    /// The policy of a bucket, unless it was converted since it was saved. It then differs only in settings that are no data.
    fn unconverted_policy(&self, present: BucketId, saved: &SavedBucket) -> Option<&BucketPolicy> {
        let history = &self.live.history;
        // Each conversion and each rewind gives a higher id, and only an undo returns to a lower one.
        let mut converted = history.converted.range(BucketId(saved.number)..);
        let is_converted = converted.any(|(former, _)| history.current_id(*former) == present);
        let policy = &self.live.buckets.get(&present)?.policy;
        let is_same =
            present.0 == saved.number || !is_converted && policy.is_strong() == saved.policy.is_strong();
        is_same.then_some(policy)
    }

    /// The bucket keeps its data, and gets the labels of the moment as far as its application allows.
    fn leave_alone(&mut self, present: Option<BucketId>, then: Label, reason: String) {
        let Some((bucket, now)) = present.and_then(|bucket| self.preview.plan.present.get_key_value(&bucket))
        else {
            let reason = format!("it was called {}, and stays deleted: {reason}", then.name);
            return self.note(None, None, RewoundData::LeftAlone { reason });
        };
        let is_cache = self.live.buckets.get(bucket).is_some_and(is_plain_cache);
        let may_rename = is_cache || !self.request.fixed.contains_key(bucket);
        let label = Label { name: if may_rename { then.name } else { now.name.clone() }, ..then };
        if label != *now {
            self.preview.plan.relabeled.insert(*bucket, Some(label.clone()));
        }
        self.note(present, Some(label), RewoundData::LeftAlone { reason });
    }

    fn add_newer_buckets(&mut self) {
        let known: BTreeSet<BucketId> =
            self.then.labels.keys().map(|bucket| self.live.history.current_id(*bucket)).collect();
        for (bucket, entry) in self.live.buckets.iter().filter(|(bucket, _)| !known.contains(bucket)) {
            let label = Label { name: entry.name.clone(), number: self.live.databases.number_of(*bucket) };
            let is_wanted = self.then.labels.values().any(|wanted| wanted.collides_with(&label));
            match self.request.fixed.get(bucket) {
                Some(reason) if !(is_wanted && is_plain_cache(entry)) => {
                    self.note(Some(*bucket), Some(label), RewoundData::LeftAlone { reason: reason.clone() });
                }
                None if !self.is_known_as_newer(*bucket) => {
                    let reason =
                        "it may be older than the moment, and no backup had read it by then".to_owned();
                    self.note(Some(*bucket), Some(label), RewoundData::LeftAlone { reason });
                }
                // The next request would create it again, and its fencing tokens would begin at 1.
                None if self.is_created_on_demand(*bucket, &label) && !is_wanted => {
                    let restoring = Restoring {
                        backup: String::new(),
                        source: entry.name.to_string(),
                        at_ms: None,
                        next: Some(0),
                        starts: self.live.starts,
                        is_served: false,
                    };
                    self.note(Some(*bucket), Some(label.clone()), RewoundData::Emptied);
                    let policy = entry.policy.clone();
                    self.preview.plan.restored.push(RewoundBucket {
                        replaces: Some(*bucket),
                        label,
                        policy,
                        restoring,
                    });
                }
                _ => {
                    self.note(Some(*bucket), None, RewoundData::SetAside);
                    self.preview.plan.relabeled.insert(*bucket, None);
                }
            }
        }
    }

    /// Takes the restored buckets out of the limits that they would share with the other ones.
    fn spare_other_buckets(&mut self) {
        let RewindPreview { plan, buckets: effects } = &mut self.preview;
        let is_kept = |bucket: &BucketId| {
            plan.relabeled.get(bucket) != Some(&None)
                && plan.restored.iter().all(|one| one.replaces != Some(*bucket))
        };
        let kept = self.live.buckets.iter().filter(|(bucket, _)| is_kept(bucket));
        let kept: Vec<_> = kept.map(|(_, entry)| entry.policy.size_limit()).collect();
        for RewoundBucket { label, policy, .. } in &mut plan.restored {
            let limit = unless_it_crowds(policy.size_limit(), kept.iter().copied());
            if limit == policy.size_limit() {
                continue;
            }
            *policy = with_limit(policy, limit);
            if let Some(effect) = effects.iter_mut().find(|effect| effect.then.as_ref() == Some(label)) {
                effect.size_limit = Some(limit);
            }
        }
    }

    /// Whether the history shows the creation of a bucket after the moment. Backups from before 0.1.4 have none.
    fn is_known_as_newer(&self, bucket: BucketId) -> bool {
        let history = &self.live.history;
        let ids = history.converted.keys().chain(history.rewound.keys()).copied();
        ids.filter(|id| history.current_id(*id) == bucket).chain([bucket]).all(|id| self.then.is_later(id))
    }

    /// Whether it is the own bucket of a service, or that of a reserved database.
    fn is_created_on_demand(&self, bucket: BucketId, label: &Label) -> bool {
        let is_reserved = |number: u32| number < self.live.databases.count();
        let named_number = label.name.to_string().strip_prefix("db").and_then(|number| number.parse().ok());
        self.request.of_services.contains(&bucket)
            || is_reserved(label.number) && named_number.is_some_and(is_reserved)
    }

    /// Checks that no bucket outside of the plan has a label that the plan needs, and that database 0 stays.
    fn check_labels(&self) -> Result<(), Error> {
        let RewindPlan { present, restored, relabeled, .. } = &self.preview.plan;
        let is_changed = |bucket: &BucketId| {
            relabeled.contains_key(bucket) || restored.iter().any(|one| one.replaces == Some(*bucket))
        };
        let wanted = || restored.iter().map(|one| &one.label).chain(relabeled.values().flatten());
        for (bucket, kept) in present.iter().filter(|(bucket, _)| !is_changed(bucket)) {
            let Some(wanted) = wanted().find(|wanted| wanted.collides_with(kept)) else { continue };
            let then = self.then.labels.iter().find(|(id, _)| self.live.history.current_id(**id) == *bucket);
            let advice = match then.filter(|_| !self.request.fixed.contains_key(bucket)) {
                Some((_, label)) => format!("rewind that one too with --bucket {}", label.name),
                None => "rename, swap or delete that one first".to_owned(),
            };
            return Err(refused(&format!(
                "the bucket {} had the number {}, and the bucket {} with the number {} is in its way; {advice}",
                wanted.name, wanted.number, kept.name, kept.number
            )));
        }
        Ok(())
    }

    fn note(&mut self, present: Option<BucketId>, then: Option<Label>, data: RewoundData) {
        let now = self.present_label(present);
        self.preview.buckets.push(RewindEffect { now, then, data, size_limit: None });
    }

    fn present_label(&self, present: Option<BucketId>) -> Option<Label> {
        self.preview.plan.present.get(&present?).cloned()
    }

    /// The error for a strong bucket whose logs lack the moment.
    fn gap(&self, label: &Label) -> Result<Error, Error> {
        let mut covers = Vec::new();
        for summary in self.backups.iter().filter(|summary| self.archive.has_key_of(summary)) {
            let Ok(backup) = self.archive.manifest(&summary.id) else { continue };
            let same = backup
                .content
                .buckets
                .iter()
                .filter(|saved| self.then.id_of(saved) == self.then.named(&label.name.to_string()));
            covers.extend(same.filter_map(|saved| self.timeline.cover(&backup, saved)));
        }
        let to_ms = self.request.to_ms;
        let covers = merge_covers(covers);
        // The operator usually wants the moment before a mistake, although a later one may be nearer.
        let before = covers.iter().filter(|cover| cover.from_ms <= to_ms).max_by_key(|cover| cover.until_ms);
        let after = covers.iter().filter(|cover| cover.from_ms > to_ms).min_by_key(|cover| cover.from_ms);
        let spans = before
            .into_iter()
            .chain(after)
            .map(|cover| format!("{} to {}", time(cover.from_ms), time(cover.until_ms)));
        let window = match spans.collect::<Vec<_>>().as_slice() {
            [] => "it has no backup yet".to_owned(),
            [only] => format!("the nearest one covers {only}"),
            both => format!("the nearest ones cover {}", both.join(", and ")),
        };
        let advice = match self.backups.iter().all(|summary| self.archive.has_key_of(summary)) {
            true => "",
            false => ". Some backups have another key; to use them, set the schedule with that key",
        };
        Ok(refused(&format!(
            "no saved log covers that moment for the bucket {}: {window}; choose another moment, or other buckets with --bucket{advice}",
            label.name
        )))
    }
}

/// Restores the hidden buckets of the rewind, from their noted positions on.
pub(crate) fn fill(
    archive: &Archive,
    session: &mut Session<'_>,
    hidden: &BTreeMap<BucketId, BucketEntry>,
    progress: &mut dyn Progress,
) -> Result<(), Error> {
    let live = session.catalogue()?;
    let noted = hidden.keys().filter_map(|bucket| live.backups.restores.get(bucket));
    let ids: BTreeSet<&String> = noted.map(|noted| &noted.backup).filter(|id| !id.is_empty()).collect();
    let backups = ids.into_iter().map(|id| archive.summary(id)).collect::<Result<Vec<_>, _>>()?;
    let _pins = archive.pin_all(&backups, progress)?;
    let timeline = Timeline::read(archive)?;
    for (bucket, entry) in hidden {
        let Some(noted) = live.backups.restores.get(bucket) else { continue };
        if noted.next.is_none() && (entry.policy.is_strong() || noted.starts == live.starts) {
            continue;
        }
        let restoring = Restoring { next: Some(0), ..noted.clone() };
        let mut omissions = Omissions::default();
        if noted.backup.is_empty() {
            let planned = Planned::empty(entry, restoring, &live);
            fill_bucket(session, &live, *bucket, &entry.policy, &planned, &mut omissions, progress)?;
            continue;
        }
        let manifest = archive.manifest(&noted.backup)?;
        let saved = manifest.content.buckets.iter().find(|saved| saved.name.to_string() == noted.source);
        let saved =
            saved.ok_or_else(|| Error::Refused(format!("the backup {} lacks a bucket", noted.backup)))?;
        // A segment may have been damaged or removed since the plan.
        if noted.at_ms > timeline.cover(&manifest, saved).map(|cover| cover.until_ms) {
            return Err(Error::Refused(format!(
                "the archived log of the bucket {} no longer reaches the moment; see `slipring backup verify`",
                saved.name
            )));
        }
        let planned = Planned::new(archive, &timeline, &manifest, saved, restoring, &live);
        fill_bucket(session, &live, *bucket, &entry.policy, &planned, &mut omissions, progress)?;
        if let Some(missing) = omissions.missing.first() {
            return Err(Error::Refused(format!("it cannot restore {missing}")));
        }
    }
    // The switch needs a layout with the last notes of the progress, and this step waits for it.
    session.catalogue().map(drop)
}

fn is_plain_cache(entry: &BucketEntry) -> bool {
    entry.policy.service == "kv"
        && !entry.policy.is_global()
        && BucketRewinds::obstacle(&entry.policy).is_some()
}

fn refused(problem: &str) -> Error {
    Error::Refused(format!("nothing was changed, because {problem}"))
}
