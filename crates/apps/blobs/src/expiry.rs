//! The leader of a bucket scans it for the blobs and uploads that its lifecycle rules let expire.
//!
//! The scan only proposes: the catalog tests each deletion again. It uses the time that the members' clocks confirm, so one wrong
//! clock deletes nothing early.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slipring_catalog::{Actor, Id, Lifecycle, Request};
use slipring_model::BucketId;
use slipring_node::Internals;
use slipring_tasks::join_all;

use crate::bucket::BlobBucket;
use crate::catalog::Records;
use crate::error::BlobError;
use crate::host::BlobHost;
use crate::limits::PAGE_ITEMS;
use crate::metrics::Incident;

/// The pause between two looks at the rules.
const RULES_PAUSE: Duration = Duration::from_secs(5);
/// The pause between two pages of a scan.
const PAGE_PAUSE: Duration = Duration::from_millis(20);
/// A scan begins in each such period. Ages end at midnight, but a new tag can make an old blob expire at any time.
const PERIOD_MS: u64 = 3_600_000;

/// The progress in one bucket. A new leader begins again.
struct Scan {
    rules: Lifecycle,
    period: u64,
    next: Cursor,
}

#[derive(PartialEq, Eq)]
enum Cursor {
    Uploads(Id),
    Blobs(Bytes),
    End,
}

pub(crate) async fn run(host: Arc<BlobHost>) {
    let mut scans = BTreeMap::<BucketId, Scan>::new();
    let open = |bucket| BlobBucket(Records { host: Arc::clone(&host), bucket });
    loop {
        let next_look = tokio::time::Instant::now() + RULES_PAUSE;
        let led = host.led();
        scans.retain(|bucket, _| led.iter().any(|(id, _)| id == bucket));
        if let Some(now_ms) = Internals::of(&host.node).confirmed_ms() {
            for (bucket, _) in led {
                match open(bucket).lifecycle().await {
                    Ok(rules) => {
                        let scan = Scan::resume(scans.remove(&bucket), rules, now_ms / PERIOD_MS);
                        scans.insert(bucket, scan);
                    }
                    Err(error) => Incident::BackgroundTask.note(format_args!("lifecycle rules: {error}")),
                }
            }
            // The buckets take turns page by page, so a large one delays no other.
            let mut active: Vec<_> = scans.iter_mut().filter(|(_, scan)| scan.next != Cursor::End).collect();
            while !active.is_empty() {
                for (bucket, scan) in std::mem::take(&mut active) {
                    match scan.advance(&open(*bucket), now_ms).await {
                        Ok(()) if scan.next == Cursor::End || tokio::time::Instant::now() >= next_look => {}
                        Ok(()) => active.push((bucket, scan)),
                        Err(error) => Incident::BackgroundTask.note(format_args!("expiry: {error}")),
                    }
                    tokio::time::sleep(PAGE_PAUSE).await;
                }
            }
        }
        tokio::time::sleep_until(next_look).await;
    }
}

impl Scan {
    /// The earlier scan if it is unfinished or still current, and otherwise a new one.
    fn resume(earlier: Option<Self>, rules: Lifecycle, period: u64) -> Self {
        match earlier {
            Some(scan) if scan.rules == rules && (scan.period == period || scan.next != Cursor::End) => scan,
            _ if rules.0.is_empty() => Self { rules, period, next: Cursor::End },
            _ => Self { rules, period, next: Cursor::Uploads(Id::default()) },
        }
    }

    /// Handles one page. After an error, the next call repeats it.
    async fn advance(&mut self, bucket: &BlobBucket, now_ms: u64) -> Result<(), BlobError> {
        let records = &bucket.0;
        match &self.next {
            Cursor::Uploads(from) => {
                let (uploads, next) = bucket.uploads(*from).await?;
                for due in uploads.iter().filter(|upload| self.rules.is_upload_due(upload, now_ms)) {
                    records.ask(Request::ExpireUpload { upload: due.id, now_ms }).await?;
                }
                self.next = next.map_or_else(|| self.first_covered(&[]), Cursor::Uploads);
            }
            Cursor::Blobs(from) => {
                let mut page = bucket.list(&[], from, PAGE_ITEMS).await?;
                let select = || page.blobs.retain(|(name, info)| self.rules.is_blob_due(name, info, now_ms));
                records.host.node.in_background(false, select).await;
                let expire = |(name, _)| records.change(Actor::Lifecycle, Request::Expire { name, now_ms });
                for outcome in join_all(page.blobs.into_iter().map(expire)).await {
                    match outcome {
                        Ok(_) => _ = records.host.metrics.expired.inc(),
                        Err(BlobError::Condition | BlobError::NoBlob) => {}
                        Err(error) => return Err(error),
                    }
                }
                self.next = page.next.map_or(Cursor::End, |name| self.first_covered(&name));
            }
            Cursor::End => {}
        }
        Ok(())
    }

    /// The first name from `from` on that has the prefix of a rule. A rule for `tmp/` thus reads little of a large bucket.
    fn first_covered(&self, from: &[u8]) -> Cursor {
        let prefixes =
            self.rules.0.iter().filter(|rule| rule.expiry.is_some()).map(|rule| rule.prefix.as_bytes());
        let remaining = prefixes.filter(|prefix| from.starts_with(prefix) || *prefix > from);
        let first = remaining.map(|prefix| prefix.max(from)).min();
        first.map_or(Cursor::End, |name| Cursor::Blobs(Bytes::copy_from_slice(name)))
    }
}
