//! Reads that cover a whole bucket: scans of its keys, and queries on all partitions.

use slipring_model::Error;
use slipring_node::scans;
pub use slipring_node::scans::{CoverageQuery, KeyFilter, Scan};
use slipring_service::Service;

use crate::bucket::Bucket;

impl Bucket {
    /// Begins a scan of the bucket's keys, with the consistency of its reads.
    ///
    /// ```
    /// # use slipring_core::prelude::*;
    /// use slipring_core::scans::KeyFilter;
    ///
    /// async fn count_users(bucket: &Bucket) -> Result<usize, Error> {
    ///     let mut scan = bucket.scan(KeyFilter::prefix("user:"))?;
    ///     let mut count = 0;
    ///     while let Some(keys) = scan.next_page().await? {
    ///         count += keys.len();
    ///     }
    ///     Ok(count)
    /// }
    /// ```
    ///
    /// # Errors
    /// `Invalid` if the pattern is longer than 4096 bytes, or if the bucket stores blobs or logs.
    pub fn scan(&self, filter: KeyFilter) -> Result<Scan, Error> {
        scans::scan(&self.node, self.id, self.options, &filter)
    }

    /// Begins a query on all partitions: a read of a service runs once for each key that the filter selects.
    ///
    /// Each key is read as by [`Bucket::call`]. The responses are no snapshot of one instant.
    ///
    /// # Errors
    /// `Invalid` if the request writes or the bucket belongs to another service, and those of [`Bucket::scan`]. Nothing was done.
    pub fn query<S: Service>(
        &self,
        service: &'static S,
        filter: KeyFilter,
        request: S::Request,
    ) -> Result<CoverageQuery<S>, Error> {
        scans::query(&self.node, self.id, self.options, service, &filter, request)
    }
}
