//! The generation of each replica that this node has had. The notes are in the meta store, apart from the logs that may be lost.
//!
//! Invariant: a replica takes part only while its note says so. Its first records are on disk before the note, so a noted generation
//! without records has lost them.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slipring_model::Error;
use slipring_replica::stored;
use slipring_storage::MetaStore;
use slipring_tasks::{block_in_place, lock};

use crate::message::ShardId;

const NAME: &str = "shards/lives";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Note {
    #[serde(rename = "life")]
    pub(crate) generation: u64,
    pub(crate) stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Stage {
    #[serde(rename = "living")]
    Active,
    /// The replica has left its group, and its records may remain.
    Ended,
    /// The replica's records are gone, or belong to the halves of its split.
    Removed,
    /// The bucket has more shards now, and the records need no entry of this replica. Its log may remain.
    Retired,
}

pub(crate) struct Generations {
    meta: MetaStore,
    notes: Mutex<BTreeMap<ShardId, Note>>,
    /// The changes that wait for the next write. A split changes many notes at once.
    pending: Mutex<BTreeMap<ShardId, Option<Note>>>,
    /// Held while the disk writes, so that readers of the notes need not wait.
    writing: Mutex<()>,
}

impl Generations {
    pub(crate) fn open(meta: MetaStore) -> Result<Self, slipring_storage::Error> {
        let damaged = |error: serde_json::Error| slipring_storage::Error::Damaged {
            place: "the notes on shards".to_owned(),
            detail: error.to_string(),
        };
        let notes: Vec<(ShardId, Note)> = match meta.get(NAME)? {
            Some(json) => serde_json::from_slice(&json).map_err(damaged)?,
            None => Vec::new(),
        };
        Ok(Self {
            meta,
            notes: Mutex::new(notes.into_iter().collect()),
            pending: Mutex::default(),
            writing: Mutex::default(),
        })
    }

    pub(crate) fn shards(&self) -> Vec<ShardId> {
        self.notes.lock().keys().copied().collect()
    }

    pub(crate) fn get(&self, shard: ShardId) -> Option<Note> {
        self.notes.lock().get(&shard).copied()
    }

    /// The note of a shard. Without a note, the replicas of its ancestors count as an ended replica, because their records remain.
    pub(crate) fn get_or_inherit(&self, shard: ShardId) -> Option<Note> {
        let notes = self.notes.lock();
        notes.get(&shard).copied().or_else(|| {
            let ancestors = (1..=shard.of.ilog2()).map(|up| ShardId {
                number: shard.number >> up,
                of: shard.of >> up,
                ..shard
            });
            let generation = ancestors.filter_map(|id| Some(notes.get(&id)?.generation)).max()?;
            Some(Note { generation, stage: Stage::Ended })
        })
    }

    /// Changes a note on disk. Only the note of a deleted bucket may be removed.
    pub(crate) fn set(&self, shard: ShardId, note: Option<Note>) -> Result<(), Error> {
        self.pending.lock().insert(shard, note);
        let _only = lock(&self.writing);
        let mut changes = std::mem::take(&mut *self.pending.lock());
        if changes.is_empty() && self.get(shard) == note {
            return Ok(());
        }
        // A concurrent write may have taken this change from `pending` and then failed.
        changes.insert(shard, note);
        let mut notes = self.notes.lock().clone();
        for (shard, note) in changes {
            match note {
                Some(note) => notes.insert(shard, note),
                None => notes.remove(&shard),
            };
        }
        let json = serde_json::to_vec(&notes.iter().collect::<Vec<_>>()).expect("notes are plain data");
        block_in_place(|| self.meta.put(&[(NAME, &json)])).map_err(stored)?;
        *self.notes.lock() = notes;
        Ok(())
    }
}
