//! The memory budget of a node: one limit for all memory that grows with the load or with the number of buckets.
//!
//! Each kind of memory has a pool below the budget. Work that can be rejected holds its bytes before it allocates them
//! ([`Held::try_set`]). State that must exist reports its bytes ([`Held::set`]), and shrinks while its pool is over its limit.
//! A further kind, such as a cache, joins with one more pool of the second sort.
//!
//! Invariant: running requests never take the headroom, so the ports can still receive commands and send replies.

use std::cell::RefCell;

use bytes::Bytes;
use slipring_model::{Error, limits};

use crate::pool::{ClientMemory, Held, Owner};

/// The budget exceeds the memory for clients by the memory of the process divided by this.
const PROCESS_SHARE: u64 = 8;
/// The memory of a process that cannot find out its own.
const ASSUMED_PROCESS_BYTES: u64 = 4 << 30;
/// The headroom is the memory for clients divided by this.
const HEADROOM_SHARE: usize = 4;
/// The first bytes of a [`Reservation`] do not count. So small requests touch no shared counter, and run while the budget is full.
const FREE_BYTES: usize = 128 * 1024;

/// The memory of one request on one key while it waits for its answer, without its values.
pub const REQUEST_BYTES: usize = 640;

/// The memory budget of a node.
#[derive(Clone, Debug)]
pub struct MemoryBudget {
    root: ClientMemory,
    clients: ClientMemory,
    execution: ClientMemory,
    buckets: ClientMemory,
    shards: ClientMemory,
    waiters: ClientMemory,
}

impl MemoryBudget {
    pub(crate) fn new(clients_bytes: usize, process_bytes: Option<u64>) -> Self {
        let share = process_bytes.unwrap_or(ASSUMED_PROCESS_BYTES) / PROCESS_SHARE;
        let bytes = clients_bytes.saturating_add(usize::try_from(share).unwrap_or(usize::MAX));
        let root = ClientMemory::new(bytes);
        Self {
            clients: root.child(Owner::Clients, clients_bytes, 0),
            execution: root.child(Owner::Node, bytes, clients_bytes / HEADROOM_SHARE),
            buckets: root.child(Owner::Node, bytes / 3 * 2, 0),
            shards: root.child(Owner::Node, bytes / 8, 0),
            waiters: ClientMemory::new(bytes / 8),
            root,
        }
    }

    /// The limit of all pools together.
    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.root.bytes_max()
    }

    /// The pool for the input and the replies of clients, and for their watches and subscriptions.
    #[must_use]
    pub fn clients(&self) -> &ClientMemory {
        &self.clients
    }

    /// The pool for running requests: the records that they have read, their changes, and their scripts.
    #[must_use]
    pub fn execution(&self) -> &ClientMemory {
        &self.execution
    }

    /// The pool for the partitions and counters of buckets. At its limit, the node creates no further bucket.
    #[must_use]
    pub fn buckets(&self) -> &ClientMemory {
        &self.buckets
    }

    /// The pool for the Raft logs of shards. Above its limit, they keep fewer applied entries.
    #[must_use]
    pub fn shards(&self) -> &ClientMemory {
        &self.shards
    }

    /// The pool in which the leaders of shards keep blocked clients. It lies outside the limit, so a full budget delays no wake-up.
    #[must_use]
    pub fn waiters(&self) -> &ClientMemory {
        &self.waiters
    }

    /// Counts a large record as a part of a running request, until its last clone is dropped.
    #[must_use]
    #[inline]
    pub fn track(&self, record: Bytes) -> Bytes {
        if record.len() <= limits::BATCH_ITEM_BYTES_MAX {
            return record;
        }
        let mut held = self.execution.held();
        held.set(record.len());
        Bytes::from_owner(TrackedRecord { record, _held: held })
    }

    pub(crate) fn pools(&self) -> [(&'static str, &ClientMemory); 4] {
        [
            ("clients", &self.clients),
            ("execution", &self.execution),
            ("buckets", &self.buckets),
            ("shards", &self.shards),
        ]
    }
}

struct TrackedRecord {
    record: Bytes,
    _held: Held,
}

impl AsRef<[u8]> for TrackedRecord {
    fn as_ref(&self) -> &[u8] {
        &self.record
    }
}

/// The memory of one request while a thread runs it. Dropping this value frees it.
#[derive(Default)]
pub struct Reservation<'p> {
    pool: Option<&'p ClientMemory>,
    held: RefCell<Option<Held>>,
}

impl<'p> Reservation<'p> {
    /// An empty reservation. Without a pool it has no limit.
    #[must_use]
    #[inline]
    pub fn new(pool: Option<&'p ClientMemory>) -> Self {
        Self { pool, held: RefCell::new(None) }
    }

    /// Covers `bytes` in all from now on.
    ///
    /// # Errors
    /// `Overloaded`: there is no room. The reservation stays as it was.
    #[inline(always)]
    pub fn resize(&self, bytes: usize) -> Result<(), Error> {
        if bytes <= FREE_BYTES && self.held.borrow().is_none() { Ok(()) } else { self.resize_held(bytes) }
    }

    fn resize_held(&self, bytes: usize) -> Result<(), Error> {
        let mut held = self.held.borrow_mut();
        let Some(pool) = self.pool.filter(|_| bytes > FREE_BYTES) else {
            *held = None;
            return Ok(());
        };
        let has_room = held.get_or_insert_with(|| pool.held()).try_set(bytes - FREE_BYTES);
        if has_room { Ok(()) } else { Err(pool.refusal()) }
    }

    /// The bytes by which it could grow now.
    #[must_use]
    pub fn available(&self) -> usize {
        self.pool.map_or(usize::MAX, ClientMemory::available)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// 52 MiB, of which 5 are headroom.
    fn budget() -> MemoryBudget {
        MemoryBudget::new(20 * MIB, Some(256 << 20))
    }

    #[test]
    fn pools_share_one_limit_and_leave_headroom_for_clients() {
        let budget = budget();
        let mut shards = budget.shards().held();
        shards.set(10 * MIB);
        assert_eq!(budget.execution().available(), 37 * MIB);
        assert!(budget.execution().hold(37 * MIB + 1).is_err());
        let running = budget.execution().hold(37 * MIB).expect("room");
        assert!(budget.clients().hold(5 * MIB).is_ok());
        assert!(budget.clients().hold(5 * MIB + 1).is_err());
        drop((running, shards));
        assert_eq!(budget.clients().available(), 20 * MIB);
        assert_eq!(budget.clients().refused(), 2);
        assert_eq!(budget.root.bytes(), 0);
    }

    #[test]
    fn small_request_runs_while_the_budget_is_full() {
        let budget = budget();
        let _all = budget.execution().hold(47 * MIB).expect("room");
        let reservation = Reservation::new(Some(budget.execution()));
        assert!(reservation.resize(FREE_BYTES).is_ok());
        assert!(reservation.resize(FREE_BYTES + 1).is_err());
    }

    #[test]
    fn record_counts_until_its_last_clone_is_dropped() {
        let budget = budget();
        let record = budget.track(vec![0; MIB].into());
        let slice = record.slice(..1);
        drop(record);
        assert_eq!(budget.execution().bytes(), MIB);
        drop(slice);
        assert_eq!(budget.execution().bytes(), 0);
    }
}
