//! The members that a transaction names, of a collection in a quorum bucket.
//!
//! Commands such as `HSET` and `ZSCORE` need no count, rank or range. They get a header without a value, and find their members here
//! by subkey, so that no tree is built for them. A collection that the transaction itself creates has all its members in trees.

use bytes::Bytes;
use slipring_model::Error;
use smallvec::SmallVec;

use super::{Keyspace, MemberChange, Subkey, undeclared};
use crate::Value;

/// The named members of one key, as the next command sees them.
#[derive(Default)]
pub struct NamedMembers {
    /// In the order of their subkeys.
    members: Vec<NamedMember>,
    /// The number of members that are known to exist.
    count: usize,
}

struct NamedMember {
    subkey: Subkey,
    value: Option<SmallVec<u8, 32>>,
    expires_at: Option<u64>,
    /// The bytes with which it counts among the changes of the transaction.
    changed_bytes: usize,
}

impl NamedMembers {
    /// No named members yet. `has_others` says that the key is known to have a further member.
    #[must_use]
    pub fn new(capacity: usize, has_others: bool) -> Self {
        Self { members: Vec::with_capacity(capacity), count: has_others.into() }
    }

    /// Adds the member with the next higher subkey, which may be absent.
    pub fn push(&mut self, subkey: &[u8], value: Option<&Value<'_>>) {
        self.count += usize::from(value.is_some());
        self.members.push(NamedMember {
            subkey: Subkey::from(subkey),
            value: value.map(|value| SmallVec::from(&*value.bytes)),
            expires_at: value.and_then(|value| value.expires_at),
            changed_bytes: 0,
        });
    }

    /// Whether no member is known to exist.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn changed_bytes(&self) -> usize {
        self.members.iter().map(|member| member.changed_bytes).sum()
    }

    fn find(&mut self, subkey: &[u8]) -> Option<&mut NamedMember> {
        let index = self.members.binary_search_by(|member| member.subkey.as_slice().cmp(subkey)).ok()?;
        self.members.get_mut(index)
    }
}

impl Keyspace<'_> {
    /// The number of members that are known to exist, in a collection whose header has no value.
    pub fn known_members(&self, key: &Bytes) -> Result<usize, Error> {
        self.with_entry(key, |entry| entry.named.count)
    }

    /// The value in the cell of a named member, and its expiry.
    pub fn named_member(&self, key: &Bytes, subkey: &[u8]) -> Result<Option<(Bytes, Option<u64>)>, Error> {
        self.with_entry(key, |entry| {
            let member = entry.named.find(subkey)?;
            Some((Bytes::copy_from_slice(member.value.as_ref()?), member.expires_at))
        })
    }

    /// Shows the change of a named member to later reads. Returns whether the member existed.
    ///
    /// The caller must also pass the change to [`Keyspace::put_members`].
    pub fn change_named(&self, key: &Bytes, subkey: &[u8], change: &MemberChange) -> Result<bool, Error> {
        let bytes = change.value.as_ref().map_or(0, |value| subkey.len() + value.len());
        let mut bytes_before = 0;
        let existed = self.with_entry(key, |entry| {
            let member = entry.named.find(subkey)?;
            let existed = member.value.is_some();
            member.value = change.value.as_deref().map(SmallVec::from);
            member.expires_at = change.expires_at;
            bytes_before = std::mem::replace(&mut member.changed_bytes, bytes);
            entry.named.count += usize::from(change.value.is_some());
            entry.named.count -= usize::from(existed);
            Some(existed)
        })?;
        self.count_change(bytes_before, bytes)?;
        existed.ok_or_else(undeclared)
    }
}
