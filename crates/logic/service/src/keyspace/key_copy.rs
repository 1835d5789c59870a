//! The unit in which a conversion writes its target: the header of a key, with some of its cells.
//!
//! Invariant: a part that continues a key is written only while that key has a value. Otherwise an expiry or an eviction in the
//! target would leave a key with only its later cells.

use serde::{Deserialize, Serialize};
use slipring_model::Together;

use crate::cell::CONTINUED;
use crate::{Kind, SavedRecord};

/// A key, or a part of it. A record without writes is removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCopy {
    /// The header.
    pub header: SavedRecord,
    /// Some cells.
    pub cells: Vec<SavedRecord>,
    /// Whether the other cells of the key stay.
    pub continues: bool,
    /// Whether the cells are members of a collection. A strong bucket then builds its own pages.
    pub has_members: bool,
}

impl KeyCopy {
    /// A key without cells, or its removal.
    #[must_use]
    pub fn of_header(header: SavedRecord) -> Self {
        Self { header, cells: Vec::new(), continues: false, has_members: false }
    }

    /// A part of a key with cells.
    #[must_use]
    pub fn part(
        mut header: SavedRecord,
        cells: Vec<SavedRecord>,
        continues: bool,
        has_members: bool,
    ) -> Self {
        if let Some(write) = header.writes.last_mut().filter(|_| has_members) {
            // By this value, the replica of a cache knows to drop a later part of a key that it has evicted.
            write.value = Some(if continues { CONTINUED } else { &[] }.into());
            header.has_cells = true;
        }
        Self { header, cells, continues, has_members }
    }

    /// Gives its records their names under other rules.
    pub fn rename(&mut self, together: &Together) {
        self.cells.iter_mut().chain([&mut self.header]).for_each(|record| record.rename(together));
    }

    /// The kind of the key.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.header.kind()
    }

    /// The cells, and then the header.
    pub fn records(&self) -> impl Iterator<Item = &SavedRecord> {
        self.cells.iter().chain([&self.header])
    }
}
