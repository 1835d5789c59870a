//! A counted B-tree in pages: a sequence of entries, each with a key and a value.
//!
//! Entries are read and changed by their rank. If their keys are in order, `find` gives the rank of a key. Each of these steps takes
//! O(log n), and needs nothing in memory beforehand.
//!
//! A node is its height and then its entries, each two strings with their lengths. An entry of an inner node has the beginning of the
//! child's first key, its page and its count. A node is freed when it is empty, and never merged.
//!
//! Invariant: only the root may be empty, and a node over `NODE_BYTES` has one entry.
//! Source: Sen and Tarjan, "Deletion without rebalancing in multiway search trees" (2014).

use std::ops::Range;

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::keyspace::damaged;

use crate::encoding::{fields, put_bytes, record, take_bytes};
use crate::pages::Pages;

/// A change rewrites one node on each level, so nodes are small.
const NODE_BYTES: usize = 1024;
/// An inner node has at most so many bytes of a key.
const SEPARATOR_BYTES: usize = 40;

/// A key and its value.
pub(crate) type Entry<'e> = (&'e [u8], &'e [u8]);
/// Gets entries until it returns `false`.
pub(crate) type Visit<'v> = dyn FnMut(&[u8], &[u8]) -> Result<bool, Error> + 'v;

#[derive(Clone, Default)]
pub(crate) struct Tree {
    root: Bytes,
    len: usize,
}

#[derive(Clone, Copy)]
struct Child<'n> {
    separator: &'n [u8],
    page: u64,
    count: usize,
}

/// The entries of a node that are not read yet.
struct Entries<'n>(&'n [u8]);

impl Tree {
    /// Reads a tree from a header, and moves past it. A header that has ended has empty trees.
    pub(crate) fn take(header: &mut Bytes) -> Result<Self, Error> {
        if header.is_empty() {
            return Ok(Self::default());
        }
        let ([len], mut rest) = fields(header)?;
        let root = header.slice_ref(take_bytes(&mut rest).ok_or_else(damaged)?);
        *header = header.slice_ref(rest);
        Ok(Self { root, len: len as usize })
    }

