//! Requests of clients: their coordination, the answers of the replicas, and the requests in flight.
//!
//! Reading order: `requests` accepts a request, and `execution` is the only place that runs a service. `read` and
//! `write` drive the quorum machines, and `replies` passes the answers of peers to them. `copies` and `ranges` are the
//! replica's side. `site` has the layout that all of them use.
//!
//! A `turn` collects requests that arrive together. `grouping` puts those with the same replicas into a `group`, and drives it.

mod acks;
mod call;
mod clearing;
mod clients;
mod copies;
mod durability;
mod execution;
mod failure;
mod footprint;
mod group;
mod grouping;
mod in_flight;
mod metrics;
mod operation;
mod permission;
mod ranges;
mod read;
mod replies;
mod requests;
mod site;
mod traces;
mod transaction;
mod turn;
mod write;

pub use call::mailbox::{Delivery, Mailbox, Ticket};
pub use call::{Call, CallOptions, Pending};
pub use clearing::clear_ended;
pub use clients::quotas::{ConnectionRate, Quotas, Seat};
pub use clients::{ClientLimits, ClientMemory, Clients, Held, UserLimits};
pub use copies::Copies;
pub use footprint::call;
pub use footprint::search::first_here;
pub use grouping::write::regroup;
pub use metrics::RequestMetrics;
pub use metrics::durations::{DURATION_BUCKETS, Durations, Gateway, RequestGroup, duration_bucket};
pub use operation::events::EventSink;
pub use operation::services::Services;
pub use ranges::{Counted, Ranges, Region, ScanPage};
pub use requests::{HintSink, Requests};
pub use site::arrival::Arrival;
pub use site::routing::Routing;
pub use site::{Site, Timeouts};
pub use traces::{OpenSpan, Span, Traces};
pub use transaction::Transaction;
pub use turn::{Address, PeerTurn, Turn, call_shared};
