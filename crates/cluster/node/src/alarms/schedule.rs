//! The times at which the keys of one shard need a visit, as its leader knows them.
//!
//! Applied entries tell the exact time of a key. A search and a visit may be out of date, so they only make a time earlier.
//!
//! Invariant: after a search, each key with work is noted no later than its time, is being visited, or was dropped for a later search.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::record_name;
use slipring_raft_host::{Deadlines, LeadObserver};
use slipring_replica::changes;
use slipring_service::envelope;
use slipring_service::keyspace::ShardRecord;
use slipring_storage::memory_of_process;
use tokio::sync::Notify;

/// The memory for all shards of a bucket, which holds about 190,000 short keys.
const BYTES_MAX: u64 = 32 * 1024 * 1024;
/// It is at most the memory of the process divided by this.
const MEMORY_SHARE: u64 = 64;

/// The schedule of one lead, for its replica and its timer.
pub(super) struct SharedSchedule {
    pub(super) state: Mutex<Schedule>,
    /// Notified when work is due earlier than before.
    pub(super) advanced: Notify,
    /// Notified when the lead has ended.
    pub(super) ended: Notify,
}

pub(super) struct Schedule {
    deadlines: Deadlines,
    /// The keys that are being visited. No key has two visits at once, so its effects keep their order.
    visited: BTreeMap<Bytes, SinceVisit>,
    /// The last reading of the clock. Work that is due at once gets this time, so that it does not overtake overdue alarms.
    now_ms: u64,
}

/// What entries have done to a key since its visit began.
enum SinceVisit {
    Nothing,
    Changed { due_ms: Option<u64> },
}

/// The end of a visit.
pub(super) enum Visited {
    /// The key had this time at the last write of the visit.
    Done { due_ms: Option<u64> },
    /// The next visit may begin at this time.
    Failed { retry_ms: u64 },
}

impl SharedSchedule {
    pub(super) fn new(shards: u8) -> Self {
        let bytes = memory_of_process().map_or(BYTES_MAX, |bytes| BYTES_MAX.min(bytes / MEMORY_SHARE));
        let schedule = Schedule::new((bytes / u64::from(shards)) as usize);
        Self { state: Mutex::new(schedule), advanced: Notify::new(), ended: Notify::new() }
    }
}

impl Schedule {
    fn new(bytes_max: usize) -> Self {
        Self { deadlines: Deadlines::new(usize::MAX, bytes_max), visited: BTreeMap::new(), now_ms: 0 }
    }

    /// There is no work before this time.
    pub(super) fn next_due_ms(&self) -> u64 {
        self.deadlines.next_due_ms()
    }

    /// Whether a key that was dropped for lack of room may be due. The caller must then search the shard.
    pub(super) fn take_need_for_search(&mut self, now_ms: u64) -> bool {
        self.deadlines.take_need_for_search(now_ms)
    }

    /// Notes a record that a search has found.
    pub(super) fn note_found(&mut self, name: &Bytes, record: &[u8]) {
        if let Some(due_ms) = due_ms(record)
            && record_name::is_key(name)
            && !self.visited.contains_key(name)
        {
            self.note(name, due_ms);
        }
    }

    /// Returns the name of the key that has been due for longest.
    pub(super) fn begin_visit(&mut self, now_ms: u64) -> Option<Bytes> {
        self.now_ms = now_ms;
        let name = self.deadlines.take_due(now_ms)?;
        self.visited.insert(name.clone(), SinceVisit::Nothing);
        Some(name)
    }

    pub(super) fn end_visit(&mut self, name: &Bytes, visited: Visited) {
        let since = self.visited.remove(name).expect("the visit has begun");
        let due_ms = match (visited, since) {
            (Visited::Failed { retry_ms }, _) => Some(retry_ms),
            (_, SinceVisit::Changed { due_ms }) | (Visited::Done { due_ms }, SinceVisit::Nothing) => due_ms,
        };
        if let Some(due_ms) = due_ms {
            self.note(name, due_ms);
        }
    }

    fn note_applied(&mut self, name: &[u8], due_ms: Option<u64>) {
        if let Some(since) = self.visited.get_mut(name) {
            *since = SinceVisit::Changed { due_ms };
            return;
        }
        self.deadlines.remove(name);
        if let Some(due_ms) = due_ms {
            self.note(&Bytes::copy_from_slice(name), due_ms);
        }
    }

    fn note(&mut self, name: &Bytes, due_ms: u64) {
        self.deadlines.note(name, if due_ms == 0 { self.now_ms } else { due_ms });
    }
}

fn due_ms(record: &[u8]) -> Option<u64> {
    envelope::due_ms(ShardRecord::decode(record)?.value)
}

/// The replica's handle for a schedule.
pub(super) struct Observer(pub(super) Arc<SharedSchedule>);

impl LeadObserver for Observer {
    fn applied(&self, changes: &[u8]) {
        let mut schedule = self.0.state.lock();
        let before_ms = schedule.next_due_ms();
        for change in changes::each(changes).filter(changes::Changed::changes_key) {
            schedule.note_applied(change.name, change.record.and_then(due_ms));
        }
        if schedule.next_due_ms() < before_ms {
            self.0.advanced.notify_one();
        }
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.0.ended.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_during_a_visit_decides_the_next_one() {
        let mut schedule = Schedule::new(usize::MAX);
        schedule.note_applied(b"key", Some(5));
        schedule.note_applied(b"key", Some(10));
        assert_eq!(schedule.begin_visit(9), None);
        let name = schedule.begin_visit(10).expect("it is due");
        schedule.note_applied(b"key", Some(0));
        assert_eq!(schedule.begin_visit(11), None, "one visit at a time");
        schedule.end_visit(&name, Visited::Done { due_ms: None });
        assert_eq!(schedule.begin_visit(11), Some(name.clone()));
        schedule.note_applied(b"key", None);
        schedule.end_visit(&name, Visited::Done { due_ms: Some(20) });
        assert_eq!(schedule.next_due_ms(), u64::MAX);
    }

    #[test]
    fn new_messages_do_not_overtake_an_overdue_alarm() {
        let mut schedule = Schedule::new(usize::MAX);
        schedule.note_applied(b"first", Some(1));
        schedule.note_applied(b"second", Some(2));
        assert_eq!(schedule.begin_visit(9), Some("first".into()));
        schedule.note_applied(b"sender", Some(0));
        assert_eq!(schedule.begin_visit(9), Some("second".into()));
    }
}
