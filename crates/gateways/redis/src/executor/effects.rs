//! The effect of a request on each of its keys, for `CLIENT TRACKING NOLOOP`.
//!
//! A replica gets records and no commands, so it does not know the author of a change. It recognizes a client's own change by the
//! digest of the header that the client's request has left.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_service::keyspace::{Header, Home, Keyspace, PagedString};
use slipring_service::{Cell, Kind};

/// The most bytes of a value that a digest covers.
const DIGESTED_BYTES_MAX: usize = 64 * 1024;

/// The digest of a header. Nodes exchange it, so its computation must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest([u8; 20]);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Effect {
    Unchanged,
    /// The key has changed, and has this header now.
    Left(Digest),
    /// The key has changed, and its stored header cannot be predicted.
    Changed,
}

/// A header that the copy on this node has stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stored {
    pub(crate) digest: Digest,
    /// Whether the digest covers the whole key. Otherwise, two contents may have the same one.
    pub(crate) is_whole: bool,
    pub(crate) expires_at: Option<u64>,
}

/// The headers of some keys before a request.
pub(super) struct Before(Vec<(Bytes, Option<Header>)>);

impl Before {
    /// Leaves out a key that cannot be read, because the request may not need it.
    pub(super) fn read<'n>(keys: &Keyspace<'_>, named: impl Iterator<Item = &'n Bytes>) -> Self {
        Self(named.filter_map(|key| Some((Bytes::copy_from_slice(key), keys.get(key).ok()?))).collect())
    }

    /// The effects since then, as far as the headers tell them.
    pub(super) fn effects(self, keys: &Keyspace<'_>) -> Vec<(Bytes, Effect)> {
        let with_effect = |(key, before): (Bytes, Option<Header>)| {
            let after = keys.get(&key).ok()?;
            Some((key, effect(keys, before.as_ref(), after.as_ref())?))
        };
        self.0.into_iter().filter_map(with_effect).collect()
    }
}

fn effect(keys: &Keyspace<'_>, before: Option<&Header>, after: Option<&Header>) -> Option<Effect> {
    let is_collection = |header: &Header| header.kind != Kind::String;
    if before == after {
        // A second write within one millisecond may change only pages.
        let may_have_changed =
            after.is_some_and(|header| is_collection(header) && header.written_at_ms == keys.context.now_ms);
        return (!may_have_changed).then_some(Effect::Unchanged);
    }
    // A shard may move a long string out of its header.
    let is_long =
        |header: &Header| !is_collection(header) && header.value.len() >= PagedString::LONG_BYTES_MIN;
    let is_unpredictable = match keys.merges {
        true => before.into_iter().chain(after).any(is_collection),
        false => after.is_some_and(|header| is_long(header) || header.kind == Kind::PagedString),
    };
    if is_unpredictable {
        return Some(Effect::Changed);
    }
    Some(Effect::Left(after.map_or(Digest::ABSENT, |header| Digest::of(&header.value, header.expires_at))))
}

impl Digest {
    const ABSENT: Self = Self([0; 20]);

    pub(crate) fn of(value: &[u8], expires_at: Option<u64>) -> Self {
        let mut hash = sha1_smol::Sha1::new();
        hash.update(&expires_at.unwrap_or(0).to_le_bytes());
        hash.update(&(value.len() as u64).to_le_bytes());
        hash.update(value.get(..DIGESTED_BYTES_MAX).unwrap_or(value));
        Self(hash.digest().bytes())
    }
}

impl Stored {
    /// `None` if the record is no cell.
    pub(crate) fn of(record: Option<&[u8]>) -> Option<Self> {
        let absent = Self { digest: Digest::ABSENT, is_whole: true, expires_at: None };
        let Some(record) = record else { return Some(absent) };
        let cell = Cell::decode(record).ok()?;
        let Some(value) = cell.value(0) else { return Some(absent) };
        // A request sees a header without its home.
        let (home, bytes) = Home::split(cell.kind(), &value.bytes);
        let may_have_pages = home.is_some() || cell.kind() != Kind::String && cell.cleared().is_some();
        Some(Self {
            digest: Digest::of(bytes, value.expires_at),
            is_whole: !may_have_pages && bytes.len() <= DIGESTED_BYTES_MAX,
            expires_at: value.expires_at,
        })
    }
}
