//! Coordinated writes: one machine per client write.
//!
//! The coordinator is a replica itself and has applied the change. The machine sends the new cell to the
//! other replicas and settles once a quorum holds it, the coordinator included. While the partition moves,
//! both the current and the next replicas must give a quorum. The machine runs until every replica has
//! answered or the deadline has passed. It leaves a hint for each replica without an acknowledgement.
//!
//! A replica may hold a winning value that the coordinator had not seen. Such a replica does not acknowledge
//! but reports that it has overtaken the write. While enough other replicas can still acknowledge, the
//! machine waits for them. If they do, none of them had the winning value when the write arrived. So that
//! value was not acknowledged before the write began, and the order is correct. If they cannot, the write
//! runs again on top of the winning value. The wait matters: if a quorum held the write before the winning
//! value arrived, a reader may have seen the write. It must not reappear after that value.
//!
//! In a sloppy bucket, the caller adds a stand-in whenever a failure would leave too few nodes. The coordinator may be one too.
//!
//! Invariant: settles and finishes exactly once; `Stored` only after acknowledgements of a quorum; hints
//! never count.
//! Source: Dynamo (SOSP 2007), 4.5 and 4.6.

use slipring_model::{NodeId, planted};
use smallvec::SmallVec;

use crate::quorums::{Quorums, Shortfall};

/// An event for the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteInput {
    /// The change is applied on this node: send it to the others.
    Started,
    /// This node's copy has the durability that the bucket promises.
    Persisted,
    /// A replica stored the cell.
    Acked {
        /// The replica.
        from: NodeId,
    },
    /// A replica stored the cell, but holds a winning value that this node had not seen.
    Overtaken {
        /// The replica.
        from: NodeId,
    },
    /// The time for replicas to answer after the first `Overtaken` is over.
    AnswersLate,
    /// A replica refused, or its connection was lost.
    Failed {
        /// The replica.
        from: NodeId,
    },
    /// The deadline has passed.
    DeadlinePassed,
}

/// An instruction to the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteEffect {
    /// Send the cell to a replica.
    Send {
        /// The replica.
        to: NodeId,
    },
    /// Store a hint that a replica lacks the cell.
    StoreHint {
        /// The replica.
        intended: NodeId,
    },
    /// Deliver `AnswersLate` after a short delay.
    StartTimer,
    /// Run the write again on top of the values that replicas hold. This machine is finished.
    Repeat,
    /// Answer the client.
    Settle(WriteOutcome),
    /// The machine expects no more input and can be dropped.
    Finish,
}

impl WriteEffect {
    /// The replica that this effect sends a message to.
    #[must_use]
    pub fn asks(&self) -> Option<NodeId> {
        match self {
            Self::Send { to } => Some(*to),
            Self::StoreHint { .. } | Self::StartTimer | Self::Repeat | Self::Settle(_) | Self::Finish => None,
        }
    }
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// A quorum holds the write.
    Stored,
    /// Some replicas hold the write and readers may see it, but no quorum acknowledged it.
    Unknown {
        /// How many replicas acknowledged it, and how many must.
        acked: Shortfall,
    },
}

/// One write in progress.
#[derive(Clone, Debug)]
pub struct WriteCoordinator {
    me: NodeId,
    quorums: Quorums,
    acked: SmallVec<NodeId, 3>,
    is_persisted: bool,
    waiting: SmallVec<NodeId, 3>,
    /// The replicas that hold a winning value.
    overtaken_at: Vec<NodeId>,
    /// The members of the quorums that are no replicas.
    stand_ins: Vec<NodeId>,
    was_readable: bool,
    waits_for_late_answers: bool,
    is_settled: bool,
    is_finished: bool,
}

impl WriteCoordinator {
    /// A write that needs these quorums; `me` is this node.
    #[must_use]
    pub fn new(me: NodeId, quorums: Quorums) -> Self {
        let waiting = quorums.nodes().into_iter().filter(|node| *node != me).collect();
        Self {
            me,
            quorums,
            acked: SmallVec::new(),
            is_persisted: false,
            waiting,
            overtaken_at: Vec::new(),
            stand_ins: Vec::new(),
            was_readable: false,
            waits_for_late_answers: false,
            is_settled: false,
            is_finished: false,
        }
    }

    /// A machine that asks these quorums for the same write again.
    #[must_use]
    pub fn retry(&self, quorums: Quorums) -> Self {
        Self { was_readable: self.may_have_been_read(), ..Self::new(self.me, quorums) }
    }

