//! The claim of a cluster on a target, by which the target tells the cluster from a copy of it.
//!
//! A copy from snapshots of all disks has the cluster's id and its schedule, and looks like a restart to its own nodes. But each
//! of its processes has started since the snapshot. So the claim names the starts of all members, and a node that finds its own
//! start there writes at once. Any other node first challenges the holder, and takes the claim over only if nobody answers.
//!
//! Invariant: a cluster takes a claim only after a silence, and never one that records changes which its layout lacks. Only an
//! operator overrides the second rule.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slipring_model::NodeId;
use slipring_ring::Layout;

use crate::error::Error;
use crate::key::random;
use crate::target::Target;

/// The holder must answer a challenge within this many pauses. It looks for one after each pause.
const SILENT_PAUSES: usize = 5;
/// Enough for the starts of the largest cluster.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// One start of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Start {
    incarnation: u64,
    /// A random number.
    boot: u64,
}

/// The parts of a layout that show how far its cluster has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LayoutMark {
    epoch: u64,
    starts: BTreeMap<NodeId, Start>,
    /// The Unix millisecond at which the schedule was set.
    since_ms: u64,
    /// The start of its last good backup.
    scheduled_ms: Option<u64>,
}

/// The file in the target. A later release may add fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Claim {
    layout: LayoutMark,
    /// The last challenge that the holder has seen.
    answered: String,
}

/// A node that wants to write to a target.
pub(crate) trait Claimant {
    /// The id of the node, and the random number of its present start.
    fn start(&self) -> (NodeId, u64);

    /// Its present layout.
    fn mark(&self) -> LayoutMark;

    /// Waits until its layout is that of a majority, and has its present start.
    fn confirm(&self) -> Result<(), Error>;

    /// Waits for about a second.
    fn pause(&self);
}

/// Whose claim a target has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    ThisCluster,
    /// Another copy of the cluster, which has answered a challenge.
    RunningCopy,
    /// Another copy of the cluster, which has come further than this one.
    LaterCopy,
}

/// The files of one cluster's claim.
pub(crate) struct ClaimFiles<'c> {
    target: &'c Target,
    claimant: &'c dyn Claimant,
    claim: String,
    challenge: String,
}

impl LayoutMark {
    pub(crate) fn of(layout: &Layout) -> Self {
        let starts = layout.nodes().iter();
        let backups = layout.backups();
        Self {
            epoch: layout.epoch(),
            starts: starts
                .map(|(node, entry)| (*node, Start { incarnation: entry.incarnation, boot: entry.boot }))
                .collect(),
            since_ms: backups.schedule.as_ref().map_or(0, |schedule| schedule.since_ms),
            scheduled_ms: backups.scheduled_ms,
        }
    }

    fn has_start(&self, (node, boot): (NodeId, u64)) -> bool {
        self.starts.get(&node).is_some_and(|start| start.boot == boot)
    }

    /// Whether it has an epoch or a start that `other` has never had.
    fn is_ahead_of(&self, other: &Self) -> bool {
        let is_unknown = |(node, start): (&NodeId, &Start)| {
            other
                .starts
                .get(node)
                .is_some_and(|known| start != known && start.incarnation >= known.incarnation)
        };
        self.epoch > other.epoch || self.starts.iter().any(is_unknown)
    }

    /// Restarts raise the epochs and incarnations of any copy, but only the holder takes backups.
    fn has_later_backup_than(&self, other: &Self) -> bool {
        (self.since_ms, self.scheduled_ms) > (other.since_ms, other.scheduled_ms)
    }
}

impl<'c> ClaimFiles<'c> {
    pub(crate) fn new(target: &'c Target, cluster: &str, claimant: &'c dyn Claimant) -> Self {
        let claim = format!("writers/{cluster}");
        Self { target, claimant, challenge: format!("{claim}.challenge"), claim }
    }

