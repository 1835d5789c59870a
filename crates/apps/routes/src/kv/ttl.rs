//! The optional TTL of a write, as the deadline in a request.

use slipring_kv::Expiry;
use slipring_node::Node;

pub(crate) struct Ttl {
    pub(crate) expiry: Expiry,
    /// For [`Internals::call_with_ttl`](slipring_node::Internals::call_with_ttl).
    pub(crate) start_ms: Option<u64>,
}

impl Ttl {
    /// A TTL that starts now. `None` stands for the TTL of the bucket.
    pub(crate) fn start(node: &Node, ttl_ms: Option<u64>) -> Self {
        let Some(ttl_ms) = ttl_ms else { return Self { expiry: Expiry::Default, start_ms: None } };
        let start_ms = node.wall_ms();
        Self { expiry: Expiry::At(start_ms.saturating_add(ttl_ms)), start_ms: Some(start_ms) }
    }
}
