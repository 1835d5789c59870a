//! The keys and members that a transaction on collections declares in a quorum bucket.

use bytes::Bytes;
use slipring_model::{Error, Position, Timestamp, limits, record_name};
use slipring_service::keyspace::{KeyUse, Member, Members, Subkey};
use slipring_service::{Cell, Cells, Kind};
use smallvec::SmallVec;

use super::super::{QuorumReplica, decode};
use super::removal::SINGLE_REMOVALS_MAX;
use crate::failure::stored;

/// The records that a transaction on collections uses.
#[derive(Clone, Debug, Default)]
pub struct Uses {
    /// In the order of their names.
    pub(super) keys: SmallVec<UsedKey, 1>,
    /// Whether its only work is to make the header of its key agree with the members.
    pub reconciles: bool,
    /// For that work: the time by which the slowest cluster is behind. A field counts until it has expired there too.
    pub(super) clock_lead_ms: u64,
}

/// One key of a transaction.
#[derive(Clone, Debug, Default)]
pub(super) struct UsedKey {
    /// The name of its header.
    pub(super) name: Bytes,
    /// The named members, in order.
    pub(super) subkeys: Vec<Subkey>,
    /// Whether the transaction needs all members.
    pub(super) is_whole: bool,
    /// Whether it loses named members. It is deleted with the last one.
    pub(super) is_shrinking: bool,
    /// Whether the transaction may delete it after it has read named members.
    is_replaced: bool,
}

impl UsedKey {
    /// Adds the needs of the next command.
    fn add(&mut self, members: Members) {
        self.is_shrinking |= matches!(members, Members::Removed(_));
        match members {
            Members::All => self.is_whole = true,
            Members::Replaced => self.is_replaced |= !self.subkeys.is_empty(),
            Members::Named(subkeys) | Members::Removed(subkeys) if self.subkeys.is_empty() => {
                self.subkeys = subkeys
            }
            Members::Named(subkeys) | Members::Removed(subkeys) => self.subkeys.extend(subkeys),
        }
    }
}

impl Uses {
    /// Joins the keys of commands, which come in the order of the commands.
    #[must_use]
    pub fn new(mut uses: Vec<KeyUse>) -> Self {
        for used in uses.iter_mut().filter(|used| !record_name::is_plain(&used.key)) {
            used.key = record_name::of_key(&used.key).into_owned().into();
        }
        // The sort is stable, so the commands on one key keep their order.
        uses.sort_by(|one, other| one.key.cmp(&other.key));
        let mut all = Self::default();
        for KeyUse { key: name, members } in uses {
            all.key(name).add(members);
        }
        for key in &mut all.keys {
            key.subkeys.sort_unstable();
            key.subkeys.dedup();
        }
        all
    }

    /// The needs of a transaction that only makes a header agree with its members.
    #[must_use]
    pub fn to_reconcile(name: Bytes, clock_lead_ms: u64) -> Self {
        let key = UsedKey { name, is_whole: true, ..UsedKey::default() };
        Self { keys: SmallVec::inline([key]), reconciles: true, clock_lead_ms }
    }

    /// Adds a header without any members.
    pub fn add_header(&mut self, name: Bytes) {
        self.key(name);
    }

    fn key(&mut self, name: Bytes) -> &mut UsedKey {
        let index = self.keys.binary_search_by(|key| key.name.cmp(&name)).unwrap_or_else(|index| {
            self.keys.insert(index, UsedKey { name, ..UsedKey::default() });
            index
        });
        self.keys.get_mut(index).expect("it was found or added")
    }

    /// The names of all headers, each before the cells of its named members.
    pub fn names(&self) -> impl Iterator<Item = Bytes> {
        self.keys.iter().flat_map(|key| {
            let cells = key.subkeys.iter().map(|subkey| record_name::of_cell(&key.name, subkey).into());
            std::iter::once(key.name.clone()).chain(cells)
        })
    }

    /// The headers of the keys of which the transaction needs all members.
    pub fn whole(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().filter(|key| key.is_whole).map(|key| &key.name)
    }

    /// The number of its headers and named members.
    pub(in crate::bucket) fn record_count(&self) -> usize {
        self.keys.iter().map(|key| 1 + key.subkeys.len()).sum()
    }

    pub(in crate::bucket) fn has_one_key(&self) -> bool {
        self.keys.len() == 1
    }

    /// Whether it needs only some members of a key.
    #[must_use]
    pub fn has_partial_key(&self) -> bool {
        self.keys.iter().any(|key| !key.is_whole)
    }

    /// Asks for all members of the keys that may end, judging by this node's copy.
    pub fn widen(&mut self, bucket: &QuorumReplica, now_ms: u64) {
        for key in self.keys.iter_mut().filter(|key| !key.is_whole) {
            let may_end =
                key.is_shrinking && !matches!(other_member(bucket, key, now_ms), Ok(Other::Member(_)));
            // The deletion of a huge key must not wait for its summary.
            key.is_whole = may_end
                || key.is_replaced && bucket.has_more_cells(&key.name, SINGLE_REMOVALS_MAX) != Ok(true);
        }
    }
}

/// The result of a look for a member that a transaction does not name.
pub(super) enum Other {
    /// The timestamp of such a member. It shows that the key exists, whatever happens to the named ones.
    Member(Timestamp),
    NoCollection,
    NoneFound,
}

/// Looks among the first cells of a key for a member that the transaction does not name.
pub(super) fn other_member(bucket: &QuorumReplica, key: &UsedKey, now_ms: u64) -> Result<Other, Error> {
    let header = &key.name;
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
            && key.subkeys.binary_search_by_key(&subkey, |named| named).is_err()
            && let Ok(cell) = Cell::decode(record)
            && let stamp = cell.last_stamp()
            && Member::value_in(kind, subkey, &cell.after(&cleared), now_ms).is_some()
        {
            found = Other::Member(stamp);
            return false;
        }
        visited < limits::SCAN_PIECE_RECORDS
    };
    bucket.engine.scan(bucket.id, position.of_cells(), None, visit).map_err(stored)?;
    Ok(found)
}
