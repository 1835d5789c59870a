//! Changes a tree at a cursor: the node there is edited in place, and then the entry of each ancestor that it affects.
//!
//! A node that would overflow is split. A node is freed when it is empty, and never merged.

use std::ops::Range;

use slipring_model::Error;
use slipring_service::keyspace::{DETACHED_NODE, damaged};

use super::{Cursor, Edge, Step, Tree};
use crate::encoding::Gap;
use crate::node::{
    self, Child, Entries, Entry, EntryBytes, HEIGHT_BYTES, NODE_BYTES, Node, append_child_value,
    child_value_bytes, children, height, string_bytes,
};
use crate::pages::Pages;

/// The room that a changed root has for further entries.
const SPARE_BYTES: usize = 48;
/// A command frees up to so many leaves of a node itself, which costs less than their later removal.
const FREED_LEAVES_MAX: usize = 32;

impl Tree {
    /// Replaces the entries that a cursor selects. The cursor keeps only its value.
    pub(crate) fn replace(
        &mut self,
        pages: &mut Pages<'_>,
        cursor: &mut Cursor,
        new: &[Entry<'_>],
    ) -> Result<(), Error> {
        if cursor.count == 0 && new.is_empty() {
            return Ok(());
        }
        if cursor.has_children {
            self.free_selected(pages, cursor)?;
        }
        self.len = (self.len + new.len()).checked_sub(cursor.count).ok_or_else(damaged)?;
        let new_bytes =
            new.iter().map(|(key, value)| string_bytes(key.len()) + string_bytes(value.len())).sum();
        if cursor.path.is_empty() {
            write_entries(Gap::open(self.root_mut(new_bytes), cursor.selected(), new_bytes), new);
        } else {
            let mut entries = smallvec::from_elem(0, new_bytes);
            write_entries(Gap(&mut entries), new);
            // More entries will follow at this end. So a leaf that overflows stays full, and the new entries begin another one.
            let mut cut = cursor.edge.map(|edge| match edge {
                Edge::Front => cursor.selected().start + new_bytes,
                Edge::Back => cursor.selected().start,
            });
            while let Some(step) = cursor.path.pop() {
                let count = (step.count + new.len()).checked_sub(cursor.count).ok_or_else(damaged)?;
                if !step.has_room_for(entries.len()) || step.selected.start == HEIGHT_BYTES {
                    change_page(pages, &step, count, cut.take(), &mut entries)?;
                    continue;
                }
                // The page keeps its first key, so only its count changes in its parent.
                cut = None;
                pages.edit(step.page, step.selected.clone(), &entries, |_| {})?;
                if count == step.count {
                    return Ok(());
                }
                let end = cursor.selected().end;
                cursor.select(end - child_value_bytes(step.page, step.count)..end);
                entries.clear();
                append_child_value(&mut entries, step.page, count);
            }
            Gap::open(self.root_mut(entries.len()), cursor.selected(), entries.len()).raw(&entries);
        }
        if self.own_root.len() > NODE_BYTES
            || cursor.count > 0 && (self.len == 0 || height(&self.own_root) > 0)
        {
            self.adjust_height(pages)?;
        }
        Ok(())
    }

    /// Frees the children that a cursor selects, with all pages below them. It only detaches many pages, so that a trim takes O(log n).
    fn free_selected(&self, pages: &mut Pages<'_>, cursor: &Cursor) -> Result<(), Error> {
        let node = match cursor.path.last() {
            Some(step) => pages.get(step.page)?,
            None => Node::Borrowed(self.root()),
        };
        let Range { start, end } = cursor.selected();
        let detached = [&[height(&node)], node.get(start..end).ok_or_else(damaged)?].concat();
        let is_large = height(&node) > 1 || Entries::of(&detached).nth(FREED_LEAVES_MAX).is_some();
        if is_large && pages.keys.frees_detached() {
            let number = pages.allocate() | DETACHED_NODE;
            pages.put(number, detached);
            return Ok(());
        }
        let mut removed = Entries::at(&node, start);
        while removed.offset() < end {
            free(pages, removed.next_child()?.page, height(&node) - 1)?;
        }
        Ok(())
    }

    /// The root for a change. The header keeps its own copy until the command succeeds.
    #[inline]
    fn root_mut(&mut self, more_bytes: usize) -> &mut Vec<u8> {
        if self.own_root.is_empty() {
            let stored = self.stored_root.take();
            let stored = stored.as_deref().unwrap_or(&[0]);
            self.own_root.reserve_exact(stored.len() + more_bytes + SPARE_BYTES);
            self.own_root.extend_from_slice(stored);
        }
        &mut self.own_root
    }

    /// Splits a root that is too large, and replaces one with a single child by that child.
    fn adjust_height(&mut self, pages: &mut Pages<'_>) -> Result<(), Error> {
        let root = &mut self.own_root;
        if self.len == 0 {
            root.clear();
        }
        while root.len() > NODE_BYTES && Entries::of(root).advance(2) == 2 {
            let entries = store_pieces(pages, node::split(root, None), None)?;
            *root = [&[height(root) + 1], &entries[..]].concat();
        }
        while height(root) > 0 && Entries::of(root).advance(2) == 1 {
            let only = Entries::of(root).next_child()?.page;
            *root = pages.get(only)?.to_vec();
            pages.free(only);
        }
        Ok(())
    }
}

impl Step {
    /// Whether the page is neither empty nor too large if so many bytes replace the selected ones.
    #[inline]
    fn has_room_for(&self, bytes: usize) -> bool {
        let length = self.length - self.selected.len() + bytes;
        (HEIGHT_BYTES + 1..=NODE_BYTES).contains(&length) && self.length <= NODE_BYTES
    }
}

#[inline]
fn write_entries(mut gap: Gap<'_>, entries: &[Entry<'_>]) {
    for (key, value) in entries {
        gap.bytes(key);
        gap.bytes(value);
    }
}

