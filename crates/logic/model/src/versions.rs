//! Protocol versions: the range that a node supports, and the version that two nodes use.

use serde::{Deserialize, Serialize};

/// The first version at which an upgrade can be held. Every release since then supports at least two versions.
const FIRST_HELD: u8 = 13;

/// The protocol versions that a node supports: all from the oldest to the newest.
///
/// The default applies to nodes that announce no range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// The oldest version. A release with a new version also supports the previous one, so that a cluster can
    /// be upgraded node by node.
    pub oldest: u8,
    /// The newest version; never below the oldest.
    pub newest: u8,
}

impl Versions {
    /// The versions of a node that announces none.
    pub const UNANNOUNCED: Self = Self { oldest: 2, newest: 2 };

    /// The range that a node with these versions registers while it holds an upgrade: only the version before its newest.
    #[must_use]
    pub fn held(self) -> Self {
        let held = Self { oldest: self.newest.saturating_sub(1), newest: self.newest.saturating_sub(1) };
        if held.is_held() && self.oldest <= held.oldest { held } else { self }
    }

    /// Whether this is the result of [`Versions::held`].
    #[must_use]
    pub fn is_held(self) -> bool {
        self.oldest == self.newest && self.newest >= FIRST_HELD
    }

    /// The range after the end of any hold.
    #[must_use]
    pub fn released(self) -> Self {
        if self.is_held() { Self { newest: self.newest.saturating_add(1), ..self } } else { self }
    }

    /// Whether the oldest is not newer than the newest.
    #[must_use]
    pub fn is_range(self) -> bool {
        self.oldest <= self.newest
    }

    /// The newest version that both support; `None` if they share none.
    #[must_use]
    pub fn agree(self, other: Self) -> Option<u8> {
        let (oldest, newest) = (self.oldest.max(other.oldest), self.newest.min(other.newest));
        (oldest <= newest).then_some(newest)
    }
}

impl Default for Versions {
    fn default() -> Self {
        Self::UNANNOUNCED
    }
}

impl std::fmt::Display for Versions {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} to {}", self.oldest, self.newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versions(oldest: u8, newest: u8) -> Versions {
        Versions { oldest, newest }
    }

    #[test]
    fn newest_common_version_is_the_same_from_both_sides() {
        for (one, other, agreed) in [
            (versions(2, 2), versions(2, 2), Some(2)),
            (versions(2, 3), versions(3, 4), Some(3)),
            (versions(2, 5), versions(3, 4), Some(4)),
            (versions(1, 2), versions(2, 9), Some(2)),
            (versions(1, 2), versions(3, 4), None),
        ] {
            assert_eq!((one.agree(other), other.agree(one)), (agreed, agreed));
        }
    }
}
