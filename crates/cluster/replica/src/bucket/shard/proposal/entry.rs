//! Turns the write set of a proposal and its changed pages into the changes of an entry.
//!
//! Many commands on one collection change the same few records. The entry contains only the last version of each, as a splice if that is
//! shorter.
//!
//! Invariant: each change keeps its place, and so its revision. A change of the counts never becomes a blank.

use bytes::Bytes;
use slipring_model::{Position, Timestamp};
use slipring_service::keyspace::{PageCache, PagedString, ShardRecord, splice};

use super::open_keys::{KeyNumber, OpenKeys, Subject};
use super::pages::ChangedPage;
use crate::bucket::changes::{BLANK, Changed, Form};
use crate::bucket::shard::apply::Spliced;

/// A shorter value is logged whole, which spares the followers a read.
pub(super) const SPLICED_BYTES_MIN: usize = 96;
/// The bytes of a usual splice in an entry, generously.
const USUAL_SPLICE_BYTES: usize = 128;

/// The changes of an entry, and the whole record for each of its splices.
pub(super) struct Encoded {
    pub(super) changes: Vec<u8>,
    pub(super) spliced: Vec<Spliced>,
}

struct Encoder<'o> {
    open: &'o OpenKeys,
    cache: &'o PageCache,
    may_splice: bool,
    changes: Vec<u8>,
    spliced: Vec<Spliced>,
    /// The key of the last splice.
    last_key: Option<KeyNumber>,
    splice: Vec<u8>,
    record: Vec<u8>,
}

/// What a follower knows about a header at some place in the entry.
#[derive(Clone, Copy, Default)]
struct HeaderHistory<'w> {
    /// The offset of its last rewritten change.
    offset: Option<usize>,
    base: Option<&'w [u8]>,
}

pub(super) fn encode(
    written: Vec<u8>,
    open: &mut OpenKeys,
    cache: &PageCache,
    stamp: Timestamp,
    may_splice: bool,
) -> Encoded {
    if open.rewrites.is_empty() {
        return Encoded { changes: written, spliced: Vec::new() };
    }
    // The sort is stable, so the note that a header is replaced comes after the header.
    open.rewrites.sort_by_key(|rewrite| rewrite.offset);
    let open = &*open;
    let count = open.rewrites.len();
    let mut encoder = Encoder {
        open,
        cache,
        may_splice,
        changes: Vec::with_capacity(count * USUAL_SPLICE_BYTES),
        spliced: Vec::with_capacity(open.pages.len() + open.key_count()),
        last_key: None,
        splice: Vec::with_capacity(4 * USUAL_SPLICE_BYTES),
        record: Vec::with_capacity(4 * USUAL_SPLICE_BYTES),
    };
    let mut histories = vec![HeaderHistory::default(); open.key_count()];
    let mut rest = written.as_slice();
    for of_change in open.rewrites.chunk_by(|one, other| one.offset == other.offset) {
        let (Some(first), Some(last)) = (of_change.first(), of_change.last()) else { continue };
        let unchanged;
        (unchanged, rest) = rest.split_at(first.offset - (written.len() - rest.len()));
        encoder.changes.extend_from_slice(unchanged);
        let change = Changed::take(&mut rest).expect("a rewrite has the offset of a change");
        let is_obsolete = matches!(last.subject, Subject::Replaced) && change.was == change.is;
        match first.subject {
            Subject::Page { index, revision } if open.pages.get(index).changed_at == Some(revision) => {
                encoder.add_page(open.pages.get(index), stamp);
            }
            Subject::Header { key, earlier } => {
                let history = histories.get_mut(key.0).expect("each key has a history");
                history.advance(open.key(key).header.as_deref(), earlier, first.offset);
                if is_obsolete {
                    encoder.changes.push(BLANK);
                } else {
                    encoder.add_header(key, &change, history.base);
                    history.base = change.record;
                }
            }
            Subject::Replaced if !is_obsolete => _ = change.encode(&mut encoder.changes),
            Subject::Replaced | Subject::Page { .. } => encoder.changes.push(BLANK),
        }
    }
    encoder.changes.extend_from_slice(rest);
    Encoded { changes: encoder.changes, spliced: encoder.spliced }
}

impl<'w> HeaderHistory<'w> {
    /// Moves to the change at `offset`, which follows the one at `earlier`.
    fn advance(&mut self, stored: Option<&'w [u8]>, earlier: Option<usize>, offset: usize) {
        if earlier != self.offset.replace(offset) {
            // A deletion or another kind of change lies between.
            self.base = None;
        } else if earlier.is_none() {
            self.base = stored;
        }
    }
}

impl Encoder<'_> {
    fn add_header(&mut self, key: KeyNumber, change: &Changed<'_>, base: Option<&[u8]>) {
        if let Some(base) = base.and_then(ShardRecord::decode)
            && let Some(next) = change.record.and_then(ShardRecord::decode)
            && self
                .find_splice(&next, |out| splice::between_nodes(base.revision, base.value, next.value, out))
        {
            let change = Changed { form: Form::Splice { omits_key: false }, ..*change };
            self.add_splice(key, &change, self.open.key(key).position, &self.open.key(key).name, &next);
        } else {
            change.encode(&mut self.changes);
        }
    }

    fn add_page(&mut self, page: &ChangedPage, stamp: Timestamp) {
        let cached = self.cache.page(page.id);
        let is = page.difference(cached.value().is_some()).is;
        let mut change = Changed { name: &page.name, record: None, was: page.was, is, form: Form::Whole };
        if let Some(next) = page.record(self.cache, stamp) {
            let has_splice = match cached.record.and_then(|record| record.base) {
                Some(base) => self.find_splice(&next, |out| cached.encode_splice(base, out)),
                // A new page of a bitmap is mostly zeros.
                None if PagedString::is_page(cached.number()) => {
                    self.find_splice(&next, |out| splice::between_string_pages(0, &[], next.value, out))
                }
                None => false,
            };
            if has_splice {
                let omits_key = self.last_key == Some(page.key);
                if omits_key {
                    change.name = page.name.split_at(self.open.key(page.key).name.len()).1;
                }
                change.form = Form::Splice { omits_key };
                return self.add_splice(page.key, &change, page.position, &page.name, &next);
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

    fn add_splice(
        &mut self,
        key: KeyNumber,
        change: &Changed<'_>,
        position: Position,
        name: &Bytes,
        next: &ShardRecord<'_>,
    ) {
        self.record.clear();
        ShardRecord { value: &self.splice, ..*next }.encode(&mut self.record);
        Changed { record: Some(&self.record), ..*change }.encode(&mut self.changes);
        self.spliced.push(Spliced { position, name: name.clone(), record: next.to_bytes() });
        self.last_key = Some(key);
    }
}
