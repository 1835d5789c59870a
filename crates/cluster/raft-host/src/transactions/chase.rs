//! Follows a chain of keys, each of which names the next one, in a single run.
//!
//! Rounds would find one key each, and repeat all earlier work. So the run waits on a thread of its own for each record.
//!
//! Invariant: such a run only finds records. The run after it has the result.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_replica::fetched::{Fetched, Found, Wanted};
use slipring_tasks::wait_in_place;

use super::attempt::{Attempt, Failure, Renewal};

/// A chain is assumed after this many rounds in a row that have each missed at most `LINK_RECORDS_MAX` records.
pub(super) const SHORT_ROUNDS_MIN: u32 = 6;
pub(super) const LINK_RECORDS_MAX: usize = 4;
/// One run fetches at most this many times the records that the attempt has. Independent keys may follow the chain, and a round
/// fetches those at once.
const GROWTH_MAX: usize = 4;

struct Chase {
    attempt: Attempt,
    renewal: Renewal,
    fetches_left: usize,
    /// The memory of all records of the attempt.
    bytes: usize,
    /// The number, the revision and the answers of each asked shard.
    answers: Vec<(u8, u64, Vec<Found>)>,
    failure: Option<Failure>,
}

/// Calls `run`, during which `fetched` gets missing records through the attempt. `run` must leave the runtime's thread.
pub(super) fn chase(
    attempt: Attempt,
    renewal: Renewal,
    fetched: &mut Fetched,
    run: impl FnOnce(&Fetched),
) -> Result<Attempt, Failure> {
    let chase = Arc::new(Mutex::new(Chase {
        attempt,
        renewal,
        fetches_left: GROWTH_MAX * fetched.count(),
        bytes: fetched.bytes(),
        answers: Vec::new(),
        failure: None,
    }));
    let shared = Arc::clone(&chase);
    fetched.set_chase(Some(Box::new(move |name| shared.lock().fetch(name))));
    run(fetched);
    fetched.set_chase(None);
    let Chase { attempt, answers, failure, .. } =
        Arc::into_inner(chase).expect("the run has ended").into_inner();
    for (shard, revision, found) in answers {
        fetched.add(shard, revision, found);
    }
    failure.map_or(Ok(attempt), Err)
}

impl Chase {
    fn fetch(&mut self, name: &[u8]) -> Option<Vec<Found>> {
        self.fetches_left = self.fetches_left.checked_sub(1)?;
        let result = self.try_fetch(name);
        result.map_err(|failure| self.failure = Some(failure)).ok()
    }

    fn try_fetch(&mut self, name: &[u8]) -> Result<Vec<Found>, Failure> {
        let patience = 2 * self.attempt.local().timeouts.request;
        let mut all = Vec::new();
        let wanted = vec![Wanted::Record(Bytes::copy_from_slice(name))];
        let locked = self.attempt.lock(wanted, &[], |shard, revision, found| {
            all.extend_from_slice(&found);
            self.answers.push((shard, revision, found));
        });
        // Each step has a deadline, so only a node that stops leaves one without an answer.
        wait_in_place(locked, patience).ok_or(Failure::Aborted)??;
        self.bytes += all.iter().map(Found::bytes).sum::<usize>();
        self.attempt.keep(self.bytes)?;
        self.attempt.deadline = self.renewal.deadline(self.attempt.local()).unwrap_or(self.attempt.deadline);
        Ok(all)
    }
}
