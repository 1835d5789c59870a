//! A leader counts the bytes of a shard that comes from a split, one piece in each tick. Until then, each half assumes half of them.
//!
//! Invariant: `bytes` is the size of the records before `next`, after the leader's last entry.

use std::sync::atomic::Ordering;

use slipring_model::{Error, Position};
use slipring_replica::{Proposal, Proposed};
use slipring_tasks::warn_limited;

use super::ReplicaContext;
use super::ledger::Ledger;

pub(super) struct Recount {
    next: Position,
    bytes: u64,
    is_due: bool,
}

impl Recount {
    pub(super) fn new(start: Position) -> Self {
        Self { next: start, bytes: 0, is_due: false }
    }

    /// The bytes counted so far, which are a lower bound for the shard's size.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn tick(&mut self) {
        self.is_due = true;
    }

    /// Notes a finished proposal of writes. Returns whether the next one must wait until all entries are applied.
    pub(super) fn note(&mut self, proposed: &Proposed) -> bool {
        self.bytes = self.bytes.saturating_add_signed(proposed.counted_growth);
        self.is_due
    }

    /// Takes the next step on a proposal of writes without changes. Returns the size before that proposal, once it is known.
    pub(super) fn step(
        &mut self,
        ctx: &ReplicaContext<'_>,
        proposal: &mut Proposal<'_>,
        ledger: &mut Ledger,
        is_drained: bool,
    ) -> Option<u64> {
        if is_drained && std::mem::take(&mut self.is_due) {
            match self.count(*ctx.range().end(), proposal, ledger) {
                Ok(None) => {}
                Ok(Some(bytes)) => {
                    ctx.shard.is_uncounted.store(false, Ordering::Relaxed);
                    return Some(bytes);
                }
                Err(error) => {
                    warn_limited!(shard = %ctx.shard.id, %error, "the bytes of a shard cannot be counted")
                }
            }
        }
        proposal.count_until(self.next);
        None
    }

    /// Returns the size of the shard after the last piece.
    fn count(
        &mut self,
        end: Position,
        proposal: &mut Proposal<'_>,
        ledger: &mut Ledger,
    ) -> Result<Option<u64>, Error> {
        let (bytes, rest) = proposal.count_bytes(self.next..=end)?;
        let Some(next) = rest else {
            return ledger.note_counted(proposal).map(|()| Some(self.bytes + bytes));
        };
        self.next = next;
        self.bytes += bytes;
        Ok(None)
    }
}
