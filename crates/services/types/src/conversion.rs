//! Turns the members of a quorum bucket into the pages of a strong bucket, and back.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_model::{Error, Position, record_name};
use slipring_service::keyspace::{Header, KeyCopy, Keyspace, Member, Source, Subkey, damaged, page_name};
use slipring_service::{Context, Kind, SavedRecord};

use crate::hash::{Hash, set_expiry};
use crate::indexing::{change, each_member, failure};
use crate::members::cell;

/// Writes a part of a collection into its pages. Returns `false` if it continues a key that is gone.
///
/// # Errors
/// A member is malformed, or the part is too large for one transaction.
pub fn write_members(keys: &Keyspace<'_>, copy: &KeyCopy) -> Result<bool, Error> {
    let key = &Bytes::copy_from_slice(&record_name::key_of(&copy.header.name));
    if !copy.continues {
        keys.remove(key)?;
    } else if keys.get(key)?.is_none() {
        return Ok(false);
    }
    let member = |record: &SavedRecord| Member {
        subkey: Subkey::from(record_name::split(&record.name).1.unwrap_or_default()),
        value: record.value(),
        expires_at: record.expires_at(),
        is_removed: !record.is_live(keys.context.now_ms),
    };
    let members: Vec<Member> = copy.cells.iter().map(member).collect();
    change(keys, key, copy.kind(), &members).map_err(failure)?;
    set_expiry(keys, key, copy.header.expires_at()).map_err(failure)?;
    Ok(true)
}

/// A key of a strong bucket, as a quorum bucket stores it: a whole string, or a header with members.
/// `pages` has the values of the key's cells by their names.
///
/// # Errors
/// A page is missing or malformed.
pub fn without_pages(header: &SavedRecord, pages: &BTreeMap<Bytes, Bytes>) -> Result<KeyCopy, Error> {
    let source = SavedKey { header, pages };
    // Nothing has expired at time 0, so reading changes nothing.
    let context = Context { now_ms: 0, random: 0, default_ttl_ms: None, keeps_siblings: false };
    let keys = &Keyspace::new(&source, context, false);
    let key = &Bytes::new();
    let name = header.name.clone();
    let kind = header.kind();
    if kind.is_string() {
        let Header { value, expires_at, .. } = keys.get_whole(key)?.ok_or_else(damaged)?;
        return Ok(KeyCopy::of_header(SavedRecord::single(name, value, expires_at, Kind::String)));
    }
    let mut members = Vec::new();
    let mut add = |member: &[u8], value: &[u8], expires_at| {
        let (subkey, change) = cell(kind, member, Some(value), expires_at);
        let name = record_name::of_cell(&name, &subkey).into();
        members.push(SavedRecord::single(name, change.value.unwrap_or_default(), expires_at, kind));
        Ok(())
    };
    each_member(keys, key, kind, &mut add).map_err(failure)?;
    // The header of a hash may expire with its last field, while the key itself has no TTL.
    let expires_at = if kind == Kind::Hash {
        Hash::open(keys, key).map_err(failure)?.expires_at
    } else {
        header.expires_at()
    };
    Ok(KeyCopy::part(SavedRecord::single(name, Bytes::new(), expires_at, kind), members, false, true))
}

/// A keyspace in which every name is that of one key.
struct SavedKey<'k> {
    header: &'k SavedRecord,
    pages: &'k BTreeMap<Bytes, Bytes>,
}

impl Source for SavedKey<'_> {
    fn read(&self, _: &Bytes) -> Result<Option<Bytes>, Error> {
        Err(damaged())
    }

    fn header(&self, _: &Bytes, _: u64) -> Result<Option<Header>, Error> {
        let saved = self.header;
        Ok(Some(Header {
            kind: saved.kind(),
            value: saved.value(),
            expires_at: saved.expires_at(),
            written_at_ms: 0,
        }))
    }

    fn page(&self, _: &Bytes, number: u64) -> Result<Option<Bytes>, Error> {
        Ok(self.pages.get(&page_name(&self.header.name, number)).cloned())
    }

    fn keys(&self, _: Position) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        Err(damaged())
    }

    fn check_time(&self) -> Result<(), Error> {
        Ok(())
    }
}
