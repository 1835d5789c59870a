//! Coordinated reads: one machine per read, or per read before a change.
//!
//! The coordinator is a replica itself and reads its own cell, or its cells of all keys of a transaction. A quorum of the others answers with digests.
//! While the partition moves, both the current and the next replicas must give a quorum. If a digest differs,
//! the coordinator fetches the whole cell and merges it. Every replica that answered then receives the merged
//! cell before the client gets its reply. If a replica fails or is slow, the coordinator asks the next one in
//! the list.
//!
//! In a sloppy bucket, stand-ins answer for absent replicas. They get no repair, because they would collect every key that is read.
//!
//! Invariant: settles exactly once; without stand-ins, `Answered` only with a cell that a quorum holds or descends.
//! Source: Dynamo (SOSP 2007), 4.5; blocking read repair as in Cassandra 4.

use bytes::Bytes;
use slipring_model::{Floor, NodeId, planted};
use slipring_service::{digest_of, merge_copies_above};
use smallvec::SmallVec;

use crate::quorums::{Quorums, Shortfall};

/// An event for the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadInput {
    /// The read begins: ask the other replicas.
    Started,
    /// A replica returned the digest of its cell; `None` if it has no such key.
    Digested {
        /// The replica.
        from: NodeId,
        /// The digest.
        digest: Option<u64>,
    },
    /// A replica returned its cell.
    Fetched {
        /// The replica.
        from: NodeId,
        /// The encoded cell.
        cell: Option<Bytes>,
    },
    /// A replica stored the merged cell.
    Repaired {
        /// The replica.
        from: NodeId,
    },
    /// A replica refused, lost its connection, or sent damaged bytes.
    Failed {
        /// The replica.
        from: NodeId,
    },
    /// An answer is late: ask one more replica.
    AnswersLate,
    /// The deadline has passed.
    DeadlinePassed,
}

/// An instruction to the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadEffect {
    /// Ask a replica for its digest.
    Digest {
        /// The replica.
        to: NodeId,
    },
    /// Ask a replica for its cell.
    Fetch {
        /// The replica.
        to: NodeId,
    },
    /// Send the merged cell to a replica and wait for its acknowledgement.
    Repair {
        /// The replica.
        to: NodeId,
        /// The merged cell.
        cell: Bytes,
    },
    /// Merge this cell into this node's own copy.
    RepairHere {
        /// The merged cell.
        cell: Bytes,
    },
    /// Answer the client.
    Settle(ReadOutcome),
}

impl ReadEffect {
    /// The replica that this effect sends a message to.
    #[must_use]
    pub fn asks(&self) -> Option<NodeId> {
        match self {
            Self::Digest { to } | Self::Fetch { to } | Self::Repair { to, .. } => Some(*to),
            Self::RepairHere { .. } | Self::Settle(_) => None,
        }
    }
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The merged cell of a quorum; `None` if no replica of it has the key.
    Answered(Option<Bytes>),
    /// No quorum answered. Nothing changed except for repairs.
    TooFew {
        /// How many replicas answered, including this node, and how many must.
        answered: Shortfall,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Unasked,
    Asked,
    Fetching,
    Answered {
        digest: Option<u64>,
    },
    /// The replica was sent the cell with this digest.
    Repairing {
        digest: Option<u64>,
    },
    Failed,
}

impl Progress {
    /// Whether the replica's cell is part of the merged one.
    fn is_answer(&self) -> bool {
        matches!(self, Self::Answered { .. } | Self::Repairing { .. })
    }
}

/// One read in progress.
#[derive(Debug)]
pub struct ReadCoordinator {
    me: NodeId,
    quorums: Quorums,
    merged: Option<Bytes>,
    merged_digest: Option<u64>,
    is_merged_here: bool,
    others: SmallVec<(NodeId, Progress), 3>,
    /// The members of the quorums that are no replicas.
    stand_ins: Vec<NodeId>,
    is_settled: bool,
    seen: Floor,
}

impl ReadCoordinator {
    /// A read that needs these quorums. `me` is this node and holds `own` with its digest; `others` are all
    /// other members in the order of requests.
    #[must_use]
    pub fn new(
        me: NodeId,
        quorums: Quorums,
        own: Option<(Bytes, u64)>,
        others: impl IntoIterator<Item = NodeId>,
    ) -> Self {
        let (merged, merged_digest) = own.map_or((None, None), |(cell, digest)| (Some(cell), Some(digest)));
        let others = others.into_iter().map(|node| (node, Progress::Unasked)).collect();
        // Planted bug: a read settles with one answer fewer than its quorum.
        let quorums = if planted("ReadOneFewer") { quorums.less_one() } else { quorums };
        Self {
            me,
            quorums,
            merged,
            merged_digest,
            is_merged_here: true,
            others,
            stand_ins: Vec::new(),
            is_settled: false,
            seen: Floor::default(),
        }
    }

