//! CLIENT TRACKING: sends invalidation messages to clients that cache values.
//!
//! The node sees every change of the copies that it holds. If it holds a copy of a key, it also coordinates reads of
//! that key for its clients, so a client receives a message for every change after its read. The node does not see
//! changes of other keys, so it invalidates them after one or two seconds, or at once if they are written through it. It
//! invalidates all keys if the layout changes, or while a member is unreachable.
//!
//! Invariant: a client that misses an invalidation message is disconnected. If another client receives its messages, it
//! learns instead that the redirection is broken.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::{BucketId, Position};
use slipring_node::{ClientMemory, Held};

use super::clients::Client;
use super::listeners::Listener;
use super::reports::Closing;
use crate::write::Writer;

/// The most tracked keys.
const KEYS_MAX: usize = 1_000_000;
/// The approximate memory of a key apart from its bytes.
const KEY_BYTES: usize = 128;

/// The most memory for keys whose broadcasts wait. Further keys get a message each.
const HELD_BYTES_MAX: usize = 1024 * 1024;
/// The number of classes of keys for which the table knows the last change.
const STAMPS: u64 = 4096;

/// A key of a bucket.
type Key = (BucketId, Bytes);

#[derive(Default)]
pub(crate) struct Tracking {
    /// The number of clients. While it is 0, changes need no lock.
    count: AtomicUsize,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    clients: BTreeMap<u64, Tracker>,
    /// The keys that clients have read since the last change.
    keys: BTreeMap<Key, Readers>,
    /// Keys without a copy on this node, which are invalidated soon: those read in this second, and in the last one.
    remote: [BTreeSet<Key>; 2],
    /// The expiry times of `keys` in Unix milliseconds. A key has at most one.
    ends: BTreeSet<(u64, Key)>,
    bytes: usize,
    held: Option<Held>,
    /// Whether a task calls [`Tracking::sweep`].
    is_watched: bool,
    /// The keys of running writes with several keys, each with its writer. Their broadcasts wait, and then share a message.
    held_back: BTreeMap<Key, u64>,
    held_back_bytes: usize,
    /// The keys among them that are sure to change, by writer. The copy on this node may change only after the writer's reply.
    expected: BTreeMap<u64, Expected>,
    change_count: u64,
    /// The count at the last change of each class of keys, and at the last invalidation of all keys.
    stamps: BTreeMap<(u64, Evidence), u64>,
    stamp_of_all: u64,
}

#[derive(Default)]
struct Expected {
    keys: BTreeSet<Key>,
    /// Whether the writer has its replies, so that the last of these changes releases its broadcasts.
    is_answered: bool,
}

#[derive(Default)]
struct Readers {
    clients: BTreeSet<u64>,
    expires_at: Option<u64>,
    /// Whether other nodes have copies, so that a write may end before this node sees a change.
    has_other_copies: bool,
}

/// The nodes with a copy of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Copies {
    OnlyHere,
    AlsoHere,
    Elsewhere,
}

/// How the node has learned that a key may have changed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// Its own copy has changed.
    Change,
    /// A client of this node has had the reply to a write, which only other copies may have stored.
    Write,
}

/// The clients that are told to drop all keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Audience {
    /// Those without prefixes, if any key is tracked.
    Readers,
    ReadersAndPrefixes,
    Everyone,
}

/// The channel on which subscribers with RESP2 receive the messages of other clients.
const CHANNEL: &[u8] = b"__redis__:invalidate";

struct Tracker {
    listener: Listener,
    /// The client that receives the messages instead.
    redirect: Option<Weak<Client>>,
    memory: ClientMemory,
    /// A client with prefixes gets a message for every matching key in the same bucket, read or not.
    prefixes: Vec<Key>,
    /// The keys that a client with NOLOOP writes now, and whether a message was withheld. The first change counts as its own.
    own_writes: BTreeMap<Key, bool>,
    /// The changed keys whose broadcast is held back.
    unsent: BTreeSet<Key>,
}

