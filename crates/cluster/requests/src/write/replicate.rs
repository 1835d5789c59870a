//! Writes in flight: this node has applied them, and waits for a write quorum.
//!
//! While every replica answers the same for all cells, one machine counts for a whole batch. Otherwise, or if the layout changes,
//! the batch splits: each write goes on with a copy of the machine.

use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{BucketId, Error, ErrorKind, NodeId, Position, planted};
use slipring_replica::{BucketView, View, Waiter, transaction};
use slipring_replication::{WriteEffect, WriteInput, WriteOutcome};
use slipring_service::Bundle;
use slipring_wire::{Ack, Message, Packed, Reply, Request, Store, StoreMany};

use crate::failure::unacknowledged;
use crate::in_flight::{Entry, Nodes, SplitRow, WriteEntry, WrittenCell, WrittenCells, add_missing};
use crate::requests::Requests;

impl Requests {
    /// Sends writes that were applied on this node to the other replicas.
    pub(super) fn launch(self: &Arc<Self>, bucket: &BucketView, entry: Box<WriteEntry>) {
        self.local.stores.syncer.mark_dirty();
        let count = if let WrittenCells::Many { rows, .. } = &entry.cells { rows.len() } else { 1 };
        let deadline = entry.deadline;
        let id = self.in_flight.insert(count, Entry::Write(entry), deadline);
        self.drive_write(id, WriteInput::Started);
        if !self.local.stores.must_wait(&bucket.bucket, || Waiter::Request { from: self.local.me, id }) {
            self.drive_write(id, WriteInput::Persisted);
        }
    }

    /// Passes on the reply of a replica that was asked.
    pub(crate) fn write_replied(self: &Arc<Self>, id: u64, from: NodeId, reply: Reply, is_shared: bool) {
        match reply {
            Reply::Stored => self.drive_write(id, WriteInput::Acked { from }),
            Reply::Stale { epoch } if !is_shared => self.send_again(id, from, epoch),
            Reply::Overtaken { cell } if !is_shared => self.overtaken(id, from, &cell),
            Reply::Acks(acks) if is_shared => self.acked_each(id, from, acks.into_iter()),
            // One invalid write must not fail the others, so each is sent again alone.
            Reply::Failed { kind: ErrorKind::Invalid, .. } if is_shared => {
                self.acked_each(id, from, std::iter::repeat(Ack::Again { epoch: 0 }));
            }
            _ => self.drive_write(id, WriteInput::Failed { from }),
        }
    }

    fn acked_each(self: &Arc<Self>, id: u64, from: NodeId, acks: impl Iterator<Item = Ack>) {
        let rows = self.split_write(id).unwrap_or_default();
        // After a split, the machine of the batch only tells when all replicas have answered.
        self.with_write(id, |entry, effects| entry.machine.handle(WriteInput::Failed { from }, effects));
        for (SplitRow { id, is_overwrite }, ack) in rows.into_iter().zip(acks) {
            match ack {
                Ack::Overtaken(cell) if is_overwrite => self.overtaken(id, from, &cell),
                Ack::Stored | Ack::Overtaken(_) => self.drive_write(id, WriteInput::Acked { from }),
                Ack::Again { epoch } => self.send_again(id, from, epoch),
                Ack::Failed => self.drive_write(id, WriteInput::Failed { from }),
            }
        }
    }

    /// Passes one input to all writes of an entry, and carries out its effects.
    pub(crate) fn drive_write(self: &Arc<Self>, id: u64, input: WriteInput) {
        let mut moved = Vec::new();
        let mut must_split = false;
        self.with_write(id, |entry, effects| {
            if let WriteInput::Failed { from } = input
                && self.needs_stand_in(entry, from)
            {
                // Each key has its own stand-ins.
                must_split = matches!(entry.cells, WrittenCells::Many { .. });
                if must_split {
                    return;
                }
                self.ask_stand_in(entry, effects);
            }
            entry.machine.handle(input, effects);
            match &mut entry.cells {
                WrittenCells::One(_) => {}
                WrittenCells::Many { waits_for_sync, .. } => {
                    *waits_for_sync &= input != WriteInput::Persisted
                }
                WrittenCells::Split(rows) => moved.clone_from(rows),
            }
        });
        if must_split {
            self.split_write(id);
            return self.drive_write(id, input);
        }
        for row in moved {
            self.drive_write(row.id, input);
        }
    }

