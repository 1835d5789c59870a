//! A running node: it connects all parts, and offers the public [`Node`].
//!
//! The methods of [`Node`] serve requests and operators. Gateways and built-in applications reach its parts through
//! [`Internals`]. Programs see neither: they get the `Node` of `slipring-core`.
//!
//! Reading order: `start` creates a node, and `running` contains its parts. `inbox` passes each message to the part
//! that answers it. `adopt` applies new layouts, and `reconciling` changes them as members come and go.
//! The other modules are for operators.

mod added_metrics;
mod administrator;
mod adopt;
mod alarms;
mod application;
mod applications;
pub mod backup_schedule;
mod backups;
mod bucket_figures;
mod builder;
mod capabilities;
mod channels;
mod cluster_settings;
mod conflicts;
mod conversions;
mod copied;
mod databases;
mod distinct_times;
pub mod events;
mod explain;
mod export;
mod fences;
mod former;
mod history;
mod host;
mod inbox;
mod internals;
mod key_usage;
mod keys;
mod liveness;
mod move_progress;
mod node;
mod own_bucket;
mod plan;
pub mod process;
mod readiness;
mod reconciling;
mod rewinds;
mod rivals;
mod running;
pub mod scans;
mod service_table;
mod settings;
mod shard_status;
mod snapshots;
mod start;
mod status;
mod stops;
mod stored_settings;
mod tokens;
mod upgrades;
mod users;
mod write_observers;

pub use administrator::restore_administrator;
pub use application::Application;
pub use applications::AuthoritySignature;
/// The steps of backups and restores, and their answers.
pub mod backup {
    pub use slipring_raft_host::{Backlog, LogHold, LogReader};
    pub use slipring_wire::{LogMark, Retired, SavedEntry, SavedPage};

    pub use crate::backups::{Catalogue, Setting, Step};
    pub use crate::rewinds::{REWIND_SERVICE, RewindEffect, RewindPreview, RewindRequest, RewoundData};
}

pub use crate::channels::{
    Channels, Delivery, Inbox, Received, Receivers, Subscriber, Subscriptions, Topic, TopicKind,
};
pub use crate::channels::{LocalChannels, SubscriberCounter};
pub use bucket_figures::ArchivedLogs;
pub use builder::StartingNode;
pub use builder::{Builder, TransportFactory};
pub use cluster_settings::{
    ChosenSettings, ClusterSettings, Dialect, REGION_BYTES_MAX, REPLACE_AFTER_MS_DEFAULT, SettingStatus,
};
pub use conflicts::{CONFLICTS_LISTED_MAX, Conflict, ConflictPage};
pub use conversions::BucketConversions;
pub use databases::BucketLabels;
pub use explain::{CopyReport, Explanation, Version};
pub use former::FormerStores;
pub use host::WeakNode;
pub use internals::Internals;
pub use key_usage::{HotKeyReport, LargeKeyPage};
pub use move_progress::MoveProgress;
pub use node::{Force, Node};
pub use plan::Proposal;
pub use rewinds::BucketRewinds;
pub use rivals::dismiss_rival;
pub use service_table::{RedisAnswer, RedisOutcome, RedisTarget, RedisTurn, ServiceCommand};
pub use settings::{SettingError, Settings, check_settings};
pub use shard_status::{HeldSplitStatus, ReplicaStatus, ShardStatus, StrongBucketStatus};
pub use slipring_accounts as accounts;
pub use slipring_bootstrap::{Losses, RecoverError, Remains, ReturnTicket, Rival, StartError, recover};
pub use slipring_bootstrap::{make_clone, reclaim};
pub use slipring_clients::{
    ClientLimits, ClientMemory, ConnectionRate, Held, MemoryBudget, Quotas, REQUEST_BYTES, Seat, UserLimits,
};
pub use slipring_membership::Settings as MembershipSettings;
pub use slipring_peering::traces::{Callers, OpenSpan, Sampler, Span, Traces};
pub use slipring_peering::{
    Clock, ClusterSecret, Datagrams, Entropy, GossipStatus, InvalidSecret, MemberState, MemberStatus,
    Presence, STALL_TICK, StallCounts, SystemClock, UdpDatagrams,
};
pub use slipring_raft_host::{BucketWatch, Changed, WakeUp, Watch, WatchCursor, Watched};
pub use slipring_repair::Wholeness;
pub use slipring_repair::{Membership, OtherClusters, UnsentKeys};
pub use slipring_replica::DiskWaits;
pub use slipring_requests::{
    Address, Arrival, Call, CallOptions, Commands, CommandsOutcome, DURATION_BUCKETS,
    Delivery as RequestDelivery, Durations, Gateway, Mailbox, Pending, Region, Remainder,
    Replies as CommandReplies, RequestGroup, Returned, ScanPage, Ticket, Transaction, Turn, add_commands,
    add_transaction, begin_sequence, commit_in_batch, duration_bucket, is_busy, lend_commands,
    prefetch_window, submit_commands, take_returned, try_take_returned,
};
pub use slipring_requests::{BucketCounters, ErrorClass, note_resolved, resolved_under};
pub use slipring_security as security;
pub use slipring_transport::{ClusterLink, LinkListener, LinkSession};
pub use slipring_wire::{
    BucketFigures, GroupPlace, HotKey, LargeKey, OwnLag, OwnLoad, OwnShard, OwnStatus, Winner,
};
pub use status::{BucketStatus, LayoutGroupStatus, NodeStatus, Status, StopAdvice, WaitStatus};
pub use stops::StopReservation;
pub use tokens::{AuthorityStatus, TokenStatus};
pub use upgrades::finish_upgrade;
pub use users::{Users, may_receive, next_permitted};
