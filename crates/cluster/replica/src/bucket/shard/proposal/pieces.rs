//! Moves long strings out of their headers, each into the one piece of a new object. Commands on the TTL, the length or the name of
//! such a key then need only its short header.
//!
//! A piece is written as a record and not as a page, because a later command of the same batch may delete it, and a watch must still report it.
//!
//! Invariant: an object with a piece has no other page.

use bytes::Bytes;
use slipring_model::{Error, Position, Room, record_name};
use slipring_service::Kind;
use slipring_service::keyspace::{Header, Home, KeyChange, PagedString, ShardRecord, page_name};

use super::{Proposal, Transaction};
use crate::bucket::records::live::{Counts, Difference};

/// The piece that the preceding change of an outcome has left.
struct LastPiece {
    name: Bytes,
    value: Bytes,
    home: Home,
}

impl Proposal<'_> {
    /// Moves each long string in `changes` into the one piece of an object.
    pub(super) fn move_long_strings(&mut self, changes: &mut [KeyChange]) -> Result<(), Error> {
        let mut last: Option<LastPiece> = None;
        for (count, change) in (0..).zip(changes) {
            let preceding = last.take();
            let Some(header) = change.header.as_mut().filter(|header| is_long(header)) else { continue };
            if !self.may_move_string(&change.name)? {
                continue;
            }
            let value = std::mem::take(&mut header.value);
            let string = PagedString::one_piece(value.len());
            // `SET` and `EXPIRE` often come in one pipeline.
            let same =
                preceding.filter(|piece| piece.name == change.name && std::ptr::eq(&*piece.value, &*value));
            let home = if let Some(piece) = same {
                piece.home
            } else {
                // The keyspace has named its own objects after earlier revisions.
                let home = Home::new(Position::of(&change.name), self.revision() + 1, count);
                change.claims_object = true;
                change.pages.push((PagedString::PIECE, Some(value.clone())));
                // The keyspace does not know the object, so it cannot report that a later change abandons it.
                self.doubted_objects.insert(home.object.clone());
                home
            };
            header.kind = Kind::PagedString;
            header.value = home.join(&string.encode());
            change.home = Some(home.clone());
            last = Some(LastPiece { name: change.name.clone(), value, home });
        }
        Ok(())
    }

    fn may_move_string(&mut self, name: &Bytes) -> Result<bool, Error> {
        // A full bucket accepts a new TTL, but not the few bytes of two more records.
        let has_room = self.others == Some(Room::Ample)
            && self.allowance.is_none_or(|allowance| self.growth() <= allowance.growth_max);
        // Other services that use a keyspace expect each value in its header.
        let is_of_commands = self.bucket.policy.service == "kv" && record_name::is_key(name);
        Ok(self.may_pack && has_room && is_of_commands && !self.has_service_cells(name)?)
    }

    /// Removes an orphaned object at once, if it consists of one piece. Returns whether it has done so.
    pub(super) fn remove_piece(&mut self, object: &Bytes) -> bool {
        let mark = self.writes.mark();
        let mut transaction = Transaction::begin(self.base, self.partition, self.writes);
        if !remove_piece(&mut transaction, object) {
            return false;
        }
        transaction.keep();
        drop(transaction);
        self.follow_changes(mark);
        true
    }
}

#[inline]
pub(super) fn is_long(header: &Header) -> bool {
    header.kind == Kind::String && header.value.len() >= PagedString::LONG_BYTES_MIN
}

/// Writes the piece of a new object.
pub(super) fn write_piece(
    transaction: &mut Transaction<'_>,
    object: &[u8],
    value: &[u8],
) -> Result<(), Error> {
    let partition = &mut *transaction.partition;
    partition.counter += 1;
    partition.scratch.clear();
    ShardRecord { revision: partition.counter, value, ..ShardRecord::default() }
        .encode(&mut partition.scratch);
    let name = page_name(object, PagedString::PIECE);
    transaction.put_scratch(Position::of(&name), &name, &Difference::to_value(None, Counts::default(), None))
}

/// As [`Proposal::remove_piece`]. So a string that replaces another one needs room only for their difference, and no sweep.
///
/// Any other object needs a tombstone, as does an object whose piece is damaged or lies on another node.
pub(super) fn remove_piece(transaction: &mut Transaction<'_>, object: &Bytes) -> bool {
    if transaction.base.fetched().is_some() {
        return false;
    }
    let piece = page_name(object, PagedString::PIECE);
    let Ok(Some(piece_bytes)) = transaction.record_bytes(&piece) else { return false };
    let Ok(Some(anchor_bytes)) = transaction.record_bytes(object) else { return false };
    for (name, before) in [(&piece, piece_bytes), (object, anchor_bytes)] {
        let removal =
            Difference { before, is_kept: false, was: Counts::of_value(None), is: Counts::default() };
        transaction.partition.counter += 1;
        transaction.put(name, None, &removal).expect("a removal in a shard needs no room");
    }
    true
}
