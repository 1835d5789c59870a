//! Turns the changes of a keyspace into the cells of headers and members.

use std::collections::BTreeSet;

use bytes::Bytes;
use slipring_model::{Bug, Dot, Error, Timestamp, record_name};
use slipring_service::keyspace::{KeyChange, Removal, Write, revival};
use slipring_service::{Cell, Cells, Change, Kind, Rules};

use super::super::partition::Edit;
use super::super::{Bucket, CellAddress, Partition, decode};
use super::records::{Records, Touched, record_beside};
use super::removal::{HeldMembers, room_beside};
use crate::failure::too_late;

/// The writes of one transaction.
pub(super) struct Writing<'w> {
    pub(super) bucket: &'w Bucket,
    pub(super) partition: &'w mut Partition,
    pub(super) records: &'w mut Records,
    pub(super) address: &'w CellAddress<'w>,
    /// The keys that have a summary, and all that a quorum has of them.
    pub(super) whole: &'w BTreeSet<Bytes>,
    pub(super) rules: &'static dyn Rules,
    pub(super) now_ms: u64,
}

impl Writing<'_> {
    /// Leaves the new cells among the records.
    pub(super) fn change_keys(&mut self, mut keys: Vec<KeyChange>) -> Result<(), Error> {
        if keys.is_empty() {
            return Ok(());
        }
        let mut room = room_beside(&keys);
        let mut removals = Vec::with_capacity(keys.len());
        for key in &mut keys {
            removals.push(self.removal(key, &mut room)?);
            for subkey in key.members.keys() {
                let name = Bytes::from(record_name::of_cell(&key.name, subkey));
                if !self.records.contains_key(&name) {
                    let record = record_beside(self.bucket, self.address.position, &name)?;
                    self.records.insert(name, Touched { record, difference: None });
                }
            }
        }
        let stamp = self.stamp()?;
        keys.into_iter().zip(removals).try_for_each(|(key, removal)| self.change_key(key, removal, stamp))
    }

    /// Makes a header say whether its key has members. Members that expire after `expired_ms` keep it alive.
    pub(super) fn reconcile(&mut self, name: &Bytes, expired_ms: u64) -> Result<(), Error> {
        let record = self.records.get(name).and_then(|touched| touched.record.clone());
        let header = decode(record.as_deref())?;
        let Some(members) = self.held_members(name, &header) else { return Ok(()) };
        if header.is_emptied() && members.has_any(self.now_ms)? {
            let stamp = self.stamp()?;
            self.write(
                name.clone(),
                record.as_deref(),
                &header,
                &revival(&header),
                header.member_kind(),
                stamp,
            );
            return Ok(());
        }
        // Without intents the key would be cleared, together with members that are still on their way.
        let may_end = self.merges() || self.address.is_alone || !self.partition.keeps_traces;
        let is_collection = Cells::new(&header, self.now_ms).kind() != Kind::String;
        if may_end && (header.is_emptied() || is_collection && !members.has_any(expired_ms)?) {
            self.change_keys(vec![KeyChange::emptied(name.clone())])?;
        }
        Ok(())
    }

    fn merges(&self) -> bool {
        self.partition.merges(self.address.is_alone)
    }

    fn stamp(&self) -> Result<Timestamp, Error> {
        let wall_ms = (self.address.wall_ms)().ok_or_else(too_late)?;
        self.partition.shared_stamp(self.bucket, self.records, wall_ms)
    }

    fn held_members<'m>(&'m self, name: &'m Bytes, header: &'m Cell<'m>) -> Option<HeldMembers<'m>> {
        let summary = self.partition.summaries.whole(name).filter(|_| self.whole.contains(name))?;
        Some(HeldMembers { bucket: self.bucket, name, header, summary, rules: self.rules })
    }

    /// Decides how a key loses its old members, and adds their removals to its changes.
    fn removal(&self, key: &mut KeyChange, room: &mut usize) -> Result<Removal, Error> {
        if !key.is_cleared || !self.merges() || Bug::LastRemovalClears.is_planted() {
            return Ok(Removal::Clearing);
        }
        let name = key.name.clone();
        let header = decode(self.records.get(&name).and_then(|touched| touched.record.as_deref()))?;
        let had_members = Cells::new(&header, self.now_ms).kind() != Kind::String
            || header.is_emptied_at(self.now_ms)
            || header.is_emptied() && key.header.is_none();
        let keeps_kind = key.header.as_ref().is_none_or(|new| new.kind == header.member_kind());
        let Some(members) = self.held_members(&name, &header).filter(|_| had_members && keeps_kind) else {
            return Ok(Removal::Clearing);
        };
        let awaits_member = header.awaits_member(members.summary.held(), self.partition.floors.seen);
        members.remove(key, awaits_member, self.now_ms, room)
    }

    fn change_key(&mut self, key: KeyChange, removal: Removal, stamp: Timestamp) -> Result<(), Error> {
        let record = self.take(&key.name);
        let mut header = decode(record.as_deref())?;
        let may_lack_keys = self.bucket.may_lack_keys(self.address);
        let mut cells = Cells::new(&header, self.now_ms);
        cells.follow(self.rules);
        cells.expect_late_writes(self.merges());
        if may_lack_keys {
            cells.expect_other_keys();
        }
        let mut cleared = *header.cleared().unwrap_or_default();
        let kind = match (&key.header, &removal) {
            (Some(new), _) => new.kind,
            (None, Removal::Clearing) => Kind::String,
            (None, _) => header.member_kind(),
        };
        if let Removal::Held(held) = &removal {
            cleared.join(held);
        }
        let Some(write) = key.of_merging_header(&header, cells, removal, self.now_ms) else { return Ok(()) };
        if matches!(write.change, Change::Clear { .. }) {
            if may_lack_keys {
                // Other replicas may have members that this one has evicted. A clearing that covers no write would add to them.
                self.partition.counter = self.partition.counter.max(1);
                header.context.add(Dot { actor: self.address.actor, counter: self.partition.counter });
            }
            cleared.join(&header.context);
            self.bucket.find_early_sums(self.partition, &key.name, self.address.is_alone)?;
            if let Some(sums) = self.partition.early_sums.under(&key.name, &header) {
                cleared.join(sums);
            }
        }
        for (subkey, member) in key.members {
            let name = Bytes::from(record_name::of_cell(&key.name, &subkey));
            let record = self.take(&name);
            let cell = decode(record.as_deref())?.after(&cleared);
            if let Some(write) = member.of_cell(&cell, kind, self.now_ms) {
                let kind = if matches!(write.change, Change::Put { .. }) { kind } else { Kind::String };
                self.write(name, record.as_deref(), &cell, &write, kind, stamp);
            }
        }
        // The header comes last, so that its context covers the cells.
        self.write(key.name, record.as_deref(), &header, &write, kind, stamp);
        Ok(())
    }

    fn take(&mut self, name: &Bytes) -> Option<Vec<u8>> {
        self.records.remove(name).and_then(|touched| touched.record)
    }

    fn write(
        &mut self,
        name: Bytes,
        record: Option<&[u8]>,
        cell: &Cell<'_>,
        write: &Write,
        kind: Kind,
        stamp: Timestamp,
    ) {
        let edit = Edit { kind, ..self.address.write(write, stamp) };
        let difference = match record_name::is_cell(&name) {
            true => self.partition.change_member(record, cell, &edit),
            false => self.partition.change(
                record,
                cell,
                &Edit { key: &name, has_cells: kind != Kind::String, ..edit },
            ),
        };
        let record = self.partition.record(&difference).map(<[u8]>::to_vec);
        self.records.insert(name, Touched { record, difference: Some(difference) });
    }
}
