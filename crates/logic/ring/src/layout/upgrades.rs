//! The end of an upgrade, and the hold that delays it.
//!
//! The previous release must be able to apply and to keep the hold, so it uses a field that this release knows: a member that holds
//! the upgrade registers [`Versions::held`]. No released node registers such a range.
//!
//! Invariant: while a member holds the upgrade, only [`Amendment::FinishUpgrade`](super::Amendment) raises the cluster's minimum
//! above the held version.

use slipring_model::{Feature, Versions};

use super::{Applied, Layout, Refused};

impl Layout {
    /// Whether nodes may write and send a feature. Once true, it stays true.
    #[must_use]
    #[inline]
    #[doc(hidden)]
    pub fn uses(&self, feature: Feature) -> bool {
        self.has_used(feature.level())
    }

    /// As [`Layout::uses`], for a request of a person.
    ///
    /// # Errors
    /// The upgrade has not finished. The text has the next step.
    #[doc(hidden)]
    pub fn check_feature(&self, feature: Feature) -> Result<(), Refused> {
        if self.uses(feature) { Ok(()) } else { self.check_level(feature.level()) }
    }

    /// The oldest protocol version with which a node may join or start.
    #[must_use]
    #[doc(hidden)]
    pub fn minimum_level(&self) -> u8 {
        self.floor
    }

    /// Whether a member holds the upgrade.
    #[must_use]
    #[doc(hidden)]
    pub fn is_upgrade_held(&self) -> bool {
        self.nodes.values().any(|entry| entry.versions.is_held())
    }

    /// The newest protocol version that the releases of all members support, whether or not they hold it back.
    #[must_use]
    #[doc(hidden)]
    pub fn installed_level(&self) -> u8 {
        let levels = self.nodes.values().map(|entry| entry.versions.released().newest);
        levels.min().unwrap_or(Versions::UNANNOUNCED.newest)
    }

    /// The range that the layout registers for a start. A node that was down may have missed the end of the hold.
    pub(super) fn registered(&self, versions: Versions) -> Versions {
        if self.floor > versions.newest { versions.released() } else { versions }
    }

    pub(super) fn check_installed(&self, needed: u8) -> Result<(), Refused> {
        let level = self.installed_level();
        if level < needed { Err(Refused::Level { needed, level }) } else { Ok(()) }
    }

    /// Ends the hold, and makes a version the cluster's minimum. Unless it `ends_hold`, a hold refuses it.
    pub(super) fn finish_upgrade(&mut self, level: u8, ends_hold: bool) -> Result<Applied, Refused> {
        if ends_hold { self.check_installed(level) } else { self.check_level(level) }?;
        if self.floor < level {
            self.floor = level;
            for entry in self.nodes.values_mut().filter(|entry| entry.versions.newest < level) {
                entry.versions = entry.versions.released();
            }
            self.epoch += 1;
        }
        Ok(Applied::Changed { epoch: self.epoch })
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::ClusterId;

    use super::super::tests::{entry, node};
    use super::super::{Amendment, Command, NodeEntry, Proposal};
    use super::*;

    const PREVIOUS: Versions = Versions { oldest: 11, newest: 13 };
    const CURRENT: Versions = Versions { oldest: 13, newest: 14 };

    fn start(layout: &mut Layout, number: u8, versions: Versions) -> Result<Applied, Refused> {
        let NodeEntry { storage, addresses, .. } = entry(number, "a");
        let incarnation = layout.epoch() + 9;
        let node = node(number);
        layout.apply(
            9,
            &Command::UpdateNode {
                node,
                storage,
                incarnation,
                boot: 1,
                addresses,
                versions,
                signature: None,
            },
        )
    }

    fn finish(layout: &mut Layout, ends_hold: bool) -> Result<Applied, Refused> {
        layout.apply_proposal(9, &Proposal::Amendment(Amendment::FinishUpgrade { ends_hold, author: None }))
    }

    fn previous_release() -> Layout {
        let member = |number| NodeEntry { versions: PREVIOUS, ..entry(number, "a") };
        let mut layout = Layout::found(ClusterId([1; 16]), 2, (node(1), member(1)));
        layout.apply(9, &Command::AddNode { node: node(2), entry: member(2) }).expect("it joins");
        layout
    }

    #[test]
    fn one_member_holds_the_upgrade_and_the_way_back_stays_open() {
        let mut layout = previous_release();
        start(&mut layout, 1, CURRENT.held()).expect("it starts");
        assert_eq!(finish(&mut layout, true), Err(Refused::Level { needed: 14, level: 13 }));
        start(&mut layout, 2, CURRENT).expect("it starts");
        assert!(finish(&mut layout, false).is_err() && layout.check_feature(Feature::Rewind).is_err());
        for number in [1, 2] {
            start(&mut layout, number, PREVIOUS).expect("it goes back");
        }
        assert!(!layout.is_upgrade_held() && !layout.uses(Feature::Rewind));
    }

    #[test]
    fn finished_upgrade_admits_a_node_that_has_missed_its_end() {
        let mut layout = previous_release();
        for number in [1, 2] {
            start(&mut layout, number, CURRENT.held()).expect("it starts");
        }
        finish(&mut layout, true).expect("it finishes");
        start(&mut layout, 2, CURRENT.held()).expect("it starts");
        assert!(layout.level() == 14 && !layout.is_upgrade_held() && layout.uses(Feature::Rewind));
        assert_eq!(start(&mut layout, 1, PREVIOUS), Err(Refused::TooOld { floor: 14, newest: 13 }));
    }
}
