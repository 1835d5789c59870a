//! The batches that a crash can still take from a simulated disk, with the records that they have replaced.

use std::collections::{BTreeMap, VecDeque};

use slipring_model::{BucketId, Position, planted};

use crate::RecordKey;

/// The simulated memtable is flushed after this many unlogged batches.
const UNLOGGED_MAX: usize = 12;
/// The simulated memtable is also flushed with this many batches behind the first unlogged one.
const BATCHES_MAX: usize = 4096;

/// The key of a record, owned.
pub(super) type OwnedKey = (BucketId, Position, Vec<u8>);

/// How far a batch has come. A crash that takes one stage also takes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Unlogged,
    Logged,
    /// Part of the last sync, which the mark has not followed yet.
    Synced,
    Marked,
}

/// A record's state before a batch changed it.
#[derive(Clone)]
pub(super) struct Before {
    pub(super) at: OwnedKey,
    pub(super) record: Option<Vec<u8>>,
    pub(super) was_damaged: bool,
}

impl Before {
    pub(super) fn key(&self) -> RecordKey<'_> {
        RecordKey { bucket: self.at.0, position: self.at.1, key: &self.at.2 }
    }
}

#[derive(Clone)]
struct Batch {
    stage: Stage,
    replaced: Vec<Before>,
}

/// The batches from the oldest one that is not safe.
#[derive(Clone, Default)]
pub(super) struct History {
    batches: VecDeque<Batch>,
    unlogged: usize,
}

impl History {
    pub(super) fn push(&mut self, stage: Stage, replaced: Vec<Before>) {
        self.batches.push_back(Batch { stage, replaced });
        self.unlogged += usize::from(stage == Stage::Unlogged);
    }

    pub(super) fn is_flush_due(&self) -> bool {
        self.unlogged >= UNLOGGED_MAX || self.unlogged > 0 && self.batches.len() >= BATCHES_MAX
    }

    pub(super) fn flush(&mut self) {
        *self = Self::default();
    }

    pub(super) fn count(&self, stage: Stage) -> usize {
        self.batches.iter().filter(|batch| batch.stage == stage).count()
    }

    /// Advances the logged batches to `stage`. They prove the sync before them, as the mark would.
    pub(super) fn sync(&mut self, stage: Stage) {
        for batch in self.batches.iter_mut().rev().take_while(|batch| batch.stage != Stage::Marked) {
            batch.stage = match batch.stage {
                Stage::Unlogged => Stage::Unlogged,
                Stage::Logged => stage,
                Stage::Synced | Stage::Marked => Stage::Marked,
            };
        }
        while self.batches.pop_front_if(|batch| batch.stage == Stage::Marked).is_some() {}
    }

    /// Drops the batches of all stages up to `last`, except for the first `kept` of that stage. Returns the records to restore.
    pub(super) fn lose(&mut self, last: Stage, mut kept: usize) -> Vec<Before> {
        let mut restored = BTreeMap::new();
        self.unlogged = 0;
        for mut batch in std::mem::take(&mut self.batches) {
            let is_spared = batch.stage == last && kept > 0;
            kept -= usize::from(is_spared);
            if batch.stage > last || is_spared {
                // This write stays. If a later crash takes it, it must not uncover a write that is lost already.
                for before in &mut batch.replaced {
                    if let Some(earlier) = restored.remove(&before.at) {
                        *before = earlier;
                    }
                }
                self.batches.push_back(batch);
                continue;
            }
            // Planted bug: a segment of the WAL is reused before the flush that replaces it.
            if batch.stage == Stage::Unlogged && planted("ReuseSegmentEarly") {
                batch.replaced.retain(|before| !before.key().is_raft_entry());
            }
            for before in batch.replaced {
                restored.entry(before.at.clone()).or_insert(before);
            }
        }
        restored.into_values().collect()
    }
}
