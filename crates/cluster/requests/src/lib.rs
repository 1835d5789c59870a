//! Requests of clients: their coordination, the answers of the replicas, and the requests in flight.
//!
//! Reading order: every request comes through `entrance`, alone or in a `turn`, and passes `admission`. Then `commit` chooses
//! between a quorum and Raft.
//!
//! For a quorum, `batching` lets requests share their messages, and `execution` runs their services. `read` and `write` drive
//! the requests that go on alone, and `replies` passes the answers of peers to them. `copies` and `ranges` are the replica's side.
//! `tenures` and `claims` give the writes of a partition one coordinator at a time.
//!
//! For Raft, requests leave this crate as a `requests::pipeline`.

mod absences;
mod acks;
mod admission;
mod batching;
mod call;
mod claims;
mod commit;
mod copies;
mod durability;
mod entrance;
mod execution;
mod failure;
mod hot_keys;
mod in_flight;
mod local_node;
mod memory;
mod metrics;
mod on_demand;
mod operation;
mod own_writes;
mod permission;
mod ranges;
mod read;
mod replies;
mod requests;
mod search;
mod target;
mod tenures;
mod transaction;
mod turn;
mod write;

pub use batching::mailbox::{Delivery, Mailbox, Ticket};
pub use batching::peer::PeerBatch;
pub use batching::write::regroup;
pub use call::{Call, CallOptions, Pending};
pub use copies::Copies;
pub use entrance::{Address, call, call_with_ttl};
pub use hot_keys::{HOT_KEYS_WINDOW, HotKeys};
pub use local_node::arrival::Arrival;
pub use local_node::routing::Routing;
pub use local_node::{LocalNode, Timeouts};
pub use metrics::RequestMetrics;
pub use metrics::durations::{DURATION_BUCKETS, Durations, Gateway, RequestGroup, duration_bucket};
pub use on_demand::compare::compare_here;
pub use operation::events::EventSink;
pub use operation::forwarder::{check_room_for_response, send_past_queue};
pub use operation::services::Services;
pub use own_writes::{Replaced, clear_ended, reconcile, restore};
pub use ranges::{Counted, Ranges, Region, ScanPage, ShardLeaders};
pub use requests::pipeline::{EncodedOutcomes, Encoding, Pipeline, ShardAddress, ShardRouter};
pub use requests::strong::{Progress, ShardRequest, needs_strong};
pub use requests::{HintSink, Requests};
pub use search::first_here;
pub use slipring_clients::{ClientMemory, Held};
pub use transaction::Transaction;
pub use turn::{Turn, call_shared};
