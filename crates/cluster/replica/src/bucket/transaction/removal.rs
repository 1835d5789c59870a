//! Ends a collection member by member, so that a request removes only the members that it could have read.

use bytes::Bytes;
use slipring_model::{Error, Position, limits};
use slipring_service::keyspace::{KeyChange, MemberChange, Removal, Subkey, Summary};
use slipring_service::{Cell, Kind, Rules, value_of};

use super::super::{QuorumReplica, decode};
use crate::bucket::quorum::existence::{is_announced, is_of_kind};

/// The most members that one request removes singly. Their partition is locked meanwhile.
pub(super) const SINGLE_REMOVALS_MAX: usize = 50_000;
/// The bytes of a cell besides its name and value, with room for several actors.
const CELL_BYTES: usize = 128;

/// All members that a replica holds of one key.
pub(super) struct HeldMembers<'m> {
    pub(super) bucket: &'m QuorumReplica,
    pub(super) name: &'m [u8],
    pub(super) header: &'m Cell<'m>,
    pub(super) summary: &'m Summary,
    pub(super) rules: &'m dyn Rules,
}

/// The bytes that a transaction with these changes has left for tombstones.
pub(super) fn room_beside(changes: &[KeyChange]) -> usize {
    let size = |key: &KeyChange| {
        let member = |(subkey, member): &(Subkey, MemberChange)| {
            key.name.len() + subkey.len() + member.value.as_ref().map_or(0, Bytes::len) + CELL_BYTES
        };
        key.header.as_ref().map_or(0, |header| header.value.len())
            + key.members.iter().map(member).sum::<usize>()
    };
    limits::GATHERED_BYTES_MAX.saturating_sub(changes.iter().map(size).sum())
}

impl HeldMembers<'_> {
    /// Visits the subkeys and cells that have a value, until the visitor returns `false`.
    fn each(&self, mut visit: impl FnMut(&[u8], &Cell<'_>) -> bool) -> Result<(), Error> {
        let cleared = self.header.cleared().unwrap_or_default();
        let mut goes_on = true;
        for range in self.summary.occupied(Position::of(self.name)) {
            self.bucket.scan_members(self.name, range, |subkey, record| {
                if let Ok(cell) = decode(record).map(|cell| cell.after(&cleared))
                    && cell.has_value()
                {
                    goes_on = visit(subkey, &cell);
                }
                goes_on
            })?;
            if !goes_on {
                break;
            }
        }
        Ok(())
    }

    /// Whether a cell belongs to the key's present kind. Other services choose their subkeys freely.
    fn belongs(&self, subkey: &[u8]) -> bool {
        let kind = self.header.member_kind();
        kind == Kind::String || is_of_kind(Some(subkey), kind)
    }

    /// Whether a member has a value at `now_ms`.
    pub(super) fn has_any(&self, now_ms: u64) -> Result<bool, Error> {
        let mut has_any = false;
        self.each(|subkey, cell| {
            has_any = self.belongs(subkey) && value_of(cell, now_ms, Some(self.rules)).is_some();
            !has_any
        })?;
        Ok(has_any)
    }

    /// Puts a removal of each member before the other changes of a key, if the tombstones fit into `room`.
    pub(super) fn remove(
        &self,
        key: &mut KeyChange,
        awaits_member: bool,
        now_ms: u64,
        room: &mut usize,
    ) -> Result<Removal, Error> {
        let mut subkeys = Vec::new();
        let mut bytes = 0;
        let mut fits = true;
        self.each(|subkey, cell| {
            let is_removed = match self.belongs(subkey) {
                // Another replica may have renewed a field that has expired here.
                true => key.is_deleted || cell.value(0).is_none() || cell.value(now_ms).is_some(),
                false => is_announced(cell, self.header),
            };
            if is_removed {
                subkeys.push(Subkey::from(subkey));
                bytes += self.name.len() + subkey.len() + CELL_BYTES;
                fits = bytes <= *room && subkeys.len() <= SINGLE_REMOVALS_MAX;
            }
            fits
        })?;
        if !fits {
            return Ok(Removal::Held(self.summary.held().clone()));
        }
        *room -= bytes;
        key.remove_first(subkeys);
        Ok(Removal::Singly { awaits_member })
    }
}
