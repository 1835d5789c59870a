//! Audit logs: lists of entries that only grow, with signed checkpoints and proofs.
//!
//! Reading order:
//! - `name` has the kinds of logs, and their permissions. `store` reaches the bucket, and signs its committed answers.
//! - `appender` joins concurrent appends. `log` is the handle for one log, and `logs` the application of a node.
//! - `note` keeps the progress of a worker. `cluster_log` and `bucket_log` write the cluster's own logs, the latter also from a `journal`.
//! - `values` gives a change its content, and `history` finds the entries of one key. `system_note` lends notes to applications.
//! - `witness` signs the checkpoints of other clusters, and `cosigning` collects their signatures. `install` starts the workers.

mod appender;
mod bucket_log;
mod cluster_log;
mod cosigning;
mod history;
mod install;
mod journal;
mod limits;
mod log;
mod logs;
mod metrics;
mod name;
mod note;
mod store;
mod system_note;
mod values;
mod witness;

pub use history::{HistoryEntry, HistoryPage};
pub use install::install;
pub use journal::{Journal, JournalEntry, JournalPage, Journals};
pub use limits::{BATCH_BYTES_MAX, BATCH_ENTRIES_MAX};
pub use log::{Log, LogStatus};
pub use logs::Logs;
pub use name::{BUCKET_LOG_PREFIX, CLUSTER_LOG};
pub use slipring_logstore::tlog;
pub use store::BUCKET;
pub use system_note::SystemNote;

/// The name of the service, for the policy of a bucket.
pub const SERVICE: &str = <slipring_logstore::LogStore as slipring_service::Service>::NAME;
