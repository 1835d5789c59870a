//! A node's identity towards its peers: its greeting, its key, and its certificate.
//!
//! Source: Bernstein et al., "High-speed high-security signatures" (2011), Ed25519.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use slipring_model::NodeId;
use slipring_security::{Credentials, Secret};
use slipring_wire::Hello;

/// The size of a signature in bytes.
pub const SIGNATURE_BYTES: usize = 64;

/// The secret key of a node. The node's id is the public key.
pub struct NodeKey {
    pair: Ed25519KeyPair,
    seed: Secret,
}

impl NodeKey {
    /// The key with these 32 secret bytes; `None` if the length differs.
    #[must_use]
    pub fn from_seed(seed: &[u8]) -> Option<Self> {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).ok()?;
        Some(Self { pair, seed: Secret(seed.try_into().ok()?) })
    }

    /// The id of the node with this key.
    #[must_use]
    pub fn node(&self) -> NodeId {
        NodeId::from_slice(self.pair.public_key().as_ref()).expect("a public key of Ed25519 has 32 bytes")
    }

    /// Signs a statement.
    #[must_use]
    pub fn sign(&self, statement: &[u8]) -> Vec<u8> {
        self.pair.sign(statement).as_ref().to_vec()
    }

    /// The secret bytes, for certificates of this key.
    #[must_use]
    pub fn seed(&self) -> &Secret {
        &self.seed
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeKey({})", self.node().short())
    }
}

/// Whether a node has signed a statement.
#[must_use]
pub fn is_signed_by(node: NodeId, statement: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ED25519, node.0).verify(statement, signature).is_ok()
}

/// The parts of a node's identity that a transport needs.
#[derive(Clone)]
pub struct Identity {
    /// The greeting.
    pub hello: Hello,
    /// The certificate that proves the id, and the rules for those of other nodes.
    pub credentials: Arc<Credentials>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_is_valid_for_one_statement_and_one_node() {
        let (one, other) = (NodeKey::from_seed(&[1; 32]), NodeKey::from_seed(&[2; 32]));
        let (one, other) = (one.expect("32 bytes"), other.expect("32 bytes"));
        let signature = one.sign(b"statement");
        assert_eq!(signature.len(), SIGNATURE_BYTES);
        assert!(is_signed_by(one.node(), b"statement", &signature));
        assert!(!is_signed_by(other.node(), b"statement", &signature));
        assert!(!is_signed_by(one.node(), b"another one", &signature));
        for wrong in [&signature[1..], &[], &[0; SIGNATURE_BYTES]] {
            assert!(!is_signed_by(one.node(), b"statement", wrong));
        }
        assert!(NodeKey::from_seed(&[1; 31]).is_none());
    }
}
