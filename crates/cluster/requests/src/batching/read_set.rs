//! The records that a transaction of a batch reads, as one row of a `DigestScopes` message.
//!
//! Invariant: two replicas compute the same digest only if all these records are equal on both. In any other case the
//! transaction leaves its batch, and repairs them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Position, limits, planted};
use slipring_replica::{Compared, QuorumReplica, transaction};
use slipring_service::Scope;

use crate::on_demand::compare::WholeKeys;
use crate::operation::Operation;
use crate::operation::transaction::QuorumTransaction;

#[derive(Serialize, Deserialize)]
pub(crate) struct ReadSet {
    /// The header of the first key.
    pub(crate) key: Bytes,
    /// The named records. Absent if all of them belong to the whole keys.
    named: Option<Scope>,
    /// The keys of which it needs all members, each with its digest on the coordinator.
    whole: Vec<(Bytes, u64)>,
}

impl ReadSet {
    /// Returns `None` if the row would be large, or if this node has not summarized a key yet.
    pub(crate) fn of(
        transaction: &mut QuorumTransaction,
        bucket: &QuorumReplica,
        now_ms: u64,
    ) -> Option<Self> {
        let keys = WholeKeys::of(transaction, bucket, now_ms);
        let scope = transaction.scope();
        if scope.weight() > limits::BATCH_ITEM_BYTES_MAX {
            return None;
        }
        let mut set = Self { key: transaction.key().clone(), named: Some(scope), whole: Vec::new() };
        if let Some(keys) = keys {
            set.named = set.named.filter(|_| keys.has_others);
            for header in keys.headers {
                let digest = bucket.digest_of_key(&header, keys.indexer).ok()??;
                set.whole.push((header, digest));
            }
        }
        Some(set)
    }

    /// The digest of the named records. Returns `None` if they cannot be read.
    pub(crate) fn digest(&self, bucket: &QuorumReplica, position: Position) -> Option<u64> {
        let Some(named) = &self.named else { return Some(0) };
        Some(transaction::digest(bucket, position, &self.key, named).ok()?.unwrap_or(0))
    }

    /// Whether this replica has the same whole keys as the coordinator.
    pub(crate) fn has_equal_keys(&self, bucket: &QuorumReplica, position: Position) -> bool {
        // The caller checks the fence of only one slot.
        let is_equal = |(header, digest): &(Bytes, u64)| {
            Position::of(header).slot() == position.slot()
                && matches!(bucket.compare_key(header, Some(*digest), None), Ok(Some(Compared::Equal)))
        };
        // Planted bug: a node counts the members of its own copy without a look at the other replicas.
        self.whole.iter().all(is_equal) || planted("CountStaleCopy")
    }
}
