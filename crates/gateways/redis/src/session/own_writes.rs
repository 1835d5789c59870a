//! `CLIENT TRACKING NOLOOP`: tells the tracking which keys a client writes, and what its writes have done.

use std::collections::BTreeSet;

use bytes::Bytes;
use slipring_node::{CallOptions, Internals};

use super::Session;
use super::pushes::keeps_entries;
use crate::executor::effects::Effect;
use crate::reader::Parsed;
use crate::spec::flags::{MAY_WRITE, WRITE};
use crate::spec::{Spec, keys};

/// The commands that change their keys whenever they succeed, or leave them absent.
const SURE_WRITES: [&str; 14] = [
    "append",
    "decr",
    "decrby",
    "del",
    "getdel",
    "getset",
    "incr",
    "incrby",
    "incrbyfloat",
    "mset",
    "psetex",
    "set",
    "setex",
    "unlink",
];
/// The options with which SET may change nothing.
const CONDITIONS: [&[u8]; 6] = [b"nx", b"xx", b"ifeq", b"ifne", b"ifdeq", b"ifdne"];

#[derive(Default)]
pub(super) struct OwnWrites {
    /// Whether the tracking waits for the replies to some writes.
    are_pending: bool,
    /// The keys whose effects came with the reply that was just written.
    reported: BTreeSet<Bytes>,
}

impl Session {
    #[inline]
    pub(crate) fn has_noloop(&self) -> bool {
        self.pushes.tracking.is_some_and(|mode| mode.has_noloop)
    }

    /// Whether the client wants no message about the changes that a command may make.
    #[inline]
    pub(super) fn is_own_write(&self, spec: &Spec, words: &[Bytes]) -> bool {
        self.has_noloop() && spec.has(WRITE | MAY_WRITE) && !keeps_entries(spec, words)
    }

    /// Whether a command of the key-value service in a quorum bucket goes to the executor, because only that reports effects.
    #[cold]
    pub(super) fn needs_effects(&self, command: &Parsed) -> bool {
        let Parsed { spec, words, .. } = command;
        let may_choose = self.rules.has_executor() && self.transaction.collected.is_none();
        if !may_choose || !self.is_own_write(spec, words) || self.rules.place_of(keys(spec, words)).is_err() {
            return false;
        }
        // Both have the same result only under the conditions for a batch.
        let node = Internals::of(&self.node);
        let fits_batch = |key: &Bytes| {
            let has_one_copy = || self.node.preference_list(self.bucket, key).len() == 1;
            (node.gains_from_batch(self.bucket, key) || has_one_copy())
                && !node.may_need_stand_ins(self.bucket, key)
        };
        command.is_small
            && spec.facts.has_one_key
            && self.choices.options == CallOptions::default()
            && keys(spec, words).all(fits_batch)
    }

    /// Delays the messages about the keys of a command until [`Self::end_own_writes`].
    pub(super) fn begin_own_write(&mut self, spec: &Spec, words: &[Bytes]) {
        if self.is_own_write(spec, words) {
            self.pushes.own_writes.are_pending = true;
            for key in keys(spec, words) {
                self.server.tracking.begin_own_write(self.registration.client.id, self.bucket, key);
            }
        }
    }

    /// Takes the effects from a response of the executor.
    pub(super) fn note_effects(&mut self, effects: Vec<(Bytes, Effect)>) {
        let client = self.registration.client.id;
        for (key, effect) in effects {
            // Clients that wait for a lock would otherwise wake each other with their failed attempts.
            if effect != Effect::Unchanged {
                self.server.tracking.expect_own_change(client, (self.bucket, key.clone()), effect);
                self.server.tracking.written(self.bucket, &key, Some(client));
            }
            self.pushes.own_writes.reported.insert(key);
        }
    }

    /// Ends the reply of [`Self::note_effects`].
    pub(super) fn forget_effects(&mut self) {
        self.pushes.own_writes.reported.clear();
    }

    /// Invalidates a key of a write that has its reply, unless that came with the effect.
    pub(super) fn track_own_write(&self, spec: &Spec, words: &[Bytes], key: &Bytes, has_failed: bool) {
        if self.pushes.own_writes.reported.contains(key) {
            return;
        }
        let client = self.registration.client.id;
        if !has_failed && is_sure_write(spec, words) {
            self.server.tracking.suppress_invalidation(client, (self.bucket, key.clone()));
        }
        self.server.tracking.written(self.bucket, key, (!has_failed).then_some(client));
    }

    /// Sends the delayed messages that concern changes of other clients. No reply may be pending.
    #[inline]
    pub(super) fn end_own_writes(&mut self) {
        if std::mem::take(&mut self.pushes.own_writes.are_pending) {
            self.forget_effects();
            self.server.tracking.end_own_writes(self.registration.client.id);
        }
    }
}

fn is_sure_write(spec: &Spec, command: &[Bytes]) -> bool {
    let is_condition = |word: &Bytes| CONDITIONS.iter().any(|condition| word.eq_ignore_ascii_case(condition));
    SURE_WRITES.contains(&spec.name.as_str())
        && !(spec.name == "set" && command.iter().skip(3).any(is_condition))
}
