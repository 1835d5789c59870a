//! The pages of one collection, with the changes of the command that has opened it.
//!
//! Invariant: nothing reaches the keyspace before `save`, so a command that is refused halfway leaves the collection whole.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_kv::WRONG_TYPE;
use slipring_model::{Error, EventClass};
use slipring_service::Kind;
use slipring_service::keyspace::{Header, Intent, Keyspace, MemberChange, damaged};

use crate::encoding::{fields, record};
use crate::fault::Done;
use crate::members;

/// The version of the format of collections. It is the first number of a header.
const FORMAT: u64 = 1;

pub(crate) struct Pages<'k> {
    pub(crate) keys: &'k Keyspace<'k>,
    pub(crate) key: Bytes,
    kind: Kind,
    pub(crate) exists: bool,
    pub(crate) expires_at: Option<u64>,
    /// The number of the next page.
    next: u64,
    changed: BTreeMap<u64, Option<Bytes>>,
    /// The changes of members by their subkeys, if keys merge.
    pub(crate) members: Vec<(Bytes, MemberChange)>,
}

impl<'k> Pages<'k> {
    /// Opens a key, which may be absent. Also returns the rest of its header, which is empty then.
    pub(crate) fn open(keys: &'k Keyspace<'k>, key: &Bytes, kind: Kind) -> Done<(Self, Bytes)> {
        let new = Self {
            keys,
            key: key.clone(),
            kind,
            exists: false,
            expires_at: default_expiry(keys),
            next: 1,
            changed: BTreeMap::new(),
            members: Vec::new(),
        };
        let Some(header) = keys.get(key)? else { return Ok((new, Bytes::new())) };
        if header.kind != kind {
            return Err(WRONG_TYPE.into());
        }
        let existing = Self { exists: true, expires_at: header.expires_at, ..new };
        // A quorum bucket shows only the members that the command names, and there may be none.
        if keys.merges && header.value.is_empty() {
            return Ok((existing, Bytes::new()));
        }
        let ([FORMAT, next], rest) = fields(&header.value)? else { return Err(damaged().into()) };
        Ok((Self { next, ..existing }, header.value.slice_ref(rest)))
    }

    /// Notes that a member is written, even with the same value, or removed.
    pub(crate) fn note_member(&mut self, member: &[u8], value: Option<&[u8]>, expires_at: Option<u64>) {
        if self.keys.merges {
            self.members.push(members::cell(self.kind, member, value, expires_at));
        }
    }

    /// Notes that the last write of a member, which has left `value`, was no overwrite.
    pub(crate) fn note_intent(&mut self, value: &[u8], intent: Intent) {
        if let Some((_, MemberChange { value: Some(stored), intent: noted, .. })) = self.members.last_mut() {
            *noted = intent.behind(stored.len() - value.len());
        }
    }

    pub(crate) fn get(&self, number: u64) -> Result<Bytes, Error> {
        match self.changed.get(&number) {
            Some(page) => self.keys.step().and_then(|()| page.clone().ok_or_else(damaged)),
            None => self.keys.page(&self.key, number),
        }
    }

    /// Writes a page under its number, or under a new one. Returns the number.
    pub(crate) fn put(&mut self, number: Option<u64>, page: Bytes) -> u64 {
        let number = number.unwrap_or(self.next);
        self.next = self.next.max(number + 1);
        self.changed.insert(number, Some(page));
        number
    }

    pub(crate) fn free(&mut self, number: u64) {
        self.changed.insert(number, None);
    }

    /// Stores the changes with the rest of the header, and notes the event of the command. `None` deletes the key.
    pub(crate) fn save(&mut self, rest: Option<Vec<u8>>, event: &'static str) -> Result<(), Error> {
        let (keys, key, changed) = (self.keys, &self.key, std::mem::take(&mut self.changed));
        let members = std::mem::take(&mut self.members);
        let existed = std::mem::replace(&mut self.exists, rest.is_some());
        let Some(rest) = rest else {
            if keys.remove_empty(key)? {
                self.note(event);
                keys.note(key, EventClass::Generic, "del");
            }
            self.expires_at = default_expiry(keys);
            return Ok(());
        };
        if keys.merges && matches!(self.kind, Kind::List | Kind::Stream) {
            return Err(members::needs_order());
        }
        changed.into_iter().try_for_each(|(number, page)| keys.put_page(key, number, page))?;
        members.into_iter().try_for_each(|(subkey, change)| keys.put_member(key, subkey, change))?;
        let value = record(&[FORMAT, self.next], &rest).into();
        keys.put(key, Header { kind: self.kind, value, expires_at: self.expires_at, written_at_ms: 0 })?;
        if !existed {
            keys.note(key, EventClass::New, "new");
        }
        self.note(event);
        Ok(())
    }

    /// Notes an event in the class of the collection, unless its name is empty.
    pub(crate) fn note(&self, event: &'static str) {
        let class = match self.kind {
            Kind::List => EventClass::List,
            Kind::Set => EventClass::Set,
            Kind::SortedSet => EventClass::SortedSet,
            Kind::Hash => EventClass::Hash,
            _ => EventClass::Stream,
        };
        if !event.is_empty() {
            self.keys.note(&self.key, class, event);
        }
    }
}

/// The expiry of a new key, by the policy of its bucket.
pub(crate) fn default_expiry(keys: &Keyspace<'_>) -> Option<u64> {
    keys.context.default_ttl_ms.map(|ttl| keys.context.now_ms.saturating_add(ttl))
}
