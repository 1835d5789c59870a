//! The state of one key on this replica, for operators.

use std::borrow::Cow;

use slipring_model::{Dot, Error, Position};
use slipring_service::keyspace::PagedString;
use slipring_service::{Cell, Content, Kind};

use crate::bucket::{RecordStore, decode};

/// The most cells of a key that are counted.
const CELLS_MAX: u64 = 10_000;

/// A header without its values, and the numbers of its cells.
#[derive(Debug, Default)]
pub struct Outline {
    /// The encoded cell, with empty values.
    pub cell: Option<Vec<u8>>,
    /// The bytes of the value of each sibling.
    pub lengths: Vec<u64>,
    /// The cells with a value.
    pub members: u64,
    /// The others.
    pub removed_members: u64,
    /// Whether there are more cells.
    pub has_more: bool,
}

impl RecordStore {
    /// The outline of the key with this header. Changes nothing.
    ///
    /// # Errors
    /// Its record is damaged, or the engine has failed.
    pub fn outline(&self, header: &[u8], now_ms: u64) -> Result<Outline, Error> {
        self.outline_of(header, self.cell(Position::of(header), header)?.as_deref(), now_ms)
    }

    /// As [`RecordStore::outline`], with the record of the header.
    ///
    /// # Errors
    /// The same.
    pub fn outline_of(&self, header: &[u8], record: Option<&[u8]>, now_ms: u64) -> Result<Outline, Error> {
        let (position, mut outline) = (Position::of(header), Outline::default());
        let mut cell = decode(record)?;
        let visit = |_: &[u8], record: Option<&[u8]>| {
            let Some(Ok(member)) = record.map(Cell::decode) else { return true };
            outline.has_more = outline.members + outline.removed_members == CELLS_MAX;
            let writes: Vec<Dot> = member.siblings.iter().map(|sibling| sibling.dot).collect();
            let is_live = member.value(now_ms).is_some() && !cell.has_cleared(&writes);
            *(if is_live { &mut outline.members } else { &mut outline.removed_members }) +=
                u64::from(!outline.has_more);
            !outline.has_more
        };
        // The cells of a strong bucket are pages, and no members.
        if !self.policy.is_strong() {
            self.scan_members(header, position.of_cells(), visit)?;
        }
        let is_paged = cell.kind() == Kind::PagedString;
        for sibling in cell.siblings.iter_mut() {
            outline.lengths.push(match &mut sibling.content {
                Content::Register(value) if is_paged => {
                    PagedString::decode(&std::mem::take(value))?.length as u64
                }
                Content::Register(value) => std::mem::replace(value, Cow::Borrowed(&[])).len() as u64,
                _ => 0,
            });
        }
        if record.is_some() {
            cell.encode(outline.cell.insert(Vec::new()));
        }
        Ok(outline)
    }
}
