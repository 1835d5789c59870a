//! The keys of a bucket, page by page.
//!
//! Invariant: the cursor advances only together with the return of its page.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_accounts::{Right, check, sees};
use slipring_model::{BucketId, Cursor, Error, ErrorKind};
use slipring_requests::{CallOptions, Region, ScanPage};
use slipring_tasks::Boxed;

use super::filter::{KeyFilter, KeyMatcher};
use super::retries::Retries;
use crate::events::{current, is_stopping};
use crate::node::Node;

/// The usual number of keys in a page, before the filter.
const PAGE_KEYS: usize = 1024;

/// A scan of the keys of a bucket. It returns each key that exists throughout exactly once, in the order of their hashes.
pub struct Scan {
    pub(super) node: Node,
    pub(super) bucket: BucketId,
    pub(super) options: CallOptions,
    region: Region,
    matcher: KeyMatcher,
    /// `None` after the last page.
    cursor: Option<Cursor>,
}

/// Prepares a scan of a bucket.
///
/// # Errors
/// `Invalid`: the pattern is too long, or the bucket belongs to an application.
pub fn scan(node: &Node, bucket: BucketId, options: CallOptions, filter: &KeyFilter) -> Result<Scan, Error> {
    Scan::of_slots(node, bucket, options, filter, filter.slots(1))
}

impl Scan {
    pub(super) fn of_slots(
        node: &Node,
        bucket: BucketId,
        options: CallOptions,
        filter: &KeyFilter,
        slots: Vec<RangeInclusive<u16>>,
    ) -> Result<Self, Error> {
        node.check_no_application(bucket)?;
        Ok(Self {
            node: node.clone(),
            bucket,
            options,
            region: Region::of_slots(slots),
            matcher: filter.matcher()?,
            cursor: Some(Cursor::START),
        })
    }

    /// The position after the last page, for [`Scan::resume`]. `None` if the scan is complete.
    #[must_use]
    pub fn cursor(&self) -> Option<u64> {
        self.cursor.map(Cursor::number)
    }

    /// Continues at the cursor of an earlier scan, which may have run on another node or before a restart.
    ///
    /// # Errors
    /// `Invalid`: the number is no cursor.
    pub fn resume(self, cursor: u64) -> Result<Self, Error> {
        let Some(cursor) = Cursor::new(cursor) else {
            let message = format!("{cursor} is no cursor; pass one from `Scan::cursor`, or 0 to begin");
            return Err(Error::new(ErrorKind::Invalid, message));
        };
        Ok(Self { cursor: Some(cursor), ..self })
    }

    /// Returns the next keys, at least one. Returns `None` when the scan is complete. A cancelled call loses no key.
    ///
    /// # Errors
    /// `Unavailable`: a partition could not be read for 10 s, or for the `deadline` of the bucket's options. The next call continues
    /// at the same position.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        self.next_page_boxed().await
    }

    fn next_page_boxed(&mut self) -> Boxed<'_, Result<Option<Vec<Bytes>>, Error>> {
        Boxed::new(async move {
            while let Some(cursor) = self.cursor {
                let mut retries = Retries::new(&self.options);
                let mut page = loop {
                    match self.read(cursor).await {
                        Ok(page) => break page,
                        Err(error) => retries.pause(&self.node, error).await?,
                    }
                };
                self.cursor = Some(page.cursor).filter(|next| !next.is_start());
                page.keys.retain(|key| self.matcher.matches(key));
                if !page.keys.is_empty() {
                    return Ok(Some(page.keys));
                }
            }
            Ok(None)
        })
    }

    async fn read(&self, cursor: Cursor) -> Result<ScanPage, Error> {
        let running = &self.node.running;
        let bucket = self.pass_fence().await?;
        check(Right::List, Some(bucket), &[], &[])?;
        running.shards.find_leaders(bucket, &self.region).await?;
        let mut page =
            running.ranges.scan(bucket, &self.region, cursor, PAGE_KEYS, self.options.read_acks).await?;
        // The records of a replaced or deleted bucket disappear, so the page may lack some.
        if current(&running.local.view(), self.bucket)?.bucket.id != bucket {
            return Err(Error::unavailable("the bucket was just converted; try again"));
        }
        page.keys.retain(|key| sees(bucket, key));
        Ok(page)
    }

    /// Waits until requests may use the bucket, and returns its current id.
    pub(super) async fn pass_fence(&self) -> Result<BucketId, Error> {
        if is_stopping(&self.node) {
            return Err(Error::unavailable("the node has stopped; continue on another node"));
        }
        current(&self.node.running.local.view(), self.bucket)?;
        let mut options = self.options;
        self.node.running.requests.pass_fence(self.bucket, &mut options).await
    }
}

impl std::fmt::Debug for Scan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scan").field("cursor", &self.cursor()).finish_non_exhaustive()
    }
}
