//! Requests of clients: their coordination, the answers of the replicas, and the requests in flight.
//!
//! Reading order: `requests` accepts a request, and `execution` is the only place that runs a service. `read` and
//! `write` drive the quorum machines, and `replies` passes the answers of peers to them. `copies` and `ranges` are the
//! replica's side. `local_node` has the layout that all of them use. `tenures` and `claims` give the writes of a
//! partition one coordinator at a time.
//!
//! `batching` lets requests that arrive together share their messages. Requests for strong buckets leave through `requests::strong`.

mod absences;
mod acks;
mod batching;
mod call;
mod claims;
mod copies;
mod durability;
mod execution;
mod failure;
mod footprint;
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
mod target;
mod tenures;
mod transaction;
mod write;

pub use batching::mailbox::{Delivery, Mailbox, Ticket};
pub use batching::peer_turn::PeerTurn;
pub use batching::single::call_shared;
pub use batching::turn::{Address, Turn};
pub use batching::write::regroup;
pub use call::{Call, CallOptions, Pending};
pub use copies::Copies;
pub use footprint::call;
pub use footprint::search::first_here;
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
pub use requests::strong::{Progress, ShardRequest, ShardRouter, needs_strong};
pub use requests::{HintSink, Requests};
pub use slipring_clients::{ClientMemory, Held};
pub use transaction::Transaction;
