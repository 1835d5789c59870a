//! Changes a tree at a cursor: the node there is edited in place, and then the entry of each ancestor that it affects.
//!
//! A node is built anew if it would overflow, if the new entries do not suit its shape, or if it is plain and may be packed.
//! A node is freed when it is empty, and never merged.

use std::ops::Range;

use slipring_model::Error;
use slipring_service::keyspace::{DETACHED_NODE, damaged};
use slipring_service::varint::varint_bytes;
use smallvec::SmallVec;

use super::{Cursor, Edge, Step, Tree};
use crate::encoding::{Gap, NUMBER_BYTES_MAX};
use crate::node::{
    Child, Entries, Entry, EntryBytes, NODE_BYTES, Node, NodeView, Nodes, WIDE_LEAF_BYTES, build, capacity,
    children, height, rebuild, shortest,
};
use crate::pages::Pages;

/// The room that a changed root has for further entries.
const SPARE_BYTES: usize = 48;
/// A command frees up to this many leaves of a node itself, which costs less than their later removal.
const FREED_LEAVES_MAX: usize = 32;

/// What the change of a page means for its entry in its parent.
#[derive(Clone, Copy)]
enum ParentChange {
    /// At most the count differs.
    Count,
    /// Other entries replace it.
    Replace,
    /// It stays as it is, and gets neighbours on one side.
    Extend(Edge),
}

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
        let growth = new.len() as isize - cursor.count as isize;
        self.len = self.len.checked_add_signed(growth).ok_or_else(damaged)?;
        match cursor.path.pop() {
            None => self.change_root(pages, cursor.in_root.clone(), new),
            Some(lowest) => self.change_path(pages, cursor, lowest, new, growth),
        }
    }

    /// Changes the lowest page of a cursor, and then its ancestors. Each of them gains `growth` entries below it.
    fn change_path(
        &mut self,
        pages: &mut Pages<'_>,
        cursor: &mut Cursor,
        mut step: Step,
        new: &[Entry<'_>],
        growth: isize,
    ) -> Result<(), Error> {
        // The entries that the next parent gets, in the plain shape.
        let mut described = EntryBytes::new();
        let mut change = change_page(pages, &step, step.grown(growth)?, new, cursor.edge, &mut described)?;
        loop {
            let child = step.grown(growth)?;
            let mut selected = cursor.selected();
            match change {
                ParentChange::Count if growth == 0 => return Ok(()),
                ParentChange::Count if self.recount(pages, cursor, &step, child.count)? => {
                    let Some(parent) = cursor.path.pop() else { return Ok(()) };
                    step = parent;
                    continue;
                }
                ParentChange::Count => {
                    pages.lend(child.page, |node| NodeView::of(node)?.describe(child, &mut described))??
                }
                ParentChange::Replace => {}
                ParentChange::Extend(Edge::Front) => selected.end = selected.start,
                ParentChange::Extend(Edge::Back) => selected.start = selected.end,
            }
            let encoded = std::mem::take(&mut described);
            let entries: SmallVec<Entry<'_>, 2> = Entries::plain(&encoded).collect();
            let Some(parent) = cursor.path.pop() else { return self.change_root(pages, selected, &entries) };
            step = Step { selected, ..parent };
            change = change_page(pages, &step, step.grown(growth)?, &entries, None, &mut described)?;
        }
    }

    /// Overwrites the count of a page in its parent, the lowest node of the cursor. Returns `false` if that needs a larger change.
    #[inline]
    fn recount(
        &mut self,
        pages: &mut Pages<'_>,
        cursor: &Cursor,
        step: &Step,
        count: usize,
    ) -> Result<bool, Error> {
        let length = varint_bytes(count as u64);
        if length != varint_bytes(step.child.count as u64) || pages.may_pack && !step.has_packed_parent {
            return Ok(false);
        }
        let replaced = step.count_at..step.count_at + length;
        match cursor.path.last() {
            Some(parent) => {
                let mut digits = [0; NUMBER_BYTES_MAX];
                Gap(&mut digits).number(count as u64);
                pages.edit(parent.child.page, replaced, digits.split_at(length).0, |_| {})?;
            }
            None => Gap::open(self.root_mut(0), replaced, length).number(count as u64),
        }
        Ok(true)
    }

    /// Puts `new` in place of a range of the root's bytes.
    fn change_root(
        &mut self,
        pages: &mut Pages<'_>,
        replaced: Range<usize>,
        new: &[Entry<'_>],
    ) -> Result<(), Error> {
        if self.len == 0 {
            self.set_root(Vec::new());
            return Ok(());
        }
        let root = NodeView::of(self.root())?;
        let shape = root.shape;
        let needs_packing =
            pages.may_pack && !shape.is_packed() && (shape.height() > 0 || self.packs_small_root);
        let kept_bytes = root.len() - replaced.len();
        match root.measure(new).filter(|bytes| !needs_packing && kept_bytes + bytes <= NODE_BYTES) {
            Some(bytes) => shape.write(&mut Gap::open(self.root_mut(bytes), replaced, bytes), new),
            None => {
                let nodes = rebuild(root, replaced, new, pages.packing())?;
                self.set_root(join(pages, nodes, shape.height())?);
            }
        }
        if shape.height() > 0 { self.lift_only_child(pages) } else { Ok(()) }
    }

    /// Replaces a changed root that has a single child by that child.
    fn lift_only_child(&mut self, pages: &mut Pages<'_>) -> Result<(), Error> {
        while height(self.root()) > 0 {
            let mut entries = NodeView::of(self.root())?.entries();
            let first = entries.next_child()?.page;
            if !entries.are_done() {
                break;
            }
            self.set_root(pages.get(first)?.to_vec());
            pages.free(first);
        }
        Ok(())
    }

    /// Frees the children that a cursor selects, with all pages below them. It only detaches many pages, so that a trim takes O(log n).
    fn free_selected(&self, pages: &mut Pages<'_>, cursor: &Cursor) -> Result<(), Error> {
        let node = match cursor.path.last() {
            Some(step) => pages.get(step.child.page)?,
            None => Node::Borrowed(self.root()),
        };
        let detached = NodeView::of(&node)?.part(cursor.selected())?;
        let removed = children(&detached)?;
        let is_large = height(&node) > 1 || removed.len() > FREED_LEAVES_MAX;
        if is_large && pages.keys.frees_detached() {
            let number = pages.allocate() | DETACHED_NODE;
            pages.put(number, detached);
            return Ok(());
        }
        for child in removed {
            free(pages, child.page, height(&node) - 1)?;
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

    fn set_root(&mut self, root: Vec<u8>) {
        self.stored_root = None;
        self.own_root = root;
    }
}

impl Step {
    /// Its page, with `growth` further entries below it.
    #[inline(always)]
    fn grown(&self, growth: isize) -> Result<Child, Error> {
        let Some(count) = self.child.count.checked_add_signed(growth) else { return Err(damaged()) };
        Ok(Child { count, ..self.child })
    }
}

/// Puts `new` in place of the selected entries of a page, which makes it `changed`. Appends the parent's new entries to `described`.
fn change_page(
    pages: &mut Pages<'_>,
    step: &Step,
    changed: Child,
    new: &[Entry<'_>],
    edge: Option<Edge>,
    described: &mut EntryBytes,
) -> Result<ParentChange, Error> {
    let shape = step.shape;
    let new_bytes = match shape.shared_bytes() == 0 || new.is_empty() {
        true => shape.measure(new),
        false => pages.lend(changed.page, |node| NodeView::of(node).map(|node| node.measure(new)))??,
    };
    let length = step.length - step.selected.len() + new_bytes.unwrap_or(0);
    let is_full = is_full(step, length, new, pages);

    // More entries will follow at this end. So a full leaf stays as it is, and the new entries begin another one.
    if let Some(edge) = edge.filter(|_| is_full) {
        store_nodes(pages, build(shape.height(), new, pages.packing()), None, described)?;
        return Ok(ParentChange::Extend(edge));
    }

    let keeps_shape = shape.is_packed() || !pages.may_pack;
    if let Some(bytes) = new_bytes.filter(|_| keeps_shape && !is_full && length > shape.header_bytes()) {
        let mut encoded: EntryBytes = std::iter::repeat_n(0, bytes).collect();
        shape.write(&mut Gap(&mut encoded), new);
        // After a removal, the old separator still lies between the keys of the page and those before it.
        if step.selected.start > shape.header_bytes() || shape.has_no_keys() || new.is_empty() {
            pages.edit(changed.page, step.selected.clone(), &encoded, |_| {})?;
            return Ok(ParentChange::Count);
        }
        let describe = |node: &[u8]| NodeView::of(node)?.describe(changed, described);
        pages.edit(changed.page, step.selected.clone(), &encoded, describe)??;
        return Ok(ParentChange::Replace);
    }

    let old = pages.get(changed.page)?;
    let nodes = rebuild(NodeView::of(&old)?, step.selected.clone(), new, pages.packing())?;
    store_nodes(pages, nodes, Some((changed.page, &old)), described)?;
    Ok(ParentChange::Replace)
}

/// Whether a page cannot take new entries in place, after which it would have this length.
#[inline]
fn is_full(step: &Step, length: usize, new: &[Entry<'_>], pages: &Pages<'_>) -> bool {
    let length = length.max(step.length);
    if length <= NODE_BYTES {
        return false;
    }
    if new.is_empty() {
        return length > WIDE_LEAF_BYTES;
    }
    // The average stands for the shortest stored entry, which only a walk through the page would find.
    let average = step.length / step.child.count.max(1);
    length > capacity(step.shape.height(), shortest(new).min(average), pages.packing())
}

/// Stores nodes of one height, and builds levels above them until a single node is left. Returns that root.
fn join(pages: &mut Pages<'_>, mut nodes: Nodes, mut height: u8) -> Result<Vec<u8>, Error> {
    while nodes.len() > 1 {
        let mut described = EntryBytes::new();
        store_nodes(pages, nodes, None, &mut described)?;
        height += 1;
        nodes = build(height, &Entries::plain(&described).collect::<Vec<_>>(), pages.packing());
    }
    nodes.pop().ok_or_else(damaged)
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

/// Stores nodes in place of a page with its old bytes, if there is one. Appends their entries for the parent to `described`.
fn store_nodes(
    pages: &mut Pages<'_>,
    nodes: Nodes,
    before: Option<(u64, &[u8])>,
    described: &mut EntryBytes,
) -> Result<(), Error> {
    // A page that stays as it is keeps its number, so a large entry is not written again for its new neighbour.
    let same = nodes.iter().position(|node| before.is_some_and(|(_, old)| node == old));
    if let Some((page, _)) = before.filter(|_| nodes.is_empty()) {
        pages.free(page);
    }
    for (at, node) in nodes.into_iter().enumerate() {
        let page =
            before.filter(|_| at == same.unwrap_or(0)).map_or_else(|| pages.allocate(), |(page, _)| page);
        let view = NodeView::of(&node)?;
        view.describe(Child { page, count: view.count()? }, described)?;
        if same != Some(at) {
            pages.put(page, node);
        }
    }
    Ok(())
}
