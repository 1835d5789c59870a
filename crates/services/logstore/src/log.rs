//! One log: its head, its tiles, and its entries in chunks.
//!
//! An append writes new chunks, and changes only the head and the last tile of each level. So its cost does not grow with the log.
//!
//! Invariant: a chunk lies within one tile of level 0, and that tile lists its beginning.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use crate::tlog::tree::{self, Subtree};
use crate::tlog::{Frontier, Hash, TILE_HEIGHT, TILE_WIDTH, Tile, bundle, leaf_hash};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind};

use crate::records::{Key, Records, damaged};
use crate::request::{Answer, Head, Query};

/// A chunk ends with the entry that reaches this size, so that the read of one entry is cheap.
const CHUNK_BYTES: usize = 32 * 1024;
/// An answer ends with the entry that reaches this size.
const ANSWER_BYTES: usize = 512 * 1024;

#[derive(Default, Serialize, Deserialize)]
struct StoredTile {
    hashes: Bytes,
    /// The places within the tile at which chunks begin. Empty above level 0.
    starts: Vec<u8>,
}

/// A log during one request.
pub(crate) struct Log<'n> {
    name: &'n str,
    tree: Frontier,
    tiles: BTreeMap<(u8, u64), StoredTile>,
}

impl<'n> Log<'n> {
    pub(crate) fn open(records: &Records<'_, '_>, name: &'n str) -> Result<Option<Self>, Error> {
        let Some(head) = records.read::<Head>(Key::Head(name))? else { return Ok(None) };
        Ok(Some(Self { tree: head.tree().ok_or_else(damaged)?, ..Self::empty(name) }))
    }

    pub(crate) fn empty(name: &'n str) -> Self {
        Self { name, tree: Frontier::default(), tiles: BTreeMap::new() }
    }

    pub(crate) fn size(&self) -> u64 {
        self.tree.size()
    }

    /// Returns the head before.
    pub(crate) fn append(mut self, records: &mut Records<'_, '_>, entries: &[u8]) -> Result<Head, Error> {
        let (before, mut first, mut chunk) = (Head::of(&self.tree), self.size(), Vec::new());
        let mut added = BTreeMap::<(u8, u64), (Vec<u8>, Vec<u8>)>::new();
        let mut entries = bundle::entries(entries).peekable();
        while let Some(entry) = entries.next() {
            let stored = entry.and_then(|entry| bundle::push(&mut chunk, entry).map(|()| entry));
            let entry = stored.map_err(|reason| Error::new(ErrorKind::Invalid, reason.to_string()))?;
            self.tree.push(leaf_hash(entry), |subtree, hash| {
                if subtree.height.is_multiple_of(TILE_HEIGHT) {
                    added.entry(subtree.tile()).or_default().0.extend_from_slice(&hash);
                }
            });
            if chunk.len() >= CHUNK_BYTES
                || self.size().is_multiple_of(TILE_WIDTH)
                || entries.peek().is_none()
            {
                records.write(Key::Chunk(self.name, first), &Bytes::from(std::mem::take(&mut chunk)))?;
                added.entry((0, first / TILE_WIDTH)).or_default().1.push((first % TILE_WIDTH) as u8);
                first = self.size();
            }
        }
        for (place, (hashes, starts)) in added {
            let key = Key::Tile(self.name, place);
            let old: StoredTile = records.read(key)?.unwrap_or_default();
            let hashes = [&old.hashes[..], &hashes].concat().into();
            records.write(key, &StoredTile { hashes, starts: [old.starts, starts].concat() })?;
        }
        records.write(Key::Head(self.name), &Head::of(&self.tree))?;
        Ok(before)
    }

    pub(crate) fn read(mut self, records: &Records<'_, '_>, query: Query) -> Result<Answer, Error> {
        let present = self.size();
        let within = |size: Option<u64>| Some(size.unwrap_or(present)).filter(|size| *size <= present);
        let proof = match query {
            Query::Head => Some((present, Vec::new())),
            Query::Inclusion { index, size } => {
                within(size).and_then(|size| Some((size, tree::inclusion_ranges(index, size)?)))
            }
            Query::Consistency { old, size } => {
                within(size).and_then(|size| Some((size, tree::consistency_ranges(old, size)?)))
            }
            Query::Entries { from, count } if from < present => {
                return self
                    .entries(records, from..present.min(from.saturating_add(count)))
                    .map(Answer::Bytes);
            }
            Query::Tile { level, index, width }
                if (Tile { level: Some(level), index, width }).within(present).is_some() =>
            {
                let (hashes, bytes) =
                    (&self.tile(records, (level, index))?.hashes, usize::from(width) * size_of::<Hash>());
                return hashes
                    .get(..bytes)
                    .map(|part| Answer::Bytes(hashes.slice_ref(part)))
                    .ok_or_else(damaged);
            }
            Query::Entries { .. } | Query::Tile { .. } => None,
        };
        let Some((size, ranges)) = proof else { return Ok(Answer::TooShort(present)) };
        let root = if size == present { self.tree.root() } else { self.hash(records, 0..size)? };
        let proof = ranges.into_iter().map(|range| self.hash(records, range)).collect::<Result<_, _>>()?;
        Ok(Answer::Tree { size, root, proof })
    }

    fn entries(&mut self, records: &Records<'_, '_>, wanted: Range<u64>) -> Result<Bytes, Error> {
        let (tile, place) = (wanted.start / TILE_WIDTH, wanted.start % TILE_WIDTH);
        let starts = self.tile(records, (0, tile))?.starts.iter().map(|start| u64::from(*start));
        let mut index =
            tile * TILE_WIDTH + starts.filter(|start| *start <= place).max().ok_or_else(damaged)?;
        let mut found = Vec::new();
        while index < wanted.end && found.len() < ANSWER_BYTES {
            let chunk = records.read::<Bytes>(Key::Chunk(self.name, index))?;
            for entry in bundle::entries(&chunk.filter(|chunk| !chunk.is_empty()).ok_or_else(damaged)?) {
                if wanted.contains(&index) {
                    entry.and_then(|entry| bundle::push(&mut found, entry)).map_err(|_| damaged())?;
                }
                index += 1;
            }
        }
        Ok(found.into())
    }

    fn hash(&mut self, records: &Records<'_, '_>, range: Range<u64>) -> Result<Hash, Error> {
        tree::range_hash(range, |subtree: Subtree| {
            subtree.hash_in(&self.tile(records, subtree.tile())?.hashes).ok_or_else(damaged)
        })
    }

    fn tile(&mut self, records: &Records<'_, '_>, place: (u8, u64)) -> Result<&StoredTile, Error> {
        Ok(match self.tiles.entry(place) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(records.read(Key::Tile(self.name, place))?.ok_or_else(damaged)?),
        })
    }
}
