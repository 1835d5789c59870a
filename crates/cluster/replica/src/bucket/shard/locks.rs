//! The locks of transactions across shards, as the leader of one shard keeps them. This module reads no clock.
//!
//! A request within the shard takes no lock, because it runs at once. It only waits for the locks of others. Conflicts follow
//! *wound-wait*: an older request takes the locks of a younger transaction away, unless that one has prepared, and a younger request
//! waits. A prepared transaction waits for no lock, so there is no deadlock.
//!
//! Invariant: a transaction has held each of its locks without a break. If it loses one lock, it loses all.
//! Source: Rosenkrantz, Stearns and Lewis, "System level concurrency control for distributed database systems" (1978).

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use slipring_model::Position;
use slipring_service::ledger::TransactionId;
use smallvec::SmallVec;

/// What a lock covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// The keys whose positions have these upper bits, with their cells. Two keys that share them only cause a needless wait.
    Key(u32),
    /// All keys, also those that do not exist yet.
    Shard,
}

/// Whether a lock admits other readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Other readers may hold the lock too.
    Shared,
    /// No other transaction may hold the lock.
    Exclusive,
}

/// Orders requests in a conflict. A transaction keeps its age when it is repeated, so it becomes the oldest in the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Age {
    /// The Unix millisecond at which the request started.
    pub since_ms: u64,
    /// Breaks a tie.
    pub first_attempt: TransactionId,
}

/// A request that needs keys.
#[derive(Clone, Copy, Debug)]
pub struct Contender {
    /// The id of the transaction. Absent for a request within the shard.
    pub id: Option<TransactionId>,
    /// The request's age, which decides conflicts.
    pub age: Age,
    /// Whether the request needs the keys shared or exclusively.
    pub mode: Mode,
}

/// Why a request could not use a key. The request has had no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The request must wait until a lock on one of these targets is released.
    Locked(SmallVec<Target, 2>),
    /// The request needs a later proposal, because the last change of the key is too new: a transaction's entry is not applied, or the
    /// waiters of the key are not woken.
    Unapplied,
    /// The request would empty a key whose data has woken a blocked client.
    Awaited,
}

/// The locks of one shard.
#[derive(Default)]
pub struct Locks {
    holders: BTreeMap<TransactionId, Holder>,
    held: BTreeMap<Target, SmallVec<TransactionId, 1>>,
    /// The oldest request that waits for each target. Younger transactions queue behind it, or readers could starve a writer.
    wanted: BTreeMap<Target, Age>,
    /// The revision of the last write of a transaction to each target, until it is applied.
    unapplied: BTreeMap<Target, u64>,
    unapplied_order: VecDeque<(u64, Target)>,
    has_released: bool,
    wounded: u64,
}

struct Holder {
    age: Age,
    mode: Mode,
    targets: Vec<Target>,
    is_prepared: bool,
}

impl Target {
    /// The lock for a record at this position.
    #[must_use]
    #[inline]
    pub fn of(position: Position) -> Self {
        Self::Key((position.0 >> 32) as u32)
    }
}

impl Age {
    /// The age of a request that has not waited yet.
    pub const YOUNGEST: Self = Self::within_shard(u64::MAX, u64::MAX);

    /// The age of a request within the shard that has begun to wait.
    #[must_use]
    pub const fn within_shard(since_ms: u64, number: u64) -> Self {
        Self { since_ms, first_attempt: TransactionId { origin: u64::MAX, number } }
    }
}

impl Default for Contender {
    fn default() -> Self {
        Self { id: None, age: Age::YOUNGEST, mode: Mode::Exclusive }
    }
}

