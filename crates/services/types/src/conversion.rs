//! Turns the members of a quorum bucket into the pages of a strong bucket, and back.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_model::{Error, record_name};
use slipring_service::keyspace::{Header, KeyCopy, Keyspace, Member, Subkey, damaged, page_name};
use slipring_service::{Kind, SavedRecord};

use crate::hash::set_expiry;
use crate::indexing::{change, each_member, failure};
use crate::members::cell;
use crate::saved::SavedKey;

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
    let page = |_: &[u8], number| Ok(pages.get(&page_name(&header.name, number)).cloned());
    let saved = SavedKey { header, page: &page };
    let keys = &saved.keyspace();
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
    let expires_at = saved.expires_at();
    Ok(KeyCopy::part(SavedRecord::single(name, Bytes::new(), expires_at, kind), members, false, true))
}
