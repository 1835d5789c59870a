//! The pages of one collection, for the command that has opened it. They are edited in place, so a command must not change a key
//! that it has opened twice.
//!
//! Invariant: edits without a `save` are taken back, so a command that is refused halfway leaves the collection whole. Only named
//! members cannot be taken back, so a command that names its members must make all its checks before its first write.

use std::ops::Range;

use bytes::{Buf, Bytes};
use slipring_kv::WRONG_TYPE;
use slipring_model::{Error, EventClass};
use slipring_service::Kind;
use slipring_service::keyspace::{
    Edit, Header, Intent, Keyspace, MemberChange, MemberChanges, Operand, damaged,
};
use slipring_service::varint::varint_bytes;

use crate::encoding::{Gap, fields};
use crate::fault::Done;
use crate::members;
use crate::node::{Node, Packing};

/// The version of the format of collections. It is the first number of a header; 2 is that of a header with a home.
const PLAIN_FORMAT: u64 = 1;
/// The version of a collection that may have packed parts. 0.1.4 rejects each command on it.
const PACKED_FORMAT: u64 = 3;

/// A collection that has needed more pages is far smaller than in Redis, and can afford spare bytes.
const DENSE_PAGES_MAX: u64 = 16;

pub(crate) struct Pages<'k> {
    pub(crate) keys: &'k Keyspace<'k>,
    pub(crate) key: Bytes,
    kind: Kind,
    /// Whether changes may have forms that 0.1.4 cannot read: packed nodes, sets of integers, and the schemas of streams.
    pub(crate) may_pack: bool,
    pub(crate) exists: bool,
    pub(crate) expires_at: Option<u64>,
    /// The number of the next page.
    next: u64,
    has_unsaved_pages: bool,
    /// The changes of members by their subkeys, if keys merge.
    pub(crate) members: MemberChanges,
    /// The number of known members, if the transaction sees only those that it names. The trees are empty then.
    known: Option<usize>,
    /// The unsaved edits, if the keyspace records them.
    edits: Vec<u8>,
}

impl<'k> Pages<'k> {
    /// Opens a key, which may be absent. Also returns the rest of its header, which is empty then.
    #[inline(always)]
    pub(crate) fn open(keys: &'k Keyspace<'k>, key: &Bytes, kind: Kind) -> Done<(Self, Bytes)> {
        let mut rest = Bytes::new();
        let mut exists = false;
        let mut expires_at = default_expiry(keys);
        let mut next = 1;
        let mut known = None;
        let mut may_pack = keys.packs_collections();
        if let Some(header) = keys.get(key)? {
            if header.kind != kind {
                return Err(WRONG_TYPE.into());
            }
            rest = header.value;
            exists = true;
            expires_at = header.expires_at;
            if keys.merges && rest.is_empty() {
                known = Some(keys.known_members(key)?);
            } else {
                let ([format @ (PLAIN_FORMAT | PACKED_FORMAT), stored_next], trees) = fields(&rest)? else {
                    return Err(damaged().into());
                };
                // The layout of this node may be older than that of the last writer.
                may_pack |= format == PACKED_FORMAT;
                next = stored_next;
                rest.advance(rest.len() - trees.len());
            }
        }
        let pages = Self {
            keys,
            key: key.clone(),
            kind,
            may_pack,
            exists,
            expires_at,
            next,
            has_unsaved_pages: false,
            members: Vec::new(),
            known,
            edits: Vec::new(),
        };
        Ok((pages, rest))
    }

