//! Guesses the records that a run has missed, so that it goes on and names its further keys.
//!
//! A script that adds up many undeclared keys fails at the first one that reads as absent, so it would find one key in each round. Such
//! keys are usually alike. With the record of a similar key in place of each missing one, a single run finds them all.
//!
//! Invariant: only a miss gets a guess, so the run is dropped. A wrong guess costs time and needless locks, never a wrong result.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use slipring_service::keyspace::{Home, ShardRecord};

/// The first run with guesses. Most scripts have found all their keys before, and for their new keys "absent" is the better guess.
const FIRST_RUN: usize = 4;
/// Guesses have helped if the next run gets at least this many reads further, and at least half as many as were guessed.
const GAIN_MIN: usize = 16;
/// The most records that serve as guesses, and their greatest size. Each read of a guess copies it.
const EXAMPLES_MAX: usize = 256;
const EXAMPLE_BYTES_MAX: usize = 32 * 1024;

pub(super) struct Guesses {
    /// Records of keys that earlier runs have missed, by their names.
    examples: BTreeMap<Bytes, Bytes>,
    /// The number of the current run, from 1, and the number of the next run that guesses.
    run: usize,
    guessing_run: usize,
    /// The reads of the current run before its first miss, and those that have got a guess.
    reads: Cell<usize>,
    guessed: Cell<usize>,
    /// After a run with guesses: the number of reads that the current run must reach to prove the guesses right.
    reads_expected: Option<usize>,
}

impl Guesses {
    pub(super) fn new() -> Self {
        Self {
            examples: BTreeMap::new(),
            run: 1,
            guessing_run: FIRST_RUN,
            reads: Cell::new(0),
            guessed: Cell::new(0),
            reads_expected: None,
        }
    }

    /// Notes the fetched record of a key.
    pub(super) fn learn(&mut self, name: &Bytes, record: &Bytes) {
        // The first keys are the declared ones. The pages of an object belong to one key alone.
        let is_example = self.run > 1
            && self.examples.len() < EXAMPLES_MAX
            && record.len() <= EXAMPLE_BYTES_MAX
            && ShardRecord::decode(record).is_some()
            && Home::in_record(record).is_none();
        if is_example {
            self.examples.insert(name.clone(), record.clone());
        }
    }

    /// Counts a read before the first miss of a run.
    pub(super) fn count_read(&self) {
        self.reads.update(|reads| reads + 1);
    }

    /// A record for a missing key: the example whose name shares the longest prefix with `name`.
    pub(super) fn guess(&self, name: &[u8]) -> Option<&Bytes> {
        if self.run != self.guessing_run {
            return None;
        }
        let before = self.examples.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(name))).next_back();
        let after = self.examples.range::<[u8], _>((Bound::Included(name), Bound::Unbounded)).next();
        let shared = |other: &Bytes| other.iter().zip(name).take_while(|(one, other)| one == other).count();
        let (_, record) = before.into_iter().chain(after).max_by_key(|(other, _)| shared(other))?;
        self.guessed.update(|guessed| guessed + 1);
        Some(record)
    }

    /// Ends a run that has missed something.
    ///
    /// If each key names the next one, guesses lead nowhere, and may keep a run busy until its time is over. So they come ever more
    /// rarely, unless the run after them shows that they have helped.
    pub(super) fn end_run(&mut self) {
        let (reads, guessed) = (self.reads.take(), self.guessed.take());
        if self.reads_expected.take().is_some_and(|expected| reads >= expected) {
            self.guessing_run = self.run + 1;
        } else if self.run == self.guessing_run {
            self.reads_expected = Some(reads + GAIN_MIN.max(guessed / 2));
            self.guessing_run = 2 * self.run;
        }
        self.run += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::super::{Fetched, Found, Wanted};
    use super::*;

    /// A run ends after this many reads behind its first miss, as it would at its time limit.
    const READS_MAX: usize = 5_000;

    /// Repeats a script until it has all its keys. `stored` gives the value of a key. Returns the result, the rounds and all reads.
    fn run(
        stored: impl Fn(&str) -> String,
        script: impl Fn(&mut dyn FnMut(&str) -> Option<String>) -> Option<String>,
    ) -> (Option<String>, usize, usize) {
        let mut fetched = Fetched::new(1);
        fetched.allow_guesses();
        let (mut rounds, mut all_reads) = (0, 0);
        loop {
            let mut reads_after_miss = 0;
            let result = script(&mut |key| {
                all_reads += 1;
                reads_after_miss += usize::from(fetched.has_missed());
                let record = fetched.record(key.as_bytes()).filter(|_| reads_after_miss < READS_MAX)?;
                Some(String::from_utf8(ShardRecord::decode(&record)?.value.to_vec()).unwrap())
            });
            if !fetched.has_missed() {
                return (result, rounds, all_reads);
            }
            rounds += 1;
            let answer = |wanted| {
                let Wanted::Record(name) = wanted else { panic!("the script reads only keys") };
                let value = stored(std::str::from_utf8(&name).unwrap());
                let record = ShardRecord { revision: 1, value: value.as_bytes(), ..ShardRecord::default() };
                Found::Record(name, Some(record.to_vec().into()))
            };
            let answers = fetched.take_missing().into_iter().map(answer).collect();
            fetched.add(0, 1, answers);
        }
    }

    #[test]
    fn script_that_fails_on_an_absent_key_finds_thousands_in_few_rounds() {
        let stored = |key: &str| key.strip_prefix("price:").unwrap_or("open").to_owned();
        let (sum, rounds, _) = run(stored, |get| {
            let mut sum = 0_u64;
            for order in 0..10_000 {
                get(&format!("state:{order}")).filter(|state| state == "open")?;
                sum += get(&format!("price:{order}"))?.parse::<u64>().ok()?;
            }
            Some(sum.to_string())
        });
        assert_eq!(sum.unwrap(), "49995000", "no guess is in the result");
        assert!(rounds <= 12, "{rounds} rounds");
    }

    #[test]
    fn chain_of_keys_wastes_few_runs_on_guesses() {
        const LENGTH: usize = 200;
        let stored = |key: &str| (key.parse::<usize>().unwrap() + 1).to_string();
        let (last, rounds, reads) = run(stored, |get| {
            let mut key = "0".to_owned();
            while key != LENGTH.to_string() {
                key = get(&key)?;
            }
            Some(key)
        });
        assert_eq!((last.unwrap(), rounds), (LENGTH.to_string(), LENGTH));
        assert!(reads <= LENGTH * LENGTH + 6 * READS_MAX, "{reads} reads");
    }

    #[test]
    fn script_with_few_rounds_sees_no_guess() {
        let seen = RefCell::new(Vec::new());
        run(str::to_owned, |get| {
            for key in ["a", "b", "c"] {
                let value = get(key)?;
                seen.borrow_mut().push((key, value));
            }
            None
        });
        assert!(seen.borrow().len() == 6 && seen.borrow().iter().all(|(key, value)| key == value));
    }
}