impl Locks {
    /// Whether no request can meet an obstacle.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.holders.is_empty() && self.unapplied.is_empty()
    }

    /// The number of transactions with locks.
    #[must_use]
    pub fn holder_count(&self) -> usize {
        self.holders.len()
    }

    /// Whether a transaction has all locks that it was granted, and has not prepared.
    #[must_use]
    pub fn is_running(&self, id: TransactionId) -> bool {
        self.holders.get(&id).is_some_and(|holder| !holder.is_prepared)
    }

    /// Whether any transaction has a lock that covers a part of the target.
    #[must_use]
    pub fn is_locked(&self, target: Target) -> bool {
        self.holders_of(target).next().is_some()
    }

    /// Wounds the younger transactions whose locks conflict with a request. Returns `false`, and wounds none, if the request must wait.
    pub fn clear_way(&mut self, targets: &[Target], contender: Contender) -> bool {
        let mut in_the_way = SmallVec::<TransactionId, 2>::new();
        for id in targets.iter().flat_map(|target| self.holders_of(*target)) {
            let holder = self.holders.get(&id).expect("each lock has its holder");
            if Some(id) == contender.id || holder.mode == Mode::Shared && contender.mode == Mode::Shared {
                continue;
            }
            if holder.is_prepared || holder.age <= contender.age {
                return false;
            }
            in_the_way.push(id);
        }
        for id in in_the_way {
            self.wounded += u64::from(self.release(id));
        }
        true
    }

    /// Grants a transaction the locks on all `targets`, or on none.
    pub fn acquire(&mut self, id: TransactionId, age: Age, mode: Mode, targets: &[Target]) -> bool {
        let is_new = |target: &&Target| !self.is_held_by(**target, id);
        let mut new: Vec<Target> = targets.iter().filter(is_new).copied().collect();
        new.sort_unstable();
        new.dedup();
        let must_queue = !self.is_held_by(Target::Shard, id)
            && new.iter().any(|target| self.is_wanted_before(*target, age));
        if must_queue || !self.clear_way(&new, Contender { id: Some(id), age, mode }) {
            return false;
        }
        self.grant(id, Holder { age, mode, targets: new, is_prepared: false });
        true
    }

    /// Replaces the locks of a transaction by exclusive locks on the targets that it writes. It can no longer be wounded.
    ///
    /// The transaction holds all its locks in every shard by now, so its read locks are no longer needed.
    pub fn prepare(&mut self, id: TransactionId, mut written: Vec<Target>) {
        written.sort_unstable();
        written.dedup();
        let had_released = self.has_released;
        let has_more = self
            .holders
            .get(&id)
            .is_some_and(|holder| holder.targets.iter().any(|target| written.binary_search(target).is_err()));
        self.release(id);
        self.has_released = had_released || has_more;
        self.grant(
            id,
            Holder { age: Age::YOUNGEST, mode: Mode::Exclusive, targets: written, is_prepared: true },
        );
    }

    /// Frees all locks of a transaction. Returns whether it had any.
    pub fn release(&mut self, id: TransactionId) -> bool {
        let Some(holder) = self.holders.remove(&id) else { return false };
        for target in holder.targets {
            let holders = self.held.get_mut(&target).expect("each target of a holder is held");
            holders.retain(|other| *other != id);
            if holders.is_empty() {
                self.held.remove(&target);
            }
        }
        self.has_released = true;
        true
    }

    /// Notes the writes of a transaction in an entry, up to this revision.
    pub fn note_written(&mut self, targets: impl IntoIterator<Item = Target>, revision: u64) {
        for target in targets {
            self.unapplied.insert(target, revision);
            self.unapplied_order.push_back((revision, target));
        }
    }

    /// Notes that all changes up to the revision `applied` are applied.
    pub fn note_applied(&mut self, applied: u64) {
        while let Some((revision, target)) =
            self.unapplied_order.pop_front_if(|(revision, _)| *revision <= applied)
        {
            if self.unapplied.get(&target) == Some(&revision) {
                self.unapplied.remove(&target);
            }
        }
    }

    /// Whether the stored records may lack a write of a transaction whose client already has its reply.
    #[must_use]
    pub fn is_unapplied(&self, target: Target) -> bool {
        match target {
            Target::Shard => !self.unapplied.is_empty(),
            key => self.unapplied.contains_key(&key) || self.unapplied.contains_key(&Target::Shard),
        }
    }

    /// Notes that a request waits for some targets.
    pub fn want(&mut self, targets: &[Target], age: Age) {
        for target in targets {
            self.wanted.entry(*target).and_modify(|oldest| *oldest = age.min(*oldest)).or_insert(age);
        }
    }

    /// Forgets all waiting requests.
    pub fn forget_wanted(&mut self) {
        self.wanted.clear();
    }

    /// Whether a lock was released since the last call, so that the waiting requests should try again.
    pub fn take_released(&mut self) -> bool {
        std::mem::take(&mut self.has_released)
    }

    /// The number of transactions that have lost their locks to older requests since the last call.
    pub fn take_wounded(&mut self) -> u64 {
        std::mem::take(&mut self.wounded)
    }

    fn grant(&mut self, id: TransactionId, mut new: Holder) {
        for target in &new.targets {
            self.held.entry(*target).or_default().push(id);
        }
        match self.holders.get_mut(&id) {
            Some(holder) => holder.targets.append(&mut new.targets),
            None => _ = self.holders.insert(id, new),
        }
    }

    fn holders_of(&self, target: Target) -> impl Iterator<Item = TransactionId> {
        let all = (target == Target::Shard).then(|| self.holders.keys());
        let some = [target, Target::Shard].map(|target| self.held.get(&target).filter(|_| all.is_none()));
        all.into_iter().flatten().chain(some.into_iter().flatten().flatten()).copied()
    }

    /// Whether any transaction has the lock on exactly this target.
    #[must_use]
    pub fn is_held(&self, target: Target) -> bool {
        self.held.contains_key(&target)
    }

    /// Whether a transaction has the lock on exactly this target.
    #[must_use]
    pub fn is_held_by(&self, target: Target, id: TransactionId) -> bool {
        self.held.get(&target).is_some_and(|holders| holders.contains(&id))
    }

    fn is_wanted_before(&self, target: Target, age: Age) -> bool {
        match target {
            Target::Shard => self.wanted.values().any(|oldest| *oldest < age),
            key => [key, Target::Shard]
                .iter()
                .filter_map(|target| self.wanted.get(target))
                .any(|oldest| *oldest < age),
        }
    }
}

#[cfg(test)]
mod tests;
