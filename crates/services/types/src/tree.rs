//! A counted B-tree in pages: a sequence of entries, each with a key and a value.
//!
//! Entries are read and changed by their rank. If their keys are in order, `find` gives the rank of a key. Each of these steps takes
//! O(log n), and needs nothing in memory beforehand.
//!
//! A search leaves a [`Cursor`], at which `edit` makes the change.
//!
//! Invariant: only the root may be empty, and a node over `NODE_BYTES` has one entry.
//! Source: Sen and Tarjan, "Deletion without rebalancing in multiway search trees" (2014).

mod edit;

use std::cmp::Ordering;
use std::ops::Range;

use bytes::{Buf, Bytes};
use slipring_model::Error;
use slipring_service::keyspace::damaged;
use slipring_service::varint::{put_sized, put_varint, take_sized, take_varint};
use smallvec::SmallVec;

use crate::node::{
    Child, Entries, Entry, HEIGHT_BYTES, NODE_BYTES, Node, SEPARATOR_BYTES, children, compare, height,
    separator_at,
};
use crate::pages::Pages;

/// Few trees have more pages between the root and an entry.
const USUAL_DEPTH: usize = 3;

/// Gets entries until it returns `false`.
pub(crate) type Visit<'v> = dyn FnMut(&[u8], &[u8]) -> Result<bool, Error> + 'v;

#[derive(Clone, Default)]
pub(crate) struct Tree {
    /// The root as the header has it, until the first change.
    stored_root: Option<Bytes>,
    own_root: Vec<u8>,
    len: usize,
}

/// A place in a tree. It is valid until that tree changes.
#[derive(Default)]
pub(crate) struct Cursor {
    /// The selected bytes of the root: the entry that leads to the first page, or else the selected entries.
    in_root: Range<usize>,
    path: SmallVec<Step, USUAL_DEPTH>,
    /// The number of selected entries, counted in the leaves.
    count: usize,
    /// Whether it selects whole children of an inner node.
    has_children: bool,
    /// Present if new entries would extend a list or a stream.
    edge: Option<Edge>,
    /// The value of the key that was found.
    pub(crate) value: Option<Bytes>,
}

#[derive(Clone, Copy)]
enum Edge {
    Front,
    Back,
}

/// Where a descent goes on.
enum Next {
    Child {
        page: u64,
        count: usize,
    },
    End,
    /// A page that is only lent does not suffice.
    NeedsPages,
}

/// A page on the path of a cursor.
struct Step {
    page: u64,
    /// The number of entries in the leaves below it.
    count: usize,
    /// The bytes of the page.
    length: usize,
    /// The entry that leads to the next page, or else the selected entries.
    selected: Range<usize>,
}

impl Tree {
    /// Reads a tree from a header, and moves past it. A header that has ended has empty trees.
    #[inline]
    pub(crate) fn take(header: &mut Bytes) -> Result<Self, Error> {
        if header.is_empty() {
            return Ok(Self::default());
        }
        let mut rest = &header[..];
        let len = take_varint(&mut rest).ok_or_else(damaged)? as usize;
        let root = take_sized(&mut rest).ok_or_else(damaged)?;
        let stored_root = (!root.is_empty()).then(|| header.slice_ref(root));
        header.advance(header.len() - rest.len());
        Ok(Self { stored_root, own_root: Vec::new(), len })
    }

