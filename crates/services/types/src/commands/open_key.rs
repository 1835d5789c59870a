//! A key of a keyspace, as a request of the key-value service uses it.
//!
//! Invariant: nothing of the request reaches the keyspace before `save`.

use std::borrow::Cow;

use bytes::Bytes;
use slipring_formats::rdb::{Invalid, Value};
use slipring_formats::resp::Digits;
use slipring_kv::{Found, InvalidPayload, Key, Stored, Written};
use slipring_model::{Error, EventClass};
use slipring_service::keyspace::{Header, Intent, PagedString, expiry_of_hash};
use slipring_service::{Cells, Kind, integer, is_queue};

use super::{dump, keys};
use crate::call::Call;
use crate::fault::Done;
use crate::hash::{Hash, set_expiry};

pub(super) struct OpenKey<'k, 'c> {
    call: &'k Call<'c>,
    key: &'k Bytes,
    header: Option<Header>,
    is_queue: bool,
    /// The bytes of a string with pages, if the request needs them all.
    assembled: Option<Bytes>,
    /// Whether the request uses only the existence and the TTL of a collection.
    accepts_any_kind: bool,
    /// The other keys of the request, sorted.
    others: Vec<Self>,
    copy_target: Option<Bytes>,
    change: Option<Change>,
    /// The failure of a read. It ends the command before any change or reply.
    failure: Option<Error>,
}

enum Change {
    Put {
        value: Bytes,
        expires_at: Option<u64>,
    },
    /// The result of an increment, which merges with concurrent ones.
    Sum {
        value: Bytes,
        expires_at: Option<u64>,
    },
    Parts {
        length: usize,
        parts: Vec<(usize, Bytes)>,
        expires_at: Option<u64>,
    },
    Expire(Option<u64>),
    Remove,
    Restore {
        value: Box<Result<Value, Error>>,
        expires_at: Option<u64>,
    },
}

impl<'k, 'c> OpenKey<'k, 'c> {
    #[inline]
    pub(super) fn new(call: &'k Call<'c>, key: &'k Bytes) -> Result<Self, Error> {
        let header = call.keys.get(key)?;
        let is_queue =
            header.as_ref().is_some_and(|header| is_queue(&header.value)) && call.keys.is_queue(key)?;
        Ok(Self {
            call,
            key,
            header,
            is_queue,
            assembled: None,
            accepts_any_kind: false,
            others: Vec::new(),
            copy_target: None,
            change: None,
            failure: None,
        })
    }

    pub(super) fn accept_any_kind(&mut self) -> Done {
        let keys = self.call.keys;
        self.accepts_any_kind = true;
        if self.collection() == Some(Kind::Hash) && !keys.merges {
            // The header may expire earlier than the key, with its last field. Opening may also remove the key.
            let expires_at = Hash::open(keys, self.key)?.expires_at;
            self.header = keys.get(self.key)?.map(|header| Header { expires_at, ..header });
        }
        Ok(())
    }

    /// In a quorum bucket, a hash outlives the expiry of its last field for a moment. The request must have all members.
    pub(super) fn hide_ended_hash(&mut self) -> Done {
        let keys = self.call.keys;
        if keys.merges && self.collection() == Some(Kind::Hash) && Hash::open(keys, self.key)?.len()? == 0 {
            self.header = None;
        }
        Ok(())
    }

    pub(super) fn open_others(&mut self, others: &'k [Bytes]) -> Result<(), Error> {
        for key in others {
            self.others.push(Self::new(self.call, key)?);
        }
        self.others.sort_unstable_by_key(|other| other.key);
        Ok(())
    }

    /// Whether one of the keys is a string with pages. Its value is empty until [`Self::assemble_strings`].
    pub(super) fn has_paged_string(&self) -> bool {
        self.header.as_ref().is_some_and(|header| header.kind == Kind::PagedString)
            || self.others.iter().any(Self::has_paged_string)
    }

    pub(super) fn assemble_strings(&mut self) -> Result<(), Error> {
        if self.header.as_ref().is_some_and(|header| header.kind == Kind::PagedString) {
            self.assembled = self.call.keys.get_whole(self.key)?.map(|whole| whole.value);
        }
        self.others.iter_mut().try_for_each(Self::assemble_strings)
    }

    /// The kind of the key, if it is a collection.
    pub(super) fn collection(&self) -> Option<Kind> {
        self.header.as_ref().map(|header| header.kind).filter(|kind| !kind.is_string())
    }

    pub(super) fn save(&mut self) -> Done {
        let keys = self.call.keys;
        if let Some(failure) = self.failure.take() {
            return Err(failure.into());
        }
        if let Some(target) = &self.copy_target {
            let is_move = matches!(self.change, Some(Change::Remove));
            keys::copy(self.call, self.key, target, is_move)?;
        }
        match self.change.take() {
            None => Ok(()),
            Some(Change::Put { value, expires_at }) => self.write(value, expires_at, Intent::overwrite()),
            Some(Change::Sum { value, expires_at }) => {
                self.write(value, expires_at, Intent::increment(self.string().cloned()))
            }
            Some(Change::Parts { length, parts, expires_at }) => {
                // The keyspace would have to copy a string that is shared.
                self.header = None;
                Ok(keys.write_string(self.key, length, &parts, expires_at)?)
            }
            Some(Change::Expire(expires_at)) => set_expiry(keys, self.key, expires_at),
            Some(Change::Remove) => Ok(keys.remove(self.key).map(drop)?),
            Some(Change::Restore { value, expires_at }) => {
                dump::restore(keys, self.key, (*value)?, expires_at)
            }
        }
    }

