//! Answers a question for changes from the log of a shard. The leader reads only the entries that its `watch_index` cannot rule out.
//!
//! Invariant: only applied entries are read, and all replicas have the same ones.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind, record_name};
use slipring_raft::Entry;
use slipring_replica::changes;
use slipring_requests::Held;
use slipring_service::{Cell, Kind};
use tokio::time::{Instant, sleep, timeout_at};

use super::entries::{REST, changes_of, entries_after, no_leader};
use super::{Changed, Depth, Detail, WAIT, WATCH_BYTES, details, strings};
use crate::message::Filter;
use crate::shard::Shard;
use crate::watch_index::Skipped;

/// A page ends with the entry in which the rebuilt strings reach this many bytes, or inside an entry at twice as many.
pub(super) const STRING_BYTES: usize = 4 * 1024 * 1024;

/// All changes that match a filter, up to a revision.
#[derive(Serialize, Deserialize)]
pub(crate) struct Changes {
    pub(super) changes: Vec<Changed>,
    pub(super) revision: u64,
    #[serde(skip)]
    _memory: Option<Held>,
}

/// The details follow the page, because peers know the encoding of a change without them.
pub(super) type DetailedChanges = (Changes, Vec<Option<Box<Detail>>>);

pub(crate) async fn serve_detailed(
    shard: Arc<Shard>,
    after: u64,
    filter: Filter,
) -> Result<DetailedChanges, Error> {
    let mut page = serve(shard, after, filter, Depth::Details).await?;
    let details = page.changes.iter_mut().map(|change| change.detail.take()).collect();
    Ok((page, details))
}

/// Waits on the leader for changes after a revision.
pub(crate) async fn serve(
    shard: Arc<Shard>,
    mut after: u64,
    filter: Filter,
    depth: Depth,
) -> Result<Changes, Error> {
    let began_after = after;
    let deadline = Instant::now() + WAIT;
    let memory = &shard.host.requests().clients.memory;
    let _question = memory.hold(WATCH_BYTES + filter.key.len())?;
    loop {
        shard.holds.lock().note_watch(shard.host.local.now());
        let has_split = shard.lineage.has_split();
        if !has_split && !shard.queues.lock().is_led_by(shard.host.local.me) {
            return Err(no_leader());
        }
        let Skipped { revision, next_match } = shard.watches.lock().skip(&filter, after);
        after = revision;
        if has_split && next_match.is_some() && revision == began_after {
            return Err(no_leader());
        }
        if Instant::now() >= deadline || has_split && next_match.is_some() {
            return Ok(Changes { changes: Vec::new(), revision, _memory: None });
        }
        if let Some(mut next_match) = next_match {
            let _is_late = timeout_at(deadline, next_match.changed()).await;
            continue;
        }
        // The replica stays locked until the step that has applied the entry publishes its revision.
        let mut applied = shard.revision.subscribe();
        if timeout_at(deadline, applied.wait_for(|applied| *applied > revision)).await.is_err() {
            continue;
        }
        let page = read_page(&shard, after, &filter, depth).await?;
        if !page.changes.is_empty() {
            return Ok(page);
        }
        after = page.revision;
        sleep(REST).await;
    }
}

async fn read_page(shard: &Arc<Shard>, after: u64, filter: &Filter, depth: Depth) -> Result<Changes, Error> {
    let mut entries = shard.with(|replica, ctx| entries_after(replica, ctx, after))?;
    let mut seen = after;
    let restore = entries.iter().position(|entry| {
        let is_restore = is_restore_after(entry, seen);
        seen = seen.max(entry.totals.revision);
        is_restore
    });
    match restore {
        Some(0) => {
            shard.host.metrics.watches_gone.inc();
            return Err(restored(after));
        }
        // The client gets the changes before the restore, and the error with the next page.
        Some(index) => entries.truncate(index),
        None => {}
    }
    let Selection { found, revision, bytes } = select_page(&entries, after, filter);
    let memory = shard.host.requests().clients.memory.hold(bytes)?;
    let mut strings = strings::values(shard, &entries, &found).await?;
    let changes =
        found.into_iter().map(|(change, revision)| copy(change, revision, strings.remove(&revision)));
    let mut page = Changes { changes: changes.collect(), revision, _memory: Some(memory) };
    if depth == Depth::Details {
        details::hold(shard, &entries);
        details::add(&mut page, &entries, after, filter);
    }
    Ok(page)
}

/// The changes of one page, each with its revision.
struct Selection<'e> {
    found: Vec<(changes::Changed<'e>, u64)>,
    /// The page has all matches up to this revision.
    revision: u64,
    /// The memory of their copies.
    bytes: usize,
}

/// An edit of a few bytes stands for a whole string, so a page may end before the last entry, or within an entry.
fn select_page<'e>(entries: &'e [Entry], after: u64, filter: &Filter) -> Selection<'e> {
    let mut page = Selection { found: Vec::new(), revision: after, bytes: 0 };
    let mut string_bytes = 0;
    for entry in entries {
        for (change, revision) in select(entry, after, filter) {
            let rebuilt = change.paged_string().map_or(0, |string| string.length);
            let bytes =
                size_of::<Changed>() + change.name.len() + change.record.map_or(0, <[u8]>::len).max(rebuilt);
            string_bytes += rebuilt;
            if string_bytes > 0 && page.bytes > 0 && page.bytes + bytes > 2 * STRING_BYTES {
                page.revision = revision - 1;
                return page;
            }
            page.bytes += bytes;
            page.found.push((change, revision));
        }
        page.revision = after.max(entry.totals.revision);
        if string_bytes >= STRING_BYTES {
            break;
        }
    }
    page
}

/// Whether a restore has skipped revisions between this one and the entry. They belong to a history that is lost.
fn is_restore_after(entry: &Entry, revision: u64) -> bool {
    let bytes = changes_of(entry);
    changes::each(bytes).next().is_some_and(|change| change.is_blank())
        && entry.totals.revision - changes::each(bytes).count() as u64 > revision
}

fn restored(revision: u64) -> Error {
    let message = format!(
        "the bucket was converted, or restored from a backup after revision {revision}; read the keys again, and watch from the current revision"
    );
    Error::new(ErrorKind::Conflict, message)
}

/// The changes of an entry after a revision that match a filter, each with its revision.
fn select<'e>(
    entry: &'e Entry,
    after: u64,
    filter: &Filter,
) -> impl Iterator<Item = (changes::Changed<'e>, u64)> {
    changes::with_revisions(changes_of(entry), entry.totals.revision).filter(move |(change, revision)| {
        *revision > after && change.changes_key() && filter.matches(&record_name::key_of(change.name))
    })
}

/// Copies a change out of its entry. `rebuilt` is the value of a string with pages.
fn copy(change: changes::Changed<'_>, revision: u64, rebuilt: Option<Bytes>) -> Changed {
    let cell = change.record.and_then(|record| Cell::decode(record).ok());
    let is_string = cell.as_ref().is_some_and(|cell| cell.kind() == Kind::String);
    // A value that is written with a past expiry is removed by a later change.
    let value = cell.as_ref().and_then(|cell| cell.value(0));
    Changed {
        key: Bytes::copy_from_slice(&record_name::key_of(change.name)),
        expires_at: value.as_ref().and_then(|value| value.expires_at),
        value: value.map(|value| {
            if is_string { value.bytes.into_owned().into() } else { rebuilt.unwrap_or_default() }
        }),
        revision,
        detail: None,
    }
}
