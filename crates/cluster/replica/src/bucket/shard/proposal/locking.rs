//! Keeps the requests and the upkeep of a proposal away from the keys that transactions across shards have locked.

use slipring_model::{Error, Position};

use super::Proposal;
use crate::bucket::locks::{Contender, Locks, Mode, Obstacle, Target};

impl<'b> Proposal<'b> {
    /// Makes the proposal respect the locks of a bucket with several shards.
    pub fn use_locks(&mut self, locks: &'b mut Locks) {
        self.locks = Some(locks);
    }

    /// The locks of the proposal's shard, if the bucket has several.
    #[inline]
    pub fn locks(&mut self) -> Option<&mut Locks> {
        self.locks.as_deref_mut()
    }

    /// Sets the identity, age and lock mode of the next request.
    #[inline]
    pub fn set_contender(&mut self, contender: Contender) {
        self.contender = contender;
        self.obstacle = None;
    }

    /// Sets whether a listing or a count of keys in the next request must cover all shards.
    #[inline]
    pub fn set_reaches_all_shards(&mut self, reaches_all_shards: bool) {
        self.reaches_all_shards = reaches_all_shards;
    }

    /// See [`Proposal::set_reaches_all_shards`].
    #[must_use]
    pub fn reaches_all_shards(&self) -> bool {
        self.reaches_all_shards
    }

    /// The obstacle that the current request has met. It explains the error of that request.
    #[inline]
    pub fn take_obstacle(&mut self) -> Option<Obstacle> {
        self.obstacle.take()
    }

    /// Checks that the current request may use the key at a position.
    #[inline]
    pub(super) fn check_key(&mut self, position: Position) -> Result<(), Error> {
        self.check_lock(Target::of(position), self.contender.mode)
    }

    #[inline]
    pub(super) fn check_lock(&mut self, target: Target, mode: Mode) -> Result<(), Error> {
        if self.locks.as_ref().is_none_or(|locks| locks.is_empty()) {
            Ok(())
        } else {
            self.contend(target, mode)
        }
    }

    /// Whether upkeep must leave the key at a position alone.
    #[must_use]
    pub fn is_locked(&self, position: Position) -> bool {
        self.locks.as_ref().is_some_and(|locks| locks.is_locked(Target::of(position)))
    }

    /// Whether a transaction copies or fills the pages of an object.
    pub(super) fn is_object_locked(&self, object: &[u8]) -> bool {
        self.locks.as_ref().is_some_and(|locks| locks.is_held(Target::of(Position::of(object))))
    }

    /// Whether the current transaction may have read the key at a position. The key's value then does not expire until that transaction
    /// ends.
    pub(super) fn has_locked(&self, position: Position) -> bool {
        let both = self.locks.as_ref().zip(self.contender.id);
        both.is_some_and(|(locks, id)| locks.is_held_by(Target::of(position), id))
    }

    fn contend(&mut self, target: Target, mode: Mode) -> Result<(), Error> {
        let Some(locks) = &mut self.locks else { return Ok(()) };
        if !locks.clear_way(&[target], Contender { mode, ..self.contender }) {
            return Err(self.meet(Obstacle::Locked([target].into_iter().collect())));
        }
        if self.others.is_none() && locks.is_unapplied(target) {
            return Err(self.meet(Obstacle::Unapplied));
        }
        Ok(())
    }

    pub(super) fn meet(&mut self, obstacle: Obstacle) -> Error {
        self.obstacle = Some(obstacle);
        Error::unavailable("a transaction across shards has locked a key; nothing was done: try again")
    }
}
