//! Runs the steps of [transactions across shards](crate::transactions) on the leader of one of them.
//!
//! Invariant: a transaction validates, prepares or commits only with the locks that this leader has granted it in this term.

use std::sync::atomic::Ordering;

use slipring_model::{Error, ErrorKind, Position, planted, record_name};
use slipring_replica::Proposal;
use slipring_replica::fetched::Found;
use slipring_replica::locks::Locks;
use slipring_requests::Progress;
use slipring_ring::SplitStage;
use slipring_service::keyspace::Wait;
use slipring_service::ledger::{Line, ShardWrites, TransactionId};

use super::ReplicaContext;
use super::admin_tasks::check_not_restoring;
use super::job_runner::JobRunner;
use super::ledger::{Ledger, Stage, targets_of};
use crate::load::Counted;
use crate::sizes::ONE_ORDER_LEVEL;
use crate::step::{Action, Reading, Step, StepAnswer};

/// When a step gets its answer.
pub(super) enum StepOutcome {
    /// At once. A later step confirms the answer, or nothing depends on it.
    Provisional(StepAnswer),
    /// After the commit of its entry, or as a read.
    Confirmed(StepAnswer),
    /// The step must run again in a later proposal.
    Later,
}

impl JobRunner<'_> {
    /// `time_ms` is the time of the proposal's entry.
    pub(super) fn run_step(
        &self,
        ctx: &ReplicaContext<'_>,
        step: &Step,
        proposal: &mut Proposal<'_>,
        ledger: &mut Ledger,
        time_ms: u64,
    ) -> Result<StepOutcome, Error> {
        assert!(proposal.takes_changes(), "a step runs in the order of the writes");
        let id = step.id;
        if step.action.is_undecided() {
            ctx.bucket.capture.check_unsealed()?;
            check_not_restoring(ctx)?;
            let is_first = matches!(step.action, Action::Lock { is_first: true, .. });
            // Planted bug: a shard confirms the reads of a transaction whose locks it has lost, as in an election.
            let is_excused = matches!(step.action, Action::Validate) && planted("IgnoreLostLock");
            let is_lost =
                proposal.locks().is_none_or(|locks| !locks.is_running(id) && !is_first && !is_excused);
            // A coordinator that does not know of a coming split could separate a key from its object.
            let is_unaware = matches!(ctx.view.layout.split_stage(ctx.bucket.id), Some(SplitStage::Preparing { since }) if step.epoch < since)
                && matches!(step.action, Action::Prepare { .. } | Action::Commit { .. });
            if is_unaware {
                return Ok(StepOutcome::Provisional(StepAnswer::Aborted));
            }
            if is_lost {
                ledger.remove_running(id);
                return Ok(StepOutcome::Provisional(StepAnswer::Aborted));
            }
        }
        let done = |deleted| StepAnswer::Done { time_ms, deleted };
        let answer = match &step.action {
            Action::Lock { wanted, watched, is_first, .. } => {
                let judged = if *is_first { Vec::new() } else { proposal.judged(wanted) };
                proposal.lock(wanted, watched.iter().map(|(name, _)| name))?;
                ledger.set(id, Stage::Running);
                match self.check_watched(ctx, watched, proposal) {
                    Ok(Progress::Done) => {}
                    Ok(Progress::Later) => return Ok(StepOutcome::Later),
                    Err(error) if error.kind == ErrorKind::Conflict => {
                        proposal.see_all();
                        return Ok(StepOutcome::Confirmed(StepAnswer::Changed(error)));
                    }
                    Err(error) => return Err(error),
                }
                let Some(found) = proposal.answer(wanted, &judged, &ctx.range())? else {
                    return Ok(StepOutcome::Later);
                };
                // From `ONE_ORDER_LEVEL` on, the coordinator reports which keys its commands have used.
                if !ctx.view.layout.has_used(ONE_ORDER_LEVEL) {
                    note_uses(ctx, &found, proposal.now_ms());
                }
                ctx.shard.load.add(Counted::Joined, usize::from(*is_first));
                if *is_first {
                    ctx.shard.load.sample_transaction(ctx.local.now());
                }
                let clock =
                    Reading { now_ms: proposal.now_ms(), lag_ms: ctx.shard.lag_ms.load(Ordering::Relaxed) };
                return Ok(StepOutcome::Provisional(StepAnswer::Locked {
                    found,
                    revision: proposal.revision(),
                    clock,
                    time_ms,
                }));
            }
            Action::Validate => {
                release(id, proposal, ledger)?;
                done(0)
            }
            Action::Stage(writes) => {
                proposal.check_staged(writes)?;
                ledger.note_staged(writes);
                let before = proposal.growth();
                let deleted = proposal.store_writes(writes, ctx.range())?;
                ledger.note_arrival(id, exempt_since(before, proposal));
                done(deleted)
            }
            Action::Prepare { anchor, writes } => {
                let added = proposal.check_writes(writes)?;
                // New data counts from now on, because nothing can reject it later.
                let counted = if writes.consumes { 0 } else { added };
                let before = proposal.growth().saturating_add_unsigned(counted);
                let line =
                    ledger.write(proposal, &Line::Prepared { id, anchor: *anchor, writes: writes.clone() });
                let exempt_bytes = exempt_since(before, proposal);
                ledger
                    .set(id, Stage::Prepared { line, anchor: *anchor, since: ctx.local.now(), exempt_bytes });
                locks(proposal)?.prepare(id, targets_of(writes));
                done(0)
            }
            Action::Commit { writes, participants } => {
                proposal.check_writes(writes)?;
                let deleted = store(ctx, id, writes, proposal, ledger)?;
                release(id, proposal, ledger)?;
                if !participants.is_empty() {
                    let line = ledger.write(
                        proposal,
                        &Line::Committed { id, time_ms, participants: participants.clone() },
                    );
                    ledger.set(id, Stage::Committed { line, time_ms, participants: participants.clone() });
                }
                done(deleted)
            }
            Action::End { commits } => match ledger.stage(id) {
                Some(Stage::Prepared { line, .. }) => {
                    let name = ledger.name_of(*line);
                    let deleted = match proposal.line(&name)? {
                        Line::Prepared { writes, .. } if *commits => {
                            store(ctx, id, &writes, proposal, ledger)?
                        }
                        _ => 0,
                    };
                    proposal.remove_line(&name)?;
                    release(id, proposal, ledger)?;
                    done(deleted)
                }
                Some(Stage::Running) | None if !commits => {
                    release(id, proposal, ledger)?;
                    return Ok(StepOutcome::Provisional(done(0)));
                }
                _ => done(0),
            },
            Action::Inquire => match ledger.stage(id) {
                Some(Stage::Committed { time_ms, .. }) => StepAnswer::Done { time_ms: *time_ms, deleted: 0 },
                _ => {
                    release(id, proposal, ledger)?;
                    StepAnswer::Aborted
                }
            },
        };
        // The waits are registered before any further change of their keys, so they miss no wake-up.
        proposal.note_waits(step.waits.iter().map(|wait| Wait {
            waiter: wait.waiter,
            names: wait.names.clone(),
            is_exclusive: wait.is_exclusive,
        }));
        // The locked records and the ledger may come from entries in flight.
        proposal.see_all();
        Ok(StepOutcome::Confirmed(answer))
    }
}

