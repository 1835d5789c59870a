//! Follows the pages of a stored collection without a keyspace: for a replica that doubts its records, or frees detached pages.

use bytes::Bytes;
use slipring_model::Error;

use crate::encoding::fields;
use crate::node::{NodeView, children, height};
use crate::tree::Tree;

/// Whether `page` returns every page of the collection with this header, each with the height and the count that its parent expects.
///
/// # Errors
/// Those of `page`, or the header is damaged.
pub fn has_all_pages(
    header: &[u8],
    page: &mut dyn FnMut(u64) -> Result<Option<Bytes>, Error>,
) -> Result<bool, Error> {
    let ([_format, _next_page], trees) = fields(header)?;
    let mut trees = Bytes::copy_from_slice(trees);
    let trees = [Tree::take(&mut trees)?, Tree::take(&mut trees)?];
    let mut parents: Vec<Bytes> = trees.iter().map(|tree| Bytes::copy_from_slice(tree.root())).collect();
    while let Some(parent) = parents.pop() {
        for child in children(&parent)? {
            let count = |node: &[u8]| NodeView::of(node)?.count();
            let fits = |node: &Bytes| height(node) < height(&parent) && count(node) == Ok(child.count);
            let Some(node) = page(child.page)?.filter(fits) else { return Ok(false) };
            parents.extend((height(&node) > 0).then_some(node));
        }
    }
    Ok(true)
}

/// The numbers of the pages to which a node refers.
///
/// # Errors
/// The node is damaged.
pub fn child_pages(node: &[u8]) -> Result<Vec<u64>, Error> {
    Ok(children(node)?.iter().map(|child| child.page).collect())
}
