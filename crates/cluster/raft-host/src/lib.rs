//! The shards of strong buckets on one node: its replicas, and the way of each request to its leader.
//!
//! The leader alone runs a request, and its log carries the changed records. Reading order: `shards` contains all shards of the node.
//! A `job` waits for the leader in `queues`; `forward` sends it to another node, and `replica` runs it here, in a tick of the
//! `driver`. `supervise` starts and stops replicas, `fill` fetches the records that a replica lacks, and `watch` reads the log for
//! clients. `transactions` runs the requests that span shards. `splitter` decides when the shards of a bucket split, and `lineage`
//! links a shard to its *halves*, the two shards that its split produces.

mod admin;
mod backup;
mod clock;
mod coordinated;
mod deadlines;
mod driver;
mod fill;
mod forward;
mod generations;
mod group;
mod holds;
mod host;
mod job;
mod key_usage;
mod lanes;
mod lead_observer;
mod load;
mod message;
mod metrics;
mod node_heartbeats;
mod outbox;
mod poll;
mod queues;
mod reachability;
mod ready;
mod receive;
mod replica;
mod seen_time;
mod shard;
mod shards;
mod sizes;
mod split_cost;
mod splitter;
mod step;
mod store;
mod supervise;
mod sync;
mod transactions;
mod unsafe_recovery;
mod uses;
mod waiters;
mod wake_ups;
mod watch;
mod watch_index;

pub use backup::ShardBackup;
pub use deadlines::Deadlines;
pub use holds::{Backlog, LogHold, LogReader};
pub use lead_observer::{LeadObserver, ObserveLead};
pub use shards::Shards;
pub use split_cost::HeldSplit;
pub use wake_ups::WakeUp;
pub use watch::{BucketWatch, Changed, Detail, Watch, WatchCursor, Watched};