    /// Changes writes in flight, and carries out the effects. Returns `None` if they are gone.
    pub(crate) fn with_write<R>(
        self: &Arc<Self>,
        id: u64,
        change: impl FnOnce(&mut WriteEntry, &mut Vec<WriteEffect>) -> R,
    ) -> Option<R> {
        let mut effects = Vec::new();
        let mut request = None;
        let mut trace = None;
        let mut batch = None;
        let (result, mut removed) = self.in_flight.with(id, |entry| {
            let Entry::Write(write) = entry else { return (None, false) };
            let result = change(write, &mut effects);
            for effect in &effects {
                add_missing(&mut write.asked, effect.asks().into_iter());
                match effect {
                    WriteEffect::Send { .. } | WriteEffect::StoreHint { .. } if request.is_none() => {
                        request = request_of(write);
                        trace = write.batch.as_ref().and_then(|batch| Some(batch.trace.as_ref()?.context()));
                    }
                    WriteEffect::Settle(_) => batch = write.batch.take(),
                    _ => {}
                }
            }
            (Some(result), matches!(effects.last(), Some(WriteEffect::Finish | WriteEffect::Repeat)))
        })?;
        let mut failed = Nodes::new();
        for effect in effects {
            match (effect, &request) {
                (WriteEffect::Send { to }, Some(request)) => {
                    let message = Message::Request { id, request: request.clone(), trace };
                    if !self.local.peering.send(to, message) {
                        failed.push(to);
                    }
                }
                (
                    WriteEffect::StoreHint { intended },
                    Some(Request::Store(one) | Request::Overwrite(one)),
                ) => {
                    self.keep_hints(intended, one.bucket, &one.key, &one.cell);
                }
                (WriteEffect::StoreHint { intended }, Some(Request::StoreMany(many))) => {
                    for [key, cell] in rows_of(&many.cells) {
                        self.keep_hints(intended, many.bucket, key, cell);
                    }
                }
                (WriteEffect::Settle(outcome), _) => {
                    if let Some(batch) = batch.take() {
                        self.answer(batch, settled(outcome));
                    }
                }
                (WriteEffect::StartTimer, _) => {
                    self.in_flight.arm_hedge(id, self.local.now().after(self.local.timeouts.hedge));
                }
                (WriteEffect::Repeat, _) => {
                    if let Some(Entry::Write(entry)) = removed.take()
                        && let WrittenCells::One(written) = &entry.cells
                    {
                        self.repeat(written.clone(), entry);
                    }
                }
                // After a split, each row sends its own messages and stores its own hints.
                (WriteEffect::Send { .. } | WriteEffect::StoreHint { .. } | WriteEffect::Finish, _) => {}
            }
        }
        while let Some(from) = failed.pop() {
            self.drive_write(id, WriteInput::Failed { from });
        }
        result
    }

    /// Stores hints that a replica lacks the keys of a write.
    fn keep_hints(&self, intended: NodeId, bucket: BucketId, key: &[u8], cell: &[u8]) {
        match Bundle::decode(cell) {
            Ok(bundle) => bundle.0.keys().for_each(|key| self.hints.keep(intended, bucket, key)),
            Err(_) => self.hints.keep(intended, bucket, &Bytes::copy_from_slice(key)),
        }
    }

