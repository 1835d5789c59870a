//! The changes that a keyspace leaves for the node.

use std::mem::take;

use bytes::Bytes;
use slipring_model::EventClass;
use smallvec::SmallVec;

use super::table::RowId;
use super::{
    Entry, Header, HeaderRecord, Home, Intent, Keyspace, MemberChanges, State, UNCHECKED_STEPS, Wait, Waiter,
    own_record_name,
};
use crate::{Cell, Change, KeyEvent, Kind};

/// All effects of a transaction.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The changed keys.
    pub changes: Vec<KeyChange>,
    /// The objects of the keys that it has deleted.
    pub abandoned: Vec<Bytes>,
    /// The events, in their order.
    pub events: Vec<KeyEvent>,
    /// The clients that wait.
    pub waits: Vec<Wait>,
    /// The waiter whose further attempt this was.
    pub retried: Option<Waiter>,
    /// Whether a key gets a new expiry.
    pub sets_expiry: bool,
    /// The latest deadline that was stored inside a value, such as the expiry of a field.
    pub deadline_ms: Option<u64>,
    /// Whether a command, a script or a transaction has begun with a change that consumes no data.
    pub produces: bool,
    /// Whether it contains several commands of a batch, which may also run one by one.
    pub is_divisible: bool,
}

/// The changes of one key. The pages must be stored first, so that the context of the header covers them.
#[derive(Debug, Default)]
pub struct KeyChange {
    /// The name of the header.
    pub name: Bytes,
    /// The new header, with its home; `None` if the key is deleted.
    pub header: Option<Header>,
    /// The place of its pages, unless they are cells of the key.
    pub home: Option<Home>,
    /// Whether the object is new, or comes from another key.
    pub claims_object: bool,
    /// Whether the key remains a queue.
    pub is_queue: bool,
    /// The record of the header before the transaction, if the source has described it.
    pub record: Option<HeaderRecord>,
    /// The changed pages with their new bytes, in the order of their numbers.
    pub pages: Vec<(u64, Option<Bytes>)>,
    /// The pages that were edited in the table of the source, in the same order.
    pub edited_pages: Vec<(u64, RowId)>,
    /// The changed members in the order of their subkeys, each once, if keys merge.
    pub members: MemberChanges,
    /// A list of [`Edit`](super::Edit), if the source records them.
    pub edits: Vec<u8>,
    /// Whether the stored pages or members are gone.
    pub is_cleared: bool,
    /// Whether a command has deleted the key itself, and not only its last member.
    pub is_deleted: bool,
    /// Whether a command has removed all its data, so that a waiter would find none.
    pub is_emptied: bool,
    pub(super) intent: Intent,
}

impl Keyspace<'_> {
    /// Ends a command that only shares its batch with the next one.
    pub fn end_command(&self) {
        let mut state = self.state.borrow_mut();
        state.has_changed = false;
        state.outcome.is_divisible = true;
        drop(state);
        self.separate_strings();
        if !self.merges {
            self.next_check.set(self.steps.get() + UNCHECKED_STEPS);
        }
    }

    /// Separates the changes of strings so far from later ones, so that a watch reports each of them.
    pub fn separate_strings(&self) {
        let State { keys, changed_strings, outcome, .. } = &mut *self.state.borrow_mut();
        if changed_strings.is_empty() {
            return;
        }
        for number in changed_strings.drain(..) {
            if let Some((key, entry)) = keys.all.get_mut(number)
                && entry.is_changed_string()
            {
                let header = entry.header.clone();
                let home = entry.home.clone();
                if entry.is_paged_string() {
                    // Later commands may edit the pages again, so they go with the last change of the key.
                    entry.seal_string();
                    entry.string.get_or_insert_default().last_change = Some(outcome.changes.len());
                } else {
                    entry.string = None;
                }
                outcome.changes.push(entry.take_change(self.name_of(key)));
                entry.header = header;
                entry.home = home;
            }
        }
    }

    /// Ends the transaction.
    #[must_use]
    pub fn finish(self) -> Outcome {
        let State { mut keys, own_record, mut outcome, .. } = self.state.take();
        let mut open: SmallVec<_, 16> =
            keys.all.iter_mut().filter(|(_, entry)| entry.is_changed || entry.string.is_some()).collect();
        // A watch of a strong bucket reports the keys in the order of their first use, as those of an `MSET`.
        if self.merges {
            open.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        }
        outcome.changes.reserve_exact(open.len());
        let mut expired = Vec::new();
        for (key, entry) in open {
            if !entry.is_changed {
                if let Some(change) =
                    entry.string.as_ref().and_then(|string| outcome.changes.get_mut(string.last_change?))
                {
                    self.add_changed_pages(&mut entry.pages, change);
                }
                continue;
            }
            if entry.is_paged_string() {
                entry.seal_string();
            }
            let mut change = entry.take_change(self.name_of(key));
            if !self.merges {
                self.add_changed_pages(&mut entry.pages, &mut change);
            }
            outcome.changes.push(change);
            if self.wants_events && self.source.has_just_expired(&self.name_of(key)) {
                expired.push(KeyEvent { key: key.clone(), class: EventClass::Expired, name: "expired" });
            }
        }
        if !expired.is_empty() {
            outcome.events.splice(..0, expired);
        }
        if let Some(value) = own_record {
            let header = Some(Header { value, ..Header::default() });
            outcome.changes.push(KeyChange { name: own_record_name(), header, ..KeyChange::default() });
        }
        outcome
    }
}

impl Entry {
    /// Leaves the entry unchanged, and without its header.
    #[inline]
    fn take_change(&mut self, name: Bytes) -> KeyChange {
        self.is_changed = false;
        let home = self.home.take();
        if let Some((home, header)) = home.as_ref().zip(self.header.as_mut()) {
            assert!(
                header.kind != Kind::String,
                "a key with an object is deleted before a string replaces it"
            );
            header.value = home.join(&header.value);
        }
        KeyChange {
            name,
            header: self.header.take(),
            home,
            claims_object: take(&mut self.claims_object),
            is_queue: self.is_queue,
            record: self.record,
            pages: Vec::new(),
            edited_pages: Vec::new(),
            members: take(&mut self.members).finish(),
            edits: take(&mut self.edits),
            is_emptied: take(&mut self.is_emptied) || self.is_cleared,
            is_cleared: take(&mut self.is_cleared),
            is_deleted: take(&mut self.is_deleted),
            intent: take(&mut self.intent),
        }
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