    fn write(&self, value: Bytes, expires_at: Option<u64>, intent: Intent) -> Done {
        if self.is_queue || self.header.as_ref().is_some_and(|header| header.kind != Kind::String) {
            self.call.keys.remove(self.key)?;
        }
        // The keyspace stores no value that has expired already, so no later removal would report it.
        if !self.call.keys.merges && expires_at.is_some_and(|at| at <= self.call.now_ms()) {
            self.call.keys.note(self.key, EventClass::Expired, "expired");
        }
        let header = Header { kind: Kind::String, value, expires_at, written_at_ms: 0 };
        Ok(self.call.keys.put_with(self.key, header, intent)?)
    }

    fn string(&self) -> Option<&Bytes> {
        let inline = self.header.as_ref().filter(|header| header.kind == Kind::String);
        inline.map(|header| &header.value).or(self.assembled.as_ref())
    }

    fn stored_length(&self) -> Result<usize, Error> {
        match &self.header {
            Some(Header { kind: Kind::PagedString, value, .. }) => Ok(PagedString::decode(value)?.length),
            _ => Ok(self.string().map_or(0, Bytes::len)),
        }
    }

    /// Whether the string already has this length and these parts.
    fn contains(&self, length: usize, parts: &[(usize, Bytes)]) -> bool {
        let is_stored = |(offset, part): &(usize, Bytes)| {
            let mut stored = vec![0; part.len()];
            self.call.keys.read_string(self.key, *offset, &mut stored).is_ok() && stored == *part
        };
        self.stored_length() == Ok(length) && parts.iter().all(is_stored)
    }
}

impl Key<'static> for OpenKey<'_, '_> {
    fn value(&self) -> Option<Stored<'_>> {
        let expires_at = self.header.as_ref()?.expires_at;
        Some(Stored { bytes: Cow::Borrowed(self.string().map_or(&[], |value| value)), expires_at })
    }

    fn found(&self) -> Option<Found> {
        let expires_at = self.header.as_ref()?.expires_at;
        Some(Found { value: self.string().cloned().unwrap_or_default(), expires_at })
    }

    fn integer(&self) -> Result<Option<i64>, ()> {
        self.string().map(|value| integer(value).ok_or(())).transpose()
    }

    fn expires_at(&self) -> Option<u64> {
        let header = self.header.as_ref()?;
        if self.is_strong() && header.kind == Kind::Hash {
            expiry_of_hash(&header.value)
        } else {
            header.expires_at
        }
    }

    fn written_at_ms(&self) -> u64 {
        self.header.as_ref().map_or(0, |header| header.written_at_ms)
    }

    fn is_strong(&self) -> bool {
        !self.call.keys.merges
    }

    fn is_queue(&self) -> bool {
        self.is_queue
    }

    fn has_collection(&self) -> bool {
        !self.accepts_any_kind
            && (self.collection().is_some() || self.others.iter().any(Self::has_collection))
    }

    fn other(&mut self, key: &[u8]) -> &mut Self {
        let at = self.others.binary_search_by(|other| other.key[..].cmp(key)).ok();
        at.and_then(|at| self.others.get_mut(at)).expect("a request uses only keys in its footprint")
    }

    fn cells(&mut self) -> Option<&mut Cells<'static>> {
        None
    }

    fn written(&self) -> Option<Written<'_>> {
        match self.change.as_ref()? {
            Change::Put { value, .. } => Some(Written::Value(value)),
            Change::Parts { length, parts, .. } if self.contains(*length, parts) => Some(Written::Same),
            Change::Parts { .. } | Change::Sum { .. } | Change::Expire(_) => Some(Written::Other),
            Change::Remove => Some(Written::Removal),
            // The events depend on the value, so `save` notes them.
            Change::Restore { .. } => None,
        }
    }

    fn length(&mut self) -> usize {
        self.stored_length().unwrap_or_else(|failure| {
            self.failure = Some(failure);
            0
        })
    }

    fn read_part(&mut self, offset: usize, part: &mut [u8]) {
        if self.failure.is_none() {
            self.failure = self.call.keys.read_string(self.key, offset, part).err();
        }
    }

    fn write_parts(&mut self, length: usize, parts: Vec<(usize, Bytes)>, expires_at: Option<u64>) {
        self.change = Some(Change::Parts { length, parts, expires_at });
    }

    fn put(&mut self, value: Bytes, expires_at: Option<u64>) {
        self.change = Some(Change::Put { value, expires_at });
    }

    fn put_sum(&mut self, value: Bytes, expires_at: Option<u64>) {
        let expires_at = self.header.as_ref().map_or(expires_at, |header| header.expires_at);
        self.change = Some(Change::Sum { value, expires_at });
    }

    fn add(&mut self, delta: i64) {
        let sum = self.integer().ok().flatten().unwrap_or(0).wrapping_add(delta);
        self.put_sum(Bytes::copy_from_slice(&Digits::signed(sum)), None);
    }

    fn expire(&mut self, expires_at: Option<u64>) {
        self.change = Some(Change::Expire(expires_at));
    }

    fn remove(&mut self) {
        self.change = self.header.is_some().then_some(Change::Remove);
    }

    fn bury(&mut self) {
        self.change = self.call.keys.merges.then_some(Change::Remove);
    }

    fn copy_to(&mut self, target: &Bytes) {
        self.copy_target = Some(target.clone());
    }

    fn restore(&mut self, payload: &[u8], expires_at: Option<u64>) -> Result<(), InvalidPayload> {
        let value = match dump::decode(self.call, payload) {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(Invalid::Checksum)) => return Err(InvalidPayload::Checksum),
            Ok(Err(_)) => return Err(InvalidPayload::Value),
            Err(failure) => Err(failure),
        };
        self.change = Some(Change::Restore { value: Box::new(value), expires_at });
        Ok(())
    }
}
