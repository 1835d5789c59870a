//! The sizes of records, for the search for large keys.

use slipring_model::{Error, Position, limits};

use super::Bucket;
use crate::failure::stored;

impl Bucket {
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
        let (mut visited, mut bytes, mut last, mut next) = (0, 0, None, None);
        self.engine
            .scan(self.id, from..=end, None, &mut |position, name, record| {
                let is_full = visited >= limits::SCAN_PIECE_RECORDS || bytes >= limits::SCAN_PIECE_BYTES;
                if is_full && last != Some(position) {
                    next = Some(position);
                    return false;
                }
                let size = name.len() + record.map_or(0, <[u8]>::len);
                (visited, bytes, last) = (visited + 1, bytes + size, Some(position));
                let has_value =
                    self.decode(position, name, record).is_some_and(|cell| cell.value(now_ms).is_some());
                visit(position, name, size as u64, has_value);
                true
            })
            .map_err(stored)?;
        Ok(next)
    }
}
