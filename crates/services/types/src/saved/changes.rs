//! The Redis commands that turn one version of a large key into a later one.
//!
//! Invariant: after the commands, the key has the later value. It may have lost its expiry on the way, so the caller sets that.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use slipring_formats::double;
use slipring_formats::rdb::Value;
use slipring_model::{Error, planted};
use slipring_service::Kind;
use slipring_service::keyspace::{Keyspace, PagedString};

use super::leaves::{Leaves, Replacement};
use super::{KEY, PIECE_ELEMENTS, SavedKey, empty, read_into, stream_changes, trees};
use crate::fault::Done;
use crate::indexing::failure;

/// A collection with fewer elements is cheaper to write whole.
const ELEMENTS_MIN: usize = 64;
/// So is a change that covers more elements. It would also need too much memory.
const REPLACED_MAX: usize = 256 * 1024;

/// Commands on one key.
pub(super) struct Commands<'k> {
    key: &'k Bytes,
    all: Vec<Vec<Bytes>>,
}

/// Two versions of a collection.
pub(super) struct Versions<'v> {
    pub(super) old: &'v Keyspace<'v>,
    pub(super) new: &'v Keyspace<'v>,
    kind: Kind,
    changed_pages: &'v BTreeSet<u64>,
}

impl SavedKey<'_> {
    /// The commands that lead from an old version to this one. `None` if the key should be written whole.
    ///
    /// `changed_pages` has the numbers of all its pages that were written since. `marker` is no element of any list.
    ///
    /// # Errors
    /// A page is missing or malformed.
    pub fn commands_since(
        &self,
        old: &SavedKey<'_>,
        key: &Bytes,
        changed_pages: &BTreeSet<u64>,
        marker: &Bytes,
    ) -> Result<Option<Vec<Vec<Bytes>>>, Error> {
        let kind = self.header.kind();
        if kind == Kind::String
            || kind != old.header.kind()
            || self.object() != old.object()
            || old.length()?.min(self.length()?) < ELEMENTS_MIN
        {
            return Ok(None);
        }
        let mut commands = Commands { key, all: Vec::new() };
        let is_described = if kind == Kind::PagedString {
            self.describe_string(old, changed_pages, &mut commands)?
        } else {
            let versions = Versions { old: &old.keyspace(), new: &self.keyspace(), kind, changed_pages };
            versions.describe(old.length()?, marker, &mut commands).map_err(failure)?
        };
        Ok(is_described.then_some(commands.all))
    }

    fn describe_string(
        &self,
        old: &SavedKey<'_>,
        changed_pages: &BTreeSet<u64>,
        commands: &mut Commands<'_>,
    ) -> Result<bool, Error> {
        let (old_header, new_header) = (old.header.value(), self.header.value());
        let (old, new) = (PagedString::decode(&old_header)?, PagedString::decode(&new_header)?);
        if old.is_one_piece || new.is_one_piece {
            return Ok(old.is_one_piece && new.is_one_piece && changed_pages.is_empty());
        }
        // A string that replaces another one has pages with other numbers.
        if old.page_at(0) != new.page_at(0) || new.length < old.length {
            return Ok(false);
        }
        let keys = self.keyspace();
        for offset in (0..new.length).step_by(PagedString::PAGE_BYTES) {
            let end = new.length.min(offset + PagedString::PAGE_BYTES);
            // A string can grow by zeros, which no page stores.
            if changed_pages.contains(&new.page_at(offset)) || end == new.length && end > old.length {
                let mut part = vec![0; end - offset];
                keys.read_string(&KEY, offset, &mut part)?;
                commands.add("SETRANGE", [number(offset), part.into()]);
            }
        }
        Ok(true)
    }
}

