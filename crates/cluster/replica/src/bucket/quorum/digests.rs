//! The pages of keys and digests by which replicas compare a range.

use std::ops::RangeInclusive;

use bytes::Bytes;
use slipring_model::{Error, Position, record_name};
use slipring_replication::PageEntry;

use crate::bucket::records::scan::PieceSize;
use crate::bucket::records::verdicts::Found;
use crate::bucket::{QuorumReplica, dead_cells};

impl QuorumReplica {
    /// Returns a page of the keys and digests in `range`, and the position of the next page, if keys are left.
    ///
    /// Dead cells are left out, and so are tombstones that wait only for their removal.
    pub fn page(
        &self,
        range: RangeInclusive<Position>,
        limit: usize,
    ) -> Result<(Vec<PageEntry<Bytes>>, Option<Position>), Error> {
        let mut page: Vec<PageEntry<Bytes>> = Vec::new();
        let mut cells = Vec::new();
        let swept = self.partition(*range.start()).quorum.floors.swept;
        let next = self.scan_piece(range, PieceSize::of_records(limit), |position, name, record| {
            if let Some(cell) = self.decode(position, name, record).filter(|cell| !cell.is_under(swept)) {
                // The note of a deleted key that must get rid of its losers may have been lost.
                if let Some((conflicts, record)) = self.hooks.conflicts.as_ref().zip(record)
                    && cell.has_only_losers(None)
                    && self.policy.service == "kv"
                {
                    conflicts.add(name, record);
                }
                if record_name::is_cell(name) {
                    cells.push(Found::of(position, name, &cell));
                }
                page.push(PageEntry { position, key: Bytes::copy_from_slice(name), digest: cell.digest() });
            }
            true
        })?;
        dead_cells::take_out(self, &mut page, cells)?;
        Ok((page, next))
    }
}
