//! The value on which clusters vote.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A value for a name, with its origin. It is stored and sent, so its fields must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The hash of the request's id.
    pub request: [u8; 16],
    /// The cluster that received the request.
    pub cluster: [u8; 16],
    /// The node that received it.
    pub node: [u8; 32],
    /// The Unix time in milliseconds at that node.
    pub at_ms: u64,
    /// The client's value.
    pub value: Bytes,
}

impl Claim {
    /// Whether two claims come from one request, which its client may have repeated on another node.
    #[must_use]
    pub fn is_of_same_request(&self, other: &Self) -> bool {
        self.request == other.request && self.value == other.value
    }
}