    /// Whether a quorum may have shown the write to a reader. Silent replicas may hold it as their winning value.
    #[must_use]
    pub fn may_have_been_read(&self) -> bool {
        self.was_readable || self.quorums.is_met(|node| !self.overtaken_at.contains(&node))
    }

    /// Ignores `AnswersLate` from now on, because only the missing answers can decide this write.
    pub fn wait_for_late_answers(&mut self) {
        self.waits_for_late_answers = true;
    }

    /// Whether the failure of a node would leave too few nodes for a quorum.
    #[must_use]
    pub fn depends_on(&self, failed: NodeId) -> bool {
        let is_left = |node| {
            node == self.me
                || node != failed && self.waiting.contains(&node)
                || self.acked.contains(&node)
                || self.overtaken_at.contains(&node)
        };
        !self.is_settled && self.awaits(failed) && !self.quorums.is_met(is_left)
    }

    /// Sends the cell to a node that is no replica and was not asked yet, and counts its acknowledgement.
    pub fn add_stand_in(&mut self, node: NodeId, effects: &mut Vec<WriteEffect>) {
        self.quorums.add_stand_in(node);
        self.stand_ins.push(node);
        self.waiting.push(node);
        effects.push(WriteEffect::Send { to: node });
    }

    /// The same write, whose coordinator is a stand-in.
    #[must_use]
    pub fn on_stand_in(mut self) -> Self {
        self.quorums.add_stand_in(self.me);
        self.stand_ins.push(self.me);
        self
    }

    /// Whether the client has its answer.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// Replaces the quorums after a layout change, and sends the cell to new replicas.
    ///
    /// Acknowledgements of remaining replicas still count; those of removed ones do not.
    pub fn regroup(&mut self, mut quorums: Quorums, effects: &mut Vec<WriteEffect>) {
        for node in &self.stand_ins {
            quorums.add_stand_in(*node);
        }
        let nodes = quorums.nodes();
        let before = std::mem::replace(&mut self.quorums, quorums).nodes();
        if self.is_finished {
            return;
        }
        self.waiting.retain(|node| nodes.contains(node));
        // A replica that leaves and returns comes back without its data.
        self.acked.retain(|node| nodes.contains(node));
        for to in nodes {
            let is_known = to == self.me || before.contains(&to);
            if !is_known {
                self.waiting.push(to);
                effects.push(WriteEffect::Send { to });
            }
        }
        self.conclude(effects);
    }

    /// A replica refused because it has another layout. It gets the cell again once this node has that layout
    /// too.
    pub fn resend(&mut self, to: NodeId, effects: &mut Vec<WriteEffect>) {
        if self.waiting.contains(&to) && !self.is_finished {
            effects.push(WriteEffect::Send { to });
        }
    }

    /// Whether a replica has not answered yet.
    #[must_use]
    pub fn awaits(&self, node: NodeId) -> bool {
        self.waiting.contains(&node) && !self.is_finished
    }

    /// Runs the write again after a layout change, because earlier acknowledgements say nothing about order.
    /// Returns `false` and does nothing if the client already has its answer.
    pub fn repeat(&mut self, effects: &mut Vec<WriteEffect>) -> bool {
        let is_open = !self.is_settled && !self.is_finished;
        if is_open {
            self.is_finished = true;
            effects.push(WriteEffect::Repeat);
        }
        is_open
    }

    /// Applies one input. Never blocks, never fails, never reads a clock.
    pub fn handle(&mut self, input: WriteInput, effects: &mut Vec<WriteEffect>) {
        if self.is_finished {
            return;
        }
        match input {
            WriteInput::Started => {
                effects.extend(self.waiting.iter().map(|to| WriteEffect::Send { to: *to }))
            }
            WriteInput::Persisted => self.is_persisted = true,
            WriteInput::Acked { from } => self.acked(from),
            WriteInput::Overtaken { from } => self.overtaken(from, effects),
            WriteInput::AnswersLate if self.waits_for_late_answers => {}
            WriteInput::AnswersLate => self.repeat_unless(|_| false, effects),
            WriteInput::Failed { from } => self.failed(from, effects),
            WriteInput::DeadlinePassed => self.deadline_passed(effects),
        }
        self.conclude(effects);
    }

    fn acked(&mut self, from: NodeId) {
        if self.stop_waiting_for(from) {
            self.acked.push(from);
        }
    }

