//! Sends the current cells of this node's writes to another cluster, several batches at a time. Cells merge, so their order is free.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use slipring_model::{BucketId, Error, Position};

use super::catalogue::named;
use super::message::{Named, Question, Records};
use super::neighbour::Neighbour;
use super::{Global, globals};

/// Writes gather for this time, so that they share a message.
pub(super) const PACE: Duration = Duration::from_millis(5);
/// The most batches on their way to one cluster, and the bytes from which on no further one begins.
const BATCHES_MAX: usize = 32;
const WINDOW_BYTES: usize = 1024 * 1024;
/// The most records of a batch, and the bytes at which it is full.
const BATCH_RECORDS: usize = 512;
pub(super) const BATCH_BYTES: usize = 256 * 1024;

/// The records that were read for some notes.
struct Batch {
    bucket: BucketId,
    number: u64,
    records: Records,
    bytes: usize,
    /// The notes for which this node has no record to send, although others may have one.
    unread: u64,
}

impl Global {
    /// Runs while both clusters are members.
    pub(super) async fn send(&self, neighbour: &Neighbour) {
        let (mut sending, mut bytes, mut turn) = (FuturesUnordered::new(), 0, 0);
        loop {
            while sending.len() < BATCHES_MAX
                && bytes < WINDOW_BYTES
                && let Some((named, batch)) = self.next_batch(neighbour, &mut turn)
            {
                bytes += batch.bytes;
                sending.push(self.deliver(neighbour, named, batch));
            }
            tokio::select! {
                biased;
                Some(sent) = sending.next() => bytes -= sent,
                () = neighbour.has_notes.notified() => {}
            }
        }
    }

    /// Reads a batch of the next bucket that has notes.
    fn next_batch(&self, neighbour: &Neighbour, turn: &mut u32) -> Option<(Named, Batch)> {
        // The view comes before the cells, so they are no older than its round.
        let view = self.local.peering.may_serve().then(|| self.local.view())?;
        let mut buckets: Vec<_> = globals(&view).collect();
        buckets.sort_by_key(|known| known.bucket.id.0 <= *turn);
        let (known, (number, notes)) = buckets.into_iter().find_map(|known| {
            let begun = neighbour.with_outbox(known.bucket.id, |outbox| {
                outbox.is_open.then(|| outbox.unsent.begin(BATCH_RECORDS))
            });
            Some((known, begun.flatten().flatten()?))
        })?;
        let (bucket, mut read) = (known.bucket.id, 0);
        let mut batch = Batch { bucket, number, records: Vec::new(), bytes: 0, unread: 0 };
        *turn = bucket.0;
        for (name, _) in notes {
            let position = Position::of(&name);
            // A former replica must not send its copy: the others may have deleted the key since.
            let is_held = view.place(bucket, position).is_some_and(|(_, place)| place.mine.is_some());
            match is_held.then(|| known.bucket.cell(position, &name)) {
                Some(Ok(Some(cell))) if read > 0 && batch.bytes + cell.len() > BATCH_BYTES => break,
                Some(Ok(Some(cell))) if cell.len() <= known.bucket.quorum().sent_cell_bytes_max() => {
                    batch.bytes += name.len() + cell.len();
                    batch.records.push((name, cell));
                }
                Some(Ok(None)) => {}
                _ => batch.unread += 1,
            }
            read += 1;
        }
        neighbour.with_outbox(bucket, |outbox| outbox.unsent.give_back(number, read));
        Some((named(&view, known)?, batch))
    }

    /// Returns the bytes of the batch.
    async fn deliver(&self, neighbour: &Neighbour, named: Named, batch: Batch) -> usize {
        let count = batch.records.len() as u64;
        let failed = self.store_there(neighbour, named, batch.records).await;
        neighbour.with_outbox(batch.bucket, |outbox| match failed {
            Ok(failed) => {
                self.metrics.sent.inc_by(count.saturating_sub(failed));
                outbox.unsent.end(batch.number, failed + batch.unread);
            }
            Err(error) => {
                outbox.unsent.give_back(batch.number, 0);
                outbox.unsent.end(batch.number, 0);
                // The cluster may have a new round. Its next catalogue opens the outbox again.
                if std::mem::take(&mut outbox.is_open) {
                    tracing::debug!(%error, "another cluster has not taken some writes");
                    neighbour.is_doubted.notify_one();
                }
            }
        });
        batch.bytes
    }

    /// Returns the number of records that the cluster could not store.
    pub(super) async fn store_there(
        &self,
        neighbour: &Neighbour,
        named: Named,
        records: Records,
    ) -> Result<u64, Error> {
        if records.is_empty() {
            return Ok(0);
        }
        self.exchange_cells(neighbour, &named.0, Question::Store(named.clone(), records)).await
    }
}
