//! Scans of a whole bucket, and queries on all of its partitions.
//!
//! Both walk the ring by position and not by partition or node. So a move, a split or a conversion neither repeats nor skips a key.

mod filter;
mod query;
mod retries;
mod scan;

pub use filter::KeyFilter;
pub use query::{CoverageQuery, query};
pub use scan::{Scan, scan};
