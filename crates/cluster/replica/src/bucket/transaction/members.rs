//! Turns the changes of a keyspace into the cells of headers and members, in a quorum bucket.
//!
//! A member may arrive before the header that creates its key, and is hidden until then. A request that creates the key here has not
//! seen that member, so its write is concurrent with the stored one.

use std::borrow::Cow;

use bytes::Bytes;
use slipring_model::{Dot, Error, Timestamp, planted};
use slipring_service::keyspace::{KeyChange, Removal, Write, revival, undeclared};
use slipring_service::{Cell, Cells, Change, Kind, Rules};
use smallvec::SmallVec;

use super::super::{CellAddress, QuorumReplica, decode};
use super::Transaction;
use super::read_set::{ReadSet, Stored};
use super::removal::{HeldMembers, room_beside};
use super::uses::UsedKey;
use crate::bucket::records::partition::Edit;

/// The records that a transaction has read of one key.
pub(super) struct DeclaredKey<'r> {
    pub(super) header: &'r Stored<'r>,
    pub(super) used: &'r UsedKey,
    /// The record of each subkey in `used`.
    pub(super) members: &'r [Stored<'r>],
    /// The timestamp of a member that the transaction does not name, if it has looked for one.
    pub(super) witness: Option<Timestamp>,
    /// Whether this copy has all that a quorum has of the key. If the key may have members, it then has a summary.
    pub(super) is_whole: bool,
}

impl<'r> DeclaredKey<'r> {
    /// Finds a key among those of a transaction, which are in the order of their names.
    pub(super) fn find<'k>(keys: &'k [Self], name: &[u8]) -> Result<&'k Self, Error> {
        let index = keys.binary_search_by_key(&name, |key| key.header.name).ok();
        index.and_then(|index| keys.get(index)).ok_or_else(undeclared)
    }

    /// The record of a named member. `rank` is its place among the changed ones, which usually are all named ones.
    fn member(&self, subkey: &[u8], rank: usize) -> Option<&'r Stored<'r>> {
        let subkeys = &self.used.subkeys;
        if subkeys.get(rank).is_some_and(|named| named.as_slice() == subkey) {
            return self.members.get(rank);
        }
        self.members.get(subkeys.binary_search_by_key(&subkey, |named| named).ok()?)
    }
}

/// Writes the changed keys of one transaction.
pub(super) struct MemberWriter<'w, 't> {
    pub(super) bucket: &'w QuorumReplica,
    pub(super) transaction: &'w mut Transaction<'t>,
    pub(super) keys: &'w [DeclaredKey<'w>],
    pub(super) address: &'w CellAddress<'w>,
    pub(super) rules: &'static dyn Rules,
    pub(super) now_ms: u64,
    /// The names and new records of the members whose hidden value has lost. The journal gets them after the commit.
    pub(super) conflicts: Vec<(Vec<u8>, Vec<u8>)>,
}

