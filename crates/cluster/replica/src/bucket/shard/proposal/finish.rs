//! Ends a proposal: its changes become an entry in flight, and its workspace is ready for the next one.
//!
//! Invariant: afterwards the proposal's table has no open entry.

use bytes::Bytes;
use slipring_tasks::lock;

use super::{Proposal, Proposed, entry};
use crate::bucket::changes;
use crate::bucket::records::table::{ShardTable, StagedEntry};
use crate::bucket::write_set::Mark;

impl Proposal<'_> {
    /// Ends a read-only proposal.
    ///
    /// # Panics
    /// The proposal may write.
    #[inline]
    pub fn finish_reads(&mut self) {
        assert!(
            !self.takes_changes() && self.writes.bytes() == 0,
            "a read that must change something waits for the writes"
        );
        self.release_cache();
        self.forget_names();
        if !self.made.is_empty() {
            *self.made = Proposed::default();
        }
    }

    #[inline]
    fn release_cache(&mut self) {
        if std::mem::take(&mut self.has_used_cache) {
            let mut rows = lock(self.rows);
            rows.roll_back();
            rows.limit_cache(self.cache_bytes_max);
        }
    }

    #[inline]
    fn forget_names(&mut self) {
        for names in [&mut self.doubted_objects, &mut self.paged_strings, &mut self.expiring] {
            if !names.is_empty() {
                names.clear();
            }
        }
    }

    /// Ends the proposal.
    #[must_use]
    pub fn finish(mut self) -> Proposed {
        lock(self.rows).roll_back();
        self.release_orphans();
        let Mark { growth, counted_growth, .. } = self.writes.mark();
        self.made.has_removals = self.writes.has_removals();
        let written = self.writes.take_bytes();
        self.partition.trim_scratch();
        let may_splice = self.log_start.is_some();
        let mut rewritten = self
            .open
            .take()
            .and_then(|mut open| entry::encode(&written, &mut open, &mut lock(self.rows), may_splice));
        self.made.before_images = self.before_images(rewritten.as_deref().unwrap_or(&written));
        if let Some(edits) = self.edits.take().filter(|edits| !edits.is_empty()) {
            rewritten = Some(changes::with_edits(&edits, rewritten.as_deref().unwrap_or(&written)));
        }
        // The entry stays in memory for a while, and the budget counts only its length.
        let changes = rewritten.map_or_else(
            || written.clone(),
            |changes| {
                if changes.capacity() > 2 * changes.len() {
                    Bytes::copy_from_slice(&changes)
                } else {
                    changes.into()
                }
            },
        );
        match self.table.filter(|_| !changes.is_empty()) {
            Some(table) => self.stage(table, &changes, &written),
            None => lock(self.rows).revert_open_entry(),
        }
        self.writes.begin_next();
        self.release_cache();
        self.forget_names();
        Proposed {
            revision: self.revision(),
            growth,
            counted_growth,
            changes,
            has_seen_in_flight: self.has_seen_in_flight.take(),
            ..std::mem::take(self.made)
        }
    }

    /// Stages the proposal's entry. The rows share the write set's buffer, which is also the entry's buffer unless the entry was
    /// rewritten.
    fn stage(&self, table: &ShardTable, changes: &Bytes, written: &Bytes) {
        let is_rewritten = !std::ptr::eq(&changes[..], &written[..]);
        let entry = StagedEntry::of_leader(changes, self.writes.positions().filter(|_| !is_rewritten));
        let mut log = table.log();
        let mut rows = table.rows();
        self.writes.close_rows(&mut rows, written);
        log.staged.push_back(StagedEntry { steps: rows.seal(), bytes: written.len(), ..entry });
    }

    /// Ends a proposal that becomes no entry.
    ///
    /// # Panics
    /// A command has run on the proposal. Its pages would count as logged.
    pub fn abandon(mut self) {
        assert!(self.open.is_none(), "only the leader's own changes can be abandoned");
        self.table = None;
        drop(self.finish());
    }
}