    /// Gives each write of a shared batch an entry of its own, unless it has one. Returns `None` for any other entry.
    pub(crate) fn split_write(&self, id: u64) -> Option<Vec<SplitRow>> {
        self.in_flight.split(id, |entry, insert| {
            let Entry::Write(write) = entry else { return None };
            if let WrittenCells::Many { cells, rows, waits_for_sync } = &write.cells {
                let mut batch = write.batch.take();
                let mut moved = Vec::with_capacity(rows.len());
                for (row, [key, cell]) in rows.iter().zip(rows_of(cells)) {
                    let key = Bytes::copy_from_slice(key);
                    let written = WrittenCell { key, cell: cells.share(cell), overwrite: row.overwrite };
                    let own = WriteEntry {
                        machine: write.machine.clone(),
                        asked: write.asked.clone(),
                        cells: WrittenCells::One(written),
                        batch: batch.as_mut().and_then(|batch| batch.take(row.index)),
                        tenures: write.tenures.get(row.index).cloned().into_iter().collect(),
                        ..**write
                    };
                    let id = insert(Entry::Write(Box::new(own)), write.deadline);
                    moved.push(SplitRow { id, is_overwrite: row.overwrite.is_some() });
                    // The batch may end before its sync.
                    if *waits_for_sync {
                        self.local.stores.syncer.wait(Waiter::Request { from: self.local.me, id });
                    }
                }
                write.tenures.clear();
                write.cells = WrittenCells::Split(moved);
            }
            if let WrittenCells::Split(rows) = &write.cells { Some(rows.clone()) } else { None }
        })?
    }

    /// Sends the cell of a write to a replica again once this node uses the layout `epoch`.
    ///
    /// A cell that is older than a round of the purge may have values that were deleted without a trace. So it is read again.
    fn send_again(self: &Arc<Self>, id: u64, to: NodeId, epoch: u64) {
        let requests = Arc::clone(self);
        self.local.peering.tasks.spawn("write of an older layout", async move {
            if !requests.local.routing.at_least(epoch, requests.local.timeouts.request).await {
                return;
            }
            let view = requests.local.view();
            let current = requests.read_again(&view, id);
            requests.with_write(id, |entry, effects| {
                if outdated(&view, entry).is_some()
                    && let WrittenCells::One(written) = &mut entry.cells
                {
                    match current {
                        _ if written.overwrite.is_some() && entry.machine.repeat(effects) => return,
                        // The reply to an overwrite has a cell, and no reply tells under which epoch it was read.
                        Some(cell) if written.overwrite.is_none() => written.cell = cell,
                        _ => return entry.machine.handle(WriteInput::Failed { from: to }, effects),
                    }
                    adopt(&view, entry, effects);
                    entry.epoch = view.epoch();
                }
                adopt(&view, entry, effects);
                let is_sent = effects.contains(&WriteEffect::Send { to });
                if !is_sent {
                    entry.machine.resend(to, effects);
                }
            });
        });
    }

    /// This node's current cells of an outdated write. `None` unless they still include the write.
    fn read_again(self: &Arc<Self>, view: &View, id: u64) -> Option<Bytes> {
        let (bucket, sent) =
            self.with_write(id, |entry, _| Some((entry.bucket, outdated(view, entry)?.clone())))??;
        let (bucket, _) =
            view.place(bucket, Position::of(&sent.key)).filter(|(_, place)| place.mine.is_some())?;
        transaction::copy_again(bucket.bucket.quorum(), &sent.key, &sent.cell)
    }
}

/// Makes all writes in flight use the quorums of a new view.
pub fn regroup(requests: &Arc<Requests>, view: &View) {
    for id in requests.in_flight.ids() {
        requests.split_write(id);
    }
    for id in requests.in_flight.ids() {
        requests.with_write(id, |entry, effects| adopt(view, entry, effects));
    }
}

fn adopt(view: &View, entry: &mut WriteEntry, effects: &mut Vec<WriteEffect>) {
    let WrittenCells::One(written) = &entry.cells else { return };
    let Some((_, place)) = view.place(entry.bucket, Position::of(&written.key)) else { return };
    if entry.epoch >= view.epoch() {
        return;
    }
    if place.held_since > entry.epoch {
        // A replica that has acknowledged the write may since have received a value that wins over it.
        let is_repeated = written.overwrite.is_some() && entry.machine.repeat(effects);
        if !is_repeated {
            entry.machine.regroup(place.write_quorums(entry.write_acks), effects);
        }
    }
    if outdated(view, entry).is_none() {
        entry.epoch = view.epoch();
    }
}

