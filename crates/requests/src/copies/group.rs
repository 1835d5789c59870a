//! The replica's side of groups: one reply for many keys.

use slipring_model::bucket::Durability;
use slipring_model::{Error, ErrorKind, Mutant, Position, limits};
use slipring_replica::{Refusal, Writer, transaction};
use slipring_service::Scope;
use slipring_wire::{Ack, DigestMany, GroupRequest, Reply, StoreMany};

use super::{Copies, check_fence, held, refused};

/// The most bytes of winning cells in one reply. The coordinator asks for further ones alone.
const WINNING_BYTES_MAX: usize = limits::TRANSACTION_BYTES_MAX;

impl Copies {
    /// The reply to a coordinator of a group.
    #[must_use]
    pub fn serve_group(&self, request: &GroupRequest) -> Reply {
        if let Err(error) = self.site.peering.check_may_serve() {
            return error.into();
        }
        self.site.stores.budget.serves();
        let reply = match request {
            GroupRequest::Digest(request) => self.digest_many(request),
            GroupRequest::Store(request) => self.store_many(request),
        };
        reply.unwrap_or_else(|refusal| refused(&self.site, refusal))
    }

    fn digest_many(&self, DigestMany { bucket, epoch, keys }: &DigestMany) -> Result<Reply, Refusal> {
        let (keys, header) = (keys.rows().ok_or_else(malformed)?, Scope::default());
        let (view, positions) = (self.site.routing.load(), positions(&keys));
        if let Some(known) = view.bucket(*bucket) {
            known.bucket.prefetch(&positions);
        }
        let mut digests = Vec::with_capacity(keys.len());
        for ([key], at) in keys.into_iter().zip(&positions) {
            digests.push(transaction::digest(&held(&view, *bucket, *at)?.bucket, *at, key, &header)?);
        }
        let now = self.site.routing.load();
        positions.iter().try_for_each(|at| check_fence(&now, *bucket, *at, *epoch))?;
        Ok(Reply::DigestMany(digests))
    }

    fn store_many(
        &self,
        StoreMany { bucket, epoch, is_overwrite, cells }: &StoreMany,
    ) -> Result<Reply, Refusal> {
        let (view, rows) = (self.site.view(), cells.rows().ok_or_else(malformed)?);
        if rows.iter().any(|[key, _]| key.len() > limits::RECORD_NAME_BYTES_MAX) {
            return Err(malformed().into());
        }
        // Only single writes can wait for a newer layout or for a sync.
        let Some(known) =
            view.bucket(*bucket).filter(|known| known.bucket.policy.durability != Durability::Fsync)
        else {
            return Ok(Reply::Acks(vec![Ack::Again { epoch: *epoch }; rows.len()]));
        };
        let positions = positions(&rows);
        known.bucket.prefetch(&positions);
        let (rows, mut bytes) = (positions.into_iter().zip(rows), 0);
        let results = Writer::change_all(&known.bucket, rows, |writer, position, [key, cell]| {
            view.place(*bucket, position).and_then(|(_, place)| place.mine).ok_or(Refusal::Stale)?;
            let winning = writer.merge(position, key, cell, *epoch)?;
            let Some(winning) = winning.filter(|_| *is_overwrite && !Mutant::IgnoreOvertaken.is_planted())
            else {
                return Ok(Ack::Stored);
            };
            bytes += winning.len();
            Ok(if bytes <= WINNING_BYTES_MAX {
                Ack::Overtaken(winning)
            } else {
                Ack::Again { epoch: *epoch }
            })
        });
        self.site.stores.syncer.mark_dirty();
        if results.iter().all(|result| matches!(result, Ok(Ack::Stored))) {
            return Ok(Reply::Stored);
        }
        Ok(Reply::Acks(results.into_iter().map(|result| self.ack(result)).collect()))
    }

    fn ack(&self, result: Result<Ack, Refusal>) -> Ack {
        match result {
            Ok(ack) => ack,
            Err(Refusal::Stale) => Ack::Again { epoch: self.site.view().epoch_to_wait_for() },
            Err(Refusal::Failed(_)) => {
                self.site.stores.note_refusal();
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
