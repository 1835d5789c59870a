//! The end of an upgrade, and the hold that delays it.
//!
//! The previous release must be able to apply and to keep the hold, so it uses a field that this release knows: a member that holds
//! the upgrade registers [`Versions::held`]. No released node registers such a range.
//!
//! Invariant: while a member holds the upgrade, only [`Amendment::FinishUpgrade`](super::Amendment) raises the cluster's minimum
//! above the held version.

use serde::{Deserialize, Serialize};
use slipring_model::Versions;

use super::{Applied, Layout, Refused};

/// What the end of an upgrade overrides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeEnd {
    /// Nothing: all members have started with the new release, and none holds the upgrade.
    Automatic,
    /// A hold.
    DespiteHold,
    /// A hold, and members that last started with an earlier release. They can return only with the new one.
    DespiteMembers,
}

impl Layout {
    /// The oldest protocol version with which a node may join or start.
    #[must_use]
    pub fn minimum_level(&self) -> u8 {
        self.floor
    }

    /// Whether a member holds the upgrade.
    #[must_use]
    pub fn is_upgrade_held(&self) -> bool {
        self.nodes.values().any(|entry| entry.versions.is_held())
    }

    /// The newest protocol version that the releases of all members support, whether or not they hold it back.
    #[must_use]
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

    /// Checks that nothing but what `end` overrides keeps the cluster from a version.
    pub(super) fn check_end(&self, level: u8, end: UpgradeEnd) -> Result<(), Refused> {
        match end {
            UpgradeEnd::Automatic => self.check_level(level),
            UpgradeEnd::DespiteHold => self.check_installed(level),
            UpgradeEnd::DespiteMembers => Ok(()),
        }
    }

    /// Ends the hold, and makes a version the cluster's minimum.
    pub(super) fn finish_upgrade(&mut self, level: u8, end: UpgradeEnd) -> Result<Applied, Refused> {
        self.check_end(level, end)?;
        if self.floor < level {
            self.floor = level;
            for entry in self.nodes.values_mut().filter(|entry| entry.versions.newest < level) {
                // Its next start has at least these versions. For a member that has held the upgrade, they are its own.
                entry.versions = Versions { oldest: level - 1, newest: level };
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

    const SKIPPED: Versions = Versions { oldest: 12, newest: 13 };
    const PREVIOUS: Versions = Versions { oldest: 13, newest: 14 };
    const CURRENT: Versions = Versions { oldest: 14, newest: 15 };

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

    fn finish(layout: &mut Layout, end: UpgradeEnd) -> Result<Applied, Refused> {
        let proposal = Proposal::Amendment(Amendment::FinishUpgrade { level: 15, end, author: None });
        let is_readable = layout.can_read_proposal(&proposal).is_ok();
        let applied = layout.apply_proposal(9, &proposal);
        assert_eq!(is_readable, applied.is_ok(), "a refused end stays out of the log");
        applied
    }

    fn founded_by(versions: Versions) -> Layout {
        let member = |number| NodeEntry { versions, ..entry(number, "a") };
        let mut layout = Layout::found(ClusterId([1; 16]), 2, (node(1), member(1)));
        layout.apply(9, &Command::AddNode { node: node(2), entry: member(2) }).expect("it joins");
        layout
    }

    #[test]
    fn one_member_holds_the_upgrade_and_the_way_back_stays_open() {
        let mut layout = founded_by(PREVIOUS);
        start(&mut layout, 1, CURRENT.held()).expect("it starts");
        assert_eq!(
            finish(&mut layout, UpgradeEnd::DespiteHold),
            Err(Refused::Level { needed: 15, level: 14 })
        );
        start(&mut layout, 2, CURRENT).expect("it starts");
        assert!(finish(&mut layout, UpgradeEnd::Automatic).is_err());
        // A node of the previous release takes the hold for one of its own upgrade.
        start(&mut layout, 2, PREVIOUS.held()).expect("it goes back");
        start(&mut layout, 1, PREVIOUS.held()).expect("it goes back");
        assert!(!layout.is_upgrade_held() && layout.minimum_level() == 14 && layout.level() == 14);
    }

    #[test]
    fn finished_upgrade_admits_a_node_that_has_missed_its_end() {
        let mut layout = founded_by(PREVIOUS);
        for number in [1, 2] {
            start(&mut layout, number, CURRENT.held()).expect("it starts");
        }
        finish(&mut layout, UpgradeEnd::DespiteHold).expect("it finishes");
        start(&mut layout, 2, CURRENT.held()).expect("it starts");
        assert!(layout.level() == 15 && !layout.is_upgrade_held() && layout.has_used(15));
        assert_eq!(start(&mut layout, 1, PREVIOUS), Err(Refused::TooOld { floor: 15, newest: 14 }));
    }

    #[test]
    fn entry_of_the_previous_release_finishes_only_its_own_upgrade() {
        let bytes = b"\x81\xa9Amendment\x81\xadFinishUpgrade\x82\xa9ends_hold\xc3\xa6author\xc0";
        let stored: Proposal = rmp_serde::from_slice(bytes).expect("release 0.1.4 has stored it");
        let mut layout = founded_by(SKIPPED);
        start(&mut layout, 1, PREVIOUS.held()).expect("it starts");
        start(&mut layout, 2, CURRENT).expect("it starts");
        layout.apply_proposal(9, &stored).expect("it finishes");
        assert_eq!(layout.minimum_level(), 14);
        let versions: Vec<_> = layout.nodes().values().map(|entry| entry.versions).collect();
        assert_eq!(versions, [PREVIOUS, CURRENT]);
    }

    #[test]
    fn upgrade_of_a_stopped_cluster_overrides_a_hold_and_a_dead_member() {
        let mut layout = founded_by(SKIPPED);
        start(&mut layout, 1, PREVIOUS.held()).expect("it starts");
        assert!(finish(&mut layout, UpgradeEnd::DespiteHold).is_err());
        finish(&mut layout, UpgradeEnd::DespiteMembers).expect("it finishes");
        assert!(layout.level() == 15 && layout.has_used(15) && !layout.is_upgrade_held());
        assert_eq!(start(&mut layout, 2, PREVIOUS), Err(Refused::TooOld { floor: 15, newest: 14 }));
        start(&mut layout, 2, CURRENT).expect("it returns with this release");
    }
}
