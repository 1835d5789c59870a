//! A map in the order of its keys, for services that keep their own records in one key of a strong bucket.

use bytes::Bytes;
use slipring_model::Error;
use slipring_service::Kind;
use slipring_service::keyspace::{Keyspace, damaged};

use crate::fault::Fault;
use crate::pages::Pages;
use crate::tree::Tree;

/// An open map. It needs no memory for its size, and each step takes O(log n).
pub struct OrderedMap<'k> {
    pages: Pages<'k>,
    tree: Tree,
    is_changed: bool,
}

impl<'k> OrderedMap<'k> {
    /// Opens the map in a key. An absent key has an empty map.
    ///
    /// # Errors
    /// Those of the keyspace, here and in all other methods.
    pub fn open(keys: &'k Keyspace<'k>, key: &Bytes) -> Result<Self, Error> {
        let (pages, mut header) = Pages::open(keys, key, Kind::Hash).map_err(|fault| match fault {
            Fault::Failed(error) => error,
            Fault::Refused(_) => damaged(),
        })?;
        Ok(Self { pages, tree: Tree::take(&mut header)?, is_changed: false })
    }

    /// The value of a key.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.tree.seek(&self.pages, key)?.value)
    }

    /// Writes a value. Returns the value before.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<Option<Bytes>, Error> {
        self.is_changed = true;
        self.tree.put(&mut self.pages, key, value)
    }

    /// Removes a key. Returns its value.
    pub fn remove(&mut self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let before = self.tree.remove(&mut self.pages, key)?;
        self.is_changed |= before.is_some();
        Ok(before)
    }

    /// The number of keys before a key.
    pub fn rank(&self, key: &[u8]) -> Result<usize, Error> {
        self.tree.rank(&self.pages, key)
    }

    /// Visits the entries from a rank on, until `visit` returns `false`.
    pub fn each_from(
        &self,
        rank: usize,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        self.tree.each(&self.pages, rank..self.tree.len(), false, visit)
    }

    /// Passes the changes to the keyspace. Without this call, nothing changes.
    pub fn save(mut self) -> Result<(), Error> {
        if !self.is_changed {
            return Ok(());
        }
        self.pages.save((self.tree.len() > 0).then(|| Tree::header(&[&self.tree], &[])), "")
    }
}
