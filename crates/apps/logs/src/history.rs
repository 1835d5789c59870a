//! The history of one key: its entries in the log of its bucket, with their proofs. The log has no index, so a page is a bounded scan.
//!
//! Invariant: a caller that may read only some keys gets no entry of another key.

use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use slipring_logstore::tlog::{InclusionProof, VerifierKey};
use slipring_model::{Error, Slot};
use slipring_node::Watched;
use slipring_tasks::Boxed;
use tokio::time::{Instant, sleep};

use crate::bucket_log::{self, key_field, log_of};
use crate::limits::BATCH_ENTRIES_MAX;
use crate::log::Log;
use crate::logs::Logs;
use crate::metrics::note_refusal;
use crate::name::{check_read, check_values, not_strong, source_of_rules};
use crate::store::{Store, wrong_answer};

/// The most entries of a page.
const PAGE_ENTRIES_MAX: usize = 64;
/// The most reads of the log for one page.
const PAGE_READS_MAX: usize = 16;
/// The time that the first page waits for the log to copy the latest changes.
const CATCH_UP: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The first entries of a history from some index on.
pub struct HistoryPage {
    /// The entries of the key, and those that tell which changes the log covers.
    pub entries: Vec<HistoryEntry>,
    /// The index at which the next page begins. It is at least `size` after the last page.
    pub next: u64,
    /// The size of the log.
    pub size: u64,
    /// The key of the log.
    pub key: VerifierKey,
    /// On the first page: whether the log may lack changes from before the request.
    pub is_behind: bool,
    /// The slot in which the bucket stores the key. It tells which shard's gaps concern the key.
    pub slot: u16,
}

/// One entry of a history.
pub struct HistoryEntry {
    /// Its index in the log.
    pub index: u64,
    /// Its JSON.
    pub entry: Bytes,
    /// A part needs none, because the entry of its change contains its hash.
    pub proof: Option<InclusionProof>,
}

/// The fields by which an entry is selected.
#[derive(Deserialize)]
struct Subject<'e> {
    r#type: &'e str,
    key: Option<String>,
    key_base64: Option<String>,
}

impl Logs {
    /// A page of the history of a key. `None` if the bucket has never had a log.
    ///
    /// # Errors
    /// `Invalid`: it is a quorum bucket. `Forbidden`: the caller may not read the key.
    pub fn history<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a Bytes,
        from: u64,
    ) -> Boxed<'a, Result<Option<HistoryPage>, Error>> {
        Boxed::new(async move {
            let store = &self.store;
            let log = Log { is_own: true, ..self.log(&log_of(bucket)) };
            check_values(source_of_rules(store, bucket), Some(key)).inspect_err(note_refusal)?;
            let is_behind = from == 0 && catch_up(store, bucket, key).await != Ok(true);
            let Some(status) = log.status().await? else {
                let quorum =
                    store.node.bucket_named(bucket).filter(|id| store.node.shard_count(*id).is_none());
                return quorum.map_or(Ok(None), |id| Err(not_strong(&store.node, id)));
            };
            // Entries without values have no salt, so their proofs are only for readers of the whole log.
            let whole_log = check_read(store, &log.name);
            if whole_log.is_err() && !bucket_log::has_values(store, bucket).await? {
                whole_log.inspect_err(note_refusal)?;
            }
            let size = status.checkpoint.claimed().size;
            let Slot(slot) = store.node.layout().together(source_of_rules(store, bucket)).slot(key);
            let mut page =
                HistoryPage { entries: Vec::new(), next: from, size, key: status.key, is_behind, slot };
            fill(&mut page, &log, key).await?;
            Ok(Some(page))
        })
    }
}

/// Returns whether the log has reached the present revision of a key's shard in time.
async fn catch_up(store: &Store, name: &str, key: &Bytes) -> Result<bool, Error> {
    let node = &store.node;
    let bucket = source_of_rules(store, name);
    if node.shard_count(bucket).is_none() {
        return Ok(true);
    }
    let position = node.layout().together(bucket).slot(key).start();
    let revision = match store.journal(bucket) {
        Some(journal) => journal.read(0, 0).await?.revision,
        None => node.watch(bucket, Watched::key(key.clone())).await?.revision(),
    };
    let deadline = Instant::now() + CATCH_UP;
    while bucket_log::is_behind(store, name, position, revision).await? {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

async fn fill(page: &mut HistoryPage, log: &Log, key: &[u8]) -> Result<(), Error> {
    let (field, wanted) = key_field(key);
    for _ in 0..PAGE_READS_MAX {
        if page.next >= page.size {
            break;
        }
        for entry in log.entries(page.next, BATCH_ENTRIES_MAX).await? {
            let index = page.next;
            page.next += 1;
            let subject: Subject<'_> = serde_json::from_slice(&entry).map_err(|_| wrong_answer())?;
            let named = if field == "key" { subject.key } else { subject.key_base64 };
            if named.as_ref() != Some(&wanted) && !matches!(subject.r#type, "begin" | "split" | "gap" | "end")
            {
                continue;
            }
            let proof = if subject.r#type == "part" { None } else { log.prove(index).await? };
            page.entries.push(HistoryEntry { index, entry: Bytes::copy_from_slice(&entry), proof });
            if page.entries.len() == PAGE_ENTRIES_MAX {
                return Ok(());
            }
        }
    }
    Ok(())
}