/// Counts each key among the answers as used.
fn note_uses(ctx: &ReplicaContext<'_>, answers: &[Found], now_ms: u64) {
    for answer in answers {
        if let Found::Record(name, Some(_)) = answer
            && record_name::is_key(name)
        {
            ctx.bucket.uses.note(Position::of(name), now_ms, false);
        }
    }
}

/// Stores the writes of a transaction. Returns the number of flushed keys.
fn store(
    ctx: &ReplicaContext<'_>,
    id: TransactionId,
    writes: &ShardWrites,
    proposal: &mut Proposal<'_>,
    ledger: &mut Ledger,
) -> Result<u64, Error> {
    let before = proposal.growth();
    let deleted = proposal.store_writes(writes, ctx.range())?;
    // What a `RENAME` or an `LMOVE` adds here, another shard loses.
    if writes.consumes {
        ledger.note_arrival(id, exempt_since(before, proposal));
    }
    let revision = proposal.revision();
    locks(proposal)?.note_written(targets_of(writes), revision);
    Ok(deleted)
}

/// Exempts the growth of a proposal above `before` from the size limit of its later requests. Returns those bytes.
fn exempt_since(before: i64, proposal: &mut Proposal<'_>) -> u64 {
    // Planted bug: data that moves between two shards counts against the size limit in both.
    if planted("CountMovedDataTwice") {
        return 0;
    }
    let bytes = u64::try_from(proposal.growth() - before).unwrap_or(0);
    proposal.exempt(bytes);
    bytes
}

fn release(id: TransactionId, proposal: &mut Proposal<'_>, ledger: &mut Ledger) -> Result<(), Error> {
    locks(proposal)?.release(id);
    ledger.remove(id);
    Ok(())
}

fn locks<'p>(proposal: &'p mut Proposal<'_>) -> Result<&'p mut Locks, Error> {
    proposal.locks().ok_or_else(|| Error::new(ErrorKind::Invalid, "the bucket has only one shard"))
}
