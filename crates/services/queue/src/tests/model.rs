//! A queue as a plain list, without a stored form and without counters for its states.

use std::collections::BTreeMap;

use crate::limits::DUPLICATE_WINDOW_MS;
use crate::{Message, Outgoing, Receipt, Refusal, Request, Response, Stats};

#[derive(Clone, Default)]
pub(super) struct Model {
    /// In the order of sending.
    entries: Vec<Entry>,
    /// The ids of acknowledged messages, and the times at which they are free again.
    taken: BTreeMap<String, u64>,
    sent: u64,
    now_ms: u64,
}

#[derive(Clone)]
struct Entry {
    message: Outgoing,
    sent_at_ms: u64,
    due_ms: u64,
    lease: Option<u64>,
    attempt: u32,
    is_dead: bool,
}

impl Entry {
    /// Ends the current attempt. Returns whether it was the last one.
    fn fail(&mut self, now_ms: u64, delay_ms: u64) -> bool {
        let dies = !self.is_dead && self.attempt == self.message.attempts;
        (self.is_dead, self.lease) = (self.is_dead || dies, None);
        self.due_ms = if dies { now_ms } else { now_ms + delay_ms };
        dies
    }
}

impl Model {
    pub(super) fn stats(&self) -> Stats {
        let count = |is_so: fn(&&Entry) -> bool| self.entries.iter().filter(is_so).count() as u64;
        Stats {
            waiting: count(|entry| !entry.is_dead && entry.lease.is_none()),
            leased: count(|entry| !entry.is_dead && entry.lease.is_some()),
            dead: count(|entry| entry.is_dead),
            sent: self.sent,
            acknowledged: self.sent - self.entries.len() as u64,
        }
    }

    /// The response to a request. `revision` is the next one of the shard.
    pub(super) fn ask(&mut self, request: &Request, now_ms: u64, revision: u64) -> Response {
        let mut next = Self { now_ms, ..self.clone() };
        next.run(request, revision).inspect(|_| *self = next).unwrap_or_else(Response::Refused)
    }

    fn run(&mut self, request: &Request, revision: u64) -> Result<Response, Refusal> {
        let (now_ms, mut moved) = (self.now_ms, 0);
        match request {
            Request::Send(messages) => {
                return Ok(Response::Sent(messages.iter().map(|one| !self.send(one)).collect()));
            }
            Request::Receive { count, lease_ms, is_dead } => {
                return Ok(self.receive((*count, *is_dead), *lease_ms, revision));
            }
            Request::Acknowledge { receipts, skips_stale } => {
                let stale: Vec<Receipt> =
                    receipts.iter().filter(|one| !self.acknowledge(one)).cloned().collect();
                return match stale.first() {
                    Some(first) if !skips_stale => Err(Refusal::Stale(first.clone())),
                    _ => Ok(Response::Acknowledged(stale)),
                };
            }
            Request::Extend { receipts, lease_ms } => {
                for (number, receipt) in receipts.iter().enumerate() {
                    let at = self.find(receipt)?;
                    if receipts[..number].contains(receipt) {
                        return Err(Refusal::Stale(receipt.clone()));
                    } else if self.entries[at].due_ms <= now_ms {
                        return Err(Refusal::Late(receipt.clone()));
                    }
                    self.entries[at].due_ms = now_ms + lease_ms;
                }
                return Ok(Response::Done);
            }
            Request::Release { receipts, delay_ms } => {
                for receipt in receipts {
                    let at = self.find(receipt)?;
                    moved += usize::from(self.entries[at].fail(now_ms, *delay_ms));
                }
            }
            Request::Redrive { count } => {
                for entry in self.first((*count, true)).filter(|entry| entry.due_ms <= now_ms) {
                    (entry.is_dead, entry.lease, entry.attempt, entry.due_ms) = (false, None, 0, now_ms);
                    moved += 1;
                }
            }
            Request::Sweep => {
                let has_failed =
                    |entry: &&mut Entry| entry.due_ms <= now_ms && entry.attempt == entry.message.attempts;
                moved = self
                    .first((usize::MAX, false))
                    .filter(has_failed)
                    .map(|entry| usize::from(entry.fail(now_ms, 0)))
                    .sum();
            }
            Request::Stats => return Ok(Response::Stats(self.stats())),
            Request::Load(_) | Request::Deliver { .. } | Request::Settle(_) => {
                unreachable!("the model has only the requests of clients")
            }
            Request::Delete => {
                *self = Self::default();
                return Ok(Response::Done);
            }
        }
        Ok(Response::Moved(moved))
    }

    /// Returns whether the message is new.
    fn send(&mut self, message: &Outgoing) -> bool {
        let is_new = self.taken.get(&message.id).is_none_or(|until| *until <= self.now_ms)
            && self.entries.iter().all(|entry| entry.message.id != message.id);
        if is_new {
            let (message, due_ms) = (message.clone(), self.now_ms + message.delay_ms);
            self.entries.push(Entry {
                message,
                sent_at_ms: self.now_ms,
                due_ms,
                lease: None,
                attempt: 0,
                is_dead: false,
            });
            self.sent += 1;
        }
        is_new
    }

    fn receive(&mut self, search: (usize, bool), lease_ms: u64, lease: u64) -> Response {
        let (now_ms, mut messages, mut has_buried) = (self.now_ms, Vec::new(), false);
        let (due, later): (Vec<_>, Vec<_>) = self.first(search).partition(|entry| entry.due_ms <= now_ms);
        for entry in due {
            if entry.fail(now_ms, 0) {
                has_buried = true;
                continue;
            }
            (entry.lease, entry.due_ms) = (Some(lease), now_ms + lease_ms);
            entry.attempt += u32::from(!entry.is_dead);
            let (receipt, body) =
                (Receipt { id: entry.message.id.clone(), lease }, entry.message.body.clone());
            messages.push(Message { receipt, body, attempt: entry.attempt, sent_at_ms: entry.sent_at_ms });
        }
        let retry_in_ms = later.first().map(|entry| entry.due_ms - now_ms).or(has_buried.then_some(0));
        Response::Received { retry_in_ms: retry_in_ms.filter(|_| messages.is_empty()), messages }
    }

    /// Returns whether the receipt is valid.
    fn acknowledge(&mut self, receipt: &Receipt) -> bool {
        let Ok(at) = self.find(receipt) else { return false };
        let entry = self.entries.remove(at);
        if entry.message.keeps_id {
            self.taken.insert(entry.message.id, entry.sent_at_ms + DUPLICATE_WINDOW_MS);
        }
        true
    }

    fn find(&self, receipt: &Receipt) -> Result<usize, Refusal> {
        let is_named = |entry: &Entry| entry.message.id == receipt.id && entry.lease == Some(receipt.lease);
        self.entries.iter().position(is_named).ok_or_else(|| Refusal::Stale(receipt.clone()))
    }

    fn first(&mut self, (count, is_dead): (usize, bool)) -> impl Iterator<Item = &mut Entry> {
        let mut entries: Vec<_> = self.entries.iter_mut().filter(|entry| entry.is_dead == is_dead).collect();
        entries.sort_by_key(|entry| entry.due_ms);
        entries.into_iter().take(count)
    }
}
