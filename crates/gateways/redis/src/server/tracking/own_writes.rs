//! Tells the changes that a client with NOLOOP has made from those of other clients.
//!
//! The copy on this node may change before or after the client's reply. So the changes of a key wait while the client has pending
//! writes to it, and the effects in the replies then wait for their changes.
//!
//! Invariant: each own write suppresses at most one invalidation. In any doubt, the client gets a message.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{KEY_BYTES, Key};
use crate::executor::effects::{Effect, Stored};

/// The most memory for the keys of all clients, and the most waiting changes and effects of one key.
const BYTES_MAX: usize = 16 * 1024 * 1024;
const WAITING_MAX: usize = 1024;
/// An effect waits through this many sweeps. A node without a copy of the key never sees the change.
const SWEEPS_MAX: u8 = 2;

#[derive(Default)]
pub(super) struct OwnWrites {
    by_key: BTreeMap<(Key, u64), OwnWrite>,
    /// The keys with pending writes, by client.
    pending: BTreeMap<u64, BTreeSet<Key>>,
    bytes: usize,
}

/// The writes of one client to one key.
#[derive(Default)]
struct OwnWrite {
    /// Present until the client has its replies.
    pending: Option<Pending>,
    claims: VecDeque<Claim>,
    /// Whether an invalidation was suppressed since the last message.
    has_suppressed: bool,
    sweeps: u8,
}

#[derive(Default)]
struct Pending {
    changes: Vec<Stored>,
    /// The effect of the last reply.
    last_effect: Option<Effect>,
    /// The number of writes that have surely changed the key, but whose effects are unknown.
    sure_writes: usize,
    is_read: bool,
    foreign: Stamps,
}

/// The counts of changes at the last change and at the last write of a key.
#[derive(Clone, Copy, Default)]
pub(super) struct Stamps {
    pub(super) changed_at: u64,
    pub(super) written_at: u64,
}

/// An effect that waits for its change.
struct Claim {
    effect: Effect,
    /// Whether the client may have cached the key after this write.
    is_read: bool,
}

impl Claim {
    /// One stored header may contain a foreign write too. That matters only to a client that has read the key again.
    fn explains(&self, change: &Stored) -> bool {
        match self.effect {
            Effect::Unchanged => false,
            Effect::Left(digest) => digest == change.digest && (change.is_whole || !self.is_read),
            Effect::Changed => !self.is_read,
        }
    }
}

impl OwnWrite {
    /// Returns whether a change is the client's own. Earlier effects may have been stored together with it.
    fn suppresses(&mut self, change: &Stored) -> bool {
        let Some(index) = self.claims.iter().position(|claim| claim.explains(change)) else { return false };
        self.claims.drain(..=index);
        self.has_suppressed = true;
        true
    }

    /// Notes that the client gets a message. It may read the key again, so the earlier effects prove nothing any more.
    fn reset(&mut self, change_count: u64) {
        self.claims.clear();
        self.has_suppressed = false;
        if let Some(pending) = &mut self.pending {
            pending.changes.clear();
            pending.is_read = true;
            pending.foreign.changed_at = change_count;
        }
    }
}

