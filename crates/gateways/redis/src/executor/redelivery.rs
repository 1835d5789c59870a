//! At-least-once delivery for `BLPOP` and `BRPOP`.
//!
//! A pop commits before its reply leaves, so a crash in between would lose the element. Here the same transaction also puts the
//! element into a hash, from which the client's node deletes it after the reply. A later pop returns an overdue element to its list.
//! The hash is an ordinary key, so backups, conversions and flushes need not know of it.

use std::sync::LazyLock;

use bytes::Bytes;
use slipring_formats::resp::{Element, Elements, decimal};
use slipring_model::{Error, ErrorKind, SLOT_COUNT, Slot};
use slipring_service::UNSENT_PREFIX;
use slipring_service::keyspace::{Keyspace, Waiter};
use slipring_types::{Client, Effects};

use super::message::Unsent;
use super::table::Table;
use crate::digest::sha1_hex;

/// The time that a node has to confirm a reply. That spans several elections, so only a lost reply leads to a second delivery.
const OVERDUE_MS: u64 = 30_000;

/// One attempt of a pop.
pub(super) struct Pop<'a, 'k> {
    pub(super) table: &'a Table,
    pub(super) keys: &'a Keyspace<'k>,
    pub(super) words: &'a [Bytes],
    pub(super) waiter: Waiter,
    /// The lists whose elements are not kept.
    pub(super) exempt_lists: &'a [Bytes],
}

impl Pop<'_, '_> {
    /// Returns one overdue element to its list. More could exceed the size of a transaction.
    pub(super) fn requeue_overdue(&self) -> Result<(), Error> {
        let [_, lists @ .., _timeout] = self.words else { return Ok(()) };
        for list in lists {
            let hash = hash_of(list);
            if self.keys.get(&hash)?.is_none() {
                continue;
            }
            let fields = self.call(&["hkeys".into(), hash.clone()])?;
            let overdue = strings(&fields).find_map(|field| Some((self.push_if_overdue(&field)?, field)));
            let Some((push, field)) = overdue else { continue };
            let found = self.call(&["hget".into(), hash.clone(), field.clone()])?;
            let Some(element) = strings(&found).next() else { continue };
            // While the list's key has another type, the element waits.
            if !is_error(&self.call(&[push.into(), list.clone(), element])?) {
                return self.call(&["hdel".into(), hash, field]).map(drop);
            }
        }
        Ok(())
    }

    /// Keeps the element of a reply, if it has one.
    pub(super) fn keep(&self, reply: &[u8]) -> Result<Option<Unsent>, Error> {
        let mut parts = strings(reply);
        let (Some(list), Some(element)) = (parts.next(), parts.next()) else { return Ok(None) };
        if self.exempt_lists.contains(&list) {
            return Ok(None);
        }
        let is_left = self.words.first().is_some_and(|name| name.eq_ignore_ascii_case(b"blpop"));
        let command = if is_left { "blpop" } else { "brpop" };
        let Waiter { node, number, .. } = self.waiter;
        let field = Bytes::from(format!("{}:{command}:{node}:{number}", self.keys.context.now_ms));
        let hash = hash_of(&list);
        if is_error(&self.call(&["hset".into(), hash.clone(), field.clone(), element])?) {
            let message = format!("the key {} is reserved; nothing was done: rename it", hash.escape_ascii());
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        Ok(Some(Unsent { hash, field }))
    }

    /// The command that undoes the pop of a field.
    fn push_if_overdue(&self, field: &[u8]) -> Option<&'static str> {
        let mut parts = field.split(|byte| *byte == b':');
        let popped_ms = u64::try_from(decimal(parts.next()?)?).ok()?;
        let push = if parts.next()? == b"blpop" { "lpush" } else { "rpush" };
        // A restore can bring a time of the future.
        (self.keys.context.now_ms.abs_diff(popped_ms) >= OVERDUE_MS).then_some(push)
    }

    fn call(&self, words: &[Bytes]) -> Result<Vec<u8>, Error> {
        let command = self.table.on_keys(words).expect("the command is built in");
        let mut reply = Vec::new();
        // These steps are part of a pop, so they too may drain a queue on a full disk.
        self.keys.set_consuming(true);
        command.handler.run(self.keys, words, &Client::default(), &mut Effects::default(), &mut reply)?;
        Ok(reply)
    }
}

fn is_error(reply: &[u8]) -> bool {
    matches!(Elements::of(reply).next(), Some(Element::Error(_)))
}

fn strings(reply: &[u8]) -> impl Iterator<Item = Bytes> {
    Elements::of(reply).filter_map(|element| match element {
        Element::Bulk(string) => Some(Bytes::copy_from_slice(string)),
        _ => None,
    })
}

/// The key of the hash for a list. It has the list's slot, so any number of shards keeps them together.
fn hash_of(list: &[u8]) -> Bytes {
    /// Each slot is that of a number below this one.
    const TAGS_END: u32 = 110_000;
    static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
        let mut tags = vec![0; SLOT_COUNT.into()];
        for tag in 0..TAGS_END {
            let Slot(slot) = Slot::of(tag.to_string().as_bytes());
            *tags.get_mut(usize::from(slot)).expect("each slot has a place") = tag;
        }
        tags
    });
    let tag = TAGS.get(usize::from(Slot::of(list).0)).expect("each slot has a place");
    format!("{UNSENT_PREFIX}{{{tag}}}:{}", sha1_hex(list).escape_ascii()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_has_the_slot_of_its_list() {
        // Two bytes reach every slot.
        for list in (0..=u16::MAX).map(u16::to_be_bytes) {
            assert_eq!(Slot::of(&hash_of(&list)), Slot::of(&list));
        }
    }

    #[test]
    fn name_keeps_its_stored_form() {
        assert_eq!(hash_of(b"jobs"), "slipring:unsent:{104861}:6966922100bf006356af2b9098e6ba3b1c190226");
    }
}
