//! Finds out whether a request needs a transaction across shards: by the keys that it names, or by those that it has met.

use bytes::Bytes;
use slipring_model::{Position, record_name};
use slipring_service::keyspace::Reach;

use super::ShardRequest;

impl ShardRequest {
    /// Whether its node must run it as a transaction across shards.
    #[must_use]
    #[inline]
    pub fn spans_shards(&self) -> bool {
        self.spans_shards
    }

    /// Whether it cannot run in a job for the shard of its pipeline.
    #[must_use]
    #[inline]
    pub fn leaves_shard(&self) -> bool {
        self.spans_shards || self.is_elsewhere
    }

    /// Whether its last run has ended at a key of another shard, so that it may run again across shards.
    #[must_use]
    #[inline]
    pub fn has_met_other_shard(&self) -> bool {
        !self.spans_shards && self.failure.as_ref().is_some_and(slipring_model::Error::is_other_shard)
    }

    /// Whether it may run in one transaction across shards with other requests. A service that reads may report revisions, which
    /// the changes of those requests do not have yet.
    #[must_use]
    pub fn may_share_transaction(&self) -> bool {
        self.spans_shards
            && self.watched().is_empty()
            && !self.is_large()
            && self
                .steps
                .iter()
                .all(|step| step.is_on_demand() || step.service() == "kv" && step.ignores_value())
    }

    /// Whether it looks at no byte of a string, and has either only reads or only writes. Those get different stand-ins for a value.
    #[must_use]
    pub fn ignores_values(&self) -> bool {
        let is_read = self.is_read();
        self.steps.iter().all(|step| step.ignores_value() && step.is_read() == is_read)
    }

    /// The names of the records that it will probably read. It may read others too.
    #[must_use]
    pub fn declared_names(&self) -> Vec<Bytes> {
        let mut names = Vec::new();
        for step in &self.steps {
            if step.is_on_demand() {
                names.extend(
                    step.key_uses()
                        .into_iter()
                        .map(|used| Bytes::copy_from_slice(&record_name::of_key(&used.key))),
                );
            } else {
                names.push(step.key().clone());
                names.extend(step.scope().names);
            }
        }
        // The request rejects such a key when it runs.
        names.retain(|name| name.len() <= slipring_model::limits::RECORD_NAME_BYTES_MAX);
        names
    }

    /// Says whether its transaction has dropped a run and waits for the next one. A long script can be killed meanwhile.
    pub fn set_between_runs(&self, is_between_runs: bool) {
        for step in &self.steps {
            step.set_between_runs(is_between_runs);
        }
    }

    /// Notes whether it names a key outside of the shard to which it is sent.
    pub(crate) fn note_places(&mut self, shard: u8, shards: u8) {
        let is_outside = |name: &Bytes| Position::of(name).shard(shards) != shard;
        self.spans_shards = self.steps.iter().any(|step| step.reach() == Reach::SeveralShards)
            || self.transaction.is_some()
                && (self.watched().iter().any(|(name, _)| is_outside(name))
                    || self
                        .steps
                        .iter()
                        .any(|step| is_outside(step.key()) || step.scope().names.iter().any(is_outside)));
    }

    /// Follows a split. Returns whether it stays within the shard of its pipeline.
    pub(crate) fn place_again(&mut self, shard: u8, shards: u8) -> bool {
        let own = self.position().shard(shards);
        self.is_elsewhere = own != shard;
        if !self.spans_shards {
            self.note_places(own, shards);
        }
        !self.leaves_shard()
    }

    /// Makes it a transaction across shards after it [has met another shard](Self::has_met_other_shard), if it may become one.
    pub(crate) fn widen(&mut self) -> bool {
        self.spans_shards = self.may_span_shards();
        self.failure.take_if(|_| self.spans_shards);
        self.spans_shards
    }

    pub(super) fn may_span_shards(&self) -> bool {
        self.steps.iter().all(|step| step.reach() != Reach::OwnShard)
    }
}