    /// Finds the holder. This cluster becomes it if there is none, or if the claim is from before its restart.
    pub(crate) fn acquire(&self) -> Result<Holder, Error> {
        let Some(claim) = self.read()? else { return self.take() };
        if self.is_own(&claim) {
            return Ok(Holder::ThisCluster);
        }
        self.claimant.confirm()?;
        if self.is_later(&claim) {
            // A new leader may not have applied the last entries of its predecessor yet.
            self.claimant.pause();
            self.claimant.confirm()?;
            if self.is_later(&claim) {
                return Ok(Holder::LaterCopy);
            }
        }
        self.challenge(&claim)
    }

    /// As [`Self::acquire`], for an operator who sets the schedule. Only a running copy keeps its claim.
    pub(crate) fn take_over(&self) -> Result<Holder, Error> {
        let Some(claim) = self.read()? else { return self.take() };
        self.claimant.confirm()?;
        self.challenge(&claim)
    }

    /// Answers a challenge, and notes the changes of the layout. The leader calls it after each pause.
    pub(crate) fn defend(&self) -> Result<(), Error> {
        let challenge = self.file(&self.challenge)?.map(|token| String::from_utf8_lossy(&token).into_owned());
        let Some(claim) = self.read()?.filter(|claim| self.is_own(claim)) else { return Ok(()) };
        match challenge.filter(|token| *token != claim.answered) {
            Some(token) => {
                // The challenger may be a member that has just started. The answer must name that start.
                self.claimant.confirm()?;
                self.write(token)
            }
            None if self.claimant.mark().epoch > claim.layout.epoch => self.write(claim.answered),
            None => Ok(()),
        }
    }

    fn is_own(&self, claim: &Claim) -> bool {
        claim.layout.has_start(self.claimant.start()) && !claim.layout.is_ahead_of(&self.claimant.mark())
    }

    fn is_later(&self, claim: &Claim) -> bool {
        let own = self.claimant.mark();
        // The times of backups come from clocks, so they do not count against a start that the claim names.
        claim.layout.is_ahead_of(&own)
            || claim.layout.has_later_backup_than(&own) && !claim.layout.has_start(self.claimant.start())
    }

    fn challenge(&self, before: &Claim) -> Result<Holder, Error> {
        if self.is_own(before) {
            return Ok(Holder::ThisCluster);
        }
        let token = self.write_challenge()?;
        let mut has_changed = false;
        for _ in 0..SILENT_PAUSES {
            self.claimant.pause();
            let Some(claim) = self.read()?.filter(|claim| claim != before) else { continue };
            self.claimant.confirm()?;
            if self.is_own(&claim) {
                return Ok(Holder::ThisCluster);
            }
            if claim.answered == token {
                return Ok(Holder::RunningCopy);
            }
            has_changed = true;
        }
        if has_changed {
            let target = self.target.address();
            return Err(Error::Target(format!(
                "another node has changed {target}/{} meanwhile; try again",
                self.claim
            )));
        }
        self.write(token).map(|()| Holder::ThisCluster)
    }

    fn take(&self) -> Result<Holder, Error> {
        self.claimant.confirm()?;
        // The file always exists, because a client of NFS may go on believing for a minute that a file is missing.
        let token = self.write_challenge()?;
        self.write(token).map(|()| Holder::ThisCluster)
    }

    fn write_challenge(&self) -> Result<String, Error> {
        let token = hex::encode(random::<16>());
        self.put(&self.challenge, token.as_bytes()).map(|()| token)
    }

    fn write(&self, answered: String) -> Result<(), Error> {
        let claim = Claim { layout: self.claimant.mark(), answered };
        self.put(&self.claim, &serde_json::to_vec(&claim).expect("plain data"))
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        // A write would create the folder again, beside the volume that is gone.
        self.target.check_exists()?;
        self.target.put(name, bytes)
    }

