//! Connections between peers: one multiplexed stream per pair, with back-pressure.
//!
//! The node uses only [`Transport`] and [`Inbox`]. [`TlsTransport`] runs on the byte streams of any
//! [`StreamTransport`]. The simulator has a `Transport` of its own.

mod cluster_link;
mod identity;
mod incident;
mod keepalive;
mod link;
#[cfg(feature = "libp2p")]
mod p2p;
mod streams;
mod tcp;
mod tls;
mod transport;

pub use cluster_link::{ClusterLink, LINK_MESSAGE_BYTES_MAX, LinkListener, LinkSession};
pub use identity::{Identity, NodeKey, SIGNATURE_BYTES, is_signed_by};
pub use incident::PeerIncident;
pub use keepalive::keep_alive;
#[cfg(feature = "libp2p")]
pub use p2p::Libp2pTransport;
pub use streams::{PeerStream, StreamTransport};
pub use tcp::tcp;
pub use tls::{Settings, TlsTransport};
pub use transport::{AskError, Inbox, SendError, Transport};