    /// The same read, of a partition in which all replicas have `seen`.
    #[must_use]
    pub fn above(self, seen: Floor) -> Self {
        Self { seen, ..self }
    }

    /// Whether the failure of a node would leave too few nodes for a quorum.
    #[must_use]
    pub fn depends_on(&self, failed: NodeId) -> bool {
        let has_failed = |(node, progress): &(NodeId, Progress)| match progress {
            Progress::Failed => true,
            Progress::Unasked | Progress::Answered { .. } => false,
            Progress::Asked | Progress::Fetching | Progress::Repairing { .. } => *node == failed,
        };
        let is_left =
            |node| node == self.me || self.others.iter().any(|other| other.0 == node && !has_failed(other));
        !self.quorums.is_met(is_left)
    }

    /// Counts the answer of a node that is no replica. The next failure asks it, unless it is the coordinator.
    pub fn add_stand_in(&mut self, node: NodeId) {
        if self.stand_ins.contains(&node) {
            return;
        }
        self.quorums.add_stand_in(node);
        self.stand_ins.push(node);
        if node != self.me {
            self.others.push((node, Progress::Unasked));
        }
    }

    /// Whether a replica has answered. Otherwise a missing cell says nothing about the key.
    #[must_use]
    pub fn has_heard_replica(&self) -> bool {
        let answered = self.others.iter().filter(|(_, progress)| progress.is_answer());
        answered.map(|(node, _)| node).chain([&self.me]).any(|node| !self.stand_ins.contains(node))
    }

    /// Applies one input. Never blocks, never fails, never reads a clock.
    pub fn handle(&mut self, input: ReadInput, effects: &mut Vec<ReadEffect>) {
        if self.is_settled {
            return;
        }
        match input {
            ReadInput::Started => {
                self.ask(|progress| *progress != Progress::Unasked, effects);
                self.conclude(effects);
            }
            ReadInput::Digested { from, digest } => self.digested(from, digest, effects),
            ReadInput::Fetched { from, cell } => self.fetched(from, cell, effects),
            ReadInput::Repaired { from } => self.repaired(from, effects),
            ReadInput::Failed { from } => self.failed(from, effects),
            ReadInput::AnswersLate => self.ask(Progress::is_answer, effects),
            ReadInput::DeadlinePassed => self.give_up(effects),
        }
    }

    fn digested(&mut self, from: NodeId, digest: Option<u64>, effects: &mut Vec<ReadEffect>) {
        if digest == self.merged_digest || digest.is_none() {
            self.advance(from, Progress::Asked, Progress::Answered { digest }, effects);
        } else if self.replace(from, Progress::Asked, Progress::Fetching) {
            effects.push(ReadEffect::Fetch { to: from });
        }
    }

    fn fetched(&mut self, from: NodeId, cell: Option<Bytes>, effects: &mut Vec<ReadEffect>) {
        let digest = match &cell {
            None => None,
            Some(bytes) => match self.merge(bytes) {
                Some(digest) => Some(digest),
                None => return self.failed(from, effects),
            },
        };
        self.advance(from, Progress::Fetching, Progress::Answered { digest }, effects);
    }

    /// A replica stored a repair. An answer that arrived since may have added to the merged cell.
    fn repaired(&mut self, from: NodeId, effects: &mut Vec<ReadEffect>) {
        for (node, progress) in &mut self.others {
            if let (true, Progress::Repairing { digest }) = (*node == from, *progress) {
                *progress = Progress::Answered { digest };
                return self.conclude(effects);
            }
        }
    }

    fn failed(&mut self, from: NodeId, effects: &mut Vec<ReadEffect>) {
        let awaited = self.others.iter_mut().find(|(node, progress)| {
            *node == from
                && matches!(progress, Progress::Asked | Progress::Fetching | Progress::Repairing { .. })
        });
        if let Some((_, progress)) = awaited {
            *progress = Progress::Failed;
            self.ask(|progress| !matches!(progress, Progress::Unasked | Progress::Failed), effects);
            self.conclude(effects);
        }
    }