impl Tracking {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.count() == 0
    }

    #[inline]
    pub(crate) fn count(&self) -> usize {
        self.count.load(Relaxed)
    }

    /// Adds a client, or changes its options. There are messages for the keys that it reads, or for all keys with these
    /// prefixes. `redirect` is the client that receives them instead. If this returns `true`, the caller must start a task
    /// that calls [`Tracking::sweep`].
    pub(crate) fn add(
        &self,
        listener: Listener,
        memory: &ClientMemory,
        prefixes: Vec<Key>,
        redirect: Option<Weak<Client>>,
    ) -> bool {
        let mut table = self.table.lock();
        // The client's former tracker may have unsent keys.
        table.release_broadcasts(|_| true);
        let tracker = Tracker {
            memory: memory.clone(),
            prefixes,
            redirect,
            listener,
            own_writes: BTreeMap::new(),
            unsent: BTreeSet::new(),
        };
        table.held.get_or_insert_with(|| memory.held());
        table.clients.insert(tracker.listener.client.id, tracker);
        self.count.store(table.clients.len(), Relaxed);
        !std::mem::replace(&mut table.is_watched, true)
    }

    pub(crate) fn remove(&self, client: u64) {
        if self.is_empty() {
            return;
        }
        let mut table = self.table.lock();
        if table.clients.remove(&client).is_some() {
            table.keys.values_mut().for_each(|readers| {
                readers.clients.remove(&client);
            });
            self.count.store(table.clients.len(), Relaxed);
            if table.clients.is_empty() {
                *table = Table { is_watched: table.is_watched, ..Table::default() };
            }
        }
    }

    /// The prefixes of a client, with their buckets.
    pub(crate) fn prefixes(&self, client: u64) -> Vec<Key> {
        let table = self.table.lock();
        table.clients.get(&client).map(|tracker| tracker.prefixes.clone()).unwrap_or_default()
    }

    /// Notes that a client is about to read a key.
    pub(crate) fn read(&self, client: u64, key: Key, copies: Copies) {
        self.table.lock().read(client, key, copies);
    }

    /// The number of changes so far, for [`Self::has_read`].
    pub(crate) fn change_count(&self) -> u64 {
        self.table.lock().change_count
    }

    /// Notes that a script of a client has read a key, at some time after `since` changes.
    pub(crate) fn has_read(&self, client: u64, key: Key, copies: Copies, since: u64) {
        let mut table = self.table.lock();
        let stamp = |evidence| table.stamps.get(&(class_of(&key), evidence)).copied().unwrap_or(0);
        let written_at = if copies == Copies::OnlyHere { 0 } else { stamp(Evidence::Write) };
        let changed_at = stamp(Evidence::Change).max(written_at).max(table.stamp_of_all);
        if changed_at <= since {
            table.read(client, key, copies);
        } else if let Some(tracker) = table.clients.get(&client) {
            // The change may have followed the read, while the client was not yet among the readers.
            tracker.invalidate(&Lines::of_key(&key));
        }
    }

    /// Holds back the broadcasts for the keys of a write, until its client releases them or the next sweep does. Returns `false`
    /// if no client gets broadcasts.
    pub(crate) fn hold_broadcasts(
        &self,
        writer: u64,
        keys: impl Iterator<Item = Key>,
        changes_all: bool,
    ) -> bool {
        let mut table = self.table.lock();
        if table.clients.values().all(|tracker| tracker.prefixes.is_empty()) {
            return false;
        }
        if table.expected.get(&writer).is_some_and(|expected| expected.is_answered) {
            table.release_broadcasts(|holder| holder == writer);
        }
        for key in keys {
            if table.held_back_bytes >= HELD_BYTES_MAX {
                break;
            }
            // The first writer keeps the key. Otherwise a row of writers could delay its message again and again.
            if !table.held_back.contains_key(&key) {
                table.held_back_bytes += KEY_BYTES + key.1.len();
                if changes_all {
                    table.expected.entry(writer).or_default().keys.insert(key.clone());
                }
                table.held_back.insert(key, writer);
            }
        }
        true
    }

    /// Sends the broadcasts that a client has held back, as soon as its sure changes have arrived.
    pub(crate) fn release_broadcasts(&self, writer: u64) {
        let mut table = self.table.lock();
        match table.expected.get_mut(&writer).filter(|expected| !expected.keys.is_empty()) {
            Some(expected) => expected.is_answered = true,
            None => table.release_broadcasts(|holder| holder == writer),
        }
    }

    /// Notes that a write of a client has failed.
    pub(crate) fn expect_no_changes(&self, writer: u64) {
        self.table.lock().expected.remove(&writer);
    }

    /// Withholds the next message about a key from a client that is about to change it.
    pub(crate) fn begin_own_write(&self, client: u64, key: Key) {
        if let Some(tracker) = self.table.lock().clients.get_mut(&client) {
            tracker.own_writes.insert(key, false);
        }
    }

    /// Ends a write of [`Self::begin_own_write`]. If it has failed, a withheld message was about another change.
    pub(crate) fn end_own_write(&self, client: u64, key: &Key, has_failed: bool) {
        if let Some(tracker) = self.table.lock().clients.get_mut(&client)
            && tracker.own_writes.remove(key) == Some(true)
            && has_failed
        {
            tracker.invalidate(&Lines::of_key(key));
        }
    }

    /// Sends messages for a key after a write through this node, whichever nodes have stored it.
    pub(crate) fn written(&self, bucket: BucketId, key: &[u8]) {
        if self.is_empty() {
            return;
        }
        let (mut table, key) = (self.table.lock(), (bucket, Bytes::copy_from_slice(key)));
        table.stamp(&key, Evidence::Write);
        if table.keys.get(&key).is_some_and(|readers| readers.has_other_copies) {
            // A client with prefixes gets its message when the copy on this node changes.
            table.invalidate(&key, false);
        }
    }

    /// Whether a change of a key would cause a message.
    pub(crate) fn is_tracked(&self, bucket: BucketId, key: &[u8]) -> bool {
        let key = (bucket, Bytes::copy_from_slice(key));
        let table = self.table.lock();
        table.keys.contains_key(&key) || table.clients.values().any(|tracker| tracker.has_prefix_of(&key))
    }

    /// Tells every client to drop all keys, for `FLUSHDB` and `FLUSHALL`.
    pub(crate) fn announce_flush(&self) {
        self.table.lock().invalidate_all(Audience::Everyone);
    }

    /// Sends messages after this node has cleared a bucket, if it may not see the changes.
    pub(crate) fn cleared(&self) {
        let mut table = self.table.lock();
        table.stamp_all();
        if table.keys.values().any(|readers| readers.has_other_copies) {
            table.invalidate_all(Audience::Readers);
        }
    }

    /// Notes the expiry of a value that a client has read.
    pub(crate) fn expires(&self, key: Key, at_ms: u64) {
        let mut table = self.table.lock();
        let Table { keys, ends, .. } = &mut *table;
        let Some(readers) = keys.get_mut(&key) else { return };
        if let Some(before) = readers.expires_at.replace(at_ms) {
            ends.remove(&(before, key.clone()));
        }
        ends.insert((at_ms, key));
    }

    /// Sends messages for a changed key.
    pub(crate) fn changed(&self, bucket: BucketId, key: &[u8]) {
        if !self.is_empty() {
            self.table.lock().changed(&(bucket, Bytes::copy_from_slice(key)));
        }
    }

    /// Invalidates keys that have expired, or with changes that the node may have missed. Must run once a second until
    /// it returns `false`. `saw_all` tells whether the node has seen every change of its copies since the last call.
    pub(crate) fn sweep(&self, now_ms: u64, saw_all: bool) -> bool {
        let mut table = self.table.lock();
        table.is_watched = !table.clients.is_empty();
        table.release_broadcasts(|_| true);
        if !saw_all {
            table.invalidate_all(Audience::ReadersAndPrefixes);
            return table.is_watched;
        }
        let [recent, old] = std::mem::take(&mut table.remote);
        table.remote = [BTreeSet::new(), recent];
        old.iter().for_each(|key| table.changed(key));
        let later = table.ends.split_off(&(now_ms + 1, (BucketId(0), Bytes::new())));
        let ended = std::mem::replace(&mut table.ends, later);
        ended.iter().for_each(|(_, key)| table.changed(key));
        table.is_watched
    }

    /// Disconnects clients with prefixes in buckets for which the node no longer holds every key.
    pub(crate) fn end_broadcasts(&self, holds_all: impl Fn(BucketId) -> bool) {
        let table = self.table.lock();
        let broadcasting = table
            .clients
            .values()
            .filter(|tracker| tracker.prefixes.iter().any(|(bucket, _)| !holds_all(*bucket)));
        broadcasting.for_each(|tracker| {
            tracker.listener.client.end(Closing::Broadcast);
        });
    }
}

