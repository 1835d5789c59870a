//! The packs that a batch has read, so that neither its next read nor its write must look them up and decode them again.

use std::ops::Range;

use slipring_model::Position;
use smallvec::SmallVec;

use super::codec::{Decoded, Record};
use super::{PackedEngine, damaged, pack_position};
use crate::{Error, RecordKey};

/// The most keys in a cache. Further keys take turns in its last place.
const KEYS_MAX: usize = 64;

/// The packs of some keys. Its owner must exclude other writes to these keys, and clear it after its own write.
#[derive(Default)]
pub struct PackCache {
    keys: Vec<CachedKey>,
    records: Decoded,
}

pub(super) struct CachedKey {
    /// The position of its header.
    pub(super) position: Position,
    header: SmallVec<u8, 48>,
    /// The numbers of its records. Empty if it has no pack.
    records: Range<usize>,
    may_have_loose_member: bool,
    pub(super) may_have_loose_header: bool,
}

/// The place of a record, as far as a [`PackCache`] knows it.
pub enum PackLookup<'c> {
    /// The pack has this cell.
    Packed(&'c [u8]),
    /// The record may be in [`PackedEngine::inner`], under its own name.
    Loose,
    /// There is no such record.
    Absent,
}

impl PackCache {
    /// Reads the pack of a key, unless it is the key that was loaded last. `header` must have the position of its name.
    ///
    /// # Errors
    /// As [`Engine::read`](crate::Engine::read).
    pub fn load(&mut self, engine: &PackedEngine, header: RecordKey<'_>) -> Result<(), Error> {
        if self.keys.last().is_some_and(|key| key.is_of(header)) {
            return Ok(());
        }
        if self.keys.len() == KEYS_MAX
            && let Some(last) = self.keys.pop()
        {
            self.records.truncate(last.records.start);
        }
        let place = RecordKey { position: pack_position(header.position), ..header };
        let first = self.records.len();
        if place.position != header.position && engine.may_have_pack(place) {
            let mut decoded = None;
            engine
                .inner()
                .read(place, &mut |bytes| decoded = bytes.map(|bytes| self.records.append(bytes)))?;
            decoded.transpose().map_err(|_| damaged(place))?;
        }
        self.keys.push(CachedKey {
            position: header.position,
            header: SmallVec::from(header.key),
            records: first..self.records.len(),
            may_have_loose_member: place.position == header.position || engine.may_have_loose_member(place),
            may_have_loose_header: true,
        });
        Ok(())
    }

    /// Finds the header or a member of the key that was loaded last.
    #[must_use]
    pub fn find(&self, subkey: Option<&[u8]>) -> PackLookup<'_> {
        let Some(key) = self.keys.last() else { return PackLookup::Loose };
        match self.records.find(key.records.clone(), subkey) {
            Some(cell) => PackLookup::Packed(cell),
            None if subkey.is_none() || key.may_have_loose_member => PackLookup::Loose,
            None => PackLookup::Absent,
        }
    }

    /// Notes that the key that was loaded last has no loose header.
    pub fn note_no_header(&mut self) {
        if let Some(key) = self.keys.last_mut() {
            key.may_have_loose_header = false;
        }
    }

    /// The subkeys and cells of the key that was loaded last, unless it may have loose members.
    #[must_use]
    pub fn all_members(&self) -> Option<impl Iterator<Item = (&[u8], &[u8])>> {
        let key = self.keys.last().filter(|key| !key.may_have_loose_member)?;
        Some(self.records_of(key).filter_map(|(subkey, cell)| Some((subkey?, cell))))
    }

    /// Forgets all keys.
    pub fn clear(&mut self) {
        self.keys.clear();
        self.records.truncate(0);
    }

    pub(super) fn key(&self, pack: RecordKey<'_>) -> Option<&CachedKey> {
        self.keys.iter().find(|key| key.is_of(pack))
    }

    pub(super) fn records_of(&self, key: &CachedKey) -> impl ExactSizeIterator<Item = Record<'_>> + use<'_> {
        self.records.some(key.records.clone())
    }
}

impl CachedKey {
    /// Whether its header or its pack is at this place.
    #[inline]
    fn is_of(&self, at: RecordKey<'_>) -> bool {
        pack_position(self.position) == pack_position(at.position) && *self.header == *at.key
    }
}
