//! Reads a key from the records of a snapshot or a backup, in pieces of a bounded size.
//!
//! It reads at time 0, when nothing has expired. So reading changes nothing, and the caller decides about expiry.

mod changes;
mod leaves;
mod stream_changes;

use std::ops::Range;

use bytes::Bytes;
use slipring_formats::rdb::{self, Field, Value};
use slipring_model::{Error, Position, record_name};
use slipring_service::keyspace::{Header, Home, Keyspace, PagedString, Source, damaged, expiry_of_hash};
use slipring_service::{Context, Kind, SavedRecord};

use crate::fault::Done;
use crate::hash::Hash;
use crate::indexing::failure;
use crate::list::List;
use crate::members::parts;
use crate::pages::Pages;
use crate::set::Set;
use crate::sorted_set::{SortedSet, score_in};
use crate::stream::{Id, Stream};
use crate::tree::Tree;

/// A piece has at most this many elements.
pub const PIECE_ELEMENTS: usize = 1000;
/// A piece has fewer elements if its pages would exceed this many bytes, judging by the elements before it.
const PIECE_BYTES: usize = 1024 * 1024;
/// The elements that tell the size of the others.
const FIRST_ELEMENTS: usize = 8;

/// The keyspace of a saved key has it under this name.
static KEY: Bytes = Bytes::new();

/// Returns a page by the name of its owner, which is an object or a header, and its number.
pub type SavedPages<'p> = dyn Fn(&[u8], u64) -> Result<Option<Bytes>, Error> + 'p;

/// A key of a strong bucket.
#[derive(Clone, Copy)]
pub struct SavedKey<'k> {
    /// Its header.
    pub header: &'k SavedRecord,
    /// Its pages.
    pub page: &'k SavedPages<'k>,
}

impl SavedKey<'_> {
    /// The expiry of the key itself. The header of a hash may expire earlier, with its last field.
    #[must_use]
    pub fn expires_at(&self) -> Option<u64> {
        match self.header.kind() {
            Kind::Hash => expiry_of_hash(&self.header.value()),
            _ => self.header.expires_at(),
        }
    }

    /// The number of elements of a collection, or the bytes of a string.
    ///
    /// # Errors
    /// The header is malformed.
    pub fn length(&self) -> Result<usize, Error> {
        match self.header.kind() {
            Kind::String => Ok(self.header.value().len()),
            Kind::PagedString => Ok(PagedString::decode(&self.header.value())?.length),
            kind => Ok(trees(&self.keyspace(), kind).map_err(failure)?.1[0].len()),
        }
    }

    /// The piece that begins at a rank, and the rank of the next one. A string is one piece. The last piece of a stream has its
    /// counters and groups.
    ///
    /// # Errors
    /// A page is missing or malformed.
    pub fn piece(&self, from: usize) -> Result<(Value, Option<usize>), Error> {
        let kind = self.header.kind();
        if kind == Kind::String {
            return Ok((Value::String(self.header.value()), None));
        }
        let keys = &self.keyspace();
        if kind == Kind::PagedString {
            return Ok((Value::String(keys.get_whole(&KEY)?.ok_or_else(damaged)?.value), None));
        }
        let length = self.length()?;
        let limit = length.min(from + PIECE_ELEMENTS);
        let mut value = empty(kind);
        let mut end = from;
        let mut bytes = 0;
        while end < limit && bytes < PIECE_BYTES {
            // Each round at most doubles the piece, so large elements cannot exceed its bytes by much.
            let ranks = end..limit.min(end + FIRST_ELEMENTS.max(end - from));
            end = ranks.end;
            bytes += read_into(&mut value, keys, ranks).map_err(failure)?;
        }
        if let Value::Stream(stream) = &mut value {
            let entries = std::mem::take(&mut stream.entries);
            *stream = match end < length {
                true => rdb::Stream::of_entries(entries),
                false => {
                    rdb::Stream { entries, ..without_entries(&Stream::open(keys, &KEY).map_err(failure)?)? }
                }
            };
        }
        Ok((value, (end < length).then_some(end)))
    }

    /// The object with its pages, unless they lie under the header.
    #[must_use]
    pub fn object(&self) -> Option<Bytes> {
        Home::split(self.header.kind(), &self.header.value()).0.map(|home| home.object)
    }

    pub(crate) fn keyspace(&self) -> Keyspace<'_> {
        let context = Context { now_ms: 0, random: 0, default_ttl_ms: None, keeps_siblings: false };
        Keyspace::new(self, context, false)
    }
}