    /// Describes a change for the audit log, if that wants it.
    #[inline(always)]
    pub(crate) fn note_edit(&mut self, name: &str, operands: &[(&str, Operand<'_>)]) {
        if self.keys.records_edits {
            Edit::append(&mut self.edits, name, operands);
        }
    }

    #[cold]
    fn save_edits(&mut self, is_kept: bool) -> Result<(), Error> {
        let edits = std::mem::take(&mut self.edits);
        if self.keys.get(&self.key)?.is_none() {
            if !is_kept {
                return Ok(());
            }
            let mut creation = Vec::new();
            Edit::append(&mut creation, "create", &[("kind", Operand::Text(self.kind.name().as_bytes()))]);
            self.keys.put_edits(&self.key, &creation)?;
        }
        self.keys.put_edits(&self.key, &edits)
    }

    /// Notes that a member is written, even with the same value, or removed.
    pub(crate) fn note_member(&mut self, member: &[u8], value: Option<&[u8]>, expires_at: Option<u64>) {
        if self.keys.merges {
            self.members.push(members::cell(self.kind, member, value, expires_at));
        }
    }

    /// Whether the transaction sees only the members that it names.
    pub(crate) fn is_partial(&self) -> bool {
        self.known.is_some()
    }

    /// The value and the expiry of a named member.
    pub(crate) fn named(&self, member: &[u8]) -> Result<Option<(Bytes, Option<u64>)>, Error> {
        let subkey = members::subkey(self.kind, member);
        let Some((mut cell, expires_at)) = self.keys.named_member(&self.key, &subkey)? else {
            return Ok(None);
        };
        let (_, value) = members::parts(&subkey, &cell)?;
        cell.advance(cell.len() - value.len());
        Ok(Some((cell, expires_at)))
    }

    /// Writes or removes a named member, and notes that. Returns whether the member existed.
    pub(crate) fn put_named(
        &mut self,
        member: &[u8],
        value: Option<&[u8]>,
        expires_at: Option<u64>,
    ) -> Result<bool, Error> {
        self.note_member(member, value, expires_at);
        let (subkey, change) = self.members.last().expect("only keys that merge have named members");
        let existed = self.keys.change_named(&self.key, subkey, change)?;
        self.known = self.known.map(|known| known + usize::from(value.is_some()) - usize::from(existed));
        Ok(existed)
    }

    /// As [`Pages::save`], for a collection of which only named members are known.
    pub(crate) fn save_named(&mut self, event: &'static str) -> Result<(), Error> {
        self.save((self.known != Some(0)).then(Vec::new), event)
    }

    /// Notes that the last write of a member, which has left `value`, was no plain overwrite.
    pub(crate) fn note_intent(&mut self, value: &[u8], intent: Intent) {
        if let Some((_, MemberChange { value: Some(stored), intent: noted, .. })) = self.members.last_mut() {
            *noted = intent.behind(stored.len() - value.len());
        }
    }

    #[inline]
    pub(crate) fn get(&self, number: u64) -> Result<Node<'static>, Error> {
        self.keys.page(&self.key, number).map(Node::Stored)
    }

    pub(crate) fn packing(&self) -> Packing {
        match self.may_pack {
            false => Packing::Plain,
            true if self.next <= DENSE_PAGES_MAX => Packing::Dense,
            true => Packing::Roomy,
        }
    }

    /// Returns the number for a new page.
    pub(crate) fn allocate(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    /// Shows a page to `look`, which must not use the collection.
    #[inline]
    pub(crate) fn lend<R>(&self, number: u64, look: impl FnOnce(&[u8]) -> R) -> Result<R, Error> {
        self.keys.lend_page(&self.key, number, look)
    }

    /// Replaces a range of a page, and lends the page.
    #[inline]
    pub(crate) fn edit<R>(
        &mut self,
        number: u64,
        replaced: Range<usize>,
        new: &[u8],
        look: impl FnOnce(&[u8]) -> R,
    ) -> Result<R, Error> {
        self.has_unsaved_pages = true;
        self.keys.edit_page(&self.key, number, replaced, new, look)
    }

    pub(crate) fn put(&mut self, number: u64, page: Vec<u8>) {
        self.has_unsaved_pages = true;
        self.keys.replace_page(&self.key, number, Some(page.into()));
    }

    pub(crate) fn free(&mut self, number: u64) {
        self.has_unsaved_pages = true;
        self.keys.replace_page(&self.key, number, None);
    }

    fn revert_unsaved_pages(&mut self) {
        if std::mem::take(&mut self.has_unsaved_pages) {
            self.keys.revert_unsaved_pages(&self.key);
        }
    }

    /// Stores the changes with the rest of the header, and notes the event of the command. `None` deletes the key.
    pub(crate) fn save(&mut self, rest: Option<Vec<u8>>, event: &'static str) -> Result<(), Error> {
        let keys = self.keys;
        if keys.records_edits {
            self.save_edits(rest.is_some())?;
        }
        if rest.is_none() {
            self.revert_unsaved_pages();
        }
        let key = &self.key;
        let existed = std::mem::replace(&mut self.exists, rest.is_some());
        let Some(mut header) = rest else {
            self.members.clear();
            self.known = None;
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
        if std::mem::take(&mut self.has_unsaved_pages) {
            keys.save_pages(key)?;
        }
        if keys.merges {
            keys.put_members(key, std::mem::take(&mut self.members))?;
        }
        if !self.is_partial() {
            let format = if self.may_pack { PACKED_FORMAT } else { PLAIN_FORMAT };
            let mut front = Gap::open(&mut header, 0..0, varint_bytes(format) + varint_bytes(self.next));
            front.number(format);
            front.number(self.next);
        }
        let value = header.into();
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
        if self.keys.wants_events && !event.is_empty() {
            self.keys.note(&self.key, class, event);
        }
    }
}

impl Drop for Pages<'_> {
    #[inline]
    fn drop(&mut self) {
        self.revert_unsaved_pages();
    }
}

/// The expiry of a new key, by the policy of its bucket.
pub(crate) fn default_expiry(keys: &Keyspace<'_>) -> Option<u64> {
    keys.context.default_ttl_ms.map(|ttl| keys.context.now_ms.saturating_add(ttl))
}
