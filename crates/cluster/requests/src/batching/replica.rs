//! The replica's side of batches: one reply for many keys.

use std::sync::Arc;

use slipring_model::bucket::Durability;
use slipring_model::{Error, ErrorKind, NodeId, Position, limits, planted};
use slipring_replica::{Class, Refusal, Waiter, Writer, transaction};
use slipring_service::Scope;
use slipring_wire::{Ack, BatchRequest, DigestMany, Reply, StoreMany};

use crate::batching::read_set::ReadSet;
use crate::copies::{Copies, check_fence, held, refused};
use crate::time_slice::TimeSlice;

/// The most bytes of winning cells in one reply. The coordinator asks for further ones alone.
const WINNING_BYTES_MAX: usize = limits::GATHERED_BYTES_MAX;

impl Copies {
    /// Answers the coordinator of a batch, at once or when the disk has stored the cells.
    pub fn serve_batch(&self, from: NodeId, id: u64, request: &BatchRequest) {
        self.local.stores.budget.serves();
        let reply =
            self.local.peering.check_may_serve().map_err(Refusal::from).and_then(|()| match request {
                BatchRequest::DigestScopes(request) => self.digest_read_sets(request).map(Some),
                BatchRequest::Digest(request) => self.digest_many(from, id, request),
                BatchRequest::Store(request) => self.store_many((from, id), request),
            });
        if let Some(reply) = reply.unwrap_or_else(|refusal| Some(refused(&self.local, refusal))) {
            self.local.peering.answer(from, id, reply);
        }
    }

    /// Returns no reply if the digests need more than one time slice.
    fn digest_many(&self, from: NodeId, id: u64, request: &DigestMany) -> Result<Option<Reply>, Refusal> {
        let mut digests = Vec::new();
        if let Some(reply) = self.digest_some(request, &mut digests)? {
            return Ok(Some(reply));
        }
        let copies = Self::new(self.local.clone());
        let request = request.clone();
        self.local.peering.tasks.spawn("digests of large values", async move {
            let local = &copies.local;
            let reply = loop {
                match local
                    .stores
                    .budget
                    .run(Class::Asked, || copies.digest_some(&request, &mut digests))
                    .await
                {
                    Ok(None) => {}
                    Ok(Some(reply)) => break reply,
                    Err(refusal) => break refused(local, refusal),
                }
            };
            local.peering.answer(from, id, reply);
        });
        Ok(None)
    }

    /// Adds digests for one time slice. Returns the reply once it has all.
    fn digest_some(
        &self,
        DigestMany { bucket, epoch, keys }: &DigestMany,
        digests: &mut Vec<Option<u64>>,
    ) -> Result<Option<Reply>, Refusal> {
        let keys = keys.rows().ok_or_else(malformed)?;
        let positions = positions(&keys);
        let view = self.local.routing.load();
        // In a loop without locks, the cache misses of these checks overlap.
        let known =
            positions.iter().try_fold(None, |_, at| held(&self.local, &view, *bucket, *at).map(Some))?;
        let Some(known) = known else { return Ok(Some(Reply::DigestMany(Vec::new()))) };
        known.bucket.prefetch_reads(&positions);
        digests.reserve(keys.len() - digests.len());
        let header = Scope::default();
        let mut slice = TimeSlice::default();
        for ([key], at) in keys.into_iter().zip(&positions).skip(digests.len()) {
            if slice.is_over() {
                return Ok(None);
            }
            digests.push(transaction::digest(known.bucket.quorum(), *at, key, &header)?);
        }
        let now = self.local.routing.load();
        positions.iter().try_for_each(|at| check_fence(&now, *bucket, *at, *epoch))?;
        Ok(Some(Reply::DigestMany(std::mem::take(digests))))
    }

