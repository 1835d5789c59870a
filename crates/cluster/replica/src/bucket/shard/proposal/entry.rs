//! Turns the write set of a proposal and its changed pages into the changes of an entry.
//!
//! Many commands on one collection change the same few records. The entry contains only the last version of each, as a splice if that is
//! shorter.
//!
//! Invariant: each change keeps its place, and so its revision. A change that affects the counts of keys never becomes a blank.

use slipring_model::record_name;
use slipring_service::keyspace::table::{Name, Page};
use slipring_service::keyspace::{PagedString, ShardRecord, Table, page_number, splice};

use super::open_keys::{OpenKeys, Subject};
use crate::bucket::changes::{BLANK, Changed, Form};
use crate::bucket::records::live::Counts;

/// A shorter value is logged whole, which spares the followers a read.
pub(super) const SPLICED_BYTES_MIN: usize = 96;
/// A generous estimate of the bytes that a splice takes in an entry.
const USUAL_SPLICE_BYTES: usize = 128;

struct Encoder {
    may_splice: bool,
    changes: Vec<u8>,
    /// The key or the object of the last splice.
    last_owner: Option<Name>,
    splice: Vec<u8>,
    record: Vec<u8>,
}

/// What a follower knows about a header at some place in the entry.
#[derive(Clone, Copy, Default)]
struct HeaderHistory<'w> {
    /// The offset of the header's last rewritten change.
    offset: Option<usize>,
    base: Option<&'w [u8]>,
}

/// Encodes the changes of an entry. Returns `None` if they are the same bytes as `written`.
pub(super) fn encode(
    written: &[u8],
    open: &mut OpenKeys,
    rows: &mut Table,
    may_splice: bool,
) -> Option<Vec<u8>> {
    if open.rewrites.is_empty() {
        return None;
    }
    // The sort is stable, so the note that a header is replaced comes after the header.
    open.rewrites.sort_by_key(|rewrite| rewrite.offset);
    let mut encoder = Encoder {
        may_splice,
        changes: Vec::with_capacity(open.rewrites.len() * USUAL_SPLICE_BYTES),
        last_owner: None,
        splice: Vec::with_capacity(4 * USUAL_SPLICE_BYTES),
        record: Vec::with_capacity(4 * USUAL_SPLICE_BYTES),
    };
    let mut histories = vec![HeaderHistory::default(); open.key_count()];
    let mut rest = written;
    for of_change in open.rewrites.chunk_by(|one, other| one.offset == other.offset) {
        let (Some(first), Some(last)) = (of_change.first(), of_change.last()) else { continue };
        let unchanged;
        (unchanged, rest) = rest.split_at(first.offset - (written.len() - rest.len()));
        encoder.changes.extend_from_slice(unchanged);
        let change = Changed::take(&mut rest).expect("a rewrite has the offset of a change");
        let is_obsolete = matches!(last.subject, Subject::Replaced) && change.was == change.is;
        match first.subject {
            Subject::Page { row, revision } if let Some((name, page)) = rows.page_at(row, revision) => {
                encoder.add_page(name, page);
                page.note_logged();
            }
            Subject::Header { key, earlier } => {
                let history = histories.get_mut(key.0).expect("each key has a history");
                history.advance(open.stored_header(key), earlier, first.offset);
                if is_obsolete {
                    encoder.changes.push(BLANK);
                } else {
                    encoder.add_header(&change, history.base);
                    history.base = change.record;
                }
            }
            Subject::Replaced if !is_obsolete => _ = change.encode(&mut encoder.changes),
            Subject::Replaced | Subject::Page { .. } => encoder.changes.push(BLANK),
        }
    }
    encoder.changes.extend_from_slice(rest);
    Some(encoder.changes)
}

impl<'w> HeaderHistory<'w> {
    /// Moves to the change at `offset`, which follows the one at `earlier`.
    fn advance(&mut self, stored: Option<&'w [u8]>, earlier: Option<usize>, offset: usize) {
        if earlier != self.offset.replace(offset) {
            // A deletion or another kind of change lies between the two.
            self.base = None;
        } else if earlier.is_none() {
            self.base = stored;
        }
    }
}

impl Encoder {
    fn add_header(&mut self, change: &Changed<'_>, base: Option<&[u8]>) {
        if let Some(base) = base.and_then(ShardRecord::decode)
            && let Some(next) = change.record.and_then(ShardRecord::decode)
            && self
                .find_splice(&next, |out| splice::between_nodes(base.revision, base.value, next.value, out))
        {
            self.add_splice(change, record_name::split(change.name).0, &next);
        } else {
            change.encode(&mut self.changes);
        }
    }

    fn add_page(&mut self, name: &[u8], page: &Page) {
        let before = page.record.expect("a change knows the record that it replaces");
        let was = Counts { is_live: before.is_live, end: before.expires_at, ..Counts::default() };
        let is = Counts { is_live: page.value().is_some(), ..Counts::default() };
        let mut change = Changed { name, record: None, was, is, form: Form::Whole };
        if let Some(next) = page.to_record() {
            let (owner, subkey) = record_name::split(name);
            let has_splice = match before.base {
                Some(base) => self.find_splice(&next, |out| page.encode_splice(base, out)),
                // A new page of a bitmap is mostly zeros.
                None if subkey.and_then(page_number).is_some_and(PagedString::is_page) => {
                    self.find_splice(&next, |out| splice::between_string_pages(0, &[], next.value, out))
                }
                None => false,
            };
            if has_splice {
                return self.add_splice(&change, owner, &next);
            }
            self.record.clear();
            next.encode(&mut self.record);
            change.record = Some(&self.record);
        }
        change.encode(&mut self.changes);
    }

    /// Leaves a splice in `self.splice`, and returns whether it is worth using.
    fn find_splice(&mut self, next: &ShardRecord<'_>, encode: impl FnOnce(&mut Vec<u8>)) -> bool {
        if !self.may_splice || !(SPLICED_BYTES_MIN..=splice::VALUE_BYTES_MAX).contains(&next.value.len()) {
            return false;
        }
        self.splice.clear();
        encode(&mut self.splice);
        self.splice.len() + SPLICED_BYTES_MIN / 2 <= next.value.len()
    }

    fn add_splice(&mut self, change: &Changed<'_>, owner: &[u8], next: &ShardRecord<'_>) {
        let is_same_owner = self.last_owner.as_deref() == Some(owner);
        let omits_key = is_same_owner && change.name.len() > owner.len();
        let name = if omits_key { change.name.split_at(owner.len()).1 } else { change.name };
        self.record.clear();
        ShardRecord { value: &self.splice, ..*next }.encode(&mut self.record);
        Changed { name, record: Some(&self.record), form: Form::Splice { omits_key }, ..*change }
            .encode(&mut self.changes);
        if !is_same_owner {
            self.last_owner = Some(owner.into());
        }
    }
}
