//! Deliberate bugs, which the model must find. Without the feature `mutants`, each check is the constant `false`.

/// One deliberate bug.
///
/// This enum is frozen, because programs may match all its variants. A new planted bug goes into a private or
/// `#[non_exhaustive]` successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The fast votes of a majority are a decision.
    FastMajority,
    /// A proposer runs a fast round while the members change.
    FastWhileJoint,
    /// A fast vote ranks above the votes of earlier epochs.
    FastVoteByEpoch,
    /// A ballot of an earlier epoch can rank above one of a later epoch.
    BallotWithoutEpoch,
    /// The next members stand alone before they have the names of the current ones.
    NoSweep,
    /// A cluster lists its names for a sweep, and goes on voting in the earlier epoch.
    SweepWithoutFence,
}

#[cfg(feature = "mutants")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

impl Mutant {
    /// Plants a mutant on this thread, in place of the one before.
    #[cfg(feature = "mutants")]
    pub fn plant(mutant: Option<Self>) {
        PLANTED.set(mutant);
    }

    #[cfg(feature = "mutants")]
    pub(crate) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    #[cfg(not(feature = "mutants"))]
    pub(crate) const fn is_planted(self) -> bool {
        false
    }
}
