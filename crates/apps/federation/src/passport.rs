//! The proof that a node belongs to a cluster: the cluster's authority signs the node's id, which TLS has proven.
//!
//! Each authority also signs its successor. So another cluster can follow any number of rotations that it has missed, and from then on
//! it refuses the former authorities.

use serde::{Deserialize, Serialize};
use slipring_model::{AuthorityId, ClusterId, NodeId};
use slipring_node::{AuthoritySignature, Internals, Node};
use slipring_ring::SealedAuthority;

/// The most rotations that another cluster may miss.
const SUCCESSIONS_MAX: usize = 32;

/// The authority with which a cluster signs passports, and its predecessors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Issuer {
    authority: SealedAuthority,
    /// The epoch of the layout in which it was seen. A node with an older layout must not take its own authority for a successor.
    epoch: u64,
    successions: Vec<Succession>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Succession {
    next: AuthorityId,
    signature: AuthoritySignature,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Passport {
    signature: AuthoritySignature,
    successions: Vec<Succession>,
}

impl Issuer {
    /// The issuer after `known`, if the cluster has another authority now.
    pub(crate) fn after(known: Option<&Self>, node: &Node) -> Option<Self> {
        let layout = node.layout();
        let (authority, epoch) = (layout.trust()?.signer.clone(), layout.epoch());
        let Some(known) = known else { return Some(Self { authority, epoch, successions: Vec::new() }) };
        if known.id() == authority.id || known.epoch >= epoch {
            return None;
        }
        let signature =
            Internals::of(node).sign_as(&known.authority, &succession(layout.cluster(), authority.id))?;
        let kept =
            known.successions.iter().skip((known.successions.len() + 1).saturating_sub(SUCCESSIONS_MAX));
        let successions = kept.cloned().chain([Succession { next: authority.id, signature }]).collect();
        Some(Self { authority, epoch, successions })
    }

    pub(crate) fn id(&self) -> AuthorityId {
        self.authority.id
    }

    pub(crate) fn passport(&self, node: &Node) -> Option<Passport> {
        let signature =
            Internals::of(node).sign_as(&self.authority, &membership(node.cluster(), node.id()))?;
        Some(Passport { signature, successions: self.successions.clone() })
    }
}

impl Passport {
    /// The authority that has signed for a node, if it is `pinned` or a successor of it.
    pub(crate) fn check(&self, cluster: ClusterId, node: NodeId, pinned: AuthorityId) -> Option<AuthorityId> {
        let signer = self.signature.signer_of(&membership(cluster, node))?;
        if signer == pinned {
            return Some(signer);
        }
        let follow = |trusted, Succession { next, signature }: &Succession| {
            if signature.signer_of(&succession(cluster, *next)) == Some(trusted) { *next } else { trusted }
        };
        (self.successions.iter().take(SUCCESSIONS_MAX).fold(pinned, follow) == signer).then_some(signer)
    }
}

fn membership(cluster: ClusterId, node: NodeId) -> Vec<u8> {
    [&b"node of a cluster\0"[..], &cluster.0, &node.0].concat()
}

fn succession(cluster: ClusterId, next: AuthorityId) -> Vec<u8> {
    [&b"next authority\0"[..], &cluster.0, &next.0].concat()
}
