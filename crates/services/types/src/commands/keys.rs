//! The part of the commands for keys of any kind that looks into a collection. The key-value service has the commands.

use bytes::Bytes;
use slipring_kv::RECORD_BYTES;
use slipring_model::Error;
use slipring_service::keyspace::PagedString;
use slipring_service::{Kind, RedisReply};

use super::dump;
use crate::call::Call;
use crate::fault::Done;
use crate::hash::{Hash, first_field_expiry};
use crate::node::{Node, children, height};
use crate::pages::Pages;
use crate::set::Set;
use crate::sorted_set::SortedSet;
use crate::tree::Tree;

/// Redis keeps a list in one piece up to this many bytes.
const LIST_PIECE_BYTES: usize = 8 * 1024;

/// The approximate bytes of each kind of node that an estimate reads.
const SAMPLE_BYTES: usize = 256 * 1024;
/// The approximate bytes of each kind of node that a glance, which is a quick estimate, reads.
const GLANCE_BYTES: usize = 3 * 1024;
/// With up to this many entries, even a glance finds each large one.
const SEARCHED_ENTRIES_MAX: usize = 24 * 1024;
/// One huge entry must not stand for all others.
const SAMPLE_ENTRIES_MIN: usize = 8;

/// Some leaves of a tree, of which an estimate has read the first ones.
#[derive(Default)]
struct Sample {
    entries: usize,
    read_entries: usize,
    read_bytes: usize,
}

impl Sample {
    fn bytes(&self) -> usize {
        self.read_bytes.saturating_mul(self.entries) / self.read_entries.max(1)
    }
}

/// Makes the reply about a collection of some kind.
pub(super) type Describe = fn(&Call<'_>, &Bytes, Kind) -> Done<RedisReply>;

/// The function for a command whose reply depends on the content of a collection.
pub(super) fn describer(command: &str) -> Option<Describe> {
    match command {
        "dump" => Some(dump::dump),
        "memory|usage" => Some(usage),
        "object|encoding" => Some(encoding),
        "type" => Some(|_, _, kind| Ok(RedisReply::Word(kind.name()))),
        _ => None,
    }
}

/// The pages of a collection, and its two trees.
fn trees<'c>(call: &Call<'c>, key: &Bytes, kind: Kind) -> Done<(Pages<'c>, [Tree; 2])> {
    let (pages, mut header) = Pages::open(call.keys, key, kind)?;
    Ok((pages, [Tree::take(&mut header)?, Tree::take(&mut header)?]))
}

fn bytes(call: &Call<'_>, key: &Bytes, kind: Kind, sample_bytes: usize) -> Done<usize> {
    let (pages, trees) = trees(call, key, kind)?;
    Ok(trees.iter().map(|tree| estimate_bytes(tree, &pages, sample_bytes)).sum::<Result<usize, Error>>()?)
}

fn is_long_list(call: &Call<'_>, key: &Bytes) -> Done<bool> {
    let (pages, [elements, _]) = trees(call, key, Kind::List)?;
    if elements.len() > LIST_PIECE_BYTES {
        return Ok(true);
    }
    // Redis adds about two bytes to each element.
    let mut bytes = 0;
    elements.each(&pages, 0..elements.len(), false, &mut |_, element| {
        bytes += 2 + element.len();
        Ok(bytes < LIST_PIECE_BYTES)
    })?;
    Ok(bytes >= LIST_PIECE_BYTES)
}

