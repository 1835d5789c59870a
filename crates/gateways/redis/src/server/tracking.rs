//! CLIENT TRACKING: sends invalidation messages to clients that cache values.
//!
//! The node sees every change of the copies that it holds. If it holds a copy of a key, it also coordinates reads of
//! that key for its clients, so a client receives a message for every change after its read. The node does not see
//! changes of other keys, so it invalidates them after one or two seconds, or at once if they are written through it. It
//! invalidates all keys if replicas move, if a bucket is replaced or splits, if a member restarts, or while one is unreachable.
//!
//! Invariant: a client that misses an invalidation message is disconnected. If another client receives its messages, it
//! learns instead that the redirection is broken.

mod own_writes;
mod tracker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::{BucketId, Position, limits};
use slipring_node::{ClientMemory, Held};

use super::clients::Client;
use super::listeners::Listener;
use super::reports::Closing;
use crate::executor::effects::{Effect, Stored};
use own_writes::{OwnWrites, Stamps};
use tracker::{Lines, Tracker};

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
    /// Whether the table may have own writes. It changes under the lock.
    has_own_writes: AtomicBool,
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
    own_writes: OwnWrites,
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
        let tracker =
            Tracker { memory: memory.clone(), prefixes, redirect, listener, unsent: BTreeSet::new() };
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
            table.own_writes.end(client);
            table.keys.values_mut().for_each(|readers| {
                readers.clients.remove(&client);
            });
            self.count.store(table.clients.len(), Relaxed);
            if table.clients.is_empty() {
                *table = Table { is_watched: table.is_watched, ..Table::default() };
            }
        }
    }

    /// Lets the prefixes of a client count in a further bucket. Disconnects the client unless `may_cover` accepts all of them.
    pub(crate) fn extend_prefixes(
        &self,
        client: u64,
        bucket: BucketId,
        may_cover: impl FnOnce(&[Key]) -> bool,
    ) {
        let known = self.prefixes(client);
        if known.iter().any(|(other, _)| *other == bucket) {
            return;
        }
        let mut added: Vec<Key> = known.into_iter().map(|(_, prefix)| (bucket, prefix)).collect();
        added.sort_unstable();
        // The prefixes of different buckets may overlap, and a key must match only one.
        added.dedup_by(|later, earlier| later.1.starts_with(&earlier.1));
        let is_covered = may_cover(&added);
        let mut table = self.table.lock();
        let Some(tracker) = table.clients.get_mut(&client) else { return };
        if is_covered {
            tracker.prefixes.extend(added);
        } else {
            tracker.listener.client.end(Closing::Broadcast);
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
        let stamps = table.own_writes.foreign_stamps(client, &key).unwrap_or_else(|| table.stamps_of(&key));
        let written_at = if copies == Copies::OnlyHere { 0 } else { stamps.written_at };
        let changed_at = stamps.changed_at.max(written_at).max(table.stamp_of_all);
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

    /// Delays the messages about a key for a client that is about to write it, until [`Self::end_own_writes`].
    pub(crate) fn begin_own_write(&self, client: u64, bucket: BucketId, key: &[u8]) {
        if key.len() > limits::KEY_BYTES_MAX {
            return;
        }
        let key = (bucket, Bytes::copy_from_slice(key));
        let mut table = self.table.lock();
        let stamps = table.stamps_of(&key);
        table.own_writes.begin(client, key, stamps);
        self.has_own_writes.store(true, Relaxed);
    }

    /// Spares a client the message about the change that its write has made.
    pub(crate) fn expect_own_change(&self, client: u64, key: Key, effect: Effect) {
        self.table.lock().own_writes.claim(client, key, effect);
    }

    /// As [`Self::expect_own_change`], for a write that has surely left no earlier value, but whose effect is unknown.
    pub(crate) fn suppress_invalidation(&self, client: u64, key: Key) {
        self.table.lock().own_writes.note_sure_write(client, key);
    }

    /// Sends the delayed messages that concern changes of other clients.
    pub(crate) fn end_own_writes(&self, client: u64) {
        let mut table = self.table.lock();
        for key in table.own_writes.end(client) {
            table.invalidate_for(client, &key);
        }
    }

    /// Whether [`Self::awaits_own_change`] can be true of any key. Needs no lock.
    pub(crate) fn has_own_writes(&self) -> bool {
        self.has_own_writes.load(Relaxed)
    }

    /// Whether a change of a key should come through [`Self::stored`].
    pub(crate) fn awaits_own_change(&self, bucket: BucketId, key: &[u8]) -> bool {
        self.table.lock().own_writes.contains(&(bucket, Bytes::copy_from_slice(key)))
    }

    /// Sends messages for a key after a write through this node, whichever nodes have stored it. `writer` gets none.
    pub(crate) fn written(&self, bucket: BucketId, key: &[u8], writer: Option<u64>) {
        if self.is_empty() {
            return;
        }
        let (mut table, key) = (self.table.lock(), (bucket, Bytes::copy_from_slice(key)));
        table.stamp(&key, Evidence::Write);
        let change_count = table.change_count;
        table.own_writes.note_written(&key, writer, change_count);
        if table.keys.get(&key).is_some_and(|readers| readers.has_other_copies) {
            // A client with prefixes gets its message when the copy on this node changes.
            table.invalidate(&key, Evidence::Write, writer.as_slice());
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
        self.table.lock().set_expiry(&key, Some(at_ms));
    }

    /// Sends messages for a changed key.
    pub(crate) fn changed(&self, bucket: BucketId, key: &[u8]) {
        if !self.is_empty() {
            self.table.lock().changed(&(bucket, Bytes::copy_from_slice(key)), None);
        }
    }

    /// As [`Self::changed`], with the new header of the key.
    pub(crate) fn stored(&self, bucket: BucketId, key: &[u8], header: Stored) {
        self.table.lock().changed(&(bucket, Bytes::copy_from_slice(key)), Some(header));
    }

    /// Invalidates keys that have expired, or with changes that the node may have missed. Must run once a second until
    /// it returns `false`. `saw_all` tells whether the node has seen every change of its copies since the last call.
    pub(crate) fn sweep(&self, now_ms: u64, saw_all: bool) -> bool {
        let mut table = self.table.lock();
        table.is_watched = !table.clients.is_empty();
        table.release_broadcasts(|_| true);
        let change_count = table.change_count;
        for (key, client) in table.own_writes.sweep(change_count) {
            table.invalidate_for(client, &key);
        }
        self.has_own_writes.store(!table.own_writes.is_empty(), Relaxed);
        if !saw_all {
            table.invalidate_all(Audience::ReadersAndPrefixes);
            return table.is_watched;
        }
        let [recent, old] = std::mem::take(&mut table.remote);
        table.remote = [BTreeSet::new(), recent];
        old.iter().for_each(|key| table.changed(key, None));
        let later = table.ends.split_off(&(now_ms + 1, (BucketId(0), Bytes::new())));
        let ended = std::mem::replace(&mut table.ends, later);
        ended.iter().for_each(|(_, key)| table.changed(key, None));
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
        self.own_writes.note_read(client, &key);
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

    fn changed(&mut self, key: &Key, header: Option<Stored>) {
        self.stamp(key, Evidence::Change);
        let spared = self.own_writes.note_change(key, header, self.change_count);
        self.invalidate(key, Evidence::Change, &spared);
        if let Some(header) = header {
            // The remaining readers have made this change, which may have moved the expiry.
            self.set_expiry(key, header.expires_at);
        }
        if let Some(&writer) = self.held_back.get(key)
            && let Some(expected) = self.expected.get_mut(&writer)
        {
            expected.keys.remove(key);
            if expected.keys.is_empty() && expected.is_answered {
                self.release_broadcasts(|holder| holder == writer);
            }
        }
    }

    fn stamps_of(&self, key: &Key) -> Stamps {
        let stamp = |evidence| self.stamps.get(&(class_of(key), evidence)).copied().unwrap_or(0);
        Stamps { changed_at: stamp(Evidence::Change), written_at: stamp(Evidence::Write) }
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

    /// Sends a message to the readers of a key, and after a change to the clients with a matching prefix. Those in `spared` get
    /// none, and stay readers.
    fn invalidate(&mut self, key: &Key, evidence: Evidence, spared: &[u64]) {
        let readers = self.take_readers(key, |client| !spared.contains(&client));
        if readers.is_empty() && self.clients.values().all(|tracker| tracker.prefixes.is_empty()) {
            return;
        }
        let lines = Lines::of_key(key);
        for (id, tracker) in self.clients.iter_mut().filter(|(id, _)| !spared.contains(id)) {
            if readers.contains(id) {
                tracker.invalidate(&lines);
            } else if evidence == Evidence::Change && tracker.has_prefix_of(key) {
                if self.held_back.contains_key(key) {
                    tracker.unsent.insert(key.clone());
                } else {
                    tracker.invalidate(&lines);
                }
            }
        }
    }

    /// Sends one client the message that it was spared at first.
    fn invalidate_for(&mut self, client: u64, key: &Key) {
        let is_reader = !self.take_readers(key, |reader| reader == client).is_empty();
        if let Some(tracker) = self.clients.get(&client)
            && (is_reader || tracker.has_prefix_of(key))
        {
            tracker.invalidate(&Lines::of_key(key));
        }
    }

    /// Removes some readers of a key, and the key with its last reader.
    fn take_readers(&mut self, key: &Key, is_taken: impl Fn(u64) -> bool) -> BTreeSet<u64> {
        let Some(readers) = self.keys.get_mut(key) else { return BTreeSet::new() };
        let taken = readers.clients.extract_if(.., |client| is_taken(*client)).collect();
        if readers.clients.is_empty() {
            self.set_expiry(key, None);
            self.keys.remove(key);
            self.bytes = self.bytes.saturating_sub(KEY_BYTES + key.1.len());
            if let Some(held) = &mut self.held {
                held.set(self.bytes);
            }
        }
        taken
    }

    fn set_expiry(&mut self, key: &Key, at_ms: Option<u64>) {
        let Some(readers) = self.keys.get_mut(key) else { return };
        if let Some(before) = std::mem::replace(&mut readers.expires_at, at_ms) {
            self.ends.remove(&(before, key.clone()));
        }
        if let Some(at_ms) = at_ms {
            self.ends.insert((at_ms, key.clone()));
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

#[cfg(test)]
mod tests;
