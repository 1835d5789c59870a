//! The other nodes: their membership, the connections to them, and questions to them.
//!
//! Knows nothing of buckets. Reading order: `peering` sends requests and answers. `authority` decides which requests a
//! peer may send. `starts` and `disputes` decide whether this node may serve. `members` follows the layout, `clocks`
//! computes the agreed time, and `gossip` has the members that are up.

mod authority;
mod clock;
mod clock_rounds;
mod clocks;
mod deadlines;
mod detours;
mod disputes;
mod gossip;
mod gossip_workers;
mod health;
mod members;
mod metrics;
mod moved_members;
mod newer_members;
mod peer_rooms;
mod peering;
mod presence;
mod questions;
mod relays;
mod serving;
mod stalls;
mod start_proof;
mod starts;
mod this_node;
pub mod traces;
mod trust;

pub use authority::{Refusals, Standing, may_ask, may_ask_without_a_connection};
pub use clock::{Clock, Entropy, SystemClock};
pub use clock_rounds::run as run_clocks;
pub use clocks::{AgreedTime, Judgement};
pub use disputes::{Disputes, NO_MEMBER};
pub use gossip::{
    ClusterSecret, Datagrams, Dependencies as GossipDependencies, Gossip, GossipCarrier, GossipStatus,
    InvalidSecret, MemberState, MemberStatus, UdpDatagrams,
};
pub use gossip_workers::forget_known_peers;
pub use gossip_workers::start as start_gossip;
pub use health::{Health, Outcome};
pub use metrics::PeerMetrics;
pub use peer_rooms::{PeerRooms, has_more};
pub use peering::Peering;
pub use presence::Presence;
pub use questions::is_question;
pub use stalls::{STALL_TICK, StallCounts, Stalls};
pub use start_proof::{outdates, proof_of};
pub use starts::Starts;
pub use this_node::ThisNode;
pub use trust::{NodeTrust, opens};
