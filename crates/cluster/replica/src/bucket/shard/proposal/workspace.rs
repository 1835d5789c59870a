//! The memory in which the proposals of one leader run, one after another.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use slipring_service::keyspace::Table;
use slipring_tasks::lock;

use super::Proposed;
use crate::bucket::write_set::WriteSet;
use crate::bucket::{Partition, ShardTable};

/// The buffers of a proposal, and its table. The default workspace has a private table, which is empty between proposals.
pub struct Workspace {
    pub(super) rows: Arc<Mutex<Table>>,
    pub(super) cache_bytes_max: usize,
    pub(super) writes: WriteSet,
    pub(super) partition: Partition,
    pub(super) copies: BytesMut,
    /// This field and those below are empty between proposals. They live here so that a read neither builds nor drops them.
    pub(super) made: Proposed,
    pub(super) doubted_objects: BTreeSet<Bytes>,
    pub(super) paged_strings: BTreeSet<Bytes>,
    pub(super) expiring: BTreeSet<Bytes>,
    pub(super) has_seen_in_flight: Cell<bool>,
}

impl Default for Workspace {
    fn default() -> Self {
        Self::with_rows(Arc::default())
    }
}

impl Workspace {
    /// The workspace of a leader. Its reads see the newest pages, so they may use it only while no entry is in flight.
    #[must_use]
    pub fn on(table: &ShardTable) -> Self {
        Self::with_rows(Arc::clone(table.shared_rows()))
    }

    fn with_rows(rows: Arc<Mutex<Table>>) -> Self {
        Self {
            writes: WriteSet::for_log(Arc::clone(&rows)),
            rows,
            cache_bytes_max: 0,
            partition: Partition::default(),
            copies: BytesMut::new(),
            made: Proposed::default(),
            doubted_objects: BTreeSet::new(),
            paged_strings: BTreeSet::new(),
            expiring: BTreeSet::new(),
            has_seen_in_flight: Cell::new(false),
        }
    }

    /// Limits the bytes of clean pages that the leader's table caches after each later proposal.
    #[inline]
    pub fn limit_cache(&mut self, bytes_max: usize) {
        self.cache_bytes_max = bytes_max;
    }

    /// Frees the buffers, which no budget counts.
    pub fn shrink(&mut self) {
        lock(&self.rows).shrink();
        self.writes = WriteSet::for_log(Arc::clone(&self.rows));
        self.partition.scratch = Vec::new();
        self.copies = BytesMut::new();
    }
}
