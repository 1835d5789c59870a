//! The memory in which the proposals of one leader run, one after another.

use std::cell::Cell;
use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use slipring_service::keyspace::PageCache;

use super::Proposed;
use crate::bucket::Partition;
use crate::bucket::write_set::WriteSet;

/// The buffers of a proposal. Only its pages carry anything over to the next one.
pub struct Workspace {
    /// Each earlier proposal must have become an entry before the next one, or have changed nothing.
    pub(super) pages: PageCache,
    pub(super) page_bytes_max: usize,
    pub(super) writes: WriteSet,
    pub(super) partition: Partition,
    pub(super) copies: BytesMut,
    /// These are empty between proposals. So a read neither builds nor drops them.
    pub(super) made: Proposed,
    pub(super) doubted_objects: BTreeSet<Bytes>,
    pub(super) paged_strings: BTreeSet<Bytes>,
    pub(super) expiring: BTreeSet<Bytes>,
    pub(super) has_seen_in_flight: Cell<bool>,
}

impl Default for Workspace {
    fn default() -> Self {
        Self {
            pages: PageCache::default(),
            page_bytes_max: 0,
            writes: WriteSet::for_log(),
            partition: Partition::default(),
            copies: BytesMut::new(),
            made: Proposed::default(),
            doubted_objects: BTreeSet::new(),
            paged_strings: BTreeSet::new(),
            expiring: BTreeSet::new(),
            has_seen_in_flight: Cell::new(false),
        }
    }
}

impl Workspace {
    /// Limits the pages that it keeps between proposals.
    #[inline]
    pub fn limit_pages(&mut self, bytes_max: usize) {
        self.page_bytes_max = bytes_max;
        self.pages.limit(bytes_max);
    }

    /// The memory of its pages.
    #[must_use]
    #[inline]
    pub fn page_bytes(&self) -> usize {
        self.pages.bytes()
    }

    /// Forgets all pages, because the next proposal runs on another state.
    #[inline]
    pub fn forget_pages(&mut self) {
        self.pages = PageCache::default();
    }

    /// Frees the buffers, which no budget counts. The pages stay.
    pub fn shrink(&mut self) {
        self.writes = WriteSet::for_log();
        self.partition.scratch = Vec::new();
        self.copies = BytesMut::new();
    }
}
