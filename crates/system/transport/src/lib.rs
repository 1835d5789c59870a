//! Connections between peers: one multiplexed stream per pair, with back-pressure.
//!
//! The node uses only [`Transport`] and [`Inbox`]. The implementation is TCP here, and a simulated network in
//! tests.

mod cluster_link;
mod identity;
mod incident;
mod keepalive;
mod link;
mod tls;
mod transport;

pub use cluster_link::{ClusterLink, LINK_MESSAGE_BYTES_MAX, LinkListener, LinkSession};
pub use identity::{Identity, NodeKey, SIGNATURE_BYTES, is_signed_by};
pub use incident::PeerIncident;
pub use keepalive::keep_alive;
pub use tls::{Settings, TlsTransport};
pub use transport::{AskError, Inbox, SendError, Transport};
