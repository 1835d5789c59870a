//! Proofs of a later start: they show a node that its data directory is an older copy, without trust in a peer.
//!
//! A node signs each of its starts, and the layout contains the latest start with its signature. If a peer sees an
//! older start of the node, it sends the node the later one. Only the node's own key can have created the signature, so
//! the node need not trust the peer.
//!
//! Invariant: a directory counts as an older copy only if the node itself has signed a later start in it.

use std::sync::Arc;
use std::time::Duration;

use slipring_model::{NodeId, StorageId};
use slipring_ring::{Layout, NodeEntry, start_statement};
use slipring_transport::is_signed_by;
use slipring_wire::{Reply, Request, StartProof};

use crate::peering::Peering;
use crate::this_node::ThisNode;

/// The time limit for a peer's answer. The content of the answer has no meaning.
const PATIENCE: Duration = Duration::from_secs(1);

/// The proof of a member's latest start. `None` if the layout has that start from format 0.
#[must_use]
pub fn proof_of(entry: &NodeEntry) -> Option<StartProof> {
    let NodeEntry { storage, incarnation, boot, signature, .. } = entry;
    let (storage, incarnation, boot) = (*storage, *incarnation, *boot);
    signature.map(|signature| StartProof { storage, incarnation, boot, signature })
}

/// Whether a proof shows that the data directory of this node is an older copy.
#[must_use]
pub fn outdates(proof: &StartProof, own: &ThisNode) -> bool {
    outdates_start(proof, (own.id, own.storage), (own.incarnation, own.boot))
}

fn outdates_start(proof: &StartProof, (node, storage): (NodeId, StorageId), start: (u64, u64)) -> bool {
    let is_later = slipring_ring::is_older(start, (proof.incarnation, proof.boot));
    let statement = || start_statement(node, proof.storage, proof.incarnation, proof.boot);
    storage == proof.storage && is_later && is_signed_by(node, &statement(), &proof.signature.0)
}

/// Sends a peer the proof of its latest start.
pub(crate) fn show(peering: &Arc<Peering>, peer: NodeId, layout: &Layout) {
    let Some(proof) = layout.nodes().get(&peer).and_then(proof_of) else { return };
    let peering = Arc::clone(peering);
    peering.tasks.clone().spawn("start proof", async move {
        let request = Request::LaterStart(proof);
        if let Some(Reply::Failed { message, .. }) = peering.request(peer, request, PATIENCE).await {
            tracing::debug!(peer = %peer.short(), message, "a node ignored the proof of its latest start");
        }
    });
}

#[cfg(test)]
mod tests {
    use slipring_model::Signature;
    use slipring_transport::NodeKey;

    use super::*;

    #[test]
    fn node_is_outdated_only_by_a_later_start_that_it_signed() {
        let key = NodeKey::from_seed(&[1; 32]).expect("32 bytes");
        let forger = NodeKey::from_seed(&[2; 32]).expect("32 bytes");
        let (node, storage, other) = (key.node(), StorageId([1; 16]), StorageId([2; 16]));
        let proof = |signer: &NodeKey, storage, incarnation, boot| {
            let signature = signer.sign(&start_statement(node, storage, incarnation, boot));
            StartProof {
                storage,
                incarnation,
                boot,
                signature: Signature::from_slice(&signature).expect("64 bytes"),
            }
        };
        let outdates = |proof: StartProof| outdates_start(&proof, (node, storage), (5, 50));
        assert!(outdates(proof(&key, storage, 6, 1)), "a later one");
        assert!(outdates(proof(&key, storage, 5, 51)), "another one of the same number");
        assert!(!outdates(proof(&key, storage, 5, 50)), "this very one");
        assert!(!outdates(proof(&key, storage, 4, 1)), "an earlier one");
        assert!(!outdates(proof(&key, other, 6, 1)), "of another directory");
        assert!(!outdates(proof(&forger, storage, 6, 1)), "signed by another node");
        let altered = StartProof { incarnation: 7, ..proof(&key, storage, 4, 1) };
        assert!(!outdates(altered), "of another start");
    }
}