/// The cell of a write, if a round of the purge has come since it was read.
fn outdated<'e>(view: &View, entry: &'e WriteEntry) -> Option<&'e WrittenCell> {
    let WrittenCells::One(written) = &entry.cells else { return None };
    let (_, place) = view.place(entry.bucket, Position::of(&written.key))?;
    (place.floors.epoch > entry.epoch).then_some(written)
}

/// The message for the other replicas.
fn request_of(write: &WriteEntry) -> Option<Request> {
    let WriteEntry { bucket, epoch, .. } = *write;
    match &write.cells {
        WrittenCells::One(WrittenCell { key, cell, overwrite }) => {
            let store = Store { bucket, epoch, key: key.clone(), cell: cell.clone() };
            // Once the client has its answer, the order is settled.
            let is_overwrite = overwrite.is_some() && !write.machine.is_settled();
            Some(if is_overwrite { Request::Overwrite(store) } else { Request::Store(store) })
        }
        WrittenCells::Many { cells, rows, .. } => {
            let is_overwrite = rows.iter().any(|row| row.overwrite.is_some());
            Some(Request::StoreMany(StoreMany { bucket, epoch, is_overwrite, cells: cells.clone() }))
        }
        WrittenCells::Split(_) => None,
    }
}

pub(super) fn rows_of(cells: &Packed<2>) -> Vec<[&[u8]; 2]> {
    cells.rows().expect("this node has packed the cells of one batch")
}

fn settled(outcome: WriteOutcome) -> Result<(), Error> {
    match outcome {
        WriteOutcome::Stored => Ok(()),
        // Planted bug: a node reports a write with an unknown outcome as failed.
        WriteOutcome::Unknown { acked } if planted("TimeOutIsFailure") => {
            Err(Error::unavailable(format!("{acked} acknowledged in time")))
        }
        WriteOutcome::Unknown { acked } => Err(unacknowledged(acked)),
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::{Moment, PartitionId};
    use slipring_replication::WriteCoordinator;
    use slipring_samples::{create_bucket, join, node, settled, view_of};

    use super::*;

    #[test]
    fn write_uses_the_quorums_of_later_moves_only() {
        let mut layout = settled(3);
        join(&mut layout, 4);
        create_bucket(&mut layout, "later");
        let (id, holders) =
            layout.moves().find(|(id, _)| id.table == slipring_ring::TableId(3)).expect("a move");
        let since = holders.since;
        assert!(since < layout.epoch());
        let position = PartitionId(id.partition).start(layout.bits());
        let keys = (0..64_u8).map(|byte| vec![byte]);
        let key = keys.into_iter().find(|key| Position::of(key).partition(1) == position.partition(1));
        let key = Bytes::from(key.expect("one of 64"));
        let view = view_of(&layout, 1);
        let regrouped = |epoch| {
            let before = view_of(&settled(3), 1);
            let (_, place) = before.place(BucketId(0), position).expect("it is held");
            let mut entry = WriteEntry {
                machine: WriteCoordinator::new(node(1), place.write_quorums(None)),
                asked: Nodes::new(),
                bucket: BucketId(0),
                cells: WrittenCells::One(WrittenCell {
                    key: key.clone(),
                    cell: Bytes::new(),
                    overwrite: None,
                }),
                write_acks: None,
                deadline: Moment(0),
                epoch,
                batch: None,
                tenures: Default::default(),
            };
            let mut effects = Vec::new();
            adopt(&view, &mut entry, &mut effects);
            (effects, entry.epoch)
        };
        let sent = vec![WriteEffect::Send { to: node(4) }];
        assert_eq!(regrouped(since - 1), (sent, layout.epoch()));
        assert_eq!(regrouped(since), (vec![], layout.epoch()), "it was begun under this move");
        assert_eq!(
            regrouped(layout.epoch() + 1),
            (vec![], layout.epoch() + 1),
            "it knows more than the view"
        );
    }
}