    fn failed(&mut self, from: NodeId, effects: &mut Vec<WriteEffect>) {
        if self.stop_waiting_for(from) {
            effects.extend(self.hint_for(from));
            // Planted bug: a hint for a silent replica counts as its acknowledgement.
            if planted("CountHintAsAck") {
                self.acked.push(from);
            }
        }
    }

    /// A stand-in needs no hint, and its handoff does the work of its own hints.
    fn hint_for(&self, intended: NodeId) -> Option<WriteEffect> {
        let are_replicas = !self.stand_ins.contains(&intended) && !self.stand_ins.contains(&self.me);
        are_replicas.then_some(WriteEffect::StoreHint { intended })
    }

    fn overtaken(&mut self, from: NodeId, effects: &mut Vec<WriteEffect>) {
        if self.stop_waiting_for(from) && !self.is_settled {
            if self.overtaken_at.is_empty() {
                effects.push(WriteEffect::StartTimer);
            }
            self.overtaken_at.push(from);
        }
    }

    /// Ends this run of an overtaken write, unless its holders and the nodes in `may_yet` can still form a
    /// quorum.
    fn repeat_unless(&mut self, may_yet: impl Fn(NodeId) -> bool, effects: &mut Vec<WriteEffect>) {
        let is_open = !self.overtaken_at.is_empty() && !self.is_settled && !self.is_finished;
        let may_hold = |node| node == self.me || self.is_held_by(node) || may_yet(node);
        if is_open && !self.quorums.is_met(may_hold) {
            self.is_finished = true;
            effects.push(WriteEffect::Repeat);
        }
    }

    fn deadline_passed(&mut self, effects: &mut Vec<WriteEffect>) {
        let silent = std::mem::take(&mut self.waiting);
        effects.extend(silent.into_iter().filter_map(|node| self.hint_for(node)));
        self.settle_unknown(effects);
    }

    fn conclude(&mut self, effects: &mut Vec<WriteEffect>) {
        if !self.is_settled && self.quorums.is_met(|node| self.is_held_by(node)) {
            self.is_settled = true;
            effects.push(WriteEffect::Settle(WriteOutcome::Stored));
        }
        if !self.overtaken_at.is_empty() {
            let waiting = self.waiting.clone();
            self.repeat_unless(|node| waiting.contains(&node), effects);
        }
        if self.is_finished {
            return;
        }
        if self.waiting.is_empty() && self.is_persisted {
            self.settle_unknown(effects);
        }
        if self.waiting.is_empty() && self.is_settled && !self.is_finished {
            self.is_finished = true;
            effects.push(WriteEffect::Finish);
        }
    }

    fn settle_unknown(&mut self, effects: &mut Vec<WriteEffect>) {
        if !self.is_settled {
            self.is_settled = true;
            let acked = self.quorums.shortfall(|node| self.is_held_by(node));
            effects.push(WriteEffect::Settle(WriteOutcome::Unknown { acked }));
        }
    }

    /// Whether a replica is known to hold the cell.
    fn is_held_by(&self, node: NodeId) -> bool {
        if node == self.me { self.is_persisted } else { self.acked.contains(&node) }
    }

