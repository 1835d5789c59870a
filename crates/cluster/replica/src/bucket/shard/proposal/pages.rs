//! Reads a page that the table lacks, and describes the record that a page has replaced.

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::{Error, Position};
use slipring_service::Cell;
use slipring_service::keyspace::table::{Label, Page, PageRecord, RowId, Version};
use slipring_service::keyspace::{ShardRecord, Table, page_name};
use slipring_tasks::lock;

use super::{Proposal, Transaction};
use crate::bucket::decode;
use crate::bucket::records::live::Counts;
use crate::failure::damaged;

impl Proposal<'_> {
    /// Reads the current version of a page.
    pub(super) fn load_page(&mut self, owner: &[u8], number: u64) -> Result<Page, Error> {
        let name = page_name(owner, number);
        let position = Position::of(&name);
        let mut page = Ok(Page::default());
        self.base.read_newest(self.writes, position, &name, &mut |record| {
            self.bytes_read += name.len() + record.map_or(0, <[u8]>::len);
            page = record.map_or_else(|| Ok(Page::logged(None, Label::default())), page_in);
        })?;
        let mut page = self.bucket.noting(position, &name, page)?;
        // Followers look for the base of a page only among the records before its entry.
        if let Some(record) = page.record.as_mut().filter(|_| page.label.revision > self.base_revision) {
            record.base = None;
        }
        Ok(page)
    }
}

fn page_in(record: &[u8]) -> Result<Page, Error> {
    if let Some(stored) = ShardRecord::decode(record)
        && let Some(label) = Page::label_of(&stored)
    {
        return Ok(Page::logged(Some(Bytes::copy_from_slice(stored.value)), label));
    }
    // A service has left a cell under this name, or the record is damaged.
    let cell = Cell::decode(record).map_err(damaged)?;
    Ok(Page::unlogged(cell.value(0).map(|value| Bytes::copy_from_slice(&value.bytes))))
}

/// Looks up the size and the liveness of the record that a page has overwritten unread. No splice was recorded for such a page.
pub(super) fn describe_replaced(
    transaction: &Transaction<'_>,
    rows: &Mutex<Table>,
    id: RowId,
) -> Result<(), Error> {
    let table = lock(rows);
    let edited = table.edited_page(id);
    let (position, name) = (edited.position, edited.name.to_vec());
    let replaced = table.version_before_edits(id).into_owned();
    drop(table);
    let mut facts = Ok(PageRecord::default());
    let mut describe = |record: Option<&[u8]>| {
        facts = decode(record).map(|cell| {
            let Counts { is_live, end, .. } = Counts::without_digest(&cell);
            PageRecord { base: None, bytes: record.map_or(0, <[u8]>::len), is_live, expires_at: end }
        });
    };
    match replaced {
        Version::Stored => transaction.base.read(position, &name, &mut describe)?,
        Version::Open(number) => describe(transaction.writes.record(number)),
        known => describe(known.record().as_deref()),
    }
    let facts = transaction.base.bucket.noting(position, &name, facts)?;
    lock(rows).describe(id, facts);
    Ok(())
}
