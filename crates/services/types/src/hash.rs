//! A hash: a table of fields, and a tree of the fields that expire, in the order of their times.
//!
//! A stored value begins with its expiry, or 0. Each command removes some expired fields and does not see the others, and the leader
//! of the shard opens the hash when a field is due. If all fields expire, the header expires with the last one. In a quorum bucket,
//! each field expires with its own cell instead.
//!
//! Invariant: a command that misses an expired field also changes the key, so the log holds that time.

use std::ops::Range;

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::Kind;
use slipring_service::keyspace::Operand::{Number, Text};
use slipring_service::keyspace::{Header, Home, Intent, Keyspace};

use crate::encoding::{fields, join_number, joined, record, split_number};
use crate::fault::{Done, Fault};
use crate::pages::Pages;
use crate::table::Table;
use crate::tree::Tree;

/// The most expired fields that one command removes.
const PURGE_FIELDS_MAX: usize = 256;

pub(crate) struct Hash<'k> {
    pub(crate) pages: Pages<'k>,
    pub(crate) table: Table,
    ends: Tree,
    /// The expiry of the key itself.
    pub(crate) expires_at: Option<u64>,
}

pub(crate) struct Field {
    pub(crate) value: Bytes,
    pub(crate) expires_at: Option<u64>,
}

impl<'k> Hash<'k> {
    pub(crate) fn open(keys: &'k Keyspace<'k>, key: &Bytes) -> Done<Self> {
        let mut hash = Self::open_as_stored(keys, key)?;
        if !keys.merges && hash.has_expiring_fields() {
            hash.purge()?;
        }
        Ok(hash)
    }

    #[inline(always)]
    fn open_as_stored(keys: &'k Keyspace<'k>, key: &Bytes) -> Done<Self> {
        let (pages, mut header) = Pages::open(keys, key, Kind::Hash)?;
        let (tree, ends) = (Tree::take(&mut header)?, Tree::take(&mut header)?);
        let [is_large, own_expiry] = if header.is_empty() { [0, 0] } else { fields(&header)?.0 };
        let expires_at = if pages.exists && !keys.merges { time(own_expiry) } else { pages.expires_at };
        Ok(Self { pages, table: Table { tree, is_large: is_large == 1 }, ends, expires_at })
    }

    /// Removes the first expired fields.
    fn purge(&mut self) -> Result<(), Error> {
        let expired = self.ends.entries(&self.pages, 0..self.expired()?.min(PURGE_FIELDS_MAX))?;
        if !expired.is_empty() {
            expired.iter().try_for_each(|(end, _)| self.remove(split_number(end).1).map(drop))?;
            self.save("hexpired")?;
        }
        Ok(())
    }

    pub(crate) fn save(&mut self, event: &'static str) -> Result<(), Error> {
        if self.pages.is_partial() {
            return self.pages.save_named(event);
        }
        let is_mortal = !self.pages.keys.merges && self.ends.len() > 0 && self.ends.len() == self.table.len();
        self.pages.expires_at = self.expires_at;
        if is_mortal && let Some((last, _)) = self.ends.at(&self.pages, self.ends.len() - 1)? {
            let (last_ms, _) = split_number(&last);
            self.pages.expires_at = Some(self.expires_at.map_or(last_ms, |own_ms| own_ms.min(last_ms)));
        }
        // `expiry_of_hash` relies on these being the last bytes.
        let numbers = [self.table.is_large.into(), self.expires_at.unwrap_or(0)];
        let header = (self.len()? > 0).then(|| Tree::header(&[&self.table.tree, &self.ends], &numbers));
        self.pages.save(header, event)
    }

    pub(crate) fn len(&self) -> Result<usize, Error> {
        Ok(self.table.len() - self.expired()?)
    }

    pub(crate) fn has_expiring_fields(&self) -> bool {
        self.ends.len() > 0
    }

    pub(crate) fn get(&self, name: &[u8]) -> Result<Option<Field>, Error> {
        /// A copy of this many bytes takes longer than the steps between two checks of the time.
        const LARGE_BYTES: usize = 64 * 1024;
        let field = self.find(name)?;
        // A command can name one field thousands of times, and copy it each time.
        if field.as_ref().is_some_and(|field| field.value.len() > LARGE_BYTES) {
            self.pages.keys.check_time()?;
        }
        Ok(field)
    }

    #[inline]
    fn find(&self, name: &[u8]) -> Result<Option<Field>, Error> {
        if self.pages.is_partial() {
            return Ok(self.pages.named(name)?.map(|(value, expires_at)| Field { value, expires_at }));
        }
        let Some(stored) = self.table.get(&self.pages, name)? else { return Ok(None) };
        Ok(self
            .living(&stored)?
            .map(|(value, expires_at)| Field { value: stored.slice_ref(value), expires_at }))
    }

    /// Writes a field. Returns whether it is new.
    pub(crate) fn put(&mut self, name: &[u8], value: &[u8], expires_at: Option<u64>) -> Result<bool, Error> {
        if self.pages.is_partial() {
            return Ok(!self.pages.put_named(name, Some(value), expires_at)?);
        }
        let stored = match expires_at {
            None => joined(&[0], value),
            Some(at) => record(&[at], value).into(),
        };
        let was_there = if self.has_expiring_fields() {
            let before = self.table.put(&mut self.pages, name, &stored)?;
            self.forget(name, before)?
        } else {
            !self.table.insert(&mut self.pages, name, &stored)?
        };
        self.pages.note_member(name, Some(value), expires_at);
        self.pages.note_edit("set", &[("field", Text(name)), ("value", Text(value))]);
        if let Some(at) = expires_at {
            self.pages.note_edit("expire", &[("field", Text(name)), ("at_ms", Number(at))]);
            self.ends.put(&mut self.pages, &join_number(at, name), &[])?;
            self.pages.keys.note_field_expiry(&self.pages.key, at);
        }
        Ok(!was_there)
    }

