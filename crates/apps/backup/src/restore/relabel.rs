//! Turns a backup into the buckets of a moment: they get the names, numbers and size limits of then, and no data from afterwards.

use std::collections::{BTreeMap, BTreeSet};

use slipring_model::BucketId;
use slipring_node::backup::Catalogue;

use super::Selection;
use crate::archive::Archive;
use crate::error::{Error, time};
use crate::manifest::{Fate, Gap, Manifest, SavedBucket, Summary};
use crate::moment::BucketsAt;
use crate::omissions::Omissions;
use crate::size_limits::with_limit;
use crate::timeline::Timeline;

/// Gives the buckets of a backup their labels of the moment, and notes which were gone by then.
pub(super) fn relabel(manifest: &mut Manifest, buckets: &BucketsAt, selection: &Selection) {
    let content = &mut manifest.content;
    let present: BTreeSet<BucketId> =
        content.buckets.iter().filter_map(|saved| buckets.id_of(saved)).collect();
    let mut databases = buckets.databases.clone();
    for saved in &mut content.buckets {
        let own = BucketId(saved.number);
        saved.saved_name = Some(saved.name.clone());
        let replacement = buckets.replacement_of(saved).filter(|bucket| !present.contains(bucket));
        let id = buckets.id_of(saved).or(replacement);
        if let Some(label) = id.and_then(|id| buckets.labels.get(&id)) {
            saved.fate = match buckets.id_of(saved) {
                Some(id) if id == own => Fate::Present,
                Some(_) => Fate::Converted,
                None => Fate::Rewound,
            };
            // A user may also give the name in the backup, unless that meant another bucket at the moment.
            let in_backup = saved.name.to_string();
            let is_meant = selection.buckets.contains(&in_backup) && buckets.named(&in_backup).is_none();
            if !is_meant {
                saved.name = label.name.clone();
            }
            databases.set_number(own, label.number);
            continue;
        }
        saved.fate = Fate::Absent;
        databases.set_number(own, content.databases.number_of(own));
        // A user who names the backup may mean a bucket that was deleted, even if another one has its name since.
        let is_taken = |holder: BucketId| selection.backup.is_none() || present.contains(&holder);
        if buckets.named(&saved.name.to_string()).is_some_and(is_taken) {
            saved.name = format!("deleted-{}", saved.number).parse().expect("the name is valid");
        }
    }
    content.databases = databases;
}

/// Gives each strong bucket the size limit that it had at the moment, or at the end of its log.
pub(super) fn set_limits(manifest: &mut Manifest, timeline: &Timeline, buckets: &BucketsAt) {
    let limit_of = |saved| {
        let at_ms = timeline.cover(manifest, saved)?.until_ms.min(buckets.at_ms);
        Some(buckets.limits.of(&manifest.summary, saved, at_ms))
    };
    let limits: Vec<_> = manifest.content.buckets.iter().map(limit_of).collect();
    for (saved, limit) in manifest.content.buckets.iter_mut().zip(limits) {
        if let Some(limit) = limit {
            saved.policy = with_limit(&saved.policy, limit);
        }
    }
}

/// Replaces each bucket that the backup has read after the moment by its copy in an earlier backup.
pub(super) fn exclude_later_writes(
    manifest: &mut Manifest,
    (archive, timeline): (&Archive, &Timeline),
    newest_first: &[Summary],
    buckets: &BucketsAt,
    selection: &Selection,
) -> Result<(), Error> {
    let Manifest { summary, content } = manifest;
    let is_late = |saved: &SavedBucket| {
        selection.has(&saved.name.to_string())
            && !saved.has_log()
            && !saved.saved_parts().is_empty()
            && !saved.is_saved_before(summary, buckets.at_ms)
    };
    let late = content.buckets.iter().filter(|saved| is_late(saved)).filter_map(|saved| buckets.id_of(saved));
    let mut sources = buckets.sources(archive, timeline, newest_first, late.collect())?;
    for saved in content.buckets.iter_mut().filter(|saved| is_late(saved)) {
        // The copy from before a conversion has another policy.
        let source = buckets.id_of(saved).and_then(|bucket| sources.remove(&bucket));
        let Some(source) = source.filter(|source| source.saved.number == saved.number) else {
            saved.gap = Some(Gap::ReadLater);
            continue;
        };
        saved.parts = source.saved.parts;
        saved.gap = source.saved.gap;
        saved.origin = Some(source.backup);
    }
    Ok(())
}

