//! The limits of audit logs.

use std::time::Duration;

/// The longest name of a log, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 100;
/// The most entries that are appended at once.
pub const BATCH_ENTRIES_MAX: usize = 1024;
/// The most bytes of those entries together, with two more for each.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// The parts of a large value in one append.
pub(crate) const BATCH_PARTS_MAX: usize = 16;
/// The memory for the appends that wait on one node.
pub(crate) const WAITING_BYTES_MAX: usize = 32 * 1024 * 1024;
/// An append that has waited this long behind others is refused. Its client may have given up.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(2);
/// The most buckets with a log of their changes.
pub(crate) const FOLLOWED_BUCKETS_MAX: usize = 64;
/// The entries of a journal in one append. They fit also if JSON needs six bytes for each byte of their keys.
pub(crate) const JOURNAL_PAGE_ENTRIES: u32 = 128;
/// The interval at which the workers look for work.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
/// A rename or a conversion waits this many intervals for the end of a disabled log.
pub(crate) const ENDING_CHECKS_MAX: usize = 6;
