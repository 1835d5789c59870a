//! The recoveries that a group has been through: members that were given up cannot lead the others.
//!
//! A recovered member goes on without the old majority. If that majority returns, it elects a leader of its own, and Raft
//! lets that leader overwrite all entries since the recovery. So every message names the sender's lineage. A member
//! adopts a later one if it loses nothing by it, and refuses an earlier one.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slipring_model::NodeId;

use crate::engine::encoding::encode;
use crate::engine::store::Store;
use crate::engine::types::LogId;

const LINEAGE: &str = "lineage";

/// A recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Recovery {
    /// The recovered node.
    by: NodeId,
    /// The last entry it held then.
    from: Option<LogId>,
}

/// All recoveries, the first one first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage(Vec<Recovery>);

/// How a message's lineage compares with this member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The sender is of this member's group.
    Known,
    /// A recovery left the sender behind.
    LeftBehind,
    /// The sender's group was recovered from a node that knew less than this member.
    KnewLess,
    /// Both groups were recovered, apart from each other.
    Apart {
        /// Whether this member's group is the one that may go on.
        goes_on: bool,
    },
    /// The sender's group was recovered, and this member adopts that only from a leader.
    NotYet,
}

/// A member's own lineage, on disk and in memory.
#[derive(Clone)]
pub(crate) struct Ancestry {
    store: Store,
    current: Arc<Mutex<Lineage>>,
}

impl Lineage {
    pub(crate) fn read(store: &Store) -> io::Result<Self> {
        Ok(store.get(LINEAGE)?.unwrap_or_default())
    }

    /// The lineage of a group that is recovered from the node `by`, which holds entries up to `from`.
    pub(crate) fn next(mut self, by: NodeId, from: Option<LogId>) -> Self {
        self.0.push(Recovery { by, from });
        self
    }

    /// The record's name and its bytes.
    pub(crate) fn record(&self) -> (&'static str, bytes::Bytes) {
        (LINEAGE, encode(self))
    }

    /// Whether a member that has applied all up to `applied` has something that was agreed on after the last recovery.
    pub(crate) fn is_followed(&self, applied: Option<LogId>) -> bool {
        self.0.last().is_none_or(|last| applied > last.from)
    }

    /// Judges a message of the lineage `theirs` at a member of this one. The first recovery that is new to this member
    /// must have begun with all that is `applied` here: later ones follow from it.
    fn judge(&self, theirs: &Self, applied: Option<LogId>) -> Verdict {
        if let Some(later) = theirs.0.strip_prefix(self.0.as_slice()) {
            return match later.first() {
                None => Verdict::Known,
                Some(recovery) if applied > recovery.from => Verdict::KnewLess,
                Some(_) => Verdict::NotYet,
            };
        }
        match self.0.starts_with(&theirs.0) {
            true => Verdict::LeftBehind,
            false => Verdict::Apart { goes_on: self.outranks(theirs) },
        }
    }

    /// Of two groups that were recovered apart from each other one may go on; all members of both judge alike.
    fn outranks(&self, theirs: &Self) -> bool {
        let first = self.0.iter().zip(&theirs.0).find(|(mine, theirs)| mine != theirs);
        first.is_some_and(|(mine, theirs)| (mine.by, mine.from) > (theirs.by, theirs.from))
    }
}

impl Ancestry {
    pub(crate) fn open(store: Store) -> io::Result<Self> {
        let current = Arc::new(Mutex::new(Lineage::read(&store)?));
        Ok(Self { store, current })
    }

    pub(crate) fn current(&self) -> Lineage {
        self.current.lock().clone()
    }

    /// Judges a message of the lineage `theirs`, and adopts a later one if its sender `leads`.
    ///
    /// # Errors
    /// The later lineage could not be stored.
    pub(crate) fn meet(&self, theirs: &Lineage, applied: Option<LogId>, leads: bool) -> io::Result<Verdict> {
        let mut mine = self.current.lock();
        let verdict = mine.judge(theirs, applied);
        if verdict != Verdict::NotYet || !leads {
            return Ok(verdict);
        }
        self.store.put(LINEAGE, theirs)?;
        *mine = theirs.clone();
        Ok(Verdict::Known)
    }
}

#[cfg(test)]
mod tests {
    use crate::engine::types::Vote;

    use super::*;

    fn entry(term: u64, index: u64) -> Option<LogId> {
        Some(LogId::new(Vote::new(term, 1).leader_id, index))
    }

    fn node(number: u8) -> NodeId {
        NodeId([number; 32])
    }

    #[test]
    fn later_lineage_is_followed_if_nothing_is_lost() {
        let first = Lineage::default();
        let second = first.clone().next(node(1), entry(4, 20));
        assert_eq!(first.judge(&first, entry(4, 30)), Verdict::Known);
        assert_eq!(first.judge(&second, entry(4, 20)), Verdict::NotYet);
        assert_eq!(first.judge(&second, None), Verdict::NotYet);
        assert_eq!(first.judge(&second, entry(4, 30)), Verdict::KnewLess);
        assert_eq!(second.judge(&first, entry(5, 50)), Verdict::LeftBehind);
    }

    #[test]
    fn second_recovery_does_not_hide_losses_of_the_first() {
        let second = Lineage::default().next(node(1), entry(4, 20));
        let third = second.clone().next(node(2), entry(6, 25));
        assert_eq!(Lineage::default().judge(&third, entry(4, 30)), Verdict::KnewLess);
        assert_eq!(Lineage::default().judge(&third, entry(4, 20)), Verdict::NotYet);
        assert_eq!(second.judge(&third, entry(6, 24)), Verdict::NotYet);
        assert_eq!(third.judge(&second, entry(6, 26)), Verdict::LeftBehind);
    }

    #[test]
    fn groups_recovered_apart_stay_apart() {
        let one = Lineage::default().next(node(1), entry(4, 20));
        let other = Lineage::default().next(node(2), entry(4, 20));
        let again = Lineage::default().next(node(1), entry(4, 19));
        let later = other.clone().next(node(1), entry(7, 9));
        for (greater, lesser) in [(&other, &one), (&one, &again), (&later, &one)] {
            assert_eq!(greater.judge(lesser, None), Verdict::Apart { goes_on: true });
            assert_eq!(lesser.judge(greater, None), Verdict::Apart { goes_on: false });
        }
    }

    #[test]
    fn later_lineage_is_adopted_only_from_a_leader() {
        let backend = redb::backends::InMemoryBackend::new();
        let database = redb::Builder::new().create_with_backend(backend).expect("in memory");
        let store = Store::new(Arc::new(database), "test");
        let ancestry = Ancestry::open(store.clone()).expect("opened");
        let second = Lineage::default().next(node(1), entry(4, 20));
        assert_eq!(ancestry.meet(&second, None, false).expect("read"), Verdict::NotYet);
        assert_eq!(ancestry.current(), Lineage::default());
        assert_eq!(ancestry.meet(&second, None, true).expect("stored"), Verdict::Known);
        assert_eq!(Ancestry::open(store).expect("opened").current(), second);
    }
}