/// The bytes of the leaves of a tree. It is exact for a small tree.
fn estimate_bytes(tree: &Tree, pages: &Pages<'_>, sample_bytes: usize) -> Result<usize, Error> {
    if height(tree.root()) == 0 {
        return Ok(tree.root().len());
    }
    // A large entry has a leaf of its own. A common sample would miss a few of them among many small entries.
    let mut single = Sample::default();
    let mut shared = Sample::default();
    let inner_bytes_max = if tree.len() <= SEARCHED_ENTRIES_MAX { SAMPLE_BYTES } else { sample_bytes };
    let mut inner_bytes = 0;
    let mut unread = Vec::new();
    let mut node = Node::Borrowed(tree.root());
    loop {
        for child in children(&node)? {
            if height(&node) > 1 {
                unread.push(child.page);
                continue;
            }
            let sample = if child.count == 1 { &mut single } else { &mut shared };
            sample.entries += child.count;
            if sample.read_bytes < sample_bytes || sample.read_entries < SAMPLE_ENTRIES_MIN {
                sample.read_entries += child.count;
                sample.read_bytes += pages.get(child.page)?.len();
            }
        }
        let seen_entries = single.entries + shared.entries;
        match unread.pop() {
            Some(page) if inner_bytes < inner_bytes_max || seen_entries == 0 => node = pages.get(page)?,
            _ => {
                return Ok((single.bytes() + shared.bytes()).saturating_mul(tree.len()) / seen_entries.max(1));
            }
        }
        inner_bytes += node.len();
    }
}

fn usage(call: &Call<'_>, key: &Bytes, kind: Kind) -> Done<RedisReply> {
    if let Some(header) = call.keys.get(key)?.filter(|_| kind == Kind::PagedString) {
        return Ok(RedisReply::Integer(
            (PagedString::decode(&header.value)?.length + key.len()) as i64 + RECORD_BYTES,
        ));
    }
    // The only option is SAMPLES.
    let sample_bytes = if call.len() > 3 { SAMPLE_BYTES } else { GLANCE_BYTES };
    Ok(RedisReply::Integer((bytes(call, key, kind, sample_bytes)? + key.len()) as i64 + RECORD_BYTES))
}

fn encoding(call: &Call<'_>, key: &Bytes, kind: Kind) -> Done<RedisReply> {
    let keys = call.keys;
    let by_size = |is_large, large| if is_large { large } else { "listpack" };
    let name = match kind {
        Kind::List => by_size(is_long_list(call, key)?, "quicklist"),
        Kind::SortedSet => by_size(SortedSet::open(keys, key)?.is_large(), "skiplist"),
        Kind::Set => match Set::open(keys, key)? {
            set if set.integers()?.is_some() => "intset",
            set => by_size(set.table.is_large, "hashtable"),
        },
        Kind::Hash => match Hash::open(keys, key)? {
            hash if !hash.table.is_large && hash.has_expiring_fields() => "listpackex",
            hash => by_size(hash.table.is_large, "hashtable"),
        },
        Kind::PagedString => "raw",
        _ => kind.name(),
    };
    Ok(RedisReply::Text(name.into()))
}

/// Replaces a key by a copy of another one. After a move, the caller must delete `from`, which may have lost its pages.
pub(super) fn copy(call: &Call<'_>, from: &Bytes, to: &Bytes, is_move: bool) -> Done {
    let keys = call.keys;
    let Some(mut header) = keys.get(from)? else { return Ok(()) };
    keys.remove(to)?;
    if header.kind.is_string() {
        if !(is_move && keys.hand_over_pages(from, to)?) {
            header = keys.get_whole(from)?.unwrap_or(header);
        }
    } else {
        if keys.records_edits {
            keys.put_edits(to, &dump::edits_for_copy(call, from, header.kind)?)?;
        }
        if !(is_move && keys.hand_over_pages(from, to)?) {
            let (pages, trees) = trees(call, from, header.kind)?;
            for tree in &trees {
                tree.each_page(&pages, &mut |number, page| keys.put_page(to, number, Some(page)))?;
            }
        }
        if keys.merges {
            crate::indexing::copy(keys, header.kind, from, to)?;
        }
    }
    let may_have_expiring_fields = header.kind == Kind::Hash && !keys.merges;
    keys.put(to, header)?;
    if may_have_expiring_fields && let Some(at_ms) = first_field_expiry(keys, to)? {
        keys.note_field_expiry(to, at_ms);
    }
    Ok(())
}