    /// A row gets no digest if it is empty, or if one of its whole keys differs.
    fn digest_read_sets(&self, DigestMany { bucket, epoch, keys }: &DigestMany) -> Result<Reply, Refusal> {
        let view = self.local.view();
        let rows = keys.rows().ok_or_else(malformed)?;
        let mut digests = vec![None; rows.len()];
        for ([row], digest) in rows.into_iter().zip(&mut digests).filter(|([row], _)| !row.is_empty()) {
            let set: ReadSet = postcard::from_bytes(row).map_err(|_| malformed())?;
            let position = Position::of(&set.key);
            let copy = &held(&self.local, &view, *bucket, position)?.bucket;
            if set.has_equal_keys(copy.quorum(), position) {
                *digest = set.digest(copy.quorum(), position);
            }
            check_fence(&self.local.routing.load(), *bucket, position, *epoch)?;
        }
        Ok(Reply::DigestMany(digests))
    }

    /// Merges cells. Returns no reply if the reply must wait for the disk.
    fn store_many(
        &self,
        (from, id): (NodeId, u64),
        StoreMany { bucket, epoch, is_overwrite, cells }: &StoreMany,
    ) -> Result<Option<Reply>, Refusal> {
        let (view, rows) = (self.local.view(), cells.rows().ok_or_else(malformed)?);
        if rows.iter().any(|[key, _]| key.len() > limits::RECORD_NAME_BYTES_MAX) {
            return Err(malformed().into());
        }
        // Only single writes can wait for a newer layout.
        let Some(known) = view.bucket(*bucket) else {
            return Ok(Some(Reply::Acks(vec![Ack::Again { epoch: *epoch }; rows.len()])));
        };
        let positions = positions(&rows);
        known.bucket.prefetch(&positions);
        let (rows, mut bytes) = (positions.into_iter().zip(rows), 0);
        let results = Writer::change_all(known.bucket.quorum(), rows, |writer, position, [key, cell]| {
            view.place(*bucket, position).and_then(|(_, place)| place.mine).ok_or(Refusal::Stale)?;
            let winning = writer.merge(position, key, cell, *epoch)?;
            // Planted bug: a replica that holds a later value than a write acknowledges that write without reporting it.
            let Some(winning) = winning.filter(|_| *is_overwrite && !planted("IgnoreOvertaken")) else {
                return Ok(Ack::Stored);
            };
            bytes += winning.len();
            Ok(if bytes <= WINNING_BYTES_MAX {
                Ack::Overtaken(winning)
            } else {
                Ack::Again { epoch: *epoch }
            })
        });
        self.local.stores.syncer.mark_dirty();
        if results.iter().all(|result| matches!(result, Ok(Ack::Stored))) {
            let must_wait = self.local.stores.must_wait(&known.bucket, || Waiter::Request { from, id });
            return Ok((!must_wait).then_some(Reply::Stored));
        }
        let reply = Reply::Acks(results.into_iter().map(|result| self.ack(result)).collect());
        if known.bucket.policy.durability != Durability::Fsync {
            return Ok(Some(reply));
        }
        // The answers must stay as they are now. If the cells came again, a later write could overtake one that readers have seen.
        let (local, bucket) = (self.local.clone(), Arc::clone(&known.bucket));
        self.local.peering.tasks.spawn("answers after a sync", async move {
            let synced = local.stores.durable(&bucket).await;
            local.peering.answer(from, id, synced.map_or_else(Reply::from, |()| reply));
        });
        Ok(None)
    }

    fn ack(&self, result: Result<Ack, Refusal>) -> Ack {
        match result {
            Ok(ack) => ack,
            Err(Refusal::Stale) => Ack::Again { epoch: self.local.view().epoch_to_wait_for() },
            Err(Refusal::Failed(_)) => {
                self.local.stores.note_refusal();
                Ack::Failed
            }
        }
    }
}

/// The positions of rows that begin with their keys.
fn positions<const N: usize>(rows: &[[&[u8]; N]]) -> Vec<Position> {
    rows.iter().map(|row| Position::of(row.first().copied().unwrap_or_default())).collect()
}

fn malformed() -> Error {
    Error::new(ErrorKind::Invalid, "a peer sent an invalid list of keys; nothing was done")
}
