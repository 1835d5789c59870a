//! The logs `_bucket.NAME`: an entry for each change of a strong bucket, with the hash of the value, and on request with the value.
//!
//! An operator leaves an order. The leader of the logs watches the shards of that bucket, and stores their revisions with the entries.
//! After a split, it copies the rest of each parent, and a `split` entry begins the halves.
//! If the bucket has a journal, that takes the place of its only shard.
//!
//! Invariant: between `begin` and `end`, each change of a shard has one entry, in order, or lies within a `gap`.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use slipring_logstore::tlog::sha256;
use slipring_model::{BucketId, ClusterId, Error, ErrorKind, Position};
use slipring_node::accounts::{Right, check};
use slipring_node::{Changed, Internals, Node, Watch, Watched};
use slipring_ring::GROWTH_LEVEL;
use slipring_tasks::{Boxed, join_all, run_for, try_join_all};
use tokio::time::sleep;

use crate::journal::{Journal, JournalEntry};
use crate::limits::{
    BATCH_BYTES_MAX, BATCH_ENTRIES_MAX, BATCH_PARTS_MAX, ENDING_CHECKS_MAX, FOLLOWED_BUCKETS_MAX, INTERVAL,
    JOURNAL_PAGE_ENTRIES,
};
use crate::metrics::{Incident, noted};
use crate::name::{BUCKET_LOG_PREFIX, check_values, invalid, not_strong};
use crate::note::Note;
use crate::store::Store;
use crate::values::Content;