impl Table {
    fn read(&mut self, client: u64, key: Key, copies: Copies) {
        // In a transaction, the client reads after its write, and still before the change.
        if let Some(tracker) = self.clients.get_mut(&client) {
            tracker.own_writes.remove(&key);
        }
        if !self.keys.contains_key(&key) {
            let bytes = self.bytes + KEY_BYTES + key.1.len();
            let has_room = self.held.as_mut().is_some_and(|held| held.try_set(bytes));
            if !has_room || self.keys.len() >= KEYS_MAX {
                self.invalidate_all(Audience::Readers);
            }
            self.bytes += KEY_BYTES + key.1.len();
        }
        if copies == Copies::Elsewhere {
            let [recent, _] = &mut self.remote;
            recent.insert(key.clone());
        }
        let readers = self.keys.entry(key).or_default();
        readers.clients.insert(client);
        readers.has_other_copies = copies != Copies::OnlyHere;
    }

    fn changed(&mut self, key: &Key) {
        self.stamp(key, Evidence::Change);
        self.invalidate(key, true);
        if let Some(&writer) = self.held_back.get(key)
            && let Some(expected) = self.expected.get_mut(&writer)
        {
            expected.keys.remove(key);
            if expected.keys.is_empty() && expected.is_answered {
                self.release_broadcasts(|holder| holder == writer);
            }
        }
    }

