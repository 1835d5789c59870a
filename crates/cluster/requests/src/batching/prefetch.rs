//! One prefetch for the keys of several connections without pipelines.
//!
//! A single lookup waits for memory five times. So a connection leaves the position of its key here, and lets the other ready
//! connections do the same. The first one that goes on prefetches all keys, and their waits overlap.

use parking_lot::Mutex;
use slipring_model::{BucketId, Position};
use slipring_tasks::Company;
use smallvec::SmallVec;

/// The most keys of one round.
const KEYS_MAX: usize = 64;

type Positions = SmallVec<Position, KEYS_MAX>;

/// The keys that the connections of one thread are about to use.
#[derive(Default)]
pub(crate) struct SharedPrefetch(Mutex<Round>);

#[derive(Default)]
struct Round {
    number: u64,
    bucket: Option<BucketId>,
    positions: Positions,
    company: Company,
}

impl SharedPrefetch {
    /// Adds a key. Returns the number of its round, or `None` if the connection should go on at once.
    pub(crate) fn join(&self, bucket: BucketId, position: Position) -> Option<u64> {
        let mut round = self.0.lock();
        if !round.company.try_next() {
            return None;
        }
        // The connections of an open round may have ended, so it must not keep others out.
        if round.bucket.replace(bucket) != Some(bucket) || round.positions.len() == KEYS_MAX {
            round.number += 1;
            round.positions.clear();
        }
        round.positions.push(position);
        Some(round.number)
    }

    /// Ends a round. Returns its keys, unless it has ended before.
    pub(crate) fn end(&self, number: u64) -> Option<Positions> {
        let mut round = Some(self.0.lock()).filter(|round| round.number == number)?;
        let positions = std::mem::take(&mut round.positions);
        round.number += 1;
        round.company.note(positions.len() > 1);
        Some(positions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_connection_gets_the_keys_of_all() {
        let shared = SharedPrefetch::default();
        let [first, second] = [1, 2].map(|at| shared.join(BucketId(0), Position(at)).expect("a round"));
        assert_eq!(shared.end(first).expect("keys")[..], [Position(1), Position(2)]);
        let third = shared.join(BucketId(0), Position(3)).expect("a round");
        assert_eq!(shared.end(second), None);
        assert_eq!(shared.end(third).expect("keys")[..], [Position(3)]);
    }

    #[test]
    fn round_has_few_keys_of_one_bucket() {
        let shared = SharedPrefetch::default();
        let last = (0..1_000).filter_map(|at| shared.join(BucketId(0), Position(at))).last();
        assert!(shared.end(last.expect("a round")).expect("keys").len() <= KEYS_MAX);
        let [_, last] = [0, 1].map(|bucket| shared.join(BucketId(bucket), Position(bucket.into())));
        assert_eq!(shared.end(last.expect("a round")).expect("keys")[..], [Position(1)]);
    }

    #[test]
    fn lone_connection_rarely_waits() {
        let shared = SharedPrefetch::default();
        let waits = (0..1_000).filter_map(|at| shared.end(shared.join(BucketId(0), Position(at))?)).count();
        assert!(waits < 50, "{waits}");
    }
}