    /// A header with some trees, and then some numbers.
    pub(crate) fn header(trees: &[&Self], numbers: &[u64]) -> Vec<u8> {
        // The spare room also takes the numbers that `Pages::save` puts in front.
        let mut capacity = 16 + 4 * numbers.len();
        for tree in trees {
            capacity += tree.root().len();
        }
        let mut out = Vec::with_capacity(capacity);
        for tree in trees {
            put_varint(&mut out, tree.len as u64);
            put_sized(&mut out, tree.root());
        }
        for number in numbers {
            put_varint(&mut out, *number);
        }
        out
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The number of entries before a key, and the value of the key.
    pub(crate) fn find(&self, pages: &Pages<'_>, key: &[u8]) -> Result<(usize, Option<Bytes>), Error> {
        let mut rank = 0;
        let cursor = self.search::<true>(pages, key, &mut rank)?;
        Ok((rank, cursor.value))
    }

    /// Selects the entry with a key, or the place for it.
    #[inline]
    pub(crate) fn seek(&self, pages: &Pages<'_>, key: &[u8]) -> Result<Cursor, Error> {
        self.search::<false>(pages, key, &mut 0)
    }

    /// As [`Tree::seek`], in a small tree whose keys have no order. The place for a new key is the end.
    pub(crate) fn seek_unordered(&self, pages: &Pages<'_>, key: &[u8]) -> Result<Cursor, Error> {
        if height(self.root()) == 0 {
            let mut cursor = Cursor::default();
            let order = |stored: &[u8]| if stored == key { Ordering::Equal } else { Ordering::Less };
            self.search_leaf(Node::Borrowed(self.root()), &mut cursor, order);
            return Ok(cursor);
        }
        let mut rank = 0;
        let mut found = None;
        self.each(pages, 0..self.len, false, &mut |stored, value| {
            found = (stored == key).then(|| Bytes::copy_from_slice(value));
            rank += usize::from(found.is_none());
            Ok(found.is_none())
        })?;
        let cursor = self.seek_ranks(pages, rank, usize::from(found.is_some()))?;
        Ok(Cursor { value: found, ..cursor })
    }

    /// Writes a key into a root that is a leaf without an order, and copies no old value. Returns whether the key is new, or `None`
    /// without a change if the tree has pages.
    #[inline]
    pub(crate) fn put_in_root(
        &mut self,
        pages: &mut Pages<'_>,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<bool>, Error> {
        if height(self.root()) > 0 {
            return Ok(None);
        }
        let mut entries = Entries::of(self.root());
        let mut start = entries.offset();
        while entries.next().is_some_and(|(stored, _)| stored != key) {
            start = entries.offset();
        }
        let in_root = start..entries.offset();
        let is_new = in_root.is_empty();
        self.replace(
            pages,
            &mut Cursor { in_root, count: usize::from(!is_new), ..Cursor::default() },
            &[(key, value)],
        )?;
        Ok(Some(is_new))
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
        let mut cursor = self.seek(pages, key)?;
        self.put_at(pages, &mut cursor, key, value)?;
        Ok(cursor.value)
    }

    /// Removes a key. Returns its value.
    pub(crate) fn remove(&mut self, pages: &mut Pages<'_>, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let mut cursor = self.seek(pages, key)?;
        self.replace(pages, &mut cursor, &[])?;
        Ok(cursor.value)
    }

    /// Writes the value of the key for which a cursor has searched.
    #[inline]
    pub(crate) fn put_at(
        &mut self,
        pages: &mut Pages<'_>,
        cursor: &mut Cursor,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), Error> {
        if cursor.value.as_deref() == Some(value) {
            Ok(())
        } else {
            self.replace(pages, cursor, &[(key, value)])
        }
    }

    /// Visits the entries of some ranks, from the first or from the last.
    pub(crate) fn each(
        &self,
        pages: &Pages<'_>,
        ranks: Range<usize>,
        is_reversed: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), Error> {
        if ranks.is_empty() { Ok(()) } else { walk(pages, self.root(), ranks, is_reversed, visit).map(drop) }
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
        let mut left = ranks.len();
        loop {
            let mut cursor = self.seek_ranks(pages, ranks.start, left)?;
            left -= cursor.count;
            if left == 0 {
                return self.replace(pages, &mut cursor, new);
            }
            if cursor.count == 0 {
                return Err(damaged());
            }
            self.replace(pages, &mut cursor, &[])?;
        }
    }

    /// Visits all pages with their numbers.
    pub(crate) fn each_page(
        &self,
        pages: &Pages<'_>,
        visit: &mut dyn FnMut(u64, Bytes) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut nodes = vec![Node::Borrowed(self.root())];
        while let Some(node) = nodes.pop() {
            for child in children(&node)? {
                let page = pages.get(child.page)?;
                visit(child.page, page.share(&page))?;
                if height(&page) > 0 {
                    nodes.push(page);
                }
            }
        }
        Ok(())
    }

    #[inline(always)]
    pub(crate) fn root(&self) -> &[u8] {
        self.stored_root.as_deref().unwrap_or(&self.own_root)
    }

    /// Descends to a key. `rank` gets the number of entries before it, but is valid only with `RANKS`.
    #[inline(always)]
    fn search<const RANKS: bool>(
        &self,
        pages: &Pages<'_>,
        key: &[u8],
        rank: &mut usize,
    ) -> Result<Cursor, Error> {
        let mut cursor = Cursor::default();
        let mut next =
            self.search_node::<RANKS>(Some(pages), Node::Borrowed(self.root()), key, &mut cursor, rank)?;
        while let Next::Child { page, count } = next {
            cursor.path.push(Step { page, count, length: 0, selected: 0..0 });
            let look =
                |node: &[u8]| self.search_node::<RANKS>(None, Node::Borrowed(node), key, &mut cursor, rank);
            next = pages.lend(page, look)??;
            if matches!(next, Next::NeedsPages) {
                next = self.search_node::<RANKS>(Some(pages), pages.get(page)?, key, &mut cursor, rank)?;
            }
        }
        Ok(cursor)
    }

    /// One step of [`Tree::search`]. Without `pages`, the node is only lent.
    fn search_node<const RANKS: bool>(
        &self,
        pages: Option<&Pages<'_>>,
        node: Node<'_>,
        key: &[u8],
        cursor: &mut Cursor,
        rank: &mut usize,
    ) -> Result<Next, Error> {
        cursor.note_length(node.len());
        if height(&node) == 0 {
            // A large value is shared with its page, and not copied.
            if pages.is_none() && node.len() > NODE_BYTES {
                return Ok(Next::NeedsPages);
            }
            *rank += self.search_leaf(node, cursor, |stored| compare(stored, key));
            return Ok(Next::End);
        }
        let Some(start) = child_with(pages, &node, key)? else { return Ok(Next::NeedsPages) };
        let mut entries = Entries::at(&node, if RANKS { HEIGHT_BYTES } else { start });
        while entries.offset() < start {
            *rank += entries.next_child()?.count;
        }
        let Child { page, count, .. } = entries.next_child()?;
        cursor.select(start..entries.offset());
        Ok(Next::Child { page, count })
    }

    /// Stops at the first key that is not less. Returns the number of entries before it.
    #[inline(always)]
    fn search_leaf(&self, leaf: Node<'_>, cursor: &mut Cursor, order: impl Fn(&[u8]) -> Ordering) -> usize {
        let mut entries = Entries::of(&leaf);
        let mut passed = 0_usize;
        let selected = loop {
            let start = entries.offset();
            let Some((stored, value)) = entries.next() else { break start..start };
            match order(stored) {
                Ordering::Less => passed = passed.wrapping_add(1),
                Ordering::Greater => break start..start,
                Ordering::Equal => {
                    cursor.count = 1;
                    cursor.value = Some(match &self.stored_root {
                        Some(root) if cursor.path.is_empty() => root.slice_ref(value),
                        _ => leaf.share(value),
                    });
                    break start..entries.offset();
                }
            }
        };
        cursor.select(selected);
        passed
    }

    /// Selects as many of `count` entries from a rank on as one node covers.
    ///
    /// It selects whole children where it can, so that their leaves are freed without a read. The last of the entries is always selected in
    /// its leaf, where new entries can take its place.
    fn seek_ranks(&self, pages: &Pages<'_>, mut rank: usize, count: usize) -> Result<Cursor, Error> {
        let is_append = rank == self.len;
        let edge =
            if is_append { Some(Edge::Back) } else { (rank == 0 && count == 0).then_some(Edge::Front) };
        let mut cursor = Cursor { edge, ..Cursor::default() };
        let mut next = cursor.seek_in(self.root(), &mut rank, count)?;
        while let Next::Child { page, count: below } = next {
            cursor.path.push(Step { page, count: below, length: 0, selected: 0..0 });
            next = pages.lend(page, |node| cursor.seek_in(node, &mut rank, count))??;
        }
        Ok(cursor)
    }
}

impl Cursor {
    /// The selected bytes of the lowest node.
    #[inline(always)]
    fn selected(&self) -> Range<usize> {
        self.path.last().map_or(&self.in_root, |step| &step.selected).clone()
    }