/// Names the renamings and the writes that a restore leaves out. A restore of all buckets also drops those that were deleted by the moment, and names
/// those that the backup lacks.
pub(super) fn keep_buckets_of_moment(
    manifest: &mut Manifest,
    timeline: &Timeline,
    buckets: &BucketsAt,
    catalogue: &Catalogue,
    selection: &Selection,
) -> Omissions {
    let mut omissions = Omissions::default();
    for saved in selection.of(manifest) {
        let label = buckets.id_of(saved).and_then(|bucket| buckets.labels.get(&bucket));
        if let Some(label) = label.filter(|label| label.name != saved.name) {
            omissions.skipped.push(format!(
                "the renaming of the bucket {} to {}, because --bucket has its former name",
                saved.name, label.name
            ));
        }
    }
    for saved in selection.of(manifest).filter(|saved| saved.fate == Fate::Converted) {
        let text = format!(
            "the writes to the bucket {} around and after its conversion, which no backup has yet; it has its former policy",
            saved.name
        );
        // Only a bucket with a log promises the writes after a backup.
        let has_log =
            saved.has_log() || buckets.id_of(saved).is_some_and(|later| timeline.has_log(manifest, later.0));
        if has_log { &mut omissions.missing } else { &mut omissions.skipped }.push(text);
    }
    for saved in selection.of(manifest).filter(|saved| saved.fate == Fate::Rewound) {
        omissions.missing.push(format!(
            "the rewind of the bucket {} or its undo, and the writes since, which are not in this backup; it has the data that this \
             has replaced, and --at restores an earlier moment",
            saved.name
        ));
    }
    if !selection.buckets.is_empty() {
        return omissions;
    }
    for (bucket, name) in newer_buckets(manifest, timeline, buckets) {
        let text = format!(
            "the bucket {name}, which is newer than the backup; if a later backup has it, restore it with --bucket {name}"
        );
        let is_promised = timeline.has_log(manifest, bucket.0) || buckets.is_rewound(bucket);
        if is_promised { &mut omissions.missing } else { &mut omissions.skipped }.push(text);
    }
    let id = &manifest.summary.id;
    for saved in std::mem::take(&mut manifest.content.buckets) {
        let has_begun = catalogue
            .backups
            .restores
            .values()
            .any(|begun| begun.backup == *id && begun.source == saved.name.to_string());
        if saved.fate != Fate::Absent || has_begun {
            manifest.content.buckets.push(saved);
            continue;
        }
        let name = saved.saved_name.as_ref().unwrap_or(&saved.name);
        let gone_ms =
            buckets.gone_ms(BucketId(saved.number)).or_else(|| timeline.deleted_ms(manifest, &saved));
        let when = gone_ms.map_or_else(|| "that moment".to_owned(), |gone_ms| time(gone_ms + 1));
        omissions.skipped.push(format!(
            "the bucket {name}, which was deleted before {when}; --bucket {name} --backup {id} --at latest restores it"
        ));
    }
    omissions
}

/// The buckets that may have existed at the moment, and whose data is not in the backup.
fn newer_buckets(
    manifest: &Manifest,
    timeline: &Timeline,
    buckets: &BucketsAt,
) -> BTreeMap<BucketId, String> {
    let archived = timeline.newer_buckets(manifest, buckets.at_ms);
    let archived = archived.iter().map(|(bucket, name)| (BucketId(*bucket), name));
    let labeled = buckets.labels.iter().map(|(bucket, label)| (*bucket, &label.name));
    let mut newer: BTreeMap<BucketId, String> = archived
        .filter(|(bucket, _)| !buckets.is_later(*bucket) && buckets.gone_ms(*bucket).is_none())
        .chain(labeled)
        .map(|(bucket, name)| (bucket, name.to_string()))
        .collect();
    for saved in &manifest.content.buckets {
        let id = buckets.id_of(saved).or_else(|| buckets.replacement_of(saved));
        newer.remove(&id.unwrap_or(BucketId(saved.number)));
    }
    newer
}
