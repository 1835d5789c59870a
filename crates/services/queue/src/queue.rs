//! One queue during one request: each operation changes cells and counters together.
//!
//! Invariant: `waiting`, `leased` and `dead` add up to the cells with a message.
//! Invariant: a message has at most one valid receipt.

use std::collections::BTreeSet;

use bytes::Bytes;
use slipring_model::saved_queue::SavedQueue;
use slipring_service::Cells;

use crate::header::Stats;
use crate::limits::{DELAY_MS_MAX, DUPLICATE_WINDOW_MS, MESSAGES_MAX, RECEIVE_BYTES_MAX};
use crate::receipt::Receipt;
use crate::record::{self, Record};
use crate::refusal::Refusal;
use crate::request::{Message, Outgoing, Request, Response};
use crate::saved::record_of;

/// Runs a request. After a refusal, the caller must withdraw the changes.
pub(crate) fn run(now_ms: u64, request: Request, cells: &mut Cells<'_>) -> Result<Response, Refusal> {
    request.check()?;
    let header = cells.value();
    let before = match &header {
        Some(header) => Stats::decode(&header.bytes).ok_or(Refusal::NotAQueue)?,
        None => Stats::default(),
    };
    // RESTORE brings an empty queue back as a string, which becomes a queue again here.
    if before.stored() > 0 && cells.is_strong() && !cells.is_queue() {
        return Err(Refusal::NotAQueue);
    }
    let mut queue = Queue { cells, now_ms, stats: before };
    let response = match request {
        Request::Send(messages) => queue.send(&messages)?,
        Request::Deliver { messages, read_ms } => queue.deliver(messages, read_ms)?,
        Request::Settle(ids) => queue.settle(&ids),
        Request::Receive { count, lease_ms, is_dead } => queue.receive(count, lease_ms, is_dead),
        Request::Acknowledge { receipts, skips_stale } => queue.acknowledge(&receipts, skips_stale)?,
        Request::Extend { receipts, lease_ms } => queue.extend(&receipts, lease_ms)?,
        Request::Release { receipts, delay_ms } => queue.release(&receipts, delay_ms)?,
        Request::Redrive { .. } => queue.redrive(),
        Request::Sweep => queue.sweep(),
        Request::Load(saved) => return queue.load(&saved),
        Request::Stats => Response::Stats(before),
        Request::Delete => {
            queue.cells.clear();
            Response::Done
        }
    };
    if queue.stats != before {
        // A Redis client may have given the key an expiry.
        queue.cells.put_queue_header(queue.stats.encode(), header.and_then(|header| header.expires_at));
    }
    Ok(response)
}

struct Queue<'q, 'c> {
    cells: &'q mut Cells<'c>,
    now_ms: u64,
    stats: Stats,
}

impl Queue<'_, '_> {
    fn send(&mut self, messages: &[Outgoing]) -> Result<Response, Refusal> {
        // Reads do not see the writes of their own request.
        let mut seen = BTreeSet::new();
        let mut duplicates = Vec::with_capacity(messages.len());
        for Outgoing { id, keeps_id, body, delay_ms, attempts } in messages {
            let is_duplicate = !seen.insert(id) || self.cells.at(id.as_bytes()).is_some();
            duplicates.push(is_duplicate);
            if is_duplicate {
                continue;
            }
            if self.stats.stored() >= MESSAGES_MAX {
                return Err(Refusal::Full);
            }
            let record = Record {
                is_dead: false,
                visible_at_ms: self.after(*delay_ms),
                sequence: self.stats.sent,
                lease: 0,
                sent_at_ms: self.now_ms,
                attempt: 0,
                attempts: *attempts,
                keeps_id: *keeps_id,
                body,
            };
            self.cells.put_at(subkey(id), record.encode(), None);
            increment(self.counter_of(&record));
            increment(&mut self.stats.sent);
        }
        Ok(Response::Sent(duplicates))
    }

    /// A cell beside each message keeps its id taken. It expires after the longest delay, because a `Settle` can get lost.
    fn deliver(&mut self, mut messages: Vec<Outgoing>, read_ms: u64) -> Result<Response, Refusal> {
        // The other half of the window allows for the clocks.
        if self.now_ms > read_ms.saturating_add(DUPLICATE_WINDOW_MS / 2) {
            return Err(Refusal::Overdue);
        }
        let is_known = |message: &Outgoing| self.cells.at(&delivery_subkey(&message.id)).is_some();
        let duplicates: Vec<bool> = messages.iter().map(is_known).collect();
        messages.retain(|message| !is_known(message));
        self.send(&messages)?;
        let until_ms = self.now_ms.saturating_add(DELAY_MS_MAX);
        for message in &messages {
            self.cells.put_at(delivery_subkey(&message.id), record::ACKNOWLEDGED, Some(until_ms));
        }
        Ok(Response::Sent(duplicates))
    }

