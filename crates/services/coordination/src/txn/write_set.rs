//! Runs a transaction on a write set of its keys, and then applies the write set to the cells.
//!
//! Cells always show the values from before the request, so later operations read earlier changes from the write set.
//!
//! Invariant: a refused transaction changes no cell, and every other one changes each key at most once.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_model::limits::TRANSACTION_BYTES_MAX;
use slipring_service::{Cells, Context, integer};

use crate::txn::outcome::{Found, Outcome, Refusal, Reply};
use crate::txn::program::{Action, Condition, Operation, Test, Txn};
use crate::txn::request::{cells_of, check};

/// The keys of a transaction, with its changes so far.
struct WriteSet<'a, 'c> {
    context: &'a Context,
    cells: &'a mut Cells<'c>,
    /// `None` is a deletion.
    changes: BTreeMap<Bytes, Option<Found>>,
}

pub(crate) fn execute(context: &Context, txn: Txn, cells: &mut Cells<'_>) -> Result<Outcome, Refusal> {
    // A request in JSON has not passed `Request::of`.
    check(&txn)?;
    let succeeded = txn.conditions.iter().all(|condition| holds(condition, cells));
    let before = cells.next_revision().saturating_sub(1);
    let spans_shards = cells.spans_shards();
    let mut write_set = WriteSet { context, cells, changes: BTreeMap::new() };
    let (mut results, mut bytes) = (Vec::new(), 0);
    for (index, operation) in if succeeded { txn.then } else { txn.otherwise }.into_iter().enumerate() {
        let reply = write_set.run(index, operation)?;
        bytes += reply.bytes();
        if bytes > TRANSACTION_BYTES_MAX {
            return Err(Refusal::LargeResults);
        }
        results.push(reply);
    }
    let changed = write_set.write();
    // Across shards, the changes get their revisions only after the reply.
    Ok(Outcome { succeeded, revision: if spans_shards { before } else { before + changed }, results })
}

fn holds(condition: &Condition, cells: &mut Cells<'_>) -> bool {
    let cells = cells_of(cells, &condition.key);
    match (&condition.test, cells.value()) {
        (Test::Equals(expected), value) => value.is_some_and(|value| value.bytes[..] == expected[..]),
        (Test::Exists, value) => value.is_some(),
        (Test::Absent, value) => value.is_none(),
        (Test::Revision(expected), value) => *expected == value.map_or(0, |_| cells.revision()),
    }
}

impl WriteSet<'_, '_> {
    fn run(&mut self, index: usize, Operation { key, action }: Operation) -> Result<Reply, Refusal> {
        Ok(match action {
            Action::Get => match self.get(&key) {
                Some(_) if !self.changes.contains_key(&key) && cells_of(self.cells, &key).is_queue() => {
                    return Err(Refusal::Queue(index));
                }
                found => Reply::Value(found),
            },
            Action::Put { value, ttl_ms } => {
                self.put(key, value, self.expiry(ttl_ms));
                Reply::Stored
            }
            Action::Delete => {
                let is_stored = cells_of(self.cells, &key).value().is_some();
                Reply::Deleted(self.changes.insert(key, None).map_or(is_stored, |drafted| drafted.is_some()))
            }
            Action::Add(delta) => {
                let (before, expires_at) = match self.get(&key) {
                    Some(found) => {
                        (integer(&found.value).ok_or(Refusal::NotANumber(index))?, found.expires_at)
                    }
                    None => (0, self.expiry(None)),
                };
                let sum = before.checked_add(delta).ok_or(Refusal::Overflow(index))?;
                self.put(key, sum.to_string().into(), expires_at);
                Reply::Sum(sum)
            }
        })
    }

    fn get(&mut self, key: &Bytes) -> Option<Found> {
        if let Some(drafted) = self.changes.get(key) {
            return drafted.clone();
        }
        let cells = cells_of(self.cells, key);
        let (value, revision) = (cells.value()?, Some(cells.revision()));
        Some(Found { value: value.bytes.into_owned().into(), expires_at: value.expires_at, revision })
    }

    fn put(&mut self, key: Bytes, value: Bytes, expires_at: Option<u64>) {
        self.changes.insert(key, Some(Found { value, expires_at, revision: None }));
    }

    fn expiry(&self, ttl_ms: Option<u64>) -> Option<u64> {
        ttl_ms.or(self.context.default_ttl_ms).map(|ttl_ms| self.context.now_ms.saturating_add(ttl_ms))
    }

    /// Changes the cells. Returns the number of changed keys, each of which takes one revision.
    fn write(self) -> u64 {
        let mut changed = 0;
        for (key, drafted) in self.changes {
            let cells = cells_of(self.cells, &key);
            match drafted {
                Some(found) => cells.put(found.value, found.expires_at),
                None if cells.value().is_some() => cells.remove(),
                None => continue,
            }
            changed += 1;
        }
        changed
    }
}