impl Versions<'_> {
    /// The replacements in the first or the second tree. `None` if they cover too many entries.
    pub(super) fn replacements(&self, is_first_tree: bool) -> Done<Option<Vec<Replacement>>> {
        let leaves = |keys| -> Done<Leaves> {
            let (pages, [first, second]) = trees(keys, self.kind)?;
            Ok(Leaves::of(&pages, if is_first_tree { &first } else { &second })?)
        };
        let mut all = leaves(self.new)?.since(&leaves(self.old)?, self.changed_pages)?;
        // Planted bug: an export sends only the changes in one part of a collection.
        if planted("ExportSendsOnePart") {
            all.truncate(1);
        }
        let count: usize = all.iter().map(|one| one.old.len() + one.new.len()).sum();
        Ok((count <= REPLACED_MAX).then_some(all))
    }

    /// Returns `false` if the key must be written whole.
    fn describe(&self, old_length: usize, marker: &Bytes, commands: &mut Commands<'_>) -> Done<bool> {
        let Some(replacements) = self.replacements(true)? else { return Ok(false) };
        if self.kind == Kind::List {
            let mut length = old_length;
            // From the end, so that the ranks of the earlier replacements stay valid.
            for Replacement { old, new } in replacements.into_iter().rev() {
                let first = old.start;
                let with_follower = |ranks: Range<usize>| std::iter::once(ranks.start..ranks.end + 1);
                let old = self.read(self.old, with_follower(old))?;
                if let (Value::List(old), Value::List(new)) = (old, self.read(self.new, with_follower(new))?)
                {
                    commands.splice(first, length, &old, &new, marker);
                    length = length + new.len() - old.len();
                }
            }
            return Ok(true);
        }
        let old = self.read(self.old, replacements.iter().map(|one| one.old.clone()))?;
        let new = self.read(self.new, replacements.iter().map(|one| one.new.clone()))?;
        match (old, new) {
            (Value::Set(old), Value::Set(new)) => {
                let alone = |member| (member, ());
                let (written, removed) = difference(old.into_iter().map(alone), new.into_iter().map(alone));
                commands.add_each("SADD", written.into_iter().map(|(member, ())| [member]));
                commands.add_each("SREM", removed.into_keys().map(|member| [member]));
            }
            (Value::SortedSet(old), Value::SortedSet(new)) => {
                let (written, removed) = difference(old, new);
                let words = written.into_iter().map(|(member, score)| [double::text(score).into(), member]);
                commands.add_each("ZADD", words);
                commands.add_each("ZREM", removed.into_keys().map(|member| [member]));
            }
            (Value::Hash(old), Value::Hash(new)) => {
                let [old, new] = [old, new].map(|fields| {
                    fields.into_iter().map(|field| (field.name, (field.value, field.expires_at)))
                });
                let (written, removed) = difference(old, new);
                commands
                    .add_each("HSET", written.iter().map(|(name, (value, _))| [name.clone(), value.clone()]));
                for (name, (_, expires_at)) in written {
                    if let Some(at_ms) = expires_at {
                        commands.add("HPEXPIREAT", [number(at_ms), "FIELDS".into(), "1".into(), name]);
                    }
                }
                commands.add_each("HDEL", removed.into_keys().map(|name| [name]));
            }
            (Value::Stream(old), Value::Stream(new)) => {
                let (added, removed) = difference(old.entries, new.entries);
                return stream_changes::describe(self, added, removed.into_keys().collect(), commands);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn read(&self, keys: &Keyspace<'_>, ranges: impl Iterator<Item = Range<usize>>) -> Done<Value> {
        let mut value = empty(self.kind);
        for ranks in ranges {
            read_into(&mut value, keys, ranks)?;
        }
        Ok(value)
    }
}

impl Commands<'_> {
    /// A command whose first argument is the key. Its name may have two words.
    pub(super) fn add(&mut self, name: &'static str, arguments: impl IntoIterator<Item = Bytes>) {
        self.all.push(name.split(' ').map(Bytes::from).chain([self.key.clone()]).chain(arguments).collect());
    }

    /// As few commands as take the words of all elements.
    pub(super) fn add_each<const WORDS: usize>(
        &mut self,
        name: &'static str,
        elements: impl Iterator<Item = [Bytes; WORDS]>,
    ) {
        let mut words = elements.flatten().peekable();
        while words.peek().is_some() {
            self.add(name, words.by_ref().take(WORDS * PIECE_ELEMENTS));
        }
    }

    /// Replaces elements from the rank `first` on, in a list of this length. Unless they end the list, both versions end with one
    /// element that stays.
    fn splice(
        &mut self,
        mut first: usize,
        length: usize,
        mut old: &[Bytes],
        mut new: &[Bytes],
        marker: &Bytes,
    ) {
        let (all_first, all_old) = (first, old);
        let is_at_tail = first + old.len() == length;
        // In a run of equal elements, a change looks the same everywhere. Pushes and pops at the ends are the cheapest.
        let mut trim_front = |old: &mut &[Bytes], new: &mut &[Bytes]| {
            let same = old.iter().zip(*new).take_while(|(old, new)| old == new).count();
            (*old, *new) = (old.split_at(same).1, new.split_at(same).1);
            first += same;
        };
        if is_at_tail {
            trim_front(&mut old, &mut new);
        }
        let same = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
        (old, new) = (old.split_at(old.len() - same).0, new.split_at(new.len() - same).0);
        trim_front(&mut old, &mut new);

        let alone = |element: &Bytes| [element.clone()];
        if old.len() != new.len() && first == 0 {
            if !old.is_empty() {
                self.add("LTRIM", [number(old.len()), "-1".into()]);
            }
            return self.add_each("LPUSH", new.iter().rev().map(alone));
        }
        if old.len() != new.len() && first + old.len() == length {
            if !old.is_empty() {
                self.add("LTRIM", ["0".into(), number(first - 1)]);
            }
            return self.add_each("RPUSH", new.iter().map(alone));
        }
        for (rank, (old, new)) in (first..).zip(old.iter().zip(new)) {
            if old != new {
                self.add("LSET", [number(rank), new.clone()]);
            }
        }
        // Redis removes and inserts in the middle only by value, so a marker takes the place of a rank.
        if old.len() > new.len() {
            for rank in first + new.len()..first + old.len() {
                self.add("LSET", [number(rank), marker.clone()]);
            }
            self.add("LREM", [number(old.len() - new.len()), marker.clone()]);
        } else if old.len() < new.len() {
            let follower = all_old.get(first + old.len() - all_first);
            let follower = follower.expect("the elements end with one that stays, or this was a push");
            self.add("LSET", [number(first + old.len()), marker.clone()]);
            for element in new.split_at(old.len()).1 {
                self.add("LINSERT", ["BEFORE".into(), marker.clone(), element.clone()]);
            }
            self.add("LSET", [number(first + new.len()), follower.clone()]);
        }
    }
}

/// The pairs of `new` that `old` lacks, and the pairs of `old` whose names `new` lacks.
pub(super) fn difference<N: Ord, V: PartialEq>(
    old: impl IntoIterator<Item = (N, V)>,
    new: impl IntoIterator<Item = (N, V)>,
) -> (Vec<(N, V)>, BTreeMap<N, V>) {
    let mut removed: BTreeMap<N, V> = old.into_iter().collect();
    let written =
        new.into_iter().filter(|(name, value)| removed.remove(name).as_ref() != Some(value)).collect();
    (written, removed)
}

pub(super) fn number(number: impl ToString) -> Bytes {
    number.to_string().into()
}