    /// The ids stay taken for one more window, because another node may have read their outbox before they left it.
    fn settle(&mut self, ids: &[String]) -> Response {
        let until_ms = self.now_ms.saturating_add(DUPLICATE_WINDOW_MS);
        for subkey in ids.iter().map(|id| delivery_subkey(id)) {
            if self.cells.at(&subkey).is_some() {
                self.cells.put_at(subkey, record::ACKNOWLEDGED, Some(until_ms));
            }
        }
        Response::Done
    }

    /// Also writes the header, with the saved expiry.
    fn load(&mut self, saved: &SavedQueue) -> Result<Response, Refusal> {
        let mut seen = BTreeSet::new();
        for message in &saved.messages {
            if !seen.insert(&message.id) || self.cells.at(message.id.as_bytes()).is_some() {
                continue;
            }
            if self.stats.stored() >= MESSAGES_MAX {
                return Err(Refusal::Full);
            }
            let record = record_of(message);
            self.cells.put_at(subkey(&message.id), record.encode(), None);
            increment(self.counter_of(&record));
            // The message may have been sent after the export read the counters.
            self.stats.sent = self.stats.sent.max(message.sequence.saturating_add(1));
        }
        for (id, until_ms) in &saved.taken_ids {
            if *until_ms > self.now_ms && seen.insert(id) && self.cells.at(id.as_bytes()).is_none() {
                self.cells.put_at(subkey(id), record::ACKNOWLEDGED, Some(*until_ms));
            }
        }
        self.stats.sent = self.stats.sent.max(saved.sent);
        self.stats.acknowledged = self.stats.acknowledged.max(saved.acknowledged);
        self.cells.put_queue_header(self.stats.encode(), saved.expires_at);
        Ok(Response::Done)
    }

    fn receive(&mut self, count: usize, lease_ms: u64, is_dead: bool) -> Response {
        let (lease, visible_at_ms) = (self.cells.next_revision(), self.after(lease_ms));
        let (mut messages, mut bytes, mut retry_in_ms) = (Vec::with_capacity(count), 0, None);
        for (id, value) in self.cells.found().collect::<Vec<_>>() {
            // A search of the live messages continues into the dead letters.
            let Some(old) = Record::decode(&value.bytes).filter(|old| old.is_dead == is_dead) else { break };
            retry_in_ms = Some(old.visible_at_ms.saturating_sub(self.now_ms));
            if old.visible_at_ms > self.now_ms {
                break;
            }
            if old.is_on_last_attempt() {
                self.bury(id.clone(), &old);
                continue;
            }
            bytes += old.body.len();
            if bytes > RECEIVE_BYTES_MAX {
                break;
            }
            let attempt = old.attempt + u32::from(!is_dead);
            let stored = self.replace(id.clone(), &old, &Record { visible_at_ms, lease, attempt, ..old });
            let receipt = Receipt { id: String::from_utf8_lossy(id).into_owned(), lease };
            messages.push(Message {
                receipt,
                body: record::body_of(&stored),
                attempt,
                sent_at_ms: old.sent_at_ms,
            });
        }
        Response::Received { retry_in_ms: retry_in_ms.filter(|_| messages.is_empty()), messages }
    }

    fn acknowledge(&mut self, receipts: &[Receipt], skips_stale: bool) -> Result<Response, Refusal> {
        let (mut used, mut stale) = (BTreeSet::new(), Vec::new());
        for receipt in receipts {
            let acknowledged = self.with_record(receipt, &mut used, |queue, id, old| {
                let window_end_ms = old.sent_at_ms.saturating_add(DUPLICATE_WINDOW_MS);
                if old.keeps_id && window_end_ms > queue.now_ms {
                    queue.cells.put_at(id, record::ACKNOWLEDGED, Some(window_end_ms));
                } else {
                    queue.cells.remove_at(id);
                }
                decrement(queue.counter_of(&old));
                increment(&mut queue.stats.acknowledged);
                Ok(())
            });
            match acknowledged {
                Err(Refusal::Stale(receipt)) if skips_stale => stale.push(receipt),
                other => other?,
            }
        }
        Ok(Response::Acknowledged(stale))
    }

