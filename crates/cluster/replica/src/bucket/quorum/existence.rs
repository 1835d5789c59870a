//! A collection exists while it has a member. Its header repeats that fact for commands that read no members.
//!
//! A merge or an expiry can make the two disagree. The replica then notes the key as *doubted*, and a background transaction writes the
//! header again. That write removes no member, so a mistake loses nothing.
//!
//! The key of another service ends in the same way when its last cell expires, if it is *hollow*: only an empty header is left.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use slipring_model::limits::SCAN_PIECE_RECORDS;
use slipring_model::{Error, Position, limits, record_name};
use slipring_ring::EXTREMES_LEVEL;
use slipring_service::{Cell, Kind};

use crate::bucket::transaction::records::cells_of;
use crate::bucket::{Merged, Partition, QuorumReplica, decode};
use crate::failure::stored;

impl QuorumReplica {
    /// Lets writes store their intents from now on. Every node that may receive them must read them.
    pub fn use_intents(&self, is_allowed: bool) {
        for partition in &self.partitions {
            let mut partition = slipring_tasks::lock(partition);
            partition.quorum.uses_intents = is_allowed && partition.quorum.keeps_tombstones;
        }
    }

    /// Sets the protocol version of every node that may ever get its cells, in any cluster.
    pub fn use_cell_level(&self, level: u8) {
        self.cell_level.store(level, Ordering::Release);
    }

    /// Whether all those nodes merge the extremes of scores, and accept cells that exceed the usual frame.
    pub(crate) fn has_newest_cells(&self) -> bool {
        self.cell_level.load(Ordering::Acquire) >= EXTREMES_LEVEL
    }

    /// The largest cell that every node accepts that may ever receive its records, in any cluster.
    #[must_use]
    pub fn sent_cell_bytes_max(&self) -> usize {
        if self.has_newest_cells() { limits::CELL_BYTES_MAX } else { limits::TRANSACTION_BYTES_MAX }
    }

    /// Notes that the header of a record's key may disagree with its members.
    pub(crate) fn doubt_key(&self, name: &[u8]) {
        self.doubted.add(record_name::split(name).0, &[]);
    }

    /// Notes the work that the merged cell in `partition.scratch` leaves. `header` is the stored header of a member.
    #[inline]
    pub(crate) fn note_merged(
        &self,
        name: &[u8],
        header: Option<&[u8]>,
        merged: &Merged,
        partition: &mut Partition,
    ) {
        if let Some(conflicts) = self.hooks.conflicts.as_ref().filter(|_| merged.has_new_loser) {
            conflicts.add(name, &partition.scratch);
        }
        let Some(difference) = &merged.difference else { return };
        if let Some(lost) = &merged.lost_renewal {
            self.note_lost_renewal(name, lost);
        }
        if merged.may_disagree {
            self.doubt_key(name);
        }
        match header {
            Some(header) => self.note_member(partition, name, header, difference.is.is_live),
            None => partition.quorum.early_sums.note_header(name, &partition.scratch),
        }
    }

    fn note_member(&self, partition: &mut Partition, name: &[u8], record: &[u8], is_live: bool) {
        let Ok(header) = Cell::decode(record) else { return };
        let (key, subkey) = record_name::split(name);
        if partition.quorum.uses_intents
            && let Ok(member) = Cell::decode(&partition.scratch)
        {
            partition.quorum.early_sums.note_member(key, &header, &member);
        }
        if !is_live || header.is_emptied() {
            self.doubt_key(name);
        } else if let Some(conflicts) = &self.hooks.conflicts
            && !is_of_kind(subkey, header.kind())
            && header.has_value()
            && self.policy.service == "kv"
        {
            conflicts.add(key, record);
        }
    }

    /// Whether a header may disagree with the members in this copy. Members that expire after `expired_ms` still count.
    ///
    /// # Errors
    /// The header is damaged, or the engine has failed.
    pub fn may_disagree(&self, name: &[u8], expired_ms: u64) -> Result<bool, Error> {
        let position = Position::of(name);
        let record = self.cell(position, name)?;
        let header = decode(record.as_deref())?;
        let is_emptied = header.is_emptied();
        let kind = header.kind();
        // The key of another service stays if a request removes its last cell.
        if !is_emptied && (kind == Kind::String || header.value(expired_ms).is_none()) {
            return Ok(false);
        }
        let is_member = |_: &[u8], subkey: &[u8], cell: &Cell<'_>| match is_emptied {
            true => cell.has_value(),
            false => is_of_kind(Some(subkey), kind) && cell.value(expired_ms).is_some(),
        };
        Ok(self
            .has_member(name, &header, SCAN_PIECE_RECORDS, is_member)?
            .is_none_or(|has_member| has_member == is_emptied))
    }

    /// Whether this copy of a key may be hollow.
    ///
    /// # Errors
    /// The header is damaged, or the engine has failed.
    pub fn may_be_hollow(&self, name: &[u8]) -> Result<bool, Error> {
        let record = self.cell(Position::of(name), name)?;
        let header = decode(record.as_deref())?;
        Ok(header.only_holds_cells()
            && self.has_member(name, &header, SCAN_PIECE_RECORDS, |_, _, cell| cell.has_value())?
                != Some(true))
    }

    /// Whether this copy of a key has more than `count` cells.
    ///
    /// # Errors
    /// The engine has failed.
    pub fn has_more_cells(&self, header: &[u8], count: usize) -> Result<bool, Error> {
        let mut visited = 0;
        let visit = &mut |_, _: &[u8], _: Option<&[u8]>| {
            visited += 1;
            visited <= count
        };
        self.engine.scan(self.id, Position::of(header).of_cells(), None, visit).map_err(stored)?;
        Ok(visited > count)
    }

    /// The names and cells of the members of a collection that has lost against another type.
    ///
    /// # Errors
    /// A record is damaged, or the key has more than 80 MiB.
    pub fn displaced_members(&self, name: &Bytes, header: &Cell<'_>) -> Result<Vec<(Bytes, Vec<u8>)>, Error> {
        if self.policy.service != "kv" || header.cleared().is_none() || header.value(0).is_none() {
            return Ok(Vec::new());
        }
        let mut cells = cells_of(self, name, &mut 0)?;
        cells.retain(|(name, record)| {
            !is_of_kind(record_name::split(name).1, header.kind())
                && Cell::decode(record).is_ok_and(|cell| is_announced(&cell, header))
        });
        Ok(cells)
    }
}

/// Whether a subkey names a member of a collection of this kind.
pub(crate) fn is_of_kind(subkey: Option<&[u8]>, kind: Kind) -> bool {
    subkey.and_then(<[u8]>::first) == Some(&(kind as u8))
}

/// Whether the header has seen the writes of a cell. If not, a header of the cell's own kind is still on its way.
pub(crate) fn is_announced(cell: &Cell<'_>, header: &Cell<'_>) -> bool {
    cell.siblings.iter().all(|sibling| header.context.covers(sibling.dot))
}