impl<'w> MemberWriter<'w, '_> {
    pub(super) fn change_keys(&mut self, mut keys: Vec<KeyChange>) -> Result<(), Error> {
        if keys.is_empty() {
            return Ok(());
        }
        let bucket = self.bucket;
        let mut room = if keys.iter().any(|key| key.is_cleared) { room_beside(&keys) } else { 0 };
        let mut removals = SmallVec::<_, 1>::new();
        // The timestamp must follow that of every replaced write, so all reads come first.
        let mut unnamed = ReadSet::default();
        for key in &mut keys {
            let declared = DeclaredKey::find(self.keys, &key.name)?;
            removals.push((declared, self.removal(declared, key, &mut room)?));
            let header = bucket.at(declared.header.position, &key.name);
            let packs = &mut self.transaction.writes.packs;
            for (rank, (subkey, _)) in key.members.iter().enumerate() {
                if declared.member(subkey, rank).is_none() {
                    bucket.open_key(header, packs)?;
                    unnamed.load(bucket, header, Some(subkey), packs)?;
                }
            }
        }
        let unnamed = unnamed.decode(bucket)?;
        let stamp = self.stamp(&unnamed)?;
        let mut unnamed = unnamed.iter();
        for (key, (declared, removal)) in keys.iter_mut().zip(removals) {
            self.change_key(declared, key, removal, &mut unnamed, stamp)?;
        }
        Ok(())
    }

    /// Makes a header say whether its key has members. Members that expire after `expired_ms` keep it alive.
    pub(super) fn reconcile(&mut self, name: &[u8], expired_ms: u64) -> Result<(), Error> {
        let declared = DeclaredKey::find(self.keys, name)?;
        let header = &declared.header.cell;
        let Some(members) = self.held_members(declared) else { return Ok(()) };
        if header.is_emptied() && members.has_any(self.now_ms)? {
            let stamp = self.stamp(&[])?;
            return self.write_header(declared.header, header, &revival(header), header.member_kind(), stamp);
        }
        // Without intents the key would be cleared, together with members that are still on their way.
        let may_end =
            self.merges() || self.address.is_alone || !self.transaction.partition.quorum.keeps_tombstones;
        let is_collection = Cells::new(header, self.now_ms).kind() != Kind::String;
        if may_end && (header.is_emptied() || is_collection && !members.has_any(expired_ms)?) {
            self.change_keys(vec![KeyChange::emptied(Bytes::copy_from_slice(name))])?;
        }
        Ok(())
    }

    fn merges(&self) -> bool {
        self.transaction.partition.merges(self.address.is_alone)
    }

    /// A timestamp after those of all declared records, and of some others.
    fn stamp(&self, unnamed: &[Stored<'_>]) -> Result<Timestamp, Error> {
        let mut last = unnamed.iter().map(|stored| stored.cell.last_stamp()).max().unwrap_or_default();
        for key in self.keys {
            last = last.max(key.header.cell.last_stamp());
            last = last.max(key.witness.unwrap_or_default());
            for member in key.members {
                last = last.max(member.cell.last_stamp());
            }
        }
        self.transaction.stamp_after(last, self.address)
    }

    fn held_members(&self, key: &DeclaredKey<'w>) -> Option<HeldMembers<'_>> {
        let Stored { name, cell, .. } = key.header;
        let summary = self.transaction.partition.quorum.summaries.whole(name).filter(|_| key.is_whole)?;
        Some(HeldMembers { bucket: self.bucket, name, header: cell, summary, rules: self.rules })
    }

    /// Decides how a key loses its old members, and adds their removals to its changes.
    fn removal(
        &self,
        declared: &DeclaredKey<'w>,
        key: &mut KeyChange,
        room: &mut usize,
    ) -> Result<Removal, Error> {
        // Planted bug: the removal of the last visible member also removes members that are still on their way.
        if !key.is_cleared || !self.merges() || planted("LastRemovalClears") {
            return Ok(Removal::Clearing);
        }
        let header = &declared.header.cell;
        let had_members = Cells::new(header, self.now_ms).kind() != Kind::String
            || header.is_emptied_at(self.now_ms)
            || header.is_emptied() && key.header.is_none();
        let keeps_kind = key.header.as_ref().is_none_or(|new| new.kind == header.member_kind());
        let Some(members) = self.held_members(declared).filter(|_| had_members && keeps_kind) else {
            return Ok(Removal::Clearing);
        };
        let awaits_member =
            header.awaits_member(members.summary.held(), self.transaction.partition.quorum.floors.seen);
        members.remove(key, awaits_member, self.now_ms, room)
    }

    /// `unnamed` yields the records of the changed members that `declared` lacks, in their order.
    fn change_key<'r>(
        &mut self,
        declared: &DeclaredKey<'r>,
        key: &mut KeyChange,
        removal: Removal,
        unnamed: &mut std::slice::Iter<'r, Stored<'r>>,
        stamp: Timestamp,
    ) -> Result<(), Error> {
        let mut stored_member = |subkey: &[u8], rank| {
            declared.member(subkey, rank).or_else(|| unnamed.next()).expect("each member was read")
        };
        let mut header = Cow::Borrowed(&declared.header.cell);
        let may_lack_keys = self.bucket.may_lack_keys(self.address);
        let mut cells = Cells::new(&header, self.now_ms);
        cells.follow(self.rules);
        cells.expect_late_writes(self.merges());
        cells.expect_stand_ins(self.transaction.partition.has_stand_ins(self.address.is_alone));
        if may_lack_keys {
            cells.expect_other_keys();
        }
        let mut cleared = declared.header.cleared();
        let kind = match (&key.header, &removal) {
            (Some(new), _) => new.kind,
            (None, Removal::Clearing) => Kind::String,
            (None, _) => header.member_kind(),
        };
        let shows_members =
            header.member_kind() == kind && (cells.value().is_some() || header.is_emptied_at(self.now_ms));
        let may_hide_members = key.header.is_some() && !shows_members && self.merges();
        if let Removal::Held(held) = &removal {
            cleared.to_mut().join(held);
        }
        let Some(write) = key.of_merging_header(&header, cells, removal, self.now_ms) else {
            // The next key must find its own records in `unnamed`.
            for (rank, (subkey, _)) in key.members.iter().enumerate() {
                stored_member(subkey, rank);
            }
            return Ok(());
        };
        if matches!(write.change, Change::Clear { .. }) {
            let partition = &mut *self.transaction.partition;
            if may_lack_keys {
                // Other replicas may have members that this one has evicted. A clearing that covers no write would add to them.
                partition.counter = partition.counter.max(1);
                header.to_mut().context.add(Dot { actor: self.address.actor, counter: partition.counter });
            }
            cleared.to_mut().join(&header.context);
            self.bucket.find_early_sums(partition, &key.name, self.address.is_alone)?;
            if let Some(sums) = partition.quorum.early_sums.under(&key.name, &header) {
                cleared.to_mut().join(sums);
            }
        }
        let mark = self.transaction.writes.mark();
        let keeps_extremes = self.merges() && self.bucket.has_newest_cells();
        for (rank, (subkey, mut member)) in key.members.drain(..).enumerate() {
            if !keeps_extremes {
                member.intent.drop_extreme();
            }
            let stored = stored_member(&subkey, rank);
            let rest = stored.without(&cleared);
            let cell = rest.as_ref().unwrap_or(&stored.cell);
            let is_hidden = may_hide_members && cell.value(self.now_ms).is_some();
            if is_hidden {
                if member.value.is_none() {
                    continue;
                }
                member.intent.keep_hidden_value();
            }
            let Some(write) = member.of_cell(cell, kind, self.now_ms) else { continue };
            let kind = if matches!(write.change, Change::Put { .. }) { kind } else { Kind::String };
            let edit = Edit { kind, is_member: true, ..self.address.write(&write, stamp) };
            let mut difference = self.transaction.partition.change(stored.record, cell, &edit);
            if rest.is_some() {
                difference.was = self.transaction.partition.counts_of(&stored.cell);
            }
            if is_hidden {
                self.note_conflict(stored.name)?;
            }
            self.transaction.put_scratch(stored.position, stored.name, &difference)?;
        }
        // The header gets the last dot, so that its context covers the cells. It travels first, because it gives them their meaning.
        self.write_header(declared.header, &header, &write, kind, stamp)?;
        self.transaction.writes.move_last_to(mark);
        Ok(())
    }

    /// Keeps the record of the last change if it has a loser. The next write may drop that loser before any replica has merged it.
    #[cold]
    fn note_conflict(&mut self, name: &[u8]) -> Result<(), Error> {
        let record = self.transaction.partition.scratch.as_slice();
        let cell = decode(Some(record))?;
        if cell.losers().next().is_some() || cell.hidden_increments().is_some() {
            self.conflicts.push((name.to_vec(), record.to_vec()));
        }
        Ok(())
    }

    fn write_header(
        &mut self,
        stored: &Stored<'_>,
        cell: &Cell<'_>,
        write: &Write,
        kind: Kind,
        stamp: Timestamp,
    ) -> Result<(), Error> {
        let has_cells = kind != Kind::String;
        let edit = Edit { key: stored.name, has_cells, kind, ..self.address.write(write, stamp) };
        let difference = self.transaction.partition.change(stored.record, cell, &edit);
        self.transaction.put_scratch(stored.position, stored.name, &difference)
    }
}