impl Source for SavedKey<'_> {
    fn read(&self, _: &Bytes) -> Result<Option<Bytes>, Error> {
        Err(damaged())
    }

    fn header(&self, _: &Bytes, _: u64) -> Result<Option<Header>, Error> {
        let saved = self.header;
        Ok(Some(Header {
            kind: saved.kind(),
            value: saved.value(),
            expires_at: saved.expires_at(),
            written_at_ms: 0,
        }))
    }

    fn page(&self, owner: &Bytes, number: u64) -> Result<Option<Bytes>, Error> {
        (self.page)(if *owner == KEY { &self.header.name } else { owner }, number)
    }

    fn keys(&self, _: Position) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        Err(damaged())
    }

    fn check_time(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// The members in some cells of a collection in a quorum bucket. Cells of another kind are left out.
///
/// # Errors
/// A cell is malformed.
pub fn value_of_members<'c>(
    kind: Kind,
    cells: impl Iterator<Item = &'c SavedRecord>,
) -> Result<Value, Error> {
    let mut value = empty(kind);
    for cell in cells {
        let subkey = record_name::split(&cell.name).1.filter(|subkey| subkey.first() == Some(&(kind as u8)));
        let stored = cell.writes.last().and_then(|write| write.value.as_ref());
        let Some((subkey, stored)) = subkey.zip(stored) else { continue };
        let (member, rest) = parts(subkey, stored)?;
        let member = Bytes::copy_from_slice(member);
        match &mut value {
            Value::Set(members) => members.push(member),
            Value::SortedSet(members) => members.push((member, score_in(rest))),
            Value::Hash(fields) => {
                fields.push(Field {
                    name: member,
                    value: stored.slice_ref(rest),
                    expires_at: cell.expires_at(),
                });
            }
            _ => return Err(damaged()),
        }
    }
    Ok(value)
}

/// The counters and the consumer groups of a stream.
pub(crate) fn without_entries(stream: &Stream<'_>) -> Result<rdb::Stream, Error> {
    let pair = |Id(ms, sequence)| (ms, sequence);
    let mut groups = Vec::new();
    for group in stream.groups()? {
        let mut consumers = Vec::new();
        for consumer in stream.consumers(&group)? {
            let pending = stream.all_pending(&group, Some(&consumer)).map(|pending| {
                pending.map(|one| rdb::Pending {
                    id: pair(one.id),
                    delivered_ms: one.delivered_ms,
                    deliveries: one.deliveries,
                })
            });
            let pending = pending.collect::<Result<_, _>>()?;
            consumers.push(rdb::Consumer {
                name: consumer.name,
                seen_ms: consumer.seen_ms,
                active_ms: consumer.active_ms,
                pending,
            });
        }
        groups.push(rdb::Group {
            last_id: pair(group.last_id),
            entries_read: group.entries_read,
            name: group.name,
            consumers,
        });
    }
    Ok(rdb::Stream {
        entries: Vec::new(),
        last_id: pair(stream.last_id),
        max_deleted_id: pair(stream.max_deleted_id),
        entries_added: stream.entries_added,
        groups,
    })
}

/// The two trees of a collection. The first one has its elements.
fn trees<'k>(keys: &'k Keyspace<'k>, kind: Kind) -> Done<(Pages<'k>, [Tree; 2])> {
    let (pages, mut header) = Pages::open(keys, &KEY, kind)?;
    Ok((pages, [Tree::take(&mut header)?, Tree::take(&mut header)?]))
}

fn empty(kind: Kind) -> Value {
    match kind {
        Kind::List => Value::List(Vec::new()),
        Kind::Set => Value::Set(Vec::new()),
        Kind::SortedSet => Value::SortedSet(Vec::new()),
        Kind::Hash => Value::Hash(Vec::new()),
        Kind::Stream => Value::Stream(rdb::Stream::default()),
        _ => Value::String(Bytes::new()),
    }
}

/// Appends the elements of some ranks to a value of their kind. Returns their bytes.
fn read_into(value: &mut Value, keys: &Keyspace<'_>, ranks: Range<usize>) -> Done<usize> {
    let mut bytes = 0;
    let mut copy = |element: &[u8]| {
        bytes += element.len();
        Bytes::copy_from_slice(element)
    };
    match value {
        Value::String(_) => {}
        Value::List(elements) => List::open(keys, &KEY)?.each(ranks, false, |element| {
            elements.push(copy(element));
            Ok(true)
        })?,
        Value::Set(members) => Set::open(keys, &KEY)?.some(ranks, |member| {
            members.push(copy(member));
            Ok(true)
        })?,
        Value::SortedSet(members) => SortedSet::open(keys, &KEY)?.each(ranks, false, |member, score| {
            members.push((copy(member), score));
            Ok(true)
        })?,
        Value::Hash(fields) => Hash::open(keys, &KEY)?.each(ranks, |name, value, expires_at| {
            fields.push(Field { name: copy(name), value: copy(value), expires_at });
            Ok(())
        })?,
        Value::Stream(stream) => {
            Stream::open(keys, &KEY)?.each(ranks, false, |Id(ms, sequence), fields| {
                let mut words = Vec::new();
                fields.each_word(|word| {
                    words.push(copy(word));
                    Ok(())
                })?;
                stream.entries.push(((ms, sequence), words));
                Ok(())
            })?
        }
    }
    Ok(bytes)
}