/// Puts `entries` in place of the selected ones, which leaves `count` entries below the page. Then sets `entries` to those that
/// stand for the page in its parent.
#[inline]
fn change_page(
    pages: &mut Pages<'_>,
    step: &Step,
    count: usize,
    cut: Option<usize>,
    entries: &mut EntryBytes,
) -> Result<(), Error> {
    if step.has_room_for(entries.len()) {
        let new = std::mem::take(entries);
        let describe = |node: &[u8]| Child::new(node, step.page, count).map(|child| child.append_to(entries));
        return pages.edit(step.page, step.selected.clone(), &new, describe)?;
    }
    let old = pages.get(step.page)?;
    let (before, rest) = old.split_at(step.selected.start);
    let changed = [before, &std::mem::take(entries), rest.split_at(step.selected.len()).1].concat();
    *entries = store_pieces(pages, node::split(&changed, cut), Some((step.page, &old)))?;
    Ok(())
}

fn free(pages: &mut Pages<'_>, page: u64, height: u8) -> Result<(), Error> {
    if height > 0 {
        for child in children(&pages.get(page)?)? {
            free(pages, child.page, height - 1)?;
        }
    }
    pages.free(page);
    Ok(())
}

/// Stores the pieces of a node that is empty or too large, in place of its page. Returns their entries for its parent.
fn store_pieces(
    pages: &mut Pages<'_>,
    pieces: Vec<Vec<u8>>,
    before: Option<(u64, &[u8])>,
) -> Result<EntryBytes, Error> {
    // A page that stays as it is keeps its number, so a large entry is not written again for its new neighbour.
    let same = pieces.iter().position(|piece| before.is_some_and(|(_, old)| piece == old));
    if let Some((page, _)) = before.filter(|_| pieces.is_empty()) {
        pages.free(page);
    }
    let mut entries = EntryBytes::new();
    for (at, piece) in pieces.into_iter().enumerate() {
        let page =
            before.filter(|_| at == same.unwrap_or(0)).map_or_else(|| pages.allocate(), |(page, _)| page);
        Child::new(&piece, page, node::count(&piece)?)?.append_to(&mut entries);
        if same != Some(at) {
            pages.put(page, piece);
        }
    }
    Ok(entries)
}
