//! The changes that a keyspace leaves for the node.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Entry, Header, Keyspace, MemberChange, Wait, name_of, own_record_name, page_name};
use crate::{Cell, Change, KeyEvent};

/// All effects of a transaction.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The changed keys.
    pub changes: Vec<KeyChange>,
    /// The events, in their order.
    pub events: Vec<KeyEvent>,
    /// The clients that wait.
    pub waits: Vec<Wait>,
    /// Whether a key gets a new expiry.
    pub sets_expiry: bool,
}

/// The changes of one key. The pages must be stored first, so that the context of the header covers them.
#[derive(Debug, Default)]
pub struct KeyChange {
    /// The name of the header.
    pub name: Bytes,
    /// The new header; `None` if the key is deleted.
    pub header: Option<Header>,
    /// The names of pages, with their new bytes.
    pub pages: Vec<(Bytes, Option<Bytes>)>,
    /// The changed members by their subkeys, if keys merge.
    pub members: BTreeMap<Bytes, MemberChange>,
    pub(super) is_cleared: bool,
    pub(super) added: Option<i64>,
}

impl Keyspace<'_> {
    /// Ends the transaction.
    #[must_use]
    pub fn finish(self) -> Outcome {
        let state = self.state.into_inner();
        let changes = state.keys.into_iter().filter(|(_, entry)| entry.is_changed).map(|(key, entry)| {
            let name = name_of(&key);
            let pages = entry.changed.into_iter().filter(|_| !self.merges);
            let pages = pages.map(|(number, page)| (page_name(&name, number), page)).collect();
            let Entry { header, members, is_cleared, added, .. } = entry;
            KeyChange { name, header, pages, members, is_cleared, added }
        });
        let own = state.own_record.map(|value| KeyChange {
            name: own_record_name(),
            header: Some(Header { value, ..Header::default() }),
            ..KeyChange::default()
        });
        Outcome { changes: changes.chain(own).collect(), ..state.outcome }
    }
}

impl KeyChange {
    /// The change of the stored header, if it needs one.
    #[must_use]
    pub fn of_header(&self, stored: &Cell<'_>) -> Option<Change> {
        let has_old_pages = self.is_cleared && stored.cleared().is_some();
        match self.header.clone() {
            None if !stored.has_value() => None,
            None if has_old_pages => Some(Change::Clear { value: None, expires_at: None }),
            None => Some(Change::Remove { seen: None }),
            Some(Header { value, expires_at, .. }) if has_old_pages => {
                Some(Change::Clear { value: Some(value), expires_at })
            }
            Some(Header { value, expires_at, .. }) => Some(Change::Put { value, expires_at, seen: None }),
        }
    }
}