/// The orders, by the names of their buckets.
type Orders = BTreeMap<String, Order>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Order {
    id: u64,
    cluster: ClusterId,
    bucket: BucketId,
    /// The revision of each shard when the order was given.
    from: Vec<u64>,
    /// The same when it was withdrawn.
    until: Option<Vec<u64>>,
    /// Whether the revisions are those of a journal.
    #[serde(default)]
    has_journal: bool,
    #[serde(default)]
    has_values: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Progress {
    order: u64,
    /// The log has all changes up to these revisions.
    revisions: Vec<u64>,
    is_open: bool,
    /// Whether any order of this log has asked for values. It decides who may read the entries.
    #[serde(default)]
    has_values: bool,
    /// Present if the log ends with parts of a change.
    parts: Option<Parts>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Parts {
    shard: u8,
    revision: u64,
    count: usize,
}

/// Writes one log.
struct Follower<'f> {
    store: &'f Store,
    log: String,
    order: &'f Order,
    progress: Note<Progress>,
}

/// Logs each change of a bucket after this call. Does nothing if that is so already.
pub(crate) fn enable<'a>(store: &'a Store, name: &'a str, has_values: bool) -> Boxed<'a, Result<(), Error>> {
    Boxed::new(async move {
        let bucket = store.node.bucket_named(name).ok_or_else(|| invalid("there is no such bucket"))?;
        check(Right::List, Some(bucket), &[], &[])?;
        // Wait before the revisions are read, so that the new log cannot begin before the old one's end.
        is_logged_once_settled(store, bucket).await?;
        let cluster = store.node.cluster();
        if store.node.layout().conversions().of_source(bucket).is_some() {
            let message = "the bucket is being converted; nothing was done: enable its log afterwards";
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        let journal = store.journal(bucket);
        let has_journal = journal.is_some();
        if has_values && has_journal {
            return Err(invalid(
                "the log of a bucket of blobs has their hashes, and cannot have their bytes",
            ));
        }
        if store.node.layout().shard_bytes(bucket).is_some() && !store.node.layout().has_used(GROWTH_LEVEL) {
            return Err(invalid(
                "a bucket with shards=auto can have a log only after the upgrade; see `slipring upgrade status`",
            ));
        }
        let mut from =
            if has_journal { Vec::new() } else { revisions(&store.node, bucket, all_keys()).await? };
        let mut orders = read_orders(store).await?;
        let is_same = |order: &&Order| order.cluster == cluster && order.bucket == bucket;
        match orders.value.get(name).filter(is_same) {
            Some(Order { until: None, has_values: false, .. }) if has_values => {
                let message =
                    "the bucket has a log without values; nothing was done: run `slipring log disable` first";
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            Some(Order { until: None, .. }) => return Ok(()),
            Some(_) => return Err(still_ending()),
            None if orders.value.len() >= FOLLOWED_BUCKETS_MAX => {
                return Err(invalid(format!(
                    "at most {FOLLOWED_BUCKETS_MAX} buckets can have a log, so disable another one"
                )));
            }
            None => {}
        }
        if has_values {
            check_values(bucket, None)?;
            Internals::of(&store.node).record_edits(bucket, true).await?;
            // Earlier changes lack their edits. These watches also make the shards keep the later ones.
            from = revisions(&store.node, bucket, all_keys().with_details()).await?;
        }
        let id = u64::from_le_bytes(store.node.random());
        if let Some(journal) = journal {
            from.push(journal.open(id).await?);
        }
        let mut changed = orders.value.clone();
        changed.insert(
            name.to_owned(),
            Order { id, cluster, bucket, from, until: None, has_journal, has_values },
        );
        // The append creates the log, so it exists when the call returns.
        orders.append(store, &log_of(name), &[], changed).await
    })
}

/// Ends the log of a bucket, after all changes before this call.
pub(crate) fn disable<'a>(store: &'a Store, name: &'a str) -> Boxed<'a, Result<(), Error>> {
    Boxed::new(async move {
        let mut orders = read_orders(store).await?;
        let mut changed = orders.value.clone();
        let Some(order) =
            changed.get_mut(name).filter(|order| order.until.is_none() && !is_gone(&store.node, order))
        else {
            // A failed `enable`, or the deletion of all logs, leaves shards that record edits for nobody.
            return match store.node.bucket_named(name) {
                Some(bucket) => record_edits(&store.node, bucket, false).await,
                None => Ok(()),
            };
        };
        order.until = Some(match order.has_journal {
            true => vec![journal_of(store, order)?.read(0, 0).await?.revision],
            false => revisions(&store.node, order.bucket, all_keys()).await?,
        });
        orders.write(store, changed).await
    })
}

/// Runs on the leader of the logs.
pub(crate) async fn follow(store: &Store) {
    let mut orders = Orders::new();
    loop {
        let next_orders = async {
            loop {
                match noted(read_orders(store).await) {
                    Some(read) if read.value != orders => return read.value,
                    _ => sleep(INTERVAL).await,
                }
            }
        };
        let followers = async {
            join_all(orders.iter().map(|(name, order)| carry_out(store, name, order))).await;
            std::future::pending().await
        };
        // A follower may stop at any point, because its progress changes by compare-and-set.
        orders = tokio::select! {
            biased;
            next = next_orders => next,
            never = followers => never,
        };
    }
}

async fn carry_out(store: &Store, name: &str, order: &Order) {
    while noted(attempt(store, name, order).await).is_none() {
        sleep(INTERVAL).await;
    }
}

async fn attempt(store: &Store, name: &str, order: &Order) -> Result<(), Error> {
    let log = log_of(name);
    let progress = read_progress(store, name).await?;
    // A former leader may have an old order. Read after the progress, the orders are at least as new as that.
    if read_orders(store).await?.value.get(name) != Some(order) {
        return Ok(());
    }
    Follower { store, log, order, progress }.run().await?;
    if order.has_values && !is_gone(&store.node, order) {
        record_edits(&store.node, order.bucket, false).await?;
    }
    let mut orders = read_orders(store).await?;
    let mut changed = orders.value.clone();
    if changed.remove(name).is_some_and(|removed| removed.id == order.id) {
        orders.write(store, changed).await
    } else {
        Ok(())
    }
}

impl Follower<'_> {
    async fn run(mut self) -> Result<(), Error> {
        let Order { id, bucket, from, .. } = self.order;
        if self.progress.value.order != *id {
            self.end("replaced").await?;
            let mut begin = json!({ "type": "begin", "bucket": bucket.0, "revisions": from, "at_ms": self.store.node.wall_ms() });
            if self.order.has_values {
                extend(&mut begin, [("values".to_owned(), json!(true))]);
            }
            let has_values = self.order.has_values || self.progress.value.has_values;
            self.append(
                &[begin],
                Progress { order: *id, revisions: from.clone(), is_open: true, has_values, parts: None },
            )
            .await?;
        }
        if is_gone(&self.store.node, self.order) {
            return self.end("gone").await;
        }
        if self.progress.value.is_open {
            match self.order.has_journal {
                true => self.copy_journal().await?,
                false => self.copy_changes().await?,
            }
        }
        self.end("disabled").await
    }

    async fn copy_journal(&mut self) -> Result<(), Error> {
        let journal = journal_of(self.store, self.order)?;
        match self.order.until {
            Some(_) => journal.close(self.order.id).await?,
            // The order may come from a backup.
            None => _ = journal.open(self.order.id).await?,
        }
        let mut copied = self.progress.value.revisions.first().copied().unwrap_or(0);
        journal.trim(copied).await?;
        loop {
            let page = journal.read(copied, JOURNAL_PAGE_ENTRIES).await?;
            let is_last = page.entries.last().is_none_or(|last| last.revision == page.revision);
            let mut entries = Vec::new();
            // The journal has overflowed, was closed, or was set back by a forced recovery.
            let resumed =
                page.entries.first().map_or(page.revision, |first| first.revision.saturating_sub(1));
            if resumed != copied {
                entries.push(gap(0, copied, resumed, self.store.node.wall_ms()));
                Incident::Gap.note(&self.log);
            }
            copied = page.entries.last().map_or(resumed, |last| last.revision);
            entries.extend(page.entries.into_iter().map(journal_entry));
            if !entries.is_empty() {
                self.advance(&entries, 0, copied).await?;
                journal.trim(copied).await?;
            }
            if is_last && self.order.until.is_some() {
                return Ok(());
            }
            if is_last {
                sleep(INTERVAL).await;
            }
        }
    }

    async fn copy_changes(&mut self) -> Result<(), Error> {
        loop {
            self.copy_shards().await?;
            if self.has_reached_end() {
                return Ok(());
            }
            let progress = self.progress.value.clone();
            let revisions: Vec<u64> = progress.revisions.iter().flat_map(|revision| [*revision; 2]).collect();
            // A node whose layout is behind the log does not know its shards either.
            if self.store.node.shard_count(self.order.bucket).map(usize::from) < Some(revisions.len()) {
                return Err(Error::shard_split());
            }
            let split =
                json!({ "type": "split", "revisions": revisions, "at_ms": self.store.node.wall_ms() });
            self.append(&[split], Progress { revisions, parts: None, ..progress }).await?;
        }
    }

    /// Copies changes up to the end of the order, or until all shards have ended with their splits.
    async fn copy_shards(&mut self) -> Result<(), Error> {
        let (node, bucket) = (&self.store.node, self.order.bucket);
        let has_values = self.order.has_values;
        let shards = self.progress.value.revisions.len() as u8;
        let keys = if has_values { all_keys().with_details() } else { all_keys() };
        let whole = |shard| keys.clone().in_shard_of(shard, shards);
        let begin = async |watched: Watched| match node.watch(bucket, watched).await {
            Err(error) if error.is_shard_split() => Ok(None),
            watch => watch.map(Some),
        };
        let reached = (0..).zip(self.progress.value.revisions.clone());
        let watches =
            try_join_all(reached.map(|(shard, revision)| begin(whole(shard).after(revision)))).await?;
        // No other shard may come between the parts of a change.
        let unfinished = self.progress.value.parts.map(|parts| parts.shard);
        let (first, mut others): (Vec<(u8, Watch)>, Vec<_>) = (0..)
            .zip(watches)
            .filter_map(|(shard, watch)| Some((shard, watch?)))
            .partition(|(shard, _)| unfinished.is_none_or(|unfinished| unfinished == *shard));
        let mut pages: FuturesUnordered<_> =
            first.into_iter().map(|(shard, watch)| next_page(shard, watch)).collect();
        while !self.has_reached_end() {
            if pages.is_empty() {
                pages.extend(others.drain(..).map(|(shard, watch)| next_page(shard, watch)));
            }
            let Some((shard, mut watch, page)) = pages.next().await else { break };
            match page {
                Ok(changes) => self.copy_page(shard, &changes, watch.revision()).await?,
                Err(error) if error.is_shard_split() => continue,
                Err(error) if error.kind == ErrorKind::Conflict => {
                    let (after, at_ms) = (watch.revision(), node.wall_ms());
                    // If the shard has split, its halves report the gap.
                    let Some(resumed) = begin(whole(shard)).await? else { continue };
                    watch = resumed;
                    self.advance(&[gap(shard, after, watch.revision(), at_ms)], shard, watch.revision())
                        .await?;
                    Incident::Gap.note(&self.log);
                }
                Err(error) => return Err(error),
            }
            pages.push(next_page(shard, watch));
            pages.extend(others.drain(..).map(|(shard, watch)| next_page(shard, watch)));
            // The order may come from a backup, or a former leader may have ended an earlier one just now.
            if has_values && self.order.until.is_none() {
                record_edits(node, bucket, true).await?;
            }
        }
        Ok(())
    }

    async fn copy_page(&mut self, shard: u8, changes: &[Changed], revision: u64) -> Result<(), Error> {
        let (mut entries, mut bytes, at_ms) = (Vec::new(), 0, self.store.node.wall_ms());
        for change in changes {
            let mut entry = entry(shard, change, at_ms);
            if self.order.has_values {
                let is_key_value =
                    Internals::of(&self.store.node).is_strong_bucket_of(self.order.bucket, "kv");
                let size = change.detail.as_ref().map_or(0, |detail| detail.bytes());
                let content = run_for(size, || Content::of(change, is_key_value));
                if !content.parts.is_empty() && !entries.is_empty() {
                    self.advance(&std::mem::take(&mut entries), shard, change.revision - 1).await?;
                    bytes = 0;
                }
                self.append_parts(shard, change, &content.parts).await?;
                bytes += content.inline_bytes;
                extend(&mut entry, content.fields.into_iter().chain([("salt".to_owned(), self.salt())]));
            }
            entries.push(entry);
            // JSON may need six bytes for each byte of a key.
            bytes += 6 * change.key.len() + 256;
            if entries.len() == BATCH_ENTRIES_MAX || bytes >= BATCH_BYTES_MAX {
                self.advance(&std::mem::take(&mut entries), shard, change.revision).await?;
                bytes = 0;
            }
        }
        if self.progress.value.revisions.get(usize::from(shard)) == Some(&revision) {
            return Ok(());
        }
        self.advance(&entries, shard, revision).await
    }

    /// Appends those parts of a change that the log does not end with yet.
    async fn append_parts(&mut self, shard: u8, change: &Changed, parts: &[Bytes]) -> Result<(), Error> {
        let revision = change.revision;
        let stored =
            self.progress.value.parts.filter(|stored| stored.shard == shard && stored.revision == revision);
        let mut count = stored.map_or(0, |stored| stored.count);
        for batch in parts.get(count..).unwrap_or_default().chunks(BATCH_PARTS_MAX) {
            let (field, key) = key_field(&change.key);
            let at_ms = self.store.node.wall_ms();
            let mut entries = Vec::new();
            for part in batch {
                entries.push(json!({
                    "type": "part", field: key, "number": count, "base64": STANDARD.encode(part),
                    "salt": self.salt(), "at_ms": at_ms,
                }));
                count += 1;
            }
            let parts = Some(Parts { shard, revision, count });
            self.append(&entries, Progress { parts, ..self.progress.value.clone() }).await?;
        }
        Ok(())
    }

    /// A proof contains the hashes of other entries. Without a salt, its reader could guess their short values.
    fn salt(&self) -> Value {
        let bytes: [u8; 12] = self.store.node.random();
        STANDARD.encode(bytes).into()
    }

    fn has_reached_end(&self) -> bool {
        let reached = &self.progress.value.revisions;
        self.order.until.as_ref().is_some_and(|until| {
            let shards = until.len().max(reached.len()) as u8;
            let mut starts = (0..shards).map(|shard| *Position::of_shard(shard, shards).start());
            starts.all(|start| revision_at(reached, start) >= revision_at(until, start))
        })
    }

    async fn advance(&mut self, entries: &[Value], shard: u8, revision: u64) -> Result<(), Error> {
        let mut progress = Progress { parts: None, ..self.progress.value.clone() };
        progress.revisions.get_mut(usize::from(shard)).into_iter().for_each(|reached| *reached = revision);
        self.append(entries, progress).await
    }

    async fn end(&mut self, reason: &str) -> Result<(), Error> {
        let progress = self.progress.value.clone();
        if !progress.is_open {
            return Ok(());
        }
        let end = json!({ "type": "end", "reason": reason, "revisions": progress.revisions, "at_ms": self.store.node.wall_ms() });
        self.append(&[end], Progress { is_open: false, ..progress }).await
    }

    async fn append(&mut self, entries: &[Value], progress: Progress) -> Result<(), Error> {
        self.progress.append(self.store, &self.log, entries, progress).await
    }
}

async fn next_page(shard: u8, mut watch: Watch) -> (u8, Watch, Result<Vec<Changed>, Error>) {
    let page = watch.next().await;
    (shard, watch, page)
}

fn entry(shard: u8, Changed { key, value, expires_at, revision, .. }: &Changed, at_ms: u64) -> Value {
    let (field, key) = key_field(key);
    let Some(value) = value else {
        return json!({ "type": "delete", "shard": shard, "revision": revision, field: key, "at_ms": at_ms });
    };
    let hash = hex::encode(sha256(value));
    json!({ "type": "put", "shard": shard, "revision": revision, field: key, "sha256": hash, "expires_at_ms": expires_at, "at_ms": at_ms })
}

fn extend(entry: &mut Value, fields: impl IntoIterator<Item = (String, Value)>) {
    entry.as_object_mut().expect("an entry is an object").extend(fields);
}

fn journal_entry(JournalEntry { revision, key, mut fields }: JournalEntry) -> Value {
    let (field, key) = key_field(&key);
    fields.extend([("shard", json!(0)), ("revision", json!(revision)), (field, json!(key))]);
    fields.into_iter().collect()
}

fn gap(shard: u8, after: u64, until: u64, at_ms: u64) -> Value {
    json!({ "type": "gap", "shard": shard, "after": after, "until": until, "at_ms": at_ms })
}

pub(crate) fn key_field(key: &[u8]) -> (&'static str, String) {
    str::from_utf8(key).map_or_else(|_| ("key_base64", STANDARD.encode(key)), |key| ("key", key.to_owned()))
}

fn journal_of(store: &Store, order: &Order) -> Result<Box<dyn Journal>, Error> {
    store
        .journal(order.bucket)
        .ok_or_else(|| Error::unavailable("this node does not know the journal of the bucket"))
}

/// Whether the bucket was deleted, or a restore has brought the order from another cluster.
fn is_gone(node: &Node, order: &Order) -> bool {
    order.cluster != node.cluster() || node.layout().was_deleted(order.bucket)
}

/// The present revision of each shard.
async fn revisions(node: &Node, bucket: BucketId, keys: Watched) -> Result<Vec<u64>, Error> {
    loop {
        let shards = node.shard_count(bucket).ok_or_else(|| not_strong(node, bucket))?;
        let begin = |shard| node.watch(bucket, keys.clone().in_shard_of(shard, shards));
        match try_join_all((0..shards).map(begin)).await {
            Err(error) if error.is_shard_split() => sleep(INTERVAL).await,
            watches => return Ok(watches?.iter().map(Watch::revision).collect()),
        }
    }
}

/// The revision of the shard that contains a position, among one revision for each shard.
fn revision_at(revisions: &[u64], position: Position) -> Option<u64> {
    revisions.get(usize::from(position.shard(revisions.len() as u8))).copied()
}

fn all_keys() -> Watched {
    Watched::prefix(Bytes::new())
}

/// Rejects the renaming or conversion of a bucket with a log. The log has the bucket's name, and that name decides who may read it.
pub(crate) async fn check_unlogged(store: &Store, bucket: BucketId) -> Result<(), Error> {
    // A conversion deletes the shards from which an ending log has yet to copy changes.
    if is_logged_once_settled(store, bucket).await? {
        let message = "the bucket has an audit log under its name; nothing was changed: end that with `slipring log disable` first";
        return Err(Error::new(ErrorKind::Conflict, message));
    }
    Ok(())
}

/// Whether a bucket has a log. Waits until a disabled one has copied its last changes.
async fn is_logged_once_settled(store: &Store, bucket: BucketId) -> Result<bool, Error> {
    if store.bucket().is_none() {
        return Ok(false);
    }
    let cluster = store.node.cluster();
    for _ in 0..ENDING_CHECKS_MAX {
        let orders = read_orders(store).await?;
        match orders.value.values().find(|order| order.cluster == cluster && order.bucket == bucket) {
            Some(Order { until: Some(_), .. }) => sleep(INTERVAL).await,
            order => return Ok(order.is_some()),
        }
    }
    Err(still_ending())
}

fn still_ending() -> Error {
    Error::new(ErrorKind::Conflict, "the log is still ending; nothing was done: try again in a moment")
}

/// Whether the log of a bucket contains values, or is about to.
pub(crate) async fn has_values(store: &Store, name: &str) -> Result<bool, Error> {
    Ok(read_progress(store, name).await?.value.has_values)
}

/// Whether the log of a bucket is enabled, and has yet to reach a revision of the shard with a position.
pub(crate) async fn is_behind(
    store: &Store,
    name: &str,
    position: Position,
    revision: u64,
) -> Result<bool, Error> {
    let Some(order) = read_orders(store).await?.value.remove(name) else { return Ok(false) };
    let progress = read_progress(store, name).await?.value;
    Ok(progress.order != order.id || revision_at(&progress.revisions, position) < Some(revision))
}

async fn record_edits(node: &Node, bucket: BucketId, is_wanted: bool) -> Result<(), Error> {
    if node.layout().records_edits(bucket) == is_wanted {
        return Ok(());
    }
    Internals::of(node).record_edits(bucket, is_wanted).await
}

async fn read_progress(store: &Store, name: &str) -> Result<Note<Progress>, Error> {
    Note::read(store, format!("progress/{}", log_of(name))).await
}

async fn read_orders(store: &Store) -> Result<Note<Orders>, Error> {
    Note::read(store, "orders".to_owned()).await
}

pub(crate) fn log_of(bucket: &str) -> String {
    format!("{BUCKET_LOG_PREFIX}{bucket}")
}