impl OwnWrites {
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.by_key.range((key.clone(), 0)..=(key.clone(), u64::MAX)).next().is_some()
    }

    /// Notes a pending write. `stamps` are those of the key so far.
    pub(super) fn begin(&mut self, client: u64, key: Key, stamps: Stamps) {
        let place = (key.clone(), client);
        if !self.by_key.contains_key(&place) {
            if self.bytes + bytes_of(&key) > BYTES_MAX {
                return;
            }
            self.bytes += bytes_of(&key);
        }
        let write = self.by_key.entry(place).or_default();
        write.sweeps = 0;
        write.pending.get_or_insert_with(|| Pending { foreign: stamps, ..Pending::default() });
        self.pending.entry(client).or_default().insert(key);
    }

    /// Notes the effect of a pending write.
    pub(super) fn claim(&mut self, client: u64, key: Key, effect: Effect) {
        let Some(OwnWrite { pending: Some(pending), claims, .. }) = self.by_key.get_mut(&(key, client))
        else {
            return;
        };
        // The commands of a batch are stored as one change, so a second claim could excuse a foreign one.
        if pending.last_effect.replace(effect) != Some(effect) && claims.len() < WAITING_MAX {
            claims.push_back(Claim { effect, is_read: pending.is_read });
        }
    }

    /// Notes that a pending write has changed the key or left it absent. It excuses only a change that precedes its reply.
    pub(super) fn note_sure_write(&mut self, client: u64, key: Key) {
        if let Some(OwnWrite { pending: Some(pending), .. }) = self.by_key.get_mut(&(key, client)) {
            pending.sure_writes += 1;
        }
    }

    pub(super) fn note_read(&mut self, client: u64, key: &Key) {
        let Some(write) = self.by_key.get_mut(&(key.clone(), client)) else { return };
        for claim in &mut write.claims {
            claim.is_read = true;
        }
        if let Some(pending) = &mut write.pending {
            pending.is_read = true;
        }
    }

    /// While a client has pending writes to a key, the stamps without those writes and without the waiting changes.
    pub(super) fn foreign_stamps(&self, client: u64, key: &Key) -> Option<Stamps> {
        Some(self.by_key.get(&(key.clone(), client))?.pending.as_ref()?.foreign)
    }

    /// Notes that a write to a key has its reply.
    pub(super) fn note_written(&mut self, key: &Key, writer: Option<u64>, change_count: u64) {
        for ((_, client), write) in self.by_key.range_mut((key.clone(), 0)..=(key.clone(), u64::MAX)) {
            if let Some(pending) = write.pending.as_mut().filter(|_| writer != Some(*client)) {
                pending.foreign.written_at = change_count;
            }
        }
    }

    /// Notes a change of a key, with its header if that is known. Returns the clients that get no message now.
    pub(super) fn note_change(&mut self, key: &Key, change: Option<Stored>, change_count: u64) -> Vec<u64> {
        let mut spared = Vec::new();
        for ((_, client), write) in self.by_key.range_mut((key.clone(), 0)..=(key.clone(), u64::MAX)) {
            let is_spared = match (change, &mut write.pending) {
                (None, _) => false,
                (Some(change), Some(pending)) => {
                    pending.changes.push(change);
                    pending.changes.len() <= WAITING_MAX
                }
                (Some(change), None) => write.suppresses(&change),
            };
            if is_spared {
                spared.push(*client);
            } else {
                write.reset(change_count);
            }
        }
        spared
    }

    /// Ends the pending writes of a client. Returns the keys that another client has changed meanwhile.
    pub(super) fn end(&mut self, client: u64) -> Vec<Key> {
        let mut foreign = Vec::new();
        for key in self.pending.remove(&client).unwrap_or_default() {
            let place = (key, client);
            let Some(write) = self.by_key.get_mut(&place) else { continue };
            let pending = write.pending.take().unwrap_or_default();
            let unexplained = pending.changes.iter().filter(|change| !write.suppresses(change)).count();
            let is_foreign = unexplained > if pending.is_read { 0 } else { pending.sure_writes };
            if is_foreign || write.claims.is_empty() {
                self.by_key.remove(&place);
                self.bytes -= bytes_of(&place.0);
            }
            if is_foreign {
                foreign.push(place.0);
            }
        }
        foreign
    }

    /// Ends the waits that have lasted too long. Returns the keys and the clients that need a message.
    pub(super) fn sweep(&mut self, change_count: u64) -> Vec<(Key, u64)> {
        let mut due = Vec::new();
        self.by_key.retain(|place, write| {
            write.sweeps = write.sweeps.saturating_add(1);
            if write.sweeps < SWEEPS_MAX {
                return true;
            }
            // If the last effect has not arrived, an excused change may have been a foreign one that has overwritten it.
            let is_doubtful = write.has_suppressed && !write.claims.is_empty();
            if is_doubtful || write.pending.as_ref().is_some_and(|pending| !pending.changes.is_empty()) {
                write.reset(change_count);
                due.push(place.clone());
            }
            if write.pending.is_none() {
                self.bytes -= bytes_of(&place.0);
            }
            write.pending.is_some()
        });
        due
    }
}

fn bytes_of(key: &Key) -> usize {
    2 * KEY_BYTES + key.1.len()
}
