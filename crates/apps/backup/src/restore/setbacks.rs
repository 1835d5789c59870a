//! The events after a backup that make its latest moment a doubtful choice: flushes, deleted buckets, rewinds and gaps.
//!
//! Invariant: a restore that names neither a moment nor a backup writes nothing if there is any. Only its user knows whether the
//! event is the accident that the restore should undo. After a rewind that no backup has yet, the target lacks the latest moment.

use slipring_model::BucketId;

use super::flushes::{self, FLUSH_SPAN_MS};
use super::{Selection, sources_of};
use crate::archive::Archive;
use crate::error::{Error, time};
use crate::manifest::{Fate, Manifest, SavedBucket};
use crate::moment::BucketsAt;
use crate::timeline::Timeline;

/// The most moments that a refusal offers. It omits the earliest ones.
const CHOICES_MAX: usize = 10;

/// One event, or several that belong together.
struct Setback {
    /// The last Unix millisecond before it. `u64::MAX` if that is unknown.
    before_ms: u64,
    /// Phrases such as "the flush of the bucket a".
    events: Vec<String>,
}

/// Rejects the latest moment of a backup if a setback lies before it. `latest` has the buckets of that moment.
pub(super) fn check(
    archive: &Archive,
    timeline: &Timeline,
    manifest: &Manifest,
    latest: &BucketsAt,
    selection: &Selection,
) -> Result<(), Error> {
    // The last moment of each log, and the last one at which clients could use its bucket.
    let mut ends = Vec::new();
    let mut setbacks = Vec::new();
    for saved in selection.of(manifest) {
        let name = saved.saved_name.as_ref().unwrap_or(&saved.name);
        let mut add = |before_ms, event: &str| {
            setbacks.push(Setback { before_ms, events: vec![format!("{event} of the bucket {name}")] });
        };
        let last_ms = last_ms(timeline, manifest, latest, saved);
        match saved.fate {
            // Whoever names a deleted bucket wants it back.
            Fate::Absent if selection.buckets.is_empty() => add(last_ms, "the deletion"),
            Fate::Rewound => add(last_ms, "the rewind"),
            Fate::Absent | Fate::Present | Fate::Converted => {}
        }
        let Some(cover) = timeline.cover(manifest, saved) else { continue };
        if saved.fate != Fate::Converted {
            ends.push((cover.until_ms, last_ms));
        }
        if timeline.is_broken_after(manifest, saved) {
            add(cover.until_ms, "a gap or damage in the archived log");
        } else if saved.fate == Fate::Present && timeline.is_locked_after(manifest, cover.until_ms) {
            add(cover.until_ms, "a change of the key in the archived log");
        }
        let sources = sources_of(archive, timeline, manifest, saved, u64::MAX);
        for at_ms in flushes::find(&sources, saved.policy.service == "kv")? {
            add(at_ms.saturating_sub(1), "the flush");
        }
    }
    if setbacks.is_empty() {
        return Ok(());
    }
    // A restore needs the logs of all buckets that exist at its moment.
    for setback in &mut setbacks {
        let needed = ends.iter().filter(|(_, last_ms)| *last_ms >= setback.before_ms);
        setback.before_ms = needed.map(|(until_ms, _)| *until_ms).fold(setback.before_ms, u64::min);
    }
    let (choices, undated) = choices(&manifest.summary.id, joined(setbacks), !ends.is_empty());
    if lacks_rewind(manifest, selection) {
        return Err(Error::Refused(format!(
            "nothing was restored, because no backup has the data since the last rewind or its undo; choose an earlier state:{choices}\n  \
             --at TIME: the moment to which the rewind went"
        )));
    }
    let events = if undated.is_empty() { String::new() } else { format!(", after {}", undated.join(", ")) };
    Err(Error::Refused(format!(
        "nothing was restored, because the latest state may lack data that you want back; add one of these options:{choices}\n  \
         --at latest: the end of the archived logs{events}"
    )))
}

/// Whether a rewind or its undo has replaced a chosen bucket since the backup. Its log then leads to the replaced data.
pub(super) fn lacks_rewind(manifest: &Manifest, selection: &Selection) -> bool {
    selection.of(manifest).any(|saved| saved.fate == Fate::Rewound)
}

fn last_ms(timeline: &Timeline, manifest: &Manifest, latest: &BucketsAt, saved: &SavedBucket) -> u64 {
    if matches!(saved.fate, Fate::Present | Fate::Converted) {
        return u64::MAX;
    }
    let gone_ms = latest.gone_ms(BucketId(saved.number)).or_else(|| timeline.deleted_ms(manifest, saved));
    gone_ms.map_or(u64::MAX, |gone_ms| gone_ms.saturating_sub(1))
}

/// Sorts them, and joins those of one command, such as `FLUSHALL`.
fn joined(mut setbacks: Vec<Setback>) -> Vec<Setback> {
    setbacks.sort_by_key(|setback| setback.before_ms);
    let mut joined: Vec<Setback> = Vec::new();
    for setback in setbacks {
        match joined.last_mut().filter(|last| setback.before_ms - last.before_ms <= FLUSH_SPAN_MS) {
            Some(last) if last.events.ends_with(&setback.events) => {}
            Some(last) => last.events.extend(setback.events),
            None => joined.push(setback),
        }
    }
    joined
}

/// The lines that offer the backup and a moment before each setback, and the events without such a moment. Without `has_logs`, no
/// moment can be chosen.
fn choices(backup: &str, setbacks: Vec<Setback>, has_logs: bool) -> (String, Vec<String>) {
    let mut text = format!("\n  --backup {backup}: the last backup, without any later write");
    let omitted = setbacks.len().saturating_sub(CHOICES_MAX);
    if omitted > 0 {
        text += &format!("\n  --at TIME: a moment before one of {omitted} earlier events");
    }
    let mut undated = Vec::new();
    for Setback { before_ms, mut events } in setbacks.into_iter().skip(omitted) {
        events.sort();
        events.dedup();
        if has_logs && before_ms < u64::MAX {
            text += &format!("\n  --at {}: before {}", time(before_ms), events.join(", "));
        } else {
            undated.append(&mut events);
        }
    }
    (text, undated)
}