    fn stamp(&mut self, key: &Key, evidence: Evidence) {
        self.change_count += 1;
        self.stamps.insert((class_of(key), evidence), self.change_count);
    }

    fn stamp_all(&mut self) {
        self.change_count += 1;
        self.stamp_of_all = self.change_count;
    }

    /// Sends the keys of some writers, in one message for each prefix, as Redis does.
    fn release_broadcasts(&mut self, is_released: impl Fn(u64) -> bool) {
        self.expected.retain(|writer, _| !is_released(*writer));
        for (key, _) in self.held_back.extract_if(.., |_, writer| is_released(*writer)) {
            self.held_back_bytes -= KEY_BYTES + key.1.len();
        }
        for tracker in self.clients.values_mut() {
            let mut due: Vec<Key> =
                tracker.unsent.extract_if(.., |key| !self.held_back.contains_key(key)).collect();
            for (bucket, prefix) in &tracker.prefixes {
                let matching = due.extract_if(.., |key| key.0 == *bucket && key.1.starts_with(prefix));
                let keys: Vec<Bytes> = matching.map(|key| key.1).collect();
                if !keys.is_empty() {
                    tracker.invalidate(&Lines::new(Some(&keys)));
                }
            }
        }
    }

    /// Sends a message to the readers of a key. `with_prefixes` adds the clients with a matching prefix.
    fn invalidate(&mut self, key: &Key, with_prefixes: bool) {
        let readers = self.keys.remove(key);
        if let Some(readers) = &readers {
            if let Some(at) = readers.expires_at {
                self.ends.remove(&(at, key.clone()));
            }
            self.bytes = self.bytes.saturating_sub(KEY_BYTES + key.1.len());
            if let Some(held) = &mut self.held {
                held.set(self.bytes);
            }
        }
        let readers = readers.unwrap_or_default().clients;
        let wants =
            |id: &u64, tracker: &Tracker| readers.contains(id) || with_prefixes && tracker.has_prefix_of(key);
        if readers.is_empty() && self.clients.values().all(|tracker| tracker.prefixes.is_empty()) {
            return;
        }
        let lines = Lines::of_key(key);
        for (id, tracker) in self.clients.iter_mut().filter(|(id, tracker)| wants(id, tracker)) {
            if let Some(is_withheld @ false) = tracker.own_writes.get_mut(key) {
                *is_withheld = true;
            } else {
                tracker.own_writes.remove(key);
                if self.held_back.contains_key(key) && !readers.contains(id) {
                    tracker.unsent.insert(key.clone());
                } else {
                    tracker.invalidate(&lines);
                }
            }
        }
    }

    /// Invalidates all keys that clients have read.
    fn invalidate_all(&mut self, audience: Audience) {
        self.stamp_all();
        let has_keys = !std::mem::take(&mut self.keys).is_empty();
        self.remote = Default::default();
        self.ends.clear();
        self.bytes = 0;
        if let Some(held) = &mut self.held {
            held.set(0);
        }
        let lines = Lines::new(None);
        let relies_on = |tracker: &&Tracker| match tracker.prefixes.is_empty() {
            true => has_keys || audience == Audience::Everyone,
            false => audience != Audience::Readers,
        };
        self.clients.values().filter(relies_on).for_each(|tracker| tracker.invalidate(&lines));
    }
}

fn class_of(key: &Key) -> u64 {
    Position::of(&key.1).0 % STAMPS
}

impl Tracker {
    fn has_prefix_of(&self, key: &Key) -> bool {
        self.prefixes.iter().any(|(bucket, prefix)| *bucket == key.0 && key.1.starts_with(prefix))
    }

    /// Sends an invalidation message to the client, or to the one that receives its messages.
    fn invalidate(&self, lines: &Lines<'_>) {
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
struct Lines<'k> {
    keys: Option<&'k [Bytes]>,
    encoded: [OnceCell<Bytes>; 2],
}

impl<'k> Lines<'k> {
    fn new(keys: Option<&'k [Bytes]>) -> Self {
        Self { keys, encoded: Default::default() }
    }

    fn of_key(key: &'k Key) -> Self {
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

#[cfg(test)]
mod tests;
