//! Frees the subtrees that a trim has detached from a collection.
//!
//! A trim lists them in a [detached node](slipring_service::keyspace::DETACHED_NODE). Children go before their parents, and that node
//! goes last. So the remaining records tell what is left, and a new leader needs no other state. No header changes, so no watch or
//! transaction notices.
//!
//! Invariant: a key uses no page number twice until it is deleted, and that deletion makes its detached nodes dead.

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Position, record_name};
use slipring_service::keyspace::{Home, ShardRecord};

use super::Proposal;
use crate::bucket::changes::is_detached;
use crate::bucket::decode;

/// A freed page costs one unit of the budget, and one more for each multiple of this size.
const UNIT_BYTES: usize = 1024;
/// No valid tree is this deep, so a longer path is a cycle.
const DEPTH_MAX: usize = 64;

/// Returns the numbers of the pages to which a node refers.
type ChildPages = fn(&[u8]) -> Result<Vec<u64>, Error>;

struct Walk<'w> {
    header: Bytes,
    home: Option<Home>,
    child_pages: ChildPages,
    budget: &'w mut u64,
}

impl Proposal<'_> {
    /// Lets trims detach pages, and [`Proposal::free_detached`] free them. While a bucket is filled, an absent page or key may yet arrive.
    pub fn allow_detaching(&mut self) {
        self.may_detach = true;
    }

    /// The names of the detached nodes that the proposal has written, or that its sweeps have found, since the last call.
    pub fn take_detached(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.made.detached)
    }

    pub(super) fn note_if_detached(&mut self, name: &Bytes) {
        if is_detached(name) {
            self.made.detached.push(name.clone());
        }
    }

    /// Whether a transaction copies or fills the object of a detached node, so that its pages must stay for now.
    #[must_use]
    pub fn is_detached_locked(&self, name: &[u8]) -> bool {
        self.is_object_locked(record_name::split(name).0)
    }

    /// Removes a detached node with the pages below it, until that has used up the budget. Returns whether nothing is left to do.
    ///
    /// The node must not be [locked](Proposal::is_detached_locked).
    ///
    /// # Errors
    /// A record is damaged.
    pub fn free_detached(
        &mut self,
        name: &Bytes,
        child_pages: ChildPages,
        budget: &mut u64,
    ) -> Result<bool, Error> {
        assert!(!self.is_detached_locked(name), "no upkeep changes a locked object");
        // These reads must not use up the read budget of the proposal's requests.
        let bytes_read = self.bytes_read;
        let header = Bytes::copy_from_slice(record_name::split(name).0);
        let result = match self.may_detach && self.is_alive(&header, name)? {
            true => {
                let owner = if record_name::is_of_object(&header) { self.owner_of(&header)? } else { None };
                let header = owner.unwrap_or(header);
                // A migration may have moved only some of the pages.
                let home = self.peek(&header, Home::in_record)?;
                let is_orphan = record_name::is_of_object(name)
                    && home.as_ref().is_none_or(|home| !name.starts_with(&home.object));
                if is_orphan {
                    Ok(true)
                } else {
                    self.free_subtree(name, 0, &mut Walk { header, home, child_pages, budget })
                }
            }
            false => Ok(true),
        };
        self.bytes_read = bytes_read;
        result
    }

    /// Whether the key that has detached this node still exists. The pages of a later key have the same names.
    fn is_alive(&mut self, header: &Bytes, name: &Bytes) -> Result<bool, Error> {
        let header = self.load(Position::of(header), header)?;
        let node = self.load(Position::of(name), name)?;
        let header = decode(header.as_deref())?;
        let cleared = header.cleared().unwrap_or_default();
        Ok(header.has_value()
            && (record_name::is_of_object(name) || !header.kind().is_string())
            && decode(node.as_deref())?.after(&cleared).has_value())
    }

    fn free_subtree(&mut self, name: &Bytes, depth: usize, walk: &mut Walk<'_>) -> Result<bool, Error> {
        if *walk.budget == 0 {
            return Ok(false);
        }
        let Some(record) = self.load(Position::of(name), name)? else { return Ok(true) };
        let page = ShardRecord::decode(&record).filter(|_| depth < DEPTH_MAX).ok_or_else(|| {
            Error::new(
                ErrorKind::Internal,
                "a detached page is malformed; its space returns when its key is deleted",
            )
        })?;
        for child in (walk.child_pages)(page.value)? {
            if !self.free_subtree(
                &Home::page_name(walk.home.as_ref(), &walk.header, child),
                depth + 1,
                walk,
            )? {
                return Ok(false);
            }
        }
        *walk.budget = walk.budget.saturating_sub(1 + (record.len() / UNIT_BYTES) as u64);
        self.discard(name, &record).map(|()| true)
    }
}
