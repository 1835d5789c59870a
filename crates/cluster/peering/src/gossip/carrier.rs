//! The two ways on which gossip travels.

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;

use futures::future::{BoxFuture, pending, ready};
use slipring_model::NodeId;
use xxhash_rust::xxh3::xxh3_64;

use super::datagrams::Datagrams;

/// The discard prefix 100::/64 (RFC 6666). Gossip stores addresses, and a later start may use UDP.
const DISCARD_PREFIX: u128 = 0x100 << 112;

/// Carries the datagrams of gossip.
#[derive(Clone)]
pub enum GossipCarrier {
    /// A socket of their own.
    Socket(Arc<dyn Datagrams>),
    /// The connections between members. A datagram for a member without a connection is lost.
    Connections,
}

impl GossipCarrier {
    /// The address under which the membership machine knows a node with this peer address.
    pub(crate) fn resolve(&self, node: NodeId, address: String) -> BoxFuture<'static, Option<SocketAddr>> {
        match self {
            Self::Socket(socket) => socket.resolve(address),
            Self::Connections => Box::pin(ready(Some(virtual_address(node)))),
        }
    }

    /// The next datagram of the socket. Those from connections reach the driver as commands.
    pub(crate) fn recv(&self) -> BoxFuture<'_, (SocketAddr, Vec<u8>)> {
        match self {
            Self::Socket(socket) => socket.recv(),
            Self::Connections => Box::pin(pending()),
        }
    }
}

/// Stands for a node whose peer address need not resolve to an IP address.
pub(crate) fn virtual_address(node: NodeId) -> SocketAddr {
    (Ipv6Addr::from(DISCARD_PREFIX | u128::from(xxh3_64(&node.0))), 1).into()
}
