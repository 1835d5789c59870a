//! The keys and members that a transaction on collections declares in a quorum bucket.

use std::collections::BTreeSet;

use bytes::Bytes;
use slipring_model::{Error, Position, Timestamp, limits, record_name};
use slipring_service::keyspace::{KeyUse, Member, Members};
use slipring_service::{Cell, Cells, Kind};

use super::super::{Bucket, decode};
use super::removal::SINGLE_REMOVALS_MAX;
use crate::failure::stored;

/// The records that a transaction on collections uses.
#[derive(Clone, Debug, Default)]
pub struct Uses {
    /// The names of all headers, and of the cells of the named members.
    pub names: BTreeSet<Bytes>,
    /// The headers of keys of which it needs all members.
    pub whole: BTreeSet<Bytes>,
    /// The headers of keys that lose named members. They are deleted with the last one.
    pub shrinking: BTreeSet<Bytes>,
    /// The headers of keys that it may delete after it has read named members.
    pub replaced: BTreeSet<Bytes>,
    /// Whether its only work is to make the header of its key agree with the members.
    pub reconciles: bool,
    /// For that work: the time by which the slowest cluster is behind. A field counts until it has expired there too.
    pub clock_lead_ms: u64,
}

impl Uses {
    /// Adds a key of the next command.
    pub fn add(&mut self, KeyUse { key, members }: KeyUse) {
        let header =
            if record_name::is_plain(&key) { key } else { record_name::of_key(&key).into_owned().into() };
        match &members {
            Members::All => _ = self.whole.insert(header.clone()),
            Members::Removed(_) => _ = self.shrinking.insert(header.clone()),
            Members::Replaced if self.names_member_of(&header) => _ = self.replaced.insert(header.clone()),
            Members::Replaced | Members::Named(_) => {}
        }
        if let Members::Named(subkeys) | Members::Removed(subkeys) = members {
            self.names.extend(subkeys.iter().map(|subkey| record_name::of_cell(&header, subkey).into()));
        }
        self.names.insert(header);
    }

    fn names_member_of(&self, header: &[u8]) -> bool {
        let start = Bytes::from(record_name::of_cell(header, &[]));
        self.names.range(start.clone()..).next().is_some_and(|name| name.starts_with(&start))
    }

    /// Asks for all members of the keys that may end, judging by this node's copy.
    pub fn widen(&mut self, bucket: &Bucket, now_ms: u64) {
        for header in self.shrinking.clone() {
            if !matches!(other_member(bucket, &header, self, now_ms), Ok(Other::Member(_))) {
                self.whole.insert(header);
            }
        }
        // The deletion of a huge key must not wait for its summary.
        let is_small = |header: &&Bytes| bucket.has_more_cells(header, SINGLE_REMOVALS_MAX) != Ok(true);
        self.whole.extend(self.replaced.iter().filter(is_small).cloned());
    }
}

/// A member that a transaction does not name. It shows that the key exists, whatever happens to the named ones.
pub(super) struct Witness {
    pub(super) member: Member,
    pub(super) stamp: Timestamp,
}

/// The result of a look for a member that a transaction does not name.
pub(super) enum Other {
    Member(Box<Witness>),
    NoCollection,
    NoneFound,
}

/// Looks among the first cells of a key for a member that the transaction does not name.
pub(super) fn other_member(bucket: &Bucket, header: &[u8], uses: &Uses, now_ms: u64) -> Result<Other, Error> {
    let position = Position::of(header);
    let record = bucket.cell(position, header)?;
    let cell = bucket.noting(position, header, decode(record.as_deref()))?;
    let kind = if cell.is_emptied_at(now_ms) { cell.member_kind() } else { Cells::new(&cell, now_ms).kind() };
    let cleared = cell.cleared().unwrap_or_default();
    if kind == Kind::String {
        return Ok(Other::NoCollection);
    }
    let (mut found, mut visited) = (Other::NoneFound, 0);
    let visit = &mut |_, name: &[u8], record: Option<&[u8]>| {
        visited += 1;
        if let ((of, Some(subkey)), Some(record)) = (record_name::split(name), record)
            && of == header
            && !uses.names.contains(name)
            && let Ok(cell) = Cell::decode(record)
            && let stamp = cell.last_stamp()
            && let Some(member) = Member::of(kind, subkey, &cell.after(&cleared), now_ms)
        {
            found = Other::Member(Box::new(Witness { member, stamp }));
            return false;
        }
        visited < limits::SCAN_PIECE_RECORDS
    };
    bucket.engine.scan(bucket.id, position.of_cells(), None, visit).map_err(stored)?;
    Ok(found)
}
