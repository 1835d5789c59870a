//! Leaves the data of a key to the clients that have waited for it.
//!
//! Redis serves a blocked client between two commands. Here a waiter is woken, and takes the data with a request of its own, so that no
//! element is popped for a client that has gone. A later command that would leave it nothing must therefore wait for that request.
//! Other commands need not, and so a push never waits.

use bytes::Bytes;
use slipring_model::{Error, ErrorKind};
use slipring_service::keyspace::Outcome;

use super::Proposal;
use crate::bucket::locks::Obstacle;

/// The keys that blocked clients wait for, as the leader knows them before a proposal.
pub trait AwaitedKeys {
    /// Whether the next change of the key with this name would wake a client.
    fn has_sleeper(&self, name: &Bytes) -> bool;

    /// Whether the value of the key with this name has woken a client that has not asked again yet.
    fn has_woken(&self, name: &Bytes) -> bool;
}

impl<'b> Proposal<'b> {
    /// Sets the keys that the next request must leave to their blocked clients, if any.
    #[inline]
    pub fn yield_to(&mut self, awaited: Option<&'b dyn AwaitedKeys>) {
        self.awaited = awaited;
    }

    /// Checks that a transaction empties no key before its waiters have seen the data.
    pub(super) fn check_waiters(
        &mut self,
        awaited: &dyn AwaitedKeys,
        outcome: &Outcome,
    ) -> Result<(), Error> {
        for name in outcome.changes.iter().filter(|change| change.is_emptied).map(|change| &change.name) {
            let has_woken = awaited.has_woken(name);
            if !has_woken && !awaited.has_sleeper(name) {
                continue;
            }
            if outcome.is_divisible {
                // An earlier command of the transaction may have added the data. The batch now runs its commands one by one.
                return Err(Error::new(ErrorKind::Conflict, "a client waits for a key of the commands"));
            }
            if has_woken {
                return Err(self.meet(Obstacle::Awaited));
            }
            // The blocked clients are woken when this proposal ends.
            if self.has_changed(name) {
                return Err(self.meet(Obstacle::Unapplied));
            }
        }
        Ok(())
    }
}
