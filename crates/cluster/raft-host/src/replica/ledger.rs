//! The transactions across shards that a leader knows: those with locks, and those in the [ledger](slipring_service::ledger).
//!
//! A coordinator names its transactions at each tick. If it falls silent, the leader frees the locks of running transactions, and its
//! node settles the prepared and committed ones.
//!
//! Invariant: each line of the ledger after the leader's last entry has its transaction here.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, Moment, Position, planted, record_name};
use slipring_replica::Proposal;
use slipring_replica::locks::{Locks, Target};
use slipring_service::ledger::{self, Line, ShardWrites, TransactionId};

use super::ReplicaContext;
use crate::coordinated::Orphan;
use crate::step::Notice;

/// A transaction loses its locks, or is settled, after this many ticks without a notice from its coordinator.
const SILENT_TICKS: u32 = 5;
/// The timeout for a committed transaction. Its decision locks no key, so it waits longer for the coordinator.
const DECISION_TICKS: u32 = 20;
/// An orphan that is still there is settled again after this many ticks.
const SETTLE_AGAIN_TICKS: u32 = 10;
/// Moved bytes count against the size limit this many ticks after their transaction has left the ledger. By then, their old shard has
/// reported its smaller size.
const ARRIVAL_TICKS: u32 = 10;
/// An unsafe recovery logs at most this many keys of each transaction.
const NAMED_KEYS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Ledger {
    start: Position,
    known: BTreeMap<TransactionId, Known>,
    free_lines: BTreeSet<u64>,
    line_count: u64,
    /// The line number of the ledger's [`Line::Uncounted`].
    uncounted: Option<u64>,
    /// The decisions that no participant needs any more.
    finished: Vec<TransactionId>,
    /// The time by which the last participant of the `finished` transactions has stored its writes.
    finished_ms: u64,
    /// The objects into which transactions have staged pages. A new leader searches for abandoned ones.
    staged: BTreeSet<Bytes>,
    /// The data that transactions have moved here, while its old place may still count against the size limit.
    arrivals: BTreeMap<TransactionId, Arrival>,
    /// The sum of the bytes in `arrivals`.
    arrived_bytes: u64,
}

#[derive(Default)]
struct Arrival {
    bytes: u64,
    /// The ticks since its transaction has left the ledger.
    ticks: u32,
}

struct Known {
    stage: Stage,
    silent_ticks: u32,
}

pub(super) enum Stage {
    Running,
    /// `exempt_bytes` are the part of its line that will add nothing to the bucket.
    Prepared {
        line: u64,
        anchor: Position,
        since: Moment,
        exempt_bytes: u64,
    },
    Committed {
        line: u64,
        time_ms: u64,
        participants: Vec<RangeInclusive<Position>>,
    },
}

impl Ledger {
    /// Reads the ledger of a new leader, and locks the keys of its prepared transactions.
    ///
    /// # Errors
    /// A line is unreadable, and another replica may have an intact copy.
    pub(super) fn load(
        ctx: &ReplicaContext<'_>,
        is_only_voter: bool,
        locks: &mut Locks,
    ) -> Result<Self, Error> {
        let mut ledger = Self { start: *ctx.range().start(), ..Self::default() };
        if ctx.shard.id.of == 1 {
            return Ok(ledger);
        }
        let lines = ctx.bucket.ledger(ledger.start)?;
        ledger.line_count = lines.iter().map(|(number, _)| number + 1).max().unwrap_or(0);
        ledger.free_lines = (0..ledger.line_count).collect();
        for (line, stored) in lines {
            ledger.free_lines.remove(&line);
            match stored {
                Ok(Line::Prepared { id, anchor, writes }) => {
                    // Planted bug: a new leader does not lock the keys of the prepared transactions.
                    if !planted("ElectionUnlocksPrepared") {
                        locks.prepare(id, targets_of(&writes));
                    }
                    let exempt_bytes = writes.bytes() as u64;
                    ledger.set(id, Stage::Prepared { line, anchor, since: Moment(0), exempt_bytes });
                }
                Ok(Line::Committed { id, time_ms, participants }) => {
                    ledger.set(id, Stage::Committed { line, time_ms, participants })
                }
                Ok(Line::Uncounted) => ledger.uncounted = Some(line),
                Err(error) if !is_only_voter => return Err(error),
                Err(error) => tracing::error!(
                    bucket = %ctx.bucket.name, shard = ctx.shard.id.number, %error,
                    "the only copy of a transaction's record is damaged, so that transaction may be torn; restore the bucket from a backup"
                ),
            }
        }
        Ok(ledger)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.known.is_empty() && self.staged.is_empty() && self.arrivals.is_empty()
    }

