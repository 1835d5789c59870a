//! Writes that an overwrite has missed, because its coordinator was away when they were acknowledged.
//!
//! A merge cannot tell them from concurrent writes, so it keeps them beside the overwrite. Most lose for good: an older string, a
//! deletion, a shorter TTL. The replica reports the others, and the coordinator writes again on top of them.

use slipring_model::{Dot, planted};
use slipring_service::{Cell, Content, Rules, Sibling};

use crate::bucket::QuorumReplica;

impl QuorumReplica {
    /// Sets the rules of the bucket's service, which say whether concurrent values merge.
    pub fn merge_values_by(&self, rules: &'static dyn Rules) {
        self.rules.get_or_init(|| rules);
    }

    /// Whether one of the missed writes in a cell still counts although it does not win.
    pub fn keeps_missed_write(&self, cell: &Cell<'_>, is_missed: impl Fn(Dot) -> bool) -> bool {
        let still_counts = |sibling: &Sibling<'_>| match &sibling.content {
            // Increments count on top of the winner.
            Content::Sum(_) => true,
            // Only a write that has seen the header of a collection frees its members.
            Content::Register(_) if sibling.cleared.is_some() => true,
            // A HyperLogLog merges with the winner, or returns when the winner expires.
            Content::Register(value) => {
                self.rules.get().is_some_and(|rules| rules.merged(value, value).is_some())
            }
            Content::Tombstone | Content::Expired => false,
        };
        // Planted bug: a write that replaces a value leaves the acknowledged increments that its coordinator has missed.
        cell.siblings.iter().any(|sibling| is_missed(sibling.dot) && still_counts(sibling))
            && !planted("OverwriteKeepsIncrements")
    }

    /// Whether an overwrite must run again. `merged` is the record after the merge of the `received` cell.
    #[cold]
    pub(crate) fn is_overtaken(&self, merged: &[u8], received: &[u8]) -> bool {
        let (Ok(merged), Ok(received)) = (Cell::decode(merged), Cell::decode(received)) else { return true };
        let is_missed = |dot| !received.context.covers(dot);
        merged.winner().is_some_and(is_missed)
            || merged.has_foreign_ttl()
            || self.keeps_missed_write(&merged, is_missed)
    }
}