    /// Writes a field that is the result of an increment.
    pub(crate) fn put_sum(&mut self, name: &[u8], sum: &[u8], before: Option<Field>) -> Result<(), Error> {
        self.put(name, sum, before.as_ref().and_then(|field| field.expires_at))?;
        self.pages.note_intent(sum, Intent::increment(before.map(|field| field.value)));
        Ok(())
    }

    /// Changes only the expiry of a field.
    pub(crate) fn expire(
        &mut self,
        name: &[u8],
        field: &Field,
        expires_at: Option<u64>,
    ) -> Result<(), Error> {
        // A copy of the value stays until the hash is saved. In a quorum bucket, a repeated name adds another one.
        self.pages.keys.hold_for_command(field.value.len())?;
        self.put(name, &field.value, expires_at)?;
        self.pages.note_intent(&field.value, Intent::ttl());
        Ok(())
    }

    /// Returns whether the field was there.
    pub(crate) fn remove(&mut self, name: &[u8]) -> Result<bool, Error> {
        if self.pages.is_partial() {
            return self.pages.put_named(name, None, None);
        }
        self.pages.note_member(name, None, None);
        let before = self.table.remove(&mut self.pages, name)?;
        if before.is_some() {
            self.pages.note_edit("remove", &[("field", Text(name))]);
        }
        self.forget(name, before)
    }

    /// Visits the fields of some ranks of the table that have not expired: the name, the value and the expiry.
    pub(crate) fn each(
        &self,
        ranks: Range<usize>,
        mut visit: impl FnMut(&[u8], &[u8], Option<u64>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.table.each(&self.pages, ranks, &mut |name, stored| {
            self.living(stored)?
                .map_or(Ok(()), |(value, expires_at)| visit(name, value, expires_at))
                .map(|()| true)
        })
    }

    /// The number of fields that have expired and are still stored.
    fn expired(&self) -> Result<usize, Error> {
        if !self.has_expiring_fields() {
            return Ok(0);
        }
        self.ends.rank(&self.pages, &(self.pages.keys.context.now_ms + 1).to_be_bytes())
    }

    fn living<'s>(&self, stored: &'s [u8]) -> Result<Option<(&'s [u8], Option<u64>)>, Error> {
        let ([at], value) = fields(stored)?;
        Ok((at == 0 || at > self.pages.keys.context.now_ms).then_some((value, time(at))))
    }

    /// Removes the expiry of a value that was replaced. Returns whether there was such a value, and it had not expired.
    fn forget(&mut self, name: &[u8], before: Option<Bytes>) -> Result<bool, Error> {
        let Some(before) = before else { return Ok(false) };
        if let ([at @ 1..=u64::MAX], _) = fields(&before)? {
            self.ends.remove(&mut self.pages, &join_number(at, name))?;
        }
        Ok(self.living(&before)?.is_some())
    }
}

/// Removes some expired fields if the key is a hash, as any command on it would. Returns whether none are left.
///
/// # Errors
/// The key cannot be read.
pub fn expire_fields(keys: &Keyspace<'_>, key: &Bytes) -> Result<bool, Error> {
    match Hash::open(keys, key) {
        Ok(hash) => Ok(!hash.pages.exists || hash.expired()? == 0),
        Err(Fault::Refused(_)) => Ok(true),
        Err(Fault::Failed(error)) => Err(error),
    }
}

/// The earliest expiry among the stored fields, if the key is a hash. It may have passed.
///
/// # Errors
/// The key cannot be read.
pub fn first_field_expiry(keys: &Keyspace<'_>, key: &Bytes) -> Result<Option<u64>, Error> {
    match Hash::open_as_stored(keys, key) {
        Ok(hash) if hash.has_expiring_fields() => {
            Ok(hash.ends.at(&hash.pages, 0)?.map(|(end, _)| split_number(&end).0))
        }
        Ok(_) | Err(Fault::Refused(_)) => Ok(None),
        Err(Fault::Failed(error)) => Err(error),
    }
}

/// Whether [`first_field_expiry`] may find a time in the hash with this stored header. It reads no page.
#[must_use]
pub fn may_have_expiring_fields(header: &[u8]) -> bool {
    let count = || -> Result<usize, Error> {
        // The format and the number of the next page precede the trees.
        let ([_, _], trees) = fields(Home::split(Kind::Hash, header).1)?;
        let mut trees = Bytes::copy_from_slice(trees);
        Tree::take(&mut trees)?;
        Ok(Tree::take(&mut trees)?.len())
    };
    count() != Ok(0)
}

/// Sets the expiry of a key of any kind, if it exists. A hash also stores it beside those of its fields.
pub(crate) fn set_expiry(keys: &Keyspace<'_>, key: &Bytes, expires_at: Option<u64>) -> Done {
    match keys.get(key)? {
        Some(header) if header.kind == Kind::Hash && !keys.merges => {
            let mut hash = Hash::open(keys, key)?;
            hash.expires_at = expires_at;
            hash.save("")?;
        }
        Some(header) => keys.put_with(key, Header { expires_at, ..header }, Intent::ttl())?,
        None => {}
    }
    Ok(())
}

fn time(stored: u64) -> Option<u64> {
    (stored > 0).then_some(stored)
}
