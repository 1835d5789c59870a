//! The search for the largest keys of a bucket. One replica of each partition reads its records as background work.
//!
//! The records of a key lie in one stretch of positions, which other keys may share. So sums are open until their stretch ends.
//!
//! Invariant: a page ends between two stretches, so only a collection that is being migrated can be on two pages.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_model::{BucketId, Error, Position, record_name};
use slipring_replica::Class;
use slipring_tasks::Boxed;
use slipring_wire::{LargeKey, MeasureKeys, MeasuredKeys};

use super::{Ranges, place_of};

/// After this time, a page ends with its current stretch.
const PAGE_TIME: Duration = Duration::from_millis(250);
/// After this time, a replica skips the rest of a stretch.
const STRETCH_TIME_MAX: Duration = Duration::from_secs(3);
/// The time limit for the answer of a replica.
const ANSWER_TIME: Duration = Duration::from_secs(6);

/// A page under construction.
#[derive(Default)]
struct Sums {
    page: MeasuredKeys,
    /// The last position of the current stretch.
    stretch_end: Option<Position>,
    /// The keys of that stretch by the names of their headers, and whether each has a value.
    open: BTreeMap<Vec<u8>, (LargeKey, bool)>,
}

impl Ranges {
    /// The largest keys of the range that the replicas read in a moment, from `from` on.
    ///
    /// # Errors
    /// `Unavailable`: no replica of a partition answers. Continue with the same position.
    pub fn largest(&self, bucket: BucketId, from: Position) -> Boxed<'_, Result<MeasuredKeys, Error>> {
        Boxed::new(async move {
            let (local, deadline) = (&self.local, self.local.now().after(PAGE_TIME));
            let mut page = MeasuredKeys { next: Some(from), ..MeasuredKeys::default() };
            while let Some(at) = page.next.filter(|at| *at == from || local.now() < deadline) {
                let question = MeasureKeys { bucket, from: at };
                let part = match self.source(&local.view(), bucket, at)? {
                    node if node == local.me => self.largest_here(question).await?,
                    node => {
                        let silent =
                            "a replica did not measure its keys in time; continue with the same cursor";
                        local.peering.ask(node, question, ANSWER_TIME).await.map_err(|why| why.or(silent))?
                    }
                };
                (page.count, page.next) =
                    (page.count.saturating_add(part.count), part.next.filter(|next| *next > at));
                part.keys.into_iter().for_each(|key| page.offer(key));
            }
            Ok(page)
        })
    }

    /// The largest keys of this node's copy of one partition, or of a part of it.
    ///
    /// # Errors
    /// `Unavailable`: this node may not serve, or has no such copy.
    pub fn largest_here(
        &self,
        MeasureKeys { bucket, from }: MeasureKeys,
    ) -> BoxFuture<'_, Result<MeasuredKeys, Error>> {
        Box::pin(async move {
            let (local, view, began) = (&self.local, self.local.view(), self.local.now());
            local.peering.check_may_serve()?;
            let (known, _) = place_of(&view, bucket, from)?;
            let (mut sums, mut at, mut end) =
                (Sums::default(), from, from.partition(view.bits).end(view.bits));
            let is_partial = loop {
                let now_ms = self.shards.time_ms(bucket, at);
                let piece = || {
                    known.bucket.sizes((at, end), now_ms, |position, name, bytes, has_value| {
                        sums.add(position, name, bytes, has_value);
                    })
                };
                let Some(next) = local.stores.budget.run(Class::Asked, piece).await? else { break false };
                let took = local.now().since(began);
                if took >= PAGE_TIME {
                    end = sums.stretch_end.unwrap_or(end);
                }
                if next > end || took >= STRETCH_TIME_MAX {
                    break next <= end;
                }
                at = next;
            };
            // A node removes its records after a move, so only this late check shows that none was missing.
            let now = local.view();
            if now.bits != view.bits || !self.is_whole(&now, bucket, from) {
                return Err(Error::unavailable("a partition has just moved; continue with the same cursor"));
            }
            sums.close(is_partial);
            Ok(MeasuredKeys { next: end.0.checked_add(1).map(Position), ..sums.page })
        })
    }
}

impl Sums {
    fn add(&mut self, position: Position, name: &[u8], bytes: u64, has_value: bool) {
        if self.stretch_end.is_none_or(|end| position > end) {
            self.close(false);
            self.stretch_end = Some(*position.of_cells().end());
        }
        let (header, subkey) = record_name::split(name);
        let (key, is_live) = self.open.entry(header.to_vec()).or_default();
        (key.bytes, key.records) = (key.bytes + bytes, key.records + 1);
        *is_live |= has_value && subkey.is_none();
    }

    /// Ends the current stretch. If only a part was read, the header of a key may be in the other part.
    fn close(&mut self, is_partial: bool) {
        for (header, (mut key, is_live)) in std::mem::take(&mut self.open) {
            if is_live || is_partial && key.records > 1 {
                (key.key, key.is_partial) =
                    (Bytes::copy_from_slice(&record_name::key_of(&header)), is_partial);
                self.page.count += 1;
                self.page.offer(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_add_up_to_their_keys_and_dead_keys_are_left_out() {
        let cell = |key: &str| record_name::of_cell(key.as_bytes(), b"field");
        let mut sums = Sums::default();
        sums.add(Position(1), &cell("hash"), 30, true);
        sums.add(Position(2), b"neighbour", 40, true);
        sums.add(Position(3), b"hash", 20, true);
        sums.add(Position(1 << 32), &cell("deleted"), 900, true);
        sums.add(Position((1 << 32) + 1), b"deleted", 9, false);
        sums.add(Position(2 << 32), &cell("huge"), 100, true);
        sums.add(Position((2 << 32) + 1), &cell("huge"), 100, true);
        sums.close(true);
        let found: Vec<_> =
            sums.page.keys.iter().map(|key| (&key.key[..], key.bytes, key.is_partial)).collect();
        assert_eq!(found, [(&b"huge"[..], 200, true), (b"hash", 50, false), (b"neighbour", 40, false)]);
        assert_eq!(sums.page.count, 3);
    }
}