    /// A damaged claim counts as none.
    fn read(&self) -> Result<Option<Claim>, Error> {
        Ok(self.file(&self.claim)?.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }

    fn file(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        match self.target.get(name, FILE_BYTES_MAX) {
            Err(Error::Damaged { .. }) => Ok(None),
            read => read.map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A node. During its pauses, the leader in `beside` defends its claim.
    #[derive(Clone)]
    struct Member {
        node: u8,
        layout: LayoutMark,
        target: Target,
        beside: Option<Box<Member>>,
        pauses: Cell<usize>,
    }

    fn id(node: u8) -> NodeId {
        format!("{node:02x}").repeat(32).parse().expect("an id")
    }

    impl Member {
        /// The leader of three nodes, with the claim.
        fn original() -> Self {
            let starts = (0..3).map(|node| (id(node), Start { incarnation: 1, boot: node.into() })).collect();
            let layout = LayoutMark { epoch: 9, starts, since_ms: 1, scheduled_ms: Some(2) };
            let leader =
                Self { node: 0, layout, target: Target::in_memory(), beside: None, pauses: Cell::new(0) };
            assert_eq!(leader.acquire(), Holder::ThisCluster);
            leader
        }

        fn restarted(&self, nodes: &[u8]) -> Self {
            let mut next = self.clone();
            for node in nodes {
                let start = next.layout.starts.get_mut(&id(*node)).expect("a member");
                *start = Start { incarnation: start.incarnation + 1, boot: u64::from_le_bytes(random()) };
                next.layout.epoch += 1;
            }
            next
        }

        fn beside(self, leader: &Self) -> Self {
            Self { beside: Some(Box::new(leader.clone())), ..self }
        }

        fn files(&self) -> ClaimFiles<'_> {
            ClaimFiles::new(&self.target, "cluster", self)
        }

        fn acquire(&self) -> Holder {
            self.files().acquire().expect("the target works")
        }
    }

    impl Claimant for Member {
        fn start(&self) -> (NodeId, u64) {
            (id(self.node), self.layout.starts[&id(self.node)].boot)
        }

        fn mark(&self) -> LayoutMark {
            self.layout.clone()
        }

        fn confirm(&self) -> Result<(), Error> {
            Ok(())
        }

        fn pause(&self) {
            self.pauses.set(self.pauses.get() + 1);
            if let Some(leader) = &self.beside {
                leader.files().defend().expect("the target works");
            }
        }
    }

    #[test]
    fn next_leader_continues_at_once() {
        let next = Member { node: 1, ..Member::original().restarted(&[0]) };
        assert_eq!((next.acquire(), next.pauses.get()), (Holder::ThisCluster, 0));
    }

    #[test]
    fn restarted_cluster_continues_after_a_silence() {
        let restarted = Member::original().restarted(&[0, 1, 2]);
        assert_eq!((restarted.acquire(), restarted.pauses.get()), (Holder::ThisCluster, SILENT_PAUSES));
        assert_eq!((restarted.acquire(), restarted.pauses.get()), (Holder::ThisCluster, SILENT_PAUSES));
    }

    #[test]
    fn answer_of_the_own_cluster_is_no_second_writer() {
        let leader = Member::original().restarted(&[1]);
        assert_eq!(Member { node: 1, ..leader.clone() }.beside(&leader).acquire(), Holder::ThisCluster);
    }

    #[test]
    fn running_original_keeps_its_claim() {
        let original = Member::original();
        let copy = original.restarted(&[0, 1, 2]).beside(&original);
        assert_eq!(copy.acquire(), Holder::RunningCopy);
        assert_eq!(copy.files().take_over().expect("the target works"), Holder::RunningCopy);
        assert_eq!(original.acquire(), Holder::ThisCluster);
    }

    #[test]
    fn copy_from_before_the_last_backup_needs_an_operator() {
        let mut original = Member::original();
        let copy = original.restarted(&[0, 1, 2]);
        original.layout.epoch += 1;
        original.layout.scheduled_ms = Some(3);
        original.files().defend().expect("the target works");
        assert_eq!(copy.acquire(), Holder::LaterCopy);
        assert_eq!(copy.files().take_over().expect("the target works"), Holder::ThisCluster);
        assert_eq!(copy.acquire(), Holder::ThisCluster);
    }

    #[test]
    fn cluster_that_was_silent_for_its_copy_stops() {
        let original = Member::original();
        // The claim of this copy still names the start of the original's leader.
        let copy = Member { node: 1, ..original.restarted(&[1, 2]) };
        assert_eq!(copy.acquire(), Holder::ThisCluster);
        assert_eq!(original.acquire(), Holder::LaterCopy);
        assert_eq!(original.restarted(&[0, 1, 2]).acquire(), Holder::LaterCopy);
    }
}
