//! The sizes of records, for the search for large keys.

use slipring_model::{Error, Position};

use super::scan::PieceSize;
use crate::bucket::RecordStore;

impl RecordStore {
    /// Visits one piece of the records from `from` to `end`: the position, the name, the bytes with the name, and whether the
    /// record has a value at `now_ms`. Returns the position of the next piece, if records are left.
    ///
    /// # Errors
    /// The engine has failed.
    pub fn sizes(
        &self,
        (from, end): (Position, Position),
        now_ms: u64,
        mut visit: impl FnMut(Position, &[u8], u64, bool),
    ) -> Result<Option<Position>, Error> {
        self.scan_piece(from..=end, PieceSize::USUAL, |position, name, record| {
            let size = name.len() + record.map_or(0, <[u8]>::len);
            let has_value =
                self.decode(position, name, record).is_some_and(|cell| cell.value(now_ms).is_some());
            visit(position, name, size as u64, has_value);
            true
        })
    }
}
