//! The content of the store at one moment.
//!
//! The store locks its list of tables while it syncs a new list. A snapshot contains the list, so its reads take no lock.
//! A table that the store has merged stays on disk until the last snapshot with it is dropped.

use std::ops::Range;
use std::sync::Arc;

use fjall::{AbstractTree, AnyTree, Slice};
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{SeqNo, Tree};

use super::record::PLACE_BYTES;
use super::sealed::{Opened, ReadRange, Stored};
use crate::seal::Seal;

type Get = Box<dyn Fn(&[u8]) -> lsm_tree::Result<Option<Slice>> + Send + Sync>;

/// The content, in functions because the library exports no names for its lists.
pub(super) struct Snapshot {
    /// Reads one record. The engine writes only whole tables, so the store has no records in its memory.
    get: Get,
    range: ReadRange,
    seal: Option<Arc<Seal>>,
}

impl Snapshot {
    /// The present content. May wait for the disk.
    pub(super) fn of(tree: &AnyTree, seal: Option<&Arc<Seal>>) -> Self {
        let content = tree.get_version_history_lock().latest_version();
        let range = move |keys: Range<&[u8]>| -> Stored {
            Box::new(Tree::create_internal_range(content.clone(), &keys, SeqNo::MAX, None))
        };
        Self { get: get_from_tables(tree), range: Arc::new(range), seal: seal.cloned() }
    }

    /// The record of a key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Slice>, fjall::Error> {
        let Some(seal) = &self.seal else { return self.get_stored(key) };
        let key = seal.key(key);
        Ok(self.get_stored(&key)?.map(|record| seal.open_record(&key, &record)))
    }

    fn get_stored(&self, key: &[u8]) -> Result<Option<Slice>, fjall::Error> {
        Ok((self.get)(key)?)
    }

    /// The records from one key up to another one, which must be the first key of a position.
    pub(super) fn range(&self, keys: Range<&[u8]>) -> Stored {
        let Some(seal) = &self.seal else { return (self.range)(keys) };
        let first = keys.start.get(..PLACE_BYTES).unwrap_or(keys.start);
        Box::new(Opened::new(&self.range, first..keys.end, Arc::clone(seal), keys.start))
    }
}

/// The lookup in the tables, the newest first.
fn get_from_tables(tree: &AnyTree) -> Get {
    let levels = tree.current_version();
    let runs = levels.iter_levels().flat_map(|level| level.iter().cloned()).collect::<Vec<_>>();
    Box::new(move |key| {
        let hash = Filter::get_hash(key);
        for table in runs.iter().filter_map(|run| run.get_for_key(key)) {
            if let Some(found) = table.get(key, SeqNo::MAX, hash)? {
                return Ok((!found.is_tombstone()).then_some(found.value));
            }
        }
        Ok(None)
    })
}
