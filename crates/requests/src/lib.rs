//! Requests of clients: their coordination, the answers of the replicas, and the requests in flight.
//!
//! Reading order: `requests` accepts a request, and `execution` is the only place that runs a service. `read` and
//! `write` drive the quorum machines, and `replies` passes the answers of peers to them. `copies` and `ranges` are the
//! replica's side. `routing` has the layout that all of them use.
//!
//! A `turn` collects requests that arrive together. `grouping` puts those with the same replicas into a `group`, and drives it.

mod acks;
mod arrival;
mod call;
mod clearing;
mod clients;
mod copies;
mod durability;
mod durations;
mod events;
mod execution;
mod failure;
mod footprint;
mod forwarder;
mod group;
mod grouping;
mod in_flight;
mod load;
mod mailbox;
mod metrics;
mod operation;
mod overwrite;
mod permission;
mod quotas;
mod ranges;
mod read;
mod replies;
mod requests;
mod routing;
mod search;
mod services;
mod site;
mod table;
mod together;
mod traces;
mod transaction;
mod turn;
mod write;

pub use arrival::Arrival;
pub use call::{Call, CallOptions, Pending};
pub use clearing::clear_ended;
pub use clients::{ClientLimits, ClientMemory, Clients, Held, UserLimits};
pub use copies::Copies;
pub use durations::{DURATION_BUCKETS, Durations, Gateway, RequestGroup, duration_bucket};
pub use events::EventSink;
pub use footprint::call;
pub use grouping::write::regroup;
pub use mailbox::{Delivery, Mailbox, Ticket};
pub use metrics::RequestMetrics;
pub use quotas::{ConnectionRate, Quotas, Seat};
pub use ranges::{Counted, Ranges, Region, ScanPage};
pub use requests::{HintSink, Requests};
pub use routing::Routing;
pub use search::first_here;
pub use services::Services;
pub use site::{Site, Timeouts};
pub use traces::{OpenSpan, Span, Traces};
pub use transaction::Transaction;
pub use turn::{Address, PeerTurn, Turn};