    /// Asks as many more replicas as the quorums need, beginning with those that help most sets.
    fn ask(&mut self, is_counted_on: impl Fn(&Progress) -> bool, effects: &mut Vec<ReadEffect>) {
        let mut asked: SmallVec<NodeId, 3> = SmallVec::new();
        for _ in 0..self.others.len() {
            let counted = |node: NodeId| {
                let is_counted =
                    |(other, progress): &(NodeId, Progress)| *other == node && is_counted_on(progress);
                node == self.me || asked.contains(&node) || self.others.iter().any(is_counted)
            };
            let free = self.others.iter().filter(|(_, progress)| *progress == Progress::Unasked);
            let useful = free.map(|(node, _)| (self.quorums.helps(*node, counted), *node));
            let best = useful.filter(|(helped, _)| *helped > 0).rev().max_by_key(|(helped, _)| *helped);
            let Some((_, to)) = best else { return };
            asked.push(to);
            self.replace(to, Progress::Unasked, Progress::Asked);
            effects.push(ReadEffect::Digest { to });
        }
    }

    fn advance(&mut self, from: NodeId, was: Progress, now: Progress, effects: &mut Vec<ReadEffect>) {
        if self.replace(from, was, now) {
            self.conclude(effects);
        }
    }

    fn replace(&mut self, from: NodeId, was: Progress, now: Progress) -> bool {
        let found = self.others.iter_mut().find(|(node, progress)| *node == from && *progress == was);
        found.map(|(_, progress)| *progress = now).is_some()
    }

    /// Merges a copy into the known one. Returns the digest of the given copy, or `None` if it is damaged.
    fn merge(&mut self, theirs: &Bytes) -> Option<u64> {
        let digest = digest_of(theirs).ok()?;
        let merged = match &self.merged {
            Some(ours) => merge_copies_above(ours, theirs, self.seen).ok()?,
            None => theirs.clone(),
        };
        let merged_digest = digest_of(&merged).ok()?;
        if self.merged_digest != Some(merged_digest) {
            self.is_merged_here = false;
            self.merged_digest = Some(merged_digest);
            self.merged = Some(merged);
        }
        Some(digest)
    }

    /// Repairs every replica that answered with an older cell, and settles once a quorum holds the merged
    /// one.
    fn conclude(&mut self, effects: &mut Vec<ReadEffect>) {
        let is = |wanted: fn(&Progress) -> bool| {
            self.others.iter().filter(|(_, progress)| wanted(progress)).count()
        };
        let awaited = is(|progress| matches!(progress, Progress::Asked | Progress::Unasked));
        let pending = is(|progress| matches!(progress, Progress::Fetching));
        let is_quorum = self.quorums.is_met(|node| {
            let answers = |(other, progress): &(NodeId, Progress)| *other == node && progress.is_answer();
            node == self.me || self.others.iter().any(answers)
        });
        if pending == 0 && awaited == 0 && !is_quorum {
            return self.give_up(effects);
        }
        if pending > 0 || !is_quorum {
            return;
        }
        self.repair(effects);
        let is_repairing =
            self.others.iter().any(|(_, progress)| matches!(progress, Progress::Repairing { .. }));
        if !is_repairing {
            self.is_settled = true;
            effects.push(ReadEffect::Settle(ReadOutcome::Answered(self.merged.clone())));
        }
    }

    fn repair(&mut self, effects: &mut Vec<ReadEffect>) {
        // Planted bug: a read does not repair the stale replicas that it finds.
        let Some(cell) = self.merged.clone().filter(|_| !planted("SkipReadRepair")) else { return };
        if !self.is_merged_here && !self.stand_ins.contains(&self.me) {
            self.is_merged_here = true;
            effects.push(ReadEffect::RepairHere { cell: cell.clone() });
        }
        for (node, progress) in &mut self.others {
            if matches!(progress, Progress::Answered { digest } if *digest != self.merged_digest)
                && !self.stand_ins.contains(node)
            {
                *progress = Progress::Repairing { digest: self.merged_digest };
                effects.push(ReadEffect::Repair { to: *node, cell: cell.clone() });
            }
        }
    }

    fn give_up(&mut self, effects: &mut Vec<ReadEffect>) {
        let answered = self.quorums.shortfall(|node| {
            let answers = |(other, progress): &(NodeId, Progress)| {
                *other == node && matches!(progress, Progress::Answered { .. })
            };
            node == self.me || self.others.iter().any(answers)
        });
        self.is_settled = true;
        effects.push(ReadEffect::Settle(ReadOutcome::TooFew { answered }));
    }
}

#[cfg(test)]
mod tests;