    #[inline(always)]
    fn select(&mut self, selected: Range<usize>) {
        match self.path.last_mut() {
            Some(step) => step.selected = selected,
            None => self.in_root = selected,
        }
    }

    /// Notes the bytes of the lowest node.
    #[inline(always)]
    fn note_length(&mut self, length: usize) {
        if let Some(step) = self.path.last_mut() {
            step.length = length;
        }
    }

    /// One step of [`Tree::seek_ranks`]. Makes the rank relative to the next node.
    fn seek_in(&mut self, node: &[u8], rank: &mut usize, count: usize) -> Result<Next, Error> {
        self.note_length(node.len());
        let is_append = matches!(self.edge, Some(Edge::Back));
        if height(node) == 0 {
            let mut entries = Entries::at(node, if is_append { node.len() } else { HEIGHT_BYTES });
            entries.advance(*rank);
            let start = entries.offset();
            self.count = entries.advance(count);
            self.select(start..entries.offset());
            return Ok(Next::End);
        }
        let start = if is_append { last_child(node) } else { child_at(node, rank)? };
        let mut entries = Entries::at(node, start);
        let child = entries.next_child()?;
        let mut selected = start..entries.offset();
        if *rank > 0 || child.count >= count {
            self.select(selected);
            return Ok(Next::Child { page: child.page, count: child.count });
        }
        self.count = child.count;
        while !entries.are_done()
            && let next = entries.next_child()?
            && self.count + next.count < count
        {
            self.count += next.count;
            selected.end = entries.offset();
        }
        self.select(selected);
        self.has_children = true;
        Ok(Next::End)
    }
}

/// The offset of the child that would have a key. `None` if that takes other pages, and the caller has passed none.
fn child_with(pages: Option<&Pages<'_>>, node: &[u8], key: &[u8]) -> Result<Option<usize>, Error> {
    let mut found = HEIGHT_BYTES;
    let mut ambiguous = Vec::new();
    // The first child also takes the keys before its separator.
    let Some((_, mut start)) = separator_at(node, found) else { return Err(damaged()) };
    while let Some((separator, next)) = separator_at(node, start) {
        if compare(separator, key).is_gt() {
            break;
        }
        if separator.len() == SEPARATOR_BYTES && key.starts_with(separator) {
            ambiguous.push(start);
        } else {
            found = start;
        }
        start = next;
    }
    // Only their whole first keys tell these children apart.
    let mut ambiguous = ambiguous.as_slice();
    while let (lower, [middle, upper @ ..]) = ambiguous.split_at(ambiguous.len() / 2) {
        let Some(pages) = pages else { return Ok(None) };
        let leaf = first_leaf(pages, pages.get(Entries::at(node, *middle).next_child()?.page)?)?;
        if Entries::of(&leaf).next().is_some_and(|(first, _)| first <= key) {
            found = *middle;
            ambiguous = upper;
        } else {
            ambiguous = lower;
        }
    }
    Ok(Some(found))
}

/// The offset of the child with a rank. Makes the rank relative to that child.
fn child_at(node: &[u8], rank: &mut usize) -> Result<usize, Error> {
    let mut entries = Entries::of(node);
    loop {
        let start = entries.offset();
        match rank.checked_sub(entries.next_child()?.count) {
            Some(rest) => *rank = rest,
            None => return Ok(start),
        }
    }
}

/// The offset of the last child.
fn last_child(node: &[u8]) -> usize {
    let mut start = HEIGHT_BYTES;
    while let Some((_, next)) = separator_at(node, start)
        && next < node.len()
    {
        start = next;
    }
    start
}

fn first_leaf<'p>(pages: &'p Pages<'_>, mut node: Node<'p>) -> Result<Node<'p>, Error> {
    while height(&node) > 0 {
        node = pages.get(Entries::of(&node).next_child()?.page)?;
    }
    Ok(node)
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
        let mut entries = Entries::of(node);
        entries.advance(ranks.start);
        let entries = entries.take(ranks.len());
        if is_reversed {
            return visit_all(entries.collect::<Vec<_>>().into_iter().rev(), visit);
        }
        return visit_all(entries, visit);
    }
    let mut entries = Entries::of(node);
    let mut parts = Vec::new();
    let mut first = 0;
    while first < ranks.end && !entries.are_done() {
        let child = entries.next_child()?;
        if ranks.start < first + child.count {
            parts.push((child.page, within(&ranks, first, child.count)));
        }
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

fn visit_all<'n>(entries: impl Iterator<Item = Entry<'n>>, visit: &mut Visit<'_>) -> Result<bool, Error> {
    for (key, value) in entries {
        if !visit(key, value)? {
            return Ok(false);
        }
    }
    Ok(true)
}