    pub(super) fn stage(&self, id: TransactionId) -> Option<&Stage> {
        self.known.get(&id).map(|known| &known.stage)
    }

    /// Whether a transaction that was prepared by this moment has not ended.
    pub(super) fn has_prepared_by(&self, moment: Moment) -> bool {
        self.known
            .values()
            .any(|known| matches!(known.stage, Stage::Prepared { since, .. } if since <= moment))
    }

    pub(super) fn set(&mut self, id: TransactionId, stage: Stage) {
        self.known.insert(id, Known { stage, silent_ticks: 0 });
    }

    /// Forgets a transaction whose line is removed, if it has had one.
    pub(super) fn remove(&mut self, id: TransactionId) {
        if let Some(Stage::Prepared { line, .. } | Stage::Committed { line, .. }) =
            self.known.remove(&id).map(|known| known.stage)
        {
            self.free_lines.insert(line);
        }
    }

    /// Forgets a transaction that has lost its locks.
    pub(super) fn remove_running(&mut self, id: TransactionId) {
        if matches!(self.stage(id), Some(Stage::Running)) {
            self.known.remove(&id);
        }
    }

    /// Writes a free line, and returns its number.
    pub(super) fn write(&mut self, proposal: &mut Proposal<'_>, line: &Line) -> u64 {
        let number = self.free_lines.pop_first().unwrap_or_else(|| {
            self.line_count += 1;
            self.line_count - 1
        });
        proposal.put_line(&self.name_of(number), line);
        number
    }

    pub(super) fn is_uncounted(&self) -> bool {
        self.uncounted.is_some()
    }

    pub(super) fn note_counted(&mut self, proposal: &mut Proposal<'_>) -> Result<(), Error> {
        if let Some(line) = self.uncounted {
            proposal.remove_line(&self.name_of(line))?;
            self.free_lines.extend(self.uncounted.take());
        }
        Ok(())
    }

    /// Gives the upper half, which begins at `upper_start`, its part of the prepared writes. Decisions stay in the lower half, which
    /// contains their anchor.
    ///
    /// # Errors
    /// A line is damaged. The ledger is as before, and the proposal must be dropped.
    pub(super) fn divide(&mut self, proposal: &mut Proposal<'_>, upper_start: Position) -> Result<(), Error> {
        let mut upper = Self { start: upper_start, ..Self::default() };
        for known in self.known.values() {
            let Stage::Prepared { line, .. } = known.stage else { continue };
            let name = self.name_of(line);
            let Line::Prepared { id, anchor, mut writes } = proposal.line(&name)? else { continue };
            let moved = writes.split_off(upper_start);
            if moved.is_empty() {
                continue;
            }
            upper.write(proposal, &Line::Prepared { id, anchor, writes: moved });
            proposal.remove_line(&name)?;
            if !writes.is_empty() {
                proposal.put_line(&name, &Line::Prepared { id, anchor, writes });
            }
        }
        upper.write(proposal, &Line::Uncounted);
        if self.uncounted.is_none() {
            self.uncounted = Some(self.write(proposal, &Line::Uncounted));
        }
        Ok(())
    }

    pub(super) fn note_staged(&mut self, writes: &ShardWrites) {
        let names = writes.changes.iter().map(|change| &change.name);
        self.staged.extend(
            names.filter(|name| !record_name::is_cell(name)).map(|name| Bytes::copy_from_slice(name)),
        );
    }

    /// Notes that a transaction has stored `bytes` here that it has moved from elsewhere in the bucket.
    pub(super) fn note_arrival(&mut self, id: TransactionId, bytes: u64) {
        if bytes > 0 {
            self.arrivals.entry(id).or_default().bytes += bytes;
            self.arrived_bytes += bytes;
        }
    }

    /// The bytes of the shard that would count twice against a size limit: moved data, and prepared writes that replace other data.
    pub(super) fn exempt_bytes(&self) -> u64 {
        let prepared = self.known.values().map(|known| match known.stage {
            Stage::Prepared { exempt_bytes, .. } => exempt_bytes,
            Stage::Running | Stage::Committed { .. } => 0,
        });
        self.arrived_bytes + prepared.sum::<u64>()
    }

