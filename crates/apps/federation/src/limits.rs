//! The limits of a federation.

use std::time::Duration;

/// The most clusters of a federation.
pub const CLUSTERS_MAX: usize = 16;
/// The most bytes of the value of a name.
pub const VALUE_BYTES_MAX: usize = 64 * 1024;
/// The most names that a client can ask for in one page of a list.
pub const LIST_NAMES_MAX: usize = 10_000;
/// The names in a page if the client sets no number.
pub const LIST_NAMES_DEFAULT: usize = 1_000;
/// The most bytes of the id of a request.
pub(crate) const REQUEST_ID_BYTES_MAX: usize = 256;
/// The most nodes that a cluster names to the others.
pub(crate) const LISTED_NODES_MAX: usize = 64;
/// The most requests of clients that one node works on.
pub(crate) const REQUESTS_MAX: usize = 8 * 1024;
/// The most questions in one message, and the size at which a message is full.
pub(crate) const BATCH_NAMES_MAX: usize = 128;
pub(crate) const BATCH_BYTES: usize = 256 * 1024;
/// The most names that one kind of background work decides at the same time.
pub(crate) const BACKGROUND_NAMES_MAX: usize = 256;

/// The time in which a name must be decided. It covers the fail-over of a link or of a leader.
pub(crate) const DECISION_TIME: Duration = Duration::from_secs(5);
/// The interval of greetings and of background work.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