    fn extend(&mut self, receipts: &[Receipt], lease_ms: u64) -> Result<Response, Refusal> {
        let mut used = BTreeSet::new();
        for receipt in receipts {
            self.with_record(receipt, &mut used, |queue, id, old| {
                if old.visible_at_ms <= queue.now_ms {
                    return Err(Refusal::Late(receipt.clone()));
                }
                queue.replace(id, &old, &Record { visible_at_ms: queue.after(lease_ms), ..old });
                Ok(())
            })?;
        }
        Ok(Response::Done)
    }

    fn release(&mut self, receipts: &[Receipt], delay_ms: u64) -> Result<Response, Refusal> {
        let (mut used, mut buried) = (BTreeSet::new(), 0);
        for receipt in receipts {
            self.with_record(receipt, &mut used, |queue, id, old| {
                if old.is_on_last_attempt() {
                    queue.bury(id, &old);
                    buried += 1;
                } else {
                    queue.replace(
                        id,
                        &old,
                        &Record { visible_at_ms: queue.after(delay_ms), lease: 0, ..old },
                    );
                }
                Ok(())
            })?;
        }
        Ok(Response::Moved(buried))
    }

    fn redrive(&mut self) -> Response {
        let visible_at_ms = self.now_ms;
        self.move_visible(|old| {
            old.is_dead.then_some(Record { is_dead: false, visible_at_ms, lease: 0, attempt: 0, ..old })
        })
    }

    fn sweep(&mut self) -> Response {
        let now_ms = self.now_ms;
        self.move_visible(|old| old.is_on_last_attempt().then(|| dead_letter(old, now_ms)))
    }

    /// Replaces each visible message of the search for which `moved` returns a record.
    fn move_visible(&mut self, moved: impl Fn(Record<'_>) -> Option<Record<'_>>) -> Response {
        let mut count = 0;
        for (id, value) in self.cells.found().collect::<Vec<_>>() {
            let visible = Record::decode(&value.bytes).filter(|old| old.visible_at_ms <= self.now_ms);
            if let Some((old, new)) = visible.zip(visible.and_then(&moved)) {
                self.replace(id.clone(), &old, &new);
                count += 1;
            }
        }
        Response::Moved(count)
    }

    /// Runs `change` on the message of a valid receipt. `used` has the ids that the request has changed, which reads do not show.
    fn with_record<'r>(
        &mut self,
        receipt: &'r Receipt,
        used: &mut BTreeSet<&'r str>,
        change: impl FnOnce(&mut Self, Bytes, Record<'_>) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let value = self.cells.at(receipt.id.as_bytes());
        match value.as_ref().and_then(|value| Record::decode(&value.bytes)) {
            Some(old) if old.lease != 0 && old.lease == receipt.lease && used.insert(&receipt.id) => {
                change(self, subkey(&receipt.id), old)
            }
            _ => Err(Refusal::Stale(receipt.clone())),
        }
    }

    fn bury(&mut self, id: Bytes, old: &Record<'_>) {
        self.replace(id, old, &dead_letter(*old, self.now_ms));
    }

    /// Stores the new state of a message, and returns the value of its cell.
    fn replace(&mut self, id: Bytes, old: &Record<'_>, new: &Record<'_>) -> Bytes {
        decrement(self.counter_of(old));
        increment(self.counter_of(new));
        let encoded = new.encode();
        self.cells.put_at(id, encoded.clone(), None);
        encoded
    }

    fn counter_of(&mut self, record: &Record<'_>) -> &mut u64 {
        match record {
            Record { is_dead: true, .. } => &mut self.stats.dead,
            Record { lease: 0, .. } => &mut self.stats.waiting,
            Record { .. } => &mut self.stats.leased,
        }
    }

    fn after(&self, time_ms: u64) -> u64 {
        self.now_ms.saturating_add(time_ms)
    }
}

/// The subkey of the message with this id.
pub(crate) fn subkey(id: &str) -> Bytes {
    Bytes::copy_from_slice(id.as_bytes())
}

fn dead_letter(old: Record<'_>, now_ms: u64) -> Record<'_> {
    Record { is_dead: true, visible_at_ms: now_ms, lease: 0, ..old }
}

// In a shared bucket, a client can write any header. So the counters must not overflow.
fn increment(counter: &mut u64) {
    *counter = counter.saturating_add(1);
}

fn decrement(counter: &mut u64) {
    *counter = counter.saturating_sub(1);
}

/// The cell that keeps the id of a delivered message taken. To an export, it is one more id.
pub(crate) fn delivery_subkey(id: &str) -> Bytes {
    format!("{id} delivered").into()
}
