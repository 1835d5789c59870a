//! The recent messages of idempotent producers, so that a repeated `XADD` adds no second entry.
//!
//! They are two further sections in the tree of the groups. Producers and messages are known by hashes of 128 bits.
//!
//! | section | key | value |
//! |---|---|---|
//! | by producer | producer, id of the entry | message |
//! | by age | id of the entry | time, producer |
//!
//! Invariant: each message is in both sections, or in neither.

use std::ops::Range;

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::keyspace::damaged;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::{Id, Stream};
use crate::encoding::{fields, record};

const BY_PRODUCER: u64 = 4;
const BY_AGE: u64 = 5;

/// The most messages of each producer that a stream remembers. This is the default of Redis.
const MESSAGES_MAX: usize = 100;
/// The time for which a stream remembers a message of a producer. This is the default of Redis.
const MEMORY_MS: u64 = 100_000;
/// The most expired messages that each new message removes.
const EXPIRED_AT_ONCE: usize = 16;

/// The option `IDMP`, or without an id `IDMPAUTO`.
#[derive(Clone, Copy)]
pub(crate) struct Origin<'c> {
    pub(crate) producer: &'c Bytes,
    pub(crate) message_id: Option<&'c Bytes>,
}

/// The identity of a message.
pub(crate) struct Message {
    producer: [u8; 16],
    hash: [u8; 16],
}

impl Origin<'_> {
    /// `words` are the fields and values of the entry, in turn. The order of the pairs does not count.
    pub(crate) fn message(self, words: &[Bytes]) -> Message {
        let hash = match self.message_id {
            Some(id) => xxh3_128(id),
            None => words.chunks(2).map(hash_of_pair).fold(0, u128::wrapping_add),
        };
        Message { producer: xxh3_128(self.producer).to_be_bytes(), hash: hash.to_be_bytes() }
    }
}

fn hash_of_pair(pair: &[Bytes]) -> u128 {
    let mut hasher = Xxh3::new();
    for word in pair {
        hasher.update(&(word.len() as u64).to_be_bytes());
        hasher.update(word);
    }
    hasher.digest128()
}

impl Stream<'_> {
    /// The id of the entry that a recent message has added. The entry itself may be gone.
    pub(crate) fn entry_of(&self, message: &Message) -> Result<Option<Id>, Error> {
        let mut found = None;
        // The newest comes first, because an expired copy may still be stored.
        self.groups.each(&self.pages, self.messages_of(&message.producer)?, true, &mut |key, hash| {
            if hash == message.hash {
                found = Some(entry_in(key)?);
            }
            Ok(found.is_none())
        })?;
        let Some(id) = found else { return Ok(None) };
        let value = self.groups.seek(&self.pages, &age_key(id))?.value.ok_or_else(damaged)?;
        let ([added_ms], _producer) = fields(&value)?;
        Ok((!self.is_expired(added_ms)).then_some(id))
    }

    /// Notes that a message has added an entry, and forgets some old messages.
    pub(crate) fn remember(&mut self, message: &Message, id: Id) -> Result<(), Error> {
        self.forget_expired()?;
        let earlier = self.messages_of(&message.producer)?;
        if earlier.len() >= MESSAGES_MAX {
            let (oldest, _) = self.groups.at(&self.pages, earlier.start)?.ok_or_else(damaged)?;
            self.forget(&message.producer, entry_in(&oldest)?)?;
        }
        let age = record(&[self.pages.keys.context.now_ms], &message.producer);
        // `XSETID` can make a stream use an id again.
        if let Some(before) = self.groups.put(&mut self.pages, &age_key(id), &age)? {
            self.groups.remove(&mut self.pages, &producer_key(fields::<1>(&before)?.1, id))?;
        }
        self.groups.put(&mut self.pages, &producer_key(&message.producer, id), &message.hash).map(drop)
    }

    fn forget_expired(&mut self) -> Result<(), Error> {
        let all = self.section(&[BY_AGE])?;
        let oldest = all.start..all.end.min(all.start + EXPIRED_AT_ONCE);
        for (key, value) in self.groups.entries(&self.pages, oldest)? {
            let ([added_ms], producer) = fields(&value)?;
            if self.is_expired(added_ms) {
                self.forget(producer, entry_in(&key)?)?;
            }
        }
        Ok(())
    }

    fn forget(&mut self, producer: &[u8], id: Id) -> Result<(), Error> {
        self.groups.remove(&mut self.pages, &age_key(id))?;
        self.groups.remove(&mut self.pages, &producer_key(producer, id)).map(drop)
    }

    fn is_expired(&self, added_ms: u64) -> bool {
        self.pages.keys.context.now_ms.saturating_sub(added_ms) > MEMORY_MS
    }

    /// The ranks of the messages of a producer.
    fn messages_of(&self, producer: &[u8]) -> Result<Range<usize>, Error> {
        let start = self.groups.rank(&self.pages, &producer_key(producer, Id::MIN))?;
        Ok(start..self.groups.rank_after(&self.pages, &producer_key(producer, Id::MAX))?)
    }
}

fn producer_key(producer: &[u8], id: Id) -> Vec<u8> {
    record(&[BY_PRODUCER], &[producer, &id.key()].concat())
}

fn age_key(id: Id) -> Vec<u8> {
    record(&[BY_AGE], &id.key())
}

/// The id at the end of a key of either section.
fn entry_in(key: &[u8]) -> Result<Id, Error> {
    key.last_chunk::<16>().map(|id| Id::of_key(id)).ok_or_else(damaged)
}