    /// A header with some trees, and then some numbers.
    pub(crate) fn header(trees: &[&Self], numbers: &[u64]) -> Vec<u8> {
        let mut out = Vec::with_capacity(32 + trees.iter().map(|tree| tree.root.len()).sum::<usize>());
        for tree in trees {
            crate::encoding::put_number(&mut out, tree.len as u64);
            put_bytes(&mut out, &tree.root);
        }
        numbers.iter().for_each(|number| crate::encoding::put_number(&mut out, *number));
        out
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The number of entries before a key, and the value of the key.
    pub(crate) fn find(&self, pages: &Pages<'_>, key: &[u8]) -> Result<(usize, Option<Bytes>), Error> {
        let (mut node, mut rank) = (self.root.clone(), 0);
        while height(&node) > 0 {
            let (before, page) = child_with(pages, &node, key)?;
            (rank, node) = (rank + before, pages.get(page)?);
        }
        for (stored, value) in Entries::of(&node) {
            if stored >= key {
                return Ok((rank, (stored == key).then(|| node.slice_ref(value))));
            }
            rank += 1;
        }
        Ok((rank, None))
    }

    pub(crate) fn rank(&self, pages: &Pages<'_>, key: &[u8]) -> Result<usize, Error> {
        Ok(self.find(pages, key)?.0)
    }

    /// The number of entries up to a key.
    pub(crate) fn rank_after(&self, pages: &Pages<'_>, key: &[u8]) -> Result<usize, Error> {
        self.find(pages, key).map(|(rank, value)| rank + usize::from(value.is_some()))
    }

    /// Writes the value of a key. Returns the value before.
    pub(crate) fn put(
        &mut self,
        pages: &mut Pages<'_>,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<Bytes>, Error> {
        let (rank, before) = self.find(pages, key)?;
        self.splice(pages, rank..rank + usize::from(before.is_some()), &[(key, value)]).map(|()| before)
    }

    /// Removes a key. Returns its value.
    pub(crate) fn remove(&mut self, pages: &mut Pages<'_>, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let (rank, before) = self.find(pages, key)?;
        self.splice(pages, rank..rank + usize::from(before.is_some()), &[]).map(|()| before)
    }

    /// Visits the entries of some ranks, from the first or from the last.
    pub(crate) fn each(
        &self,
        pages: &Pages<'_>,
        ranks: Range<usize>,
        is_reversed: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), Error> {
        if ranks.is_empty() { Ok(()) } else { walk(pages, &self.root, ranks, is_reversed, visit).map(drop) }
    }

    /// Copies of the entries of some ranks.
    pub(crate) fn entries(
        &self,
        pages: &Pages<'_>,
        ranks: Range<usize>,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let mut entries = Vec::new();
        self.each(pages, ranks, false, &mut |key, value| {
            entries.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            Ok(true)
        })?;
        Ok(entries)
    }

    /// The entry with a rank.
    pub(crate) fn at(&self, pages: &Pages<'_>, rank: usize) -> Result<Option<(Bytes, Bytes)>, Error> {
        Ok(self.entries(pages, rank..rank.saturating_add(1))?.pop())
    }

    /// Replaces the entries of some ranks, which must exist, by others.
    pub(crate) fn splice(
        &mut self,
        pages: &mut Pages<'_>,
        ranks: Range<usize>,
        new: &[Entry<'_>],
    ) -> Result<(), Error> {
        if ranks.is_empty() && new.is_empty() {
            return Ok(());
        }
        self.len = self.len - ranks.len() + new.len();
        let mut root = spliced(pages, &self.root, ranks, new)?;
        while root.len() > NODE_BYTES && Entries::of(&root).nth(1).is_some() {
            let mut parent = vec![height(&root) + 1];
            store(pages, None, (&root, self.len), &mut parent)?;
            root = parent.into();
        }
        while height(&root) > 0 && Entries::of(&root).nth(1).is_none() {
            let Some(only) = children(&root)?.pop().map(|child| child.page) else { break };
            root = pages.get(only)?;
            pages.free(only);
        }
        self.root = if self.len == 0 { Bytes::new() } else { root };
        Ok(())
    }

    /// Visits all pages with their numbers.
    pub(crate) fn each_page(
        &self,
        pages: &Pages<'_>,
        visit: &mut dyn FnMut(u64, Bytes) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut nodes = vec![self.root.clone()];
        while let Some(node) = nodes.pop() {
            for child in children(&node)? {
                let page = pages.get(child.page)?;
                nodes.extend((height(&page) > 0).then(|| page.clone()));
                visit(child.page, page)?;
            }
        }
        Ok(())
    }

    /// An estimate of the stored bytes, from the first leaf.
    pub(crate) fn bytes(&self, pages: &Pages<'_>) -> Result<usize, Error> {
        let leaf = first_leaf(pages, self.root.clone())?;
        Ok(leaf.len().saturating_mul(self.len) / Entries::of(&leaf).count().max(1))
    }
}

impl<'n> Child<'n> {
    #[inline]
    fn of((separator, value): Entry<'n>) -> Result<Self, Error> {
        fields(value).map(|([page, count], _)| Self { separator, page, count: count as usize })
    }
}

impl<'n> Entries<'n> {
    fn of(node: &'n [u8]) -> Self {
        Self(node.get(1..).unwrap_or_default())
    }

    /// Moves past some entries, and returns their bytes.
    fn take_raw(&mut self, count: usize) -> &'n [u8] {
        let all = self.0;
        self.by_ref().take(count).for_each(drop);
        all.split_at(all.len() - self.0.len()).0
    }
}

impl<'n> Iterator for Entries<'n> {
    type Item = Entry<'n>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'n>> {
        Some((take_bytes(&mut self.0)?, take_bytes(&mut self.0)?))
    }
}

fn height(node: &[u8]) -> u8 {
    node.first().copied().unwrap_or(0)
}

/// The children of a node. A leaf has none.
fn children(node: &[u8]) -> Result<Vec<Child<'_>>, Error> {
    if height(node) == 0 { Ok(Vec::new()) } else { Entries::of(node).map(Child::of).collect() }
}

/// The page of the child that would have a key, after the number of entries before that child.
fn child_with(pages: &Pages<'_>, node: &[u8], key: &[u8]) -> Result<(usize, u64), Error> {
    let (mut found, mut before, mut doubtful) = (None, 0, Vec::new());
    for entry in Entries::of(node) {
        let child = Child::of(entry)?;
        if found.is_some() && child.separator.len() == SEPARATOR_BYTES && key.starts_with(child.separator) {
            doubtful.push((before, child.page));
        } else if found.is_none() || child.separator <= key {
            found = Some((before, child.page));
        } else {
            break;
        }
        before += child.count;
    }
    // Only their whole first keys tell these children apart.
    let mut doubtful = doubtful.as_slice();
    while let (lower, [middle, upper @ ..]) = doubtful.split_at(doubtful.len() / 2) {
        let leaf = first_leaf(pages, pages.get(middle.1)?)?;
        let begins_by = Entries::of(&leaf).next().is_some_and(|(first, _)| first <= key);
        (found, doubtful) = if begins_by { (Some(*middle), upper) } else { (found, lower) };
    }
    found.ok_or_else(damaged)
}

fn first_leaf(pages: &Pages<'_>, mut node: Bytes) -> Result<Bytes, Error> {
    while height(&node) > 0 {
        node = pages.get(Child::of(Entries::of(&node).next().ok_or_else(damaged)?)?.page)?;
    }
    Ok(node)
}

fn put_entry(node: &mut Vec<u8>, (key, value): Entry<'_>) {
    put_bytes(node, key);
    put_bytes(node, value);
}

/// The part of some ranks that is in a child, counted from its first entry.
fn within(ranks: &Range<usize>, first: usize, count: usize) -> Range<usize> {
    ranks.start.saturating_sub(first).min(count)..ranks.end.saturating_sub(first).min(count)
}

