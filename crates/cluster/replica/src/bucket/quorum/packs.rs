//! Reads the records of one key. A small key is a pack: one record of the engine contains its header and its members.

use slipring_model::{Error, record_name};
use slipring_storage::{PackCache, PackLookup, RecordKey};

use crate::bucket::QuorumReplica;
use crate::failure::stored;

impl QuorumReplica {
    /// From now on, leaves small keys loose. Tests compare such a copy with a packed one.
    pub fn stop_packing(&self) {
        if let Some(packed) = &self.hooks.packed {
            packed.stop_packing();
        }
    }

    /// Prepares the reads of a key. The caller must hold its partition for as long as it uses `packs`.
    pub(crate) fn open_key(&self, header: RecordKey<'_>, packs: &mut PackCache) -> Result<(), Error> {
        self.note_use(header.position);
        let Some(packed) = &self.hooks.packed else { return Ok(()) };
        self.noting(header.position, header.key, packs.load(packed, header).map_err(stored))
    }

    /// Calls `with` if a record of the key that was opened last exists. Otherwise as [`RecordStore::read`](crate::RecordStore::read).
    #[inline]
    pub(crate) fn read_of_key(
        &self,
        header: RecordKey<'_>,
        subkey: Option<&[u8]>,
        packs: &mut PackCache,
        mut with: impl FnMut(&[u8]),
    ) -> Result<(), Error> {
        match packs.find(subkey) {
            PackLookup::Packed(record) => with(record),
            PackLookup::Absent => {}
            PackLookup::Loose => {
                let engine = self.hooks.packed.as_ref().map_or(self.engine.as_ref(), |packed| packed.inner());
                let position = subkey.map_or(header.position, |subkey| header.position.of_cell(subkey));
                let name = subkey.map(|subkey| record_name::of_cell(header.key, subkey));
                self.read_from(engine, position, name.as_deref().unwrap_or(header.key), &mut |record| {
                    match record {
                        Some(record) => with(record),
                        None if subkey.is_none() => packs.note_no_header(),
                        None => {}
                    }
                })?;
            }
        }
        Ok(())
    }
}