    pub(super) fn name_of(&self, line: u64) -> Bytes {
        ledger::line_name(self.start, line)
    }

    pub(super) fn hear(&mut self, notice: Notice) {
        for id in notice.running {
            self.known.entry(id).and_modify(|known| known.silent_ticks = 0);
        }
        for (id, time_ms) in notice.finished {
            self.finished.push(id);
            self.finished_ms = self.finished_ms.max(time_ms);
        }
    }

    /// The earliest time for an entry that includes [`Ledger::remove_finished`]. A restore needs a decision until its writes are stored.
    pub(super) fn finished_ms(&self) -> u64 {
        if self.finished.is_empty() { 0 } else { self.finished_ms }
    }

    pub(super) fn remove_finished(&mut self, proposal: &mut Proposal<'_>) {
        self.staged.retain(|object| !proposal.settle_object(object));
        for id in std::mem::take(&mut self.finished) {
            // A damaged line stays, and the replica gives up its lead.
            if let Some(Stage::Committed { line, .. }) = self.stage(id)
                && proposal.remove_line(&self.name_of(*line)).is_ok()
            {
                self.remove(id);
            }
        }
    }

    pub(super) fn tick(&mut self, ctx: &ReplicaContext<'_>, locks: &mut Locks) {
        self.known.retain(|id, Known { stage, silent_ticks }| {
            *silent_ticks = silent_ticks.saturating_add(1);
            let is_due =
                |after| silent_ticks.checked_sub(after).is_some_and(|ticks| ticks % SETTLE_AGAIN_TICKS == 0);
            let orphan = match stage {
                Stage::Running if *silent_ticks >= SILENT_TICKS => {
                    locks.release(*id);
                    return false;
                }
                Stage::Prepared { anchor, .. } if is_due(SILENT_TICKS) => {
                    Orphan::Prepared { anchor: *anchor }
                }
                Stage::Committed { time_ms, participants, .. } if is_due(DECISION_TICKS) => {
                    Orphan::Committed { time_ms: *time_ms, participants: participants.clone() }
                }
                _ => return true,
            };
            ctx.shard.coordinated.lock().adopt(*id, orphan);
            true
        });
        // An anchor keeps its decision until all participants have stored their writes, however long one of them lacks a leader.
        for (_, arrival) in self.arrivals.extract_if(.., |id, arrival| {
            arrival.ticks += u32::from(!self.known.contains_key(id));
            arrival.ticks >= ARRIVAL_TICKS
        }) {
            self.arrived_bytes -= arrival.bytes;
        }
    }
}

/// The locks that some writes need.
pub(super) fn targets_of(writes: &ShardWrites) -> Vec<Target> {
    let names = writes.changes.iter().map(|change| &change.name);
    let is_page = |name: &&Bytes| record_name::is_of_object(name) && record_name::is_cell(name);
    let keys = names.filter(|name| !is_page(name)).map(|name| Target::of(Position::of(name)));
    keys.chain(writes.flushes.then_some(Target::Shard)).collect()
}

/// Logs the transactions that an unsafe recovery may tear, because other shards may know more of them than this replica.
pub(super) fn report_unsettled(ctx: &ReplicaContext<'_>, last_ms: u64) {
    if ctx.shard.id.of == 1 {
        return;
    }
    let (bucket, shard) = (&ctx.bucket.name, ctx.shard.id.number);
    tracing::error!(
        %bucket, shard, after_ms = last_ms,
        "a transaction across shards that has written this shard after that Unix millisecond may be torn; for a whole state, restore \
         the bucket to an earlier moment"
    );
    for (_, line) in ctx.bucket.ledger(*ctx.range().start()).unwrap_or_default() {
        if let Ok(Line::Prepared { id, writes, .. }) = line {
            let keys = writes.headers().filter(|name| record_name::is_key(name)).take(NAMED_KEYS_MAX);
            let keys: Vec<String> =
                keys.map(|name| record_name::key_of(name).escape_ascii().to_string()).collect();
            tracing::error!(
                %bucket, shard, transaction = format!("{}.{}", id.origin, id.number), ?keys,
                "this prepared transaction may be torn: its decision may be gone although it has committed; check its keys"
            );
        }
    }
}
