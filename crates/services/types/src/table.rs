//! A map from members to values: the fields of a hash, the members of a set, or the scores of a sorted set.
//!
//! A small table keeps the order of insertion, as in Redis. A large one is in the order of a hash, which is also the cursor of a scan.

use std::ops::Range;

use bytes::Bytes;
use slipring_model::Error;

use crate::encoding::{Scratch, joined};
use crate::node::Entry;
use crate::pages::Pages;
use crate::tree::{Cursor, Tree, Visit};

/// The most members of a small collection.
pub(crate) const SMALL_COUNT_MAX: usize = 128;
/// The most bytes of each member of a small collection.
pub(crate) const SMALL_BYTES_MAX: usize = 64;
const HASH_BYTES: usize = 4;

#[derive(Clone, Default)]
pub(crate) struct Table {
    pub(crate) tree: Tree,
    /// Whether each key begins with the hash of its member.
    pub(crate) is_large: bool,
}

impl Table {
    pub(crate) fn len(&self) -> usize {
        self.tree.len()
    }

    pub(crate) fn get(&self, pages: &Pages<'_>, member: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.seek(pages, member)?.value)
    }

    /// Writes the value of a member. Returns the value before.
    pub(crate) fn put(
        &mut self,
        pages: &mut Pages<'_>,
        member: &[u8],
        value: &[u8],
    ) -> Result<Option<Bytes>, Error> {
        let mut cursor = self.seek(pages, member)?;
        self.put_at(pages, &mut cursor, member, value)?;
        Ok(cursor.value)
    }

    /// Writes the value of the member for which a cursor has searched.
    #[inline]
    pub(crate) fn put_at(
        &mut self,
        pages: &mut Pages<'_>,
        cursor: &mut Cursor,
        member: &[u8],
        value: &[u8],
    ) -> Result<(), Error> {
        if self.is_large {
            return self.tree.put_at(pages, cursor, &hashed(member), value);
        }
        self.tree.put_at(pages, cursor, member, value)?;
        self.grow_if_needed(pages, member, value)
    }

    /// As [`Table::put`], for a caller that needs no old value. Returns whether the member is new.
    #[inline]
    pub(crate) fn insert(
        &mut self,
        pages: &mut Pages<'_>,
        member: &[u8],
        value: &[u8],
    ) -> Result<bool, Error> {
        if !self.is_large
            && let Some(is_new) = self.tree.put_in_root(pages, member, value)?
        {
            return self.grow_if_needed(pages, member, value).map(|()| is_new);
        }
        Ok(self.put(pages, member, value)?.is_none())
    }

    /// Makes a small table large if its last write has exceeded a limit.
    #[inline(always)]
    fn grow_if_needed(&mut self, pages: &mut Pages<'_>, member: &[u8], value: &[u8]) -> Result<(), Error> {
        // The value of a field has its expiry before it.
        if self.len() > SMALL_COUNT_MAX || member.len().max(value.len().saturating_sub(1)) > SMALL_BYTES_MAX {
            let all = self.tree.entries(pages, 0..self.len())?;
            self.fill(pages, all.iter().map(|(member, value)| (&member[..], &value[..])).collect(), true)?;
        }
        Ok(())
    }

    /// Replaces all entries. Their members must differ.
    pub(crate) fn fill(
        &mut self,
        pages: &mut Pages<'_>,
        entries: Vec<Entry<'_>>,
        is_large: bool,
    ) -> Result<(), Error> {
        let is_long =
            |(member, value): &Entry<'_>| member.len().max(value.len().saturating_sub(1)) > SMALL_BYTES_MAX;
        self.is_large = is_large || entries.len() > SMALL_COUNT_MAX || entries.iter().any(is_long);
        if !self.is_large {
            return self.tree.splice(pages, 0..self.len(), &entries);
        }
        self.fill_by_hash(pages, entries.into_iter().map(|entry| (hash_of(entry.0), entry)).collect())
    }

    /// As [`Table::fill`], for a large table whose entries come with their hashes.
    pub(crate) fn fill_by_hash(
        &mut self,
        pages: &mut Pages<'_>,
        mut sorted: Vec<(u32, Entry<'_>)>,
    ) -> Result<(), Error> {
        self.is_large = true;
        // The members of other large tables come in sorted runs, which this sort only merges.
        sorted.sort();
        let mut keys =
            Vec::with_capacity(sorted.iter().map(|(_, (member, _))| HASH_BYTES + member.len()).sum());
        for (hash, (member, _)) in &sorted {
            keys.extend_from_slice(&hash.to_be_bytes());
            keys.extend_from_slice(member);
        }
        let mut rest = keys.as_slice();
        let mut keyed = Vec::with_capacity(sorted.len());
        for (_, (member, value)) in sorted {
            let (key, behind) = rest.split_at(HASH_BYTES + member.len());
            keyed.push((key, value));
            rest = behind;
        }
        self.tree.splice(pages, 0..self.len(), &keyed)
    }

    /// Removes a member. Returns its value.
    pub(crate) fn remove(&mut self, pages: &mut Pages<'_>, member: &[u8]) -> Result<Option<Bytes>, Error> {
        let mut cursor = self.seek(pages, member)?;
        self.tree.replace(pages, &mut cursor, &[])?;
        Ok(cursor.value)
    }

    /// Visits the members of some ranks with their values.
    pub(crate) fn each(
        &self,
        pages: &Pages<'_>,
        ranks: Range<usize>,
        visit: &mut Visit<'_>,
    ) -> Result<(), Error> {
        let skipped = if self.is_large { HASH_BYTES } else { 0 };
        self.tree
            .each(pages, ranks, false, &mut |key, value| visit(key.get(skipped..).unwrap_or_default(), value))
    }

    /// The ranks of a page of a scan, and the next cursor. Members with one hash are on one page.
    pub(crate) fn page(
        &self,
        pages: &Pages<'_>,
        cursor: u64,
        count: usize,
    ) -> Result<(Range<usize>, u64), Error> {
        if !self.is_large {
            return Ok((0..self.len(), 0));
        }
        let rank_of = |hash: u64| {
            u32::try_from(hash).map_or(Ok(self.len()), |hash| self.tree.rank(pages, &hash.to_be_bytes()))
        };
        let first = rank_of(cursor)?;
        let last = self.tree.at(pages, first.saturating_add(count.max(1) - 1))?;
        let next = last.and_then(|(key, _)| Some(u64::from(u32::from_be_bytes(*key.first_chunk()?)) + 1));
        let end = next.map_or(Ok(self.len()), rank_of)?;
        Ok((first..end, next.filter(|_| end < self.len()).unwrap_or(0)))
    }

    /// Selects a member, or the place for it.
    #[inline]
    pub(crate) fn seek(&self, pages: &Pages<'_>, member: &[u8]) -> Result<Cursor, Error> {
        if self.is_large {
            self.tree.seek(pages, &hashed(member))
        } else {
            self.tree.seek_unordered(pages, member)
        }
    }
}

/// The key of a member in a large table.
pub(crate) fn hashed(member: &[u8]) -> Scratch {
    joined(&hash_of(member).to_be_bytes(), member)
}

pub(crate) fn hash_of(member: &[u8]) -> u32 {
    wide_hash_of(member) as u32
}

/// Its low half is [`hash_of`].
pub(crate) fn wide_hash_of(member: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(member)
}