    fn stop_waiting_for(&mut self, peer: NodeId) -> bool {
        let before = self.waiting.len();
        self.waiting.retain(|waiting| *waiting != peer);
        self.waiting.len() < before
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorums::{QuorumSet, Side};

    const A: NodeId = NodeId([1; 32]);
    const B: NodeId = NodeId([2; 32]);
    const C: NodeId = NodeId([3; 32]);
    const D: NodeId = NodeId([4; 32]);

    fn of(members: &[NodeId], needed: u8) -> Quorums {
        Quorums::of(QuorumSet { members: members.iter().copied().collect(), needed })
    }

    fn acked(held: u8, needed: u8) -> Shortfall {
        Shortfall { held, needed, members: 3, side: Side::Only }
    }

    fn play(needed: u8, inputs: &[WriteInput]) -> Vec<WriteEffect> {
        let mut machine = WriteCoordinator::new(A, of(&[A, B, C], needed));
        let mut effects = Vec::new();
        inputs.iter().for_each(|input| machine.handle(*input, &mut effects));
        effects
    }

    #[test]
    fn write_settles_at_its_quorum_and_finishes_after_all_answers() {
        let effects = play(
            2,
            &[
                WriteInput::Started,
                WriteInput::Persisted,
                WriteInput::Acked { from: B },
                WriteInput::Acked { from: C },
            ],
        );
        assert_eq!(
            effects,
            [
                WriteEffect::Send { to: B },
                WriteEffect::Send { to: C },
                WriteEffect::Settle(WriteOutcome::Stored),
                WriteEffect::Finish,
            ]
        );
    }

    #[test]
    fn stand_in_replaces_only_a_replica_that_the_quorum_needs() {
        let mut machine = WriteCoordinator::new(A, of(&[A, B, C], 2));
        let mut effects = Vec::new();
        machine.handle(WriteInput::Persisted, &mut effects);
        assert!(!machine.depends_on(B));
        machine.handle(WriteInput::Failed { from: B }, &mut effects);
        assert!(machine.depends_on(C));
        machine.add_stand_in(D, &mut effects);
        machine.handle(WriteInput::Failed { from: C }, &mut effects);
        assert!(!machine.is_settled());
        effects.clear();
        machine.handle(WriteInput::Acked { from: D }, &mut effects);
        assert_eq!(effects, [WriteEffect::Settle(WriteOutcome::Stored), WriteEffect::Finish]);
    }

    #[test]
    fn the_same_replica_counts_once() {
        let effects = play(
            3,
            &[
                WriteInput::Persisted,
                WriteInput::Acked { from: B },
                WriteInput::Acked { from: B },
                WriteInput::Acked { from: NodeId([9; 32]) },
            ],
        );
        assert_eq!(effects, []);
    }

    #[test]
    fn a_copy_that_is_not_yet_durable_here_does_not_count() {
        assert_eq!(play(2, &[WriteInput::Acked { from: B }]), []);
    }

    #[test]
    fn hints_are_left_for_silent_replicas_and_never_count() {
        let effects = play(
            2,
            &[
                WriteInput::Persisted,
                WriteInput::Failed { from: B },
                WriteInput::DeadlinePassed,
                WriteInput::Acked { from: C },
            ],
        );
        assert_eq!(
            effects,
            [
                WriteEffect::StoreHint { intended: B },
                WriteEffect::StoreHint { intended: C },
                WriteEffect::Settle(WriteOutcome::Unknown { acked: acked(1, 2) }),
                WriteEffect::Finish,
            ]
        );
    }

    #[test]
    fn refusal_leaves_a_hint_at_once_unless_already_acknowledged() {
        let inputs =
            [WriteInput::Acked { from: B }, WriteInput::Failed { from: B }, WriteInput::Failed { from: C }];
        assert_eq!(play(2, &inputs), [WriteEffect::StoreHint { intended: C }]);
    }

    #[test]
    fn unknown_outcome_reports_the_number_of_acknowledgements() {
        let twice = [WriteInput::Acked { from: B }, WriteInput::Acked { from: B }];
        let rest = [WriteInput::Persisted, WriteInput::DeadlinePassed];
        let effects = play(3, &[twice, rest].concat());
        let settled = WriteEffect::Settle(WriteOutcome::Unknown { acked: acked(2, 3) });
        assert_eq!(effects, [WriteEffect::StoreHint { intended: C }, settled, WriteEffect::Finish]);
    }

    #[test]
    fn shortfall_names_the_set_without_a_quorum_during_a_move() {
        let set = |members: [NodeId; 3]| QuorumSet { members: members.into_iter().collect(), needed: 2 };
        let [e, f] = [NodeId([5; 32]), NodeId([6; 32])];
        let mut machine = WriteCoordinator::new(A, Quorums::joint(set([A, B, C]), set([D, e, f])));
        let mut effects = Vec::new();
        let inputs = [WriteInput::Persisted, WriteInput::Acked { from: B }, WriteInput::Acked { from: D }];
        inputs.into_iter().for_each(|input| machine.handle(input, &mut effects));
        assert_eq!(effects, []);
        machine.handle(WriteInput::DeadlinePassed, &mut effects);
        let acked = Shortfall { held: 1, needed: 2, members: 3, side: Side::To };
        assert!(effects.contains(&WriteEffect::Settle(WriteOutcome::Unknown { acked })), "{effects:?}");
    }

    #[test]
    fn cell_is_resent_only_to_replicas_without_acknowledgement() {
        let mut machine = WriteCoordinator::new(A, of(&[A, B, C], 3));
        let mut effects = Vec::new();
        machine.handle(WriteInput::Acked { from: B }, &mut effects);
        [A, B, C, D].into_iter().for_each(|to| machine.resend(to, &mut effects));
        assert_eq!(effects, [WriteEffect::Send { to: C }]);
    }

    #[test]
    fn a_write_under_way_follows_its_partition() {
        let set = |members: [NodeId; 3]| QuorumSet { members: members.into_iter().collect(), needed: 2 };
        let mut machine = WriteCoordinator::new(A, of(&[A, B, C], 2));
        let mut effects = Vec::new();
        machine.handle(WriteInput::Started, &mut effects);
        machine.handle(WriteInput::Persisted, &mut effects);
        effects.clear();
        machine.regroup(Quorums::joint(set([A, B, C]), set([B, C, D])), &mut effects);
        assert_eq!(effects, [WriteEffect::Send { to: D }], "one of the next replicas has it, two are needed");
        machine.handle(WriteInput::Acked { from: D }, &mut effects);
        assert_eq!(effects.len(), 1);
        machine.handle(WriteInput::Acked { from: B }, &mut effects);
        assert_eq!(effects.last(), Some(&WriteEffect::Settle(WriteOutcome::Stored)));
        machine.regroup(of(&[B, D], 2), &mut effects);
        assert_eq!(
            effects.last(),
            Some(&WriteEffect::Finish),
            "the write does not wait for a removed replica"
        );
    }

    #[test]
    fn overtaken_write_repeats_once_no_quorum_can_acknowledge_it() {
        let rest = [WriteInput::Persisted, WriteInput::Overtaken { from: B }];
        assert_eq!(play(2, &rest), [WriteEffect::StartTimer], "the other one may not have had that value");
        let stored = play(2, &[&rest[..], &[WriteInput::Acked { from: C }]].concat());
        assert_eq!(stored[1..], [WriteEffect::Settle(WriteOutcome::Stored), WriteEffect::Finish]);
        for last in [WriteInput::Overtaken { from: C }, WriteInput::AnswersLate] {
            let inputs =
                [&rest[..], &[last, WriteInput::Acked { from: C }, WriteInput::AnswersLate]].concat();
            assert_eq!(play(2, &inputs)[1..], [WriteEffect::Repeat], "{last:?}");
        }
        let failed = play(2, &[&rest[..], &[WriteInput::Failed { from: C }]].concat());
        assert_eq!(failed[1..], [WriteEffect::StoreHint { intended: C }, WriteEffect::Repeat]);
        let late = play(2, &[&rest[..], &[WriteInput::DeadlinePassed]].concat());
        assert_eq!(
            late[2..],
            [WriteEffect::Settle(WriteOutcome::Unknown { acked: acked(1, 2) }), WriteEffect::Finish]
        );
    }

    #[test]
    fn write_may_have_been_read_until_each_quorum_has_a_winning_value() {
        let quorums = of(&[A, B, C], 2);
        let mut machine = WriteCoordinator::new(A, quorums.clone());
        let mut effects = Vec::new();
        machine.wait_for_late_answers();
        machine.handle(WriteInput::Overtaken { from: B }, &mut effects);
        machine.handle(WriteInput::AnswersLate, &mut effects);
        assert_eq!(effects, [WriteEffect::StartTimer]);
        assert!(machine.may_have_been_read());

        let mut retried = machine.retry(quorums);
        for from in [B, C] {
            machine.handle(WriteInput::Overtaken { from }, &mut effects);
            retried.handle(WriteInput::Overtaken { from }, &mut effects);
        }
        assert!(!machine.may_have_been_read());
        assert!(retried.may_have_been_read(), "the winning value may have arrived between the two attempts");
    }

    #[test]
    fn an_answered_write_is_never_repeated() {
        let mut machine = WriteCoordinator::new(A, of(&[A, B, C], 2));
        let mut effects = Vec::new();
        machine.handle(WriteInput::Persisted, &mut effects);
        machine.handle(WriteInput::Acked { from: B }, &mut effects);
        assert!(machine.is_settled() && machine.awaits(C) && !machine.awaits(B));
        assert!(!machine.repeat(&mut effects));
        machine.handle(WriteInput::Overtaken { from: C }, &mut effects);
        assert_eq!(effects, [WriteEffect::Settle(WriteOutcome::Stored), WriteEffect::Finish]);
    }

    #[test]
    fn repeated_write_ignores_late_answers() {
        let mut machine = WriteCoordinator::new(A, of(&[A, B, C], 2));
        let mut effects = Vec::new();
        machine.handle(WriteInput::Persisted, &mut effects);
        assert!(machine.repeat(&mut effects) && !machine.repeat(&mut effects));
        machine.resend(B, &mut effects);
        assert!(!machine.awaits(B));
        assert_eq!(effects, [WriteEffect::Repeat]);
    }
}
