//! A client with `CLIENT TRACKING`, and the way of invalidation messages to it or to the client that receives them instead.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use slipring_node::ClientMemory;

use super::Key;
use crate::server::clients::Client;
use crate::server::listeners::Listener;
use crate::write::Writer;

/// The channel on which subscribers with RESP2 receive the messages of other clients.
const CHANNEL: &[u8] = b"__redis__:invalidate";

pub(super) struct Tracker {
    pub(super) listener: Listener,
    /// The client that receives the messages instead.
    pub(super) redirect: Option<Weak<Client>>,
    pub(super) memory: ClientMemory,
    /// A client with prefixes gets a message for every matching key in the same bucket, read or not.
    pub(super) prefixes: Vec<Key>,
    /// The changed keys whose broadcast is held back.
    pub(super) unsent: BTreeSet<Key>,
}

impl Tracker {
    pub(super) fn has_prefix_of(&self, key: &Key) -> bool {
        self.prefixes.iter().any(|(bucket, prefix)| *bucket == key.0 && key.1.starts_with(prefix))
    }

    /// Sends an invalidation message to the client, or to the one that receives its messages.
    pub(super) fn invalidate(&self, lines: &Lines<'_>) {
        let Some(redirect) = &self.redirect else {
            // RESP2 cannot tell the message from a reply, so the client misses it, as in Redis.
            if self.listener.client.is_resp3() {
                self.listener.send(lines.of(true), &self.memory);
            }
            return;
        };
        let is_sent = redirect.upgrade().is_some_and(|other| {
            let is_resp3 = other.is_resp3();
            // With RESP2, only a subscriber can receive it.
            !is_resp3 && !other.is_subscriber() || other.push(lines.of(is_resp3), &self.memory)
        });
        if !is_sent {
            self.tell_broken();
        }
    }

    /// Tells the client that the other one does not receive its messages any more.
    fn tell_broken(&self) {
        let client = &self.listener.client;
        client.reports.lose_invalidation(&client.ends.peer);
        let tracked = &client.activity.tracking;
        tracked.is_broken.store(true, Relaxed);
        if client.is_resp3() {
            let mut writer = Writer { is_resp3: true, ..Writer::default() };
            writer.push(2);
            writer.bulk(b"tracking-redir-broken");
            writer.integer(tracked.shown_redirect());
            self.listener.send(&writer.out.into(), &self.memory);
        }
    }
}

/// The invalidation message for some keys, or for all keys, in both versions of the protocol.
pub(super) struct Lines<'k> {
    keys: Option<&'k [Bytes]>,
    encoded: [OnceCell<Bytes>; 2],
}

impl<'k> Lines<'k> {
    pub(super) fn new(keys: Option<&'k [Bytes]>) -> Self {
        Self { keys, encoded: Default::default() }
    }

    pub(super) fn of_key(key: &'k Key) -> Self {
        Self::new(Some(std::slice::from_ref(&key.1)))
    }

    fn of(&self, is_resp3: bool) -> &Bytes {
        let [resp2, resp3] = &self.encoded;
        if is_resp3 { resp3 } else { resp2 }.get_or_init(|| invalidation(self.keys, is_resp3))
    }
}

fn invalidation(keys: Option<&[Bytes]>, is_resp3: bool) -> Bytes {
    let mut writer = Writer { is_resp3, ..Writer::default() };
    if is_resp3 {
        writer.push(2);
        writer.bulk(b"invalidate");
    } else {
        writer.push(3);
        writer.bulk(b"message");
        writer.bulk(CHANNEL);
    }
    match keys {
        Some(keys) => writer.bulks(keys),
        None => writer.null(),
    }
    writer.out.into()
}
