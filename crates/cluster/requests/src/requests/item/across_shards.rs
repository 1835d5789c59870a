//! Finds out whether an item needs a transaction across shards: by the keys that it names, or by those that it has met.

use bytes::Bytes;
use slipring_model::{Position, Together};
use slipring_service::keyspace::{KeyUse, Reach};

use super::Item;

impl Item {
    /// Whether its node must run it as a transaction across shards.
    #[must_use]
    #[inline]
    pub fn spans_shards(&self) -> bool {
        self.state().spans_shards
    }

    /// Whether it cannot run in a job for the shard of its pipeline.
    #[must_use]
    #[inline]
    pub fn leaves_shard(&self) -> bool {
        self.spans_shards() || self.state().is_elsewhere
    }

    /// Whether its last run has ended at a key of another shard, so that it may run again across shards.
    #[must_use]
    #[inline]
    pub fn has_met_other_shard(&self) -> bool {
        self.state().failure.as_ref().is_some_and(slipring_model::Error::is_other_shard)
            && !self.spans_shards()
    }

    /// Whether it may run in one transaction across shards with other items. A service that reads may report revisions, which
    /// the changes of those items do not have yet.
    #[must_use]
    pub fn may_share_transaction(&self) -> bool {
        self.spans_shards()
            && self.transaction().is_none_or(|transaction| {
                transaction.watched().is_empty()
                    && !transaction.is_large()
                    && transaction
                        .steps()
                        .all(|step| step.is_on_demand() || step.service() == "kv" && step.ignores_value())
            })
    }

    /// Whether it looks at no byte of a string, and has either only reads or only writes. Those get different stand-ins for a value.
    #[must_use]
    pub fn ignores_values(&self) -> bool {
        match self {
            Self::Batch(batch) => batch.body().ignores_values(),
            Self::Transaction(transaction) => {
                transaction.steps().all(|step| step.ignores_value() && step.is_read() == self.is_read())
            }
        }
    }

    /// The names of the records that it will probably read. It may read others too.
    #[must_use]
    pub fn declared_names(&self, together: &Together) -> Vec<Bytes> {
        let name_of = |used: KeyUse| Bytes::copy_from_slice(&together.name(&used.key));
        let mut names = Vec::new();
        match self {
            Self::Batch(batch) => names.extend(batch.body().key_uses().into_iter().map(name_of)),
            Self::Transaction(transaction) => {
                for step in transaction.steps() {
                    if step.is_on_demand() {
                        names.extend(step.key_uses().into_iter().map(name_of));
                    } else {
                        names.push(step.key().clone());
                        let mut scope = step.scope();
                        scope.rename(together);
                        names.extend(scope.names);
                    }
                }
            }
        }
        // The item rejects such a key when it runs.
        names.retain(|name| name.len() <= slipring_model::limits::RECORD_NAME_BYTES_MAX);
        names
    }

    /// Says whether its transaction has dropped a run and waits for the next one. A long script can be killed meanwhile.
    pub fn set_between_runs(&self, is_between_runs: bool) {
        match self {
            Self::Batch(batch) => batch.body().set_between_runs(is_between_runs),
            Self::Transaction(transaction) => {
                transaction.steps().for_each(|step| step.set_between_runs(is_between_runs));
            }
        }
    }

    /// Notes whether it names a key outside of the shard to which it is sent.
    pub(crate) fn note_places(&mut self, together: &Together, shard: u8, shards: u8) {
        let is_outside = |name: &Bytes| {
            Position::of(together.rename(name).as_deref().unwrap_or(name)).shard(shards) != shard
        };
        self.state_mut().spans_shards = match self {
            Self::Batch(batch) => batch.body().reach() == Reach::SeveralShards,
            Self::Transaction(transaction) => {
                transaction.steps().any(|step| step.reach() == Reach::SeveralShards)
                    || transaction.names_any(is_outside)
            }
        };
    }

    /// Follows a split. Returns whether it stays within the shard of its pipeline.
    pub(crate) fn place_again(&mut self, together: &Together, shard: u8, shards: u8) -> bool {
        let own = self.position().shard(shards);
        self.state_mut().is_elsewhere = own != shard;
        if !self.spans_shards() {
            self.note_places(together, own, shards);
        }
        !self.leaves_shard()
    }

    /// Makes it a transaction across shards after it [has met another shard](Self::has_met_other_shard), if it may become one.
    pub(crate) fn widen(&mut self) -> bool {
        let may_span = self.may_span_shards();
        let state = self.state_mut();
        state.spans_shards = may_span;
        state.failure.take_if(|_| may_span);
        may_span
    }

    pub(super) fn may_span_shards(&self) -> bool {
        match self {
            Self::Batch(batch) => batch.body().reach() != Reach::OwnShard,
            Self::Transaction(transaction) => transaction.steps().all(|step| step.reach() != Reach::OwnShard),
        }
    }
}