/// Returns `false` if the visitor has had enough.
fn walk(
    pages: &Pages<'_>,
    node: &[u8],
    ranks: Range<usize>,
    is_reversed: bool,
    visit: &mut Visit<'_>,
) -> Result<bool, Error> {
    if height(node) == 0 {
        let mut entries: Vec<Entry<'_>> = Entries::of(node).skip(ranks.start).take(ranks.len()).collect();
        if is_reversed {
            entries.reverse();
        }
        for (key, value) in entries {
            if !visit(key, value)? {
                return Ok(false);
            }
        }
        return Ok(true);
    }
    let (mut parts, mut first) = (Vec::new(), 0);
    for entry in Entries::of(node) {
        let child = Child::of(entry)?;
        parts.extend(
            Some((child.page, within(&ranks, first, child.count))).filter(|(_, part)| !part.is_empty()),
        );
        first += child.count;
    }
    if is_reversed {
        parts.reverse();
    }
    for (page, part) in parts {
        if !walk(pages, &pages.get(page)?, part, is_reversed, visit)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A node after a change. It may be empty or too large, and its parent stores it.
fn spliced(
    pages: &mut Pages<'_>,
    node: &[u8],
    ranks: Range<usize>,
    mut new: &[Entry<'_>],
) -> Result<Bytes, Error> {
    let added: usize = new.iter().map(|(key, value)| key.len() + value.len() + 4).sum();
    let (mut out, mut entries) =
        (Vec::with_capacity(node.len() + 16 + if height(node) == 0 { added } else { 0 }), Entries::of(node));
    out.push(height(node));
    if height(node) == 0 {
        out.extend_from_slice(entries.take_raw(ranks.start));
        entries.take_raw(ranks.len());
        new.iter().for_each(|entry| put_entry(&mut out, *entry));
    }
    let mut first = 0;
    while height(node) > 0
        && (first < ranks.end || !new.is_empty())
        && let Some(entry) = entries.next()
    {
        let child = Child::of(entry)?;
        let part = within(&ranks, first, child.count);
        first += child.count;
        let own = if ranks.start < first || entries.0.is_empty() { std::mem::take(&mut new) } else { &[] };
        if own.is_empty() && part.is_empty() {
            put_entry(&mut out, entry);
        } else if own.is_empty() && part.len() == child.count {
            free(pages, child.page, height(node) - 1)?;
        } else {
            let before = pages.get(child.page)?;
            let count = child.count - part.len() + own.len();
            let after = spliced(pages, &before, part, own)?;
            store(pages, Some((child.page, &before)), (&after, count), &mut out)?;
        }
    }
    out.extend_from_slice(entries.0);
    Ok(out.into())
}

fn free(pages: &mut Pages<'_>, page: u64, height: u8) -> Result<(), Error> {
    if height > 0 {
        children(&pages.get(page)?)?.iter().try_for_each(|child| free(pages, child.page, height - 1))?;
    }
    pages.free(page);
    Ok(())
}

/// Stores a node with `total` entries below it in as many pages as it needs, and adds their entries to its parent. `before` is its page so far.
fn store(
    pages: &mut Pages<'_>,
    before: Option<(u64, &Bytes)>,
    (node, total): (&Bytes, usize),
    parent: &mut Vec<u8>,
) -> Result<(), Error> {
    let pieces = split(node);
    // A page that stays as it is keeps its number, so a large entry is not written again for its new neighbour.
    let same = before.and_then(|(_, before)| pieces.iter().position(|piece| piece == before));
    if let (Some((page, _)), true) = (before, pieces.is_empty()) {
        pages.free(page);
    }
    for (at, piece) in pieces.into_iter().enumerate() {
        let count = match height(&piece) {
            _ if piece.len() == node.len() => total,
            0 => Entries::of(&piece).count(),
            _ => {
                Entries::of(&piece).map(|entry| Ok(Child::of(entry)?.count)).sum::<Result<usize, Error>>()?
            }
        };
        let page = match before.filter(|_| at == same.unwrap_or(0)) {
            Some((page, _)) if same.is_some() => page,
            reused => pages.put(reused.map(|(page, _)| page), piece.clone()),
        };
        let (first, _) = Entries::of(&piece).next().ok_or_else(damaged)?;
        put_entry(
            parent,
            (first.get(..SEPARATOR_BYTES).unwrap_or(first), &record(&[page, count as u64], &[])),
        );
    }
    Ok(())
}

/// Cuts a node into nodes of about equal size.
fn split(node: &Bytes) -> Vec<Bytes> {
    match node.len() {
        ..=1 => return Vec::new(),
        2..=NODE_BYTES => return vec![node.clone()],
        _ => {}
    }
    let (goal, mut entries) = (node.len() / node.len().div_ceil(NODE_BYTES), Entries::of(node));
    let mut pieces: Vec<Vec<u8>> = Vec::new();
    while let entry @ [_, ..] = entries.take_raw(1) {
        match pieces.last_mut().filter(|piece| piece.len() < goal && piece.len() + entry.len() <= NODE_BYTES)
        {
            Some(piece) => piece.extend_from_slice(entry),
            None => pieces.push([&[height(node)], entry].concat()),
        }
    }
    pieces.into_iter().map(Bytes::from).collect()
}
