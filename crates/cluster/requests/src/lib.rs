//! Requests of clients: their coordination, the answers of the replicas, and the requests in flight.
//!
//! Reading order: every request comes through `entrance`, alone or in a `turn`, and passes `admission`. Then `commit` chooses
//! between a quorum and Raft.
//!
//! For a quorum, `batching` puts requests into a `batch`. `forward`, `read` and `write` drive it, `execution` runs its services,
//! and `replies` passes the answers of peers to it. `copies` and `ranges` are the replica's side.
//! `tenures` and `claims` give the writes of a partition one coordinator at a time. `stand_ins` complete a sloppy quorum.
//!
//! For Raft, requests leave this crate as a `requests::pipeline`.

mod absences;
mod acks;
mod admission;
mod batch;
mod batching;
mod call;
mod claims;
mod commands;
mod commit;
mod copies;
mod durability;
mod entrance;
mod execution;
mod failure;
mod fence;
mod forward;
mod hot_keys;
mod in_flight;
mod labels;
mod local_node;
mod memory;
mod metrics;
mod on_demand;
mod operation;
mod own_writes;
mod params;
mod permission;
mod protocol;
mod ranges;
mod read;
mod replies;
mod requests;
mod search;
mod stand_ins;
mod target;
mod tenures;
mod time_slice;
mod transaction;
mod turn;
mod write;

pub use batching::mailbox::{Delivery, Mailbox, Ticket};
pub use batching::peer::PeerBatch;
pub use call::{Call, CallOptions, Pending};
pub use commands::admitting::call_commands;
pub use commands::{Commands, Replies};
pub use copies::Copies;
pub use entrance::{Address, call};
pub use failure::{busy, is_busy};
pub use hot_keys::{HOT_KEYS_WINDOW, HotKeys};
pub use labels::{check_epoch, check_resolved, note_resolved, resolved_under};
pub use local_node::arrival::Arrival;
pub use local_node::routing::Routing;
pub use local_node::{LocalNode, Timeouts};
pub use metrics::RequestMetrics;
pub use metrics::buckets::{BucketCounters, CountersByBucket, ErrorClass};
pub use metrics::durations::{DURATION_BUCKETS, Durations, Gateway, RequestGroup, duration_bucket};
pub use on_demand::compare::compare_here;
pub use operation::events::EventSink;
pub use operation::forwarder::{check_room_for_response, send_past_queue};
pub use operation::run::contain;
pub use operation::services::Services;
pub use own_writes::{Replaced, clear_ended, end_if_hollow, reconcile, restore};
pub use protocol::needs_strong;
pub use ranges::{Counted, Ranges, Region, ScanPage, ShardLeaders};
pub use requests::item::Item;
pub use requests::item::transaction::TransactionItem;
pub use requests::pipeline::{EncodedOutcomes, Encoding, Pipeline, ShardAddress, ShardRouter};
pub use requests::shared_transaction::SharedTransaction;
pub use requests::transactor::{Progress, Site};
pub use requests::{HintSink, Requests};
pub use search::first_here;
pub use slipring_clients::{ClientMemory, Held};
pub use slipring_ring::HIDDEN_DATABASE;
pub use stand_ins::{check_handed_off, count_held, held_by, silent_stand_ins};
pub use transaction::{Transaction, add_commands};
pub use turn::lending::{
    CommandsOutcome, Remainder, Returned, lend_commands, take_returned, try_take_returned,
};
pub use turn::{
    Turn, add_transaction, begin_sequence, call_in_batch, call_shared, commit_in_batch, measured_batch,
    prefetch_window, submit_commands,
};
pub use write::replicate::regroup;
