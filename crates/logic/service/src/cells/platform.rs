//! The side of [`Cells`] that a node uses: it prepares the view for a request, and takes the changes afterwards.
//!
//! Authors of services need none of it, so the documentation hides it.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_model::{Dot, VersionVector, planted};

use super::{Beside, Cells, Change, Subcells};
use crate::cell::{Cell, Content, Intent, Presence, Value, ValueKind, Write};
use crate::order::{Place, Rules, Search};
use crate::query::{Queried, Query};

#[doc(hidden)]
impl<'c> Cells<'c> {
    /// The same view, with cells that have subkeys.
    #[must_use]
    pub fn beside(mut self, cells: &'c Subcells<'c>) -> Self {
        self.beside = Some(Box::new(Beside { cells: Some(cells), ..Beside::default() }));
        self
    }

    /// The same view, where the change gets the dot `next`.
    #[must_use]
    #[inline]
    pub fn before(mut self, next: Dot) -> Self {
        self.next = Some(next);
        self
    }

    /// The same view of the key with this name, in a transaction across shards. Its changes get their revisions only at the commit, so
    /// `reached` gives a lower bound for the shard of each key.
    #[must_use]
    pub fn across_shards(mut self, name: &[u8], reached: impl Fn(&[u8]) -> u64) -> Self {
        self.next = self.next.map(|dot| Dot { counter: reached(name) + 1, ..dot });
        self.shard_revision = Some(reached(name));
        for (name, other) in self.beside.iter_mut().flat_map(|beside| &mut beside.others) {
            other.shard_revision = Some(reached(name));
        }
        self
    }

    /// Whether [`Cells::next_revision`] is only a lower bound, because the transaction uses several shards.
    #[must_use]
    pub fn spans_shards(&self) -> bool {
        self.shard_revision.is_some()
    }

    /// The same view, where the change builds on a shorter context.
    #[must_use]
    #[inline]
    pub fn shortened(mut self, context: Option<&'c VersionVector>) -> Self {
        self.shortened = context;
        self
    }

    /// Uses the rules of a service from now on.
    #[inline]
    pub fn follow(&mut self, rules: &'static dyn Rules) {
        self.rules = Some(rules);
    }

    /// Notes what an [`Envelope`](crate::Envelope) must know: the name of the header, and where its service keeps a large state.
    pub fn expect_envelope(&mut self, name: &Bytes, has_state_in_pieces: bool) {
        let beside = self.beside.get_or_insert_default();
        beside.name = Some(name.clone());
        beside.has_state_in_pieces = has_state_in_pieces;
    }

    /// See [`Cell::has_only_losers`].
    #[must_use]
    pub fn has_only_losers(&self) -> bool {
        self.cell.has_only_losers(self.rules.map(|rules| rules as &dyn Rules))
    }

    /// Selects the cells that a search asks for. Returns `false` if the replicas have named too few.
    pub fn select(&mut self, search: &Search, until: Option<&Place>) -> bool {
        let Some(rules) = self.rules else { return true };
        let place = |(subkey, value): (&'c Bytes, Value<'_>)| {
            let sort_key = rules.sort_key_of(subkey, &value.bytes)?;
            (sort_key >= search.from).then_some((sort_key, subkey))
        };
        let mut places: Vec<(Bytes, &'c Bytes)> = self.loaded().filter_map(place).collect();
        places.sort_unstable();
        let is_known = |(sort_key, subkey): &&(Bytes, &Bytes)| {
            until.is_none_or(|(last, last_subkey)| (sort_key, *subkey) <= (last, last_subkey))
        };
        let known = places.iter().take_while(is_known).count();
        let first = places.into_iter().take(search.limit).map(|(_, subkey)| subkey).collect();
        self.beside.get_or_insert_default().first = first;
        until.is_none() || known >= search.limit
    }

    /// Whether the request may see cells with subkeys.
    #[must_use]
    #[inline]
    pub fn has_subcells(&self) -> bool {
        self.subcells().is_some()
    }

    /// Answers a query from the cells that the request sees, which must be all cells of its key.
    pub fn answer(&mut self, query: &Query) {
        let Some(rules) = self.rules else { return };
        let place = |(subkey, value): (&Bytes, Value<'_>)| {
            Some((rules.sort_key_of(subkey, &value.bytes)?, subkey.clone()))
        };
        let places = self.loaded().filter_map(place).collect();
        self.show(query.answer(places));
    }

    /// Shows the answers to the query of the request.
    pub fn show(&mut self, queried: Queried) {
        let (cells, beside) = (self.subcells(), self.beside.get_or_insert_default());
        beside.first =
            queried.subkeys.iter().filter_map(|subkey| Some(cells?.get_key_value(subkey)?.0)).collect();
        beside.queried = Some(queried);
    }

    /// Notes that other replicas may have keys that this one has evicted.
    pub fn expect_other_keys(&mut self) {
        self.is_partial = true;
    }

    /// Notes whether a stand-in may hold a value that no replica has.
    #[inline]
    pub fn expect_stand_ins(&mut self, has_stand_ins: bool) {
        // Planted bug: in a sloppy bucket, the deletion of a missing key leaves no tombstone.
        self.has_stand_ins = has_stand_ins && !planted("DeleteOnlySeen");
    }

    /// Lets the deletion that the request has made also remove the earlier writes that this replica has missed.
    pub fn delete_by_clock(&mut self) {
        self.intent = Some(Box::new(Intent { is_by_clock: true, ..Intent::overwrite() }));
    }

    /// Notes whether other replicas write the key concurrently.
    #[inline]
    pub fn expect_late_writes(&mut self, has_late_writes: bool) {
        self.has_late_writes = has_late_writes;
    }

    /// The change of the header, if there is one.
    ///
    /// # Panics
    /// The request has changed a subkey, but its footprint has none.
    #[must_use]
    #[inline]
    pub fn header_change(&self) -> Option<&Change> {
        let has_others = self.beside.as_ref().is_some_and(|beside| !beside.changes.is_empty());
        assert!(!has_others, "a request changes subkeys only if its footprint has some");
        self.change.as_ref()
    }

    /// Takes the [`Cells::header_change`].
    #[must_use]
    pub fn into_change(self) -> Option<Change> {
        self.header_change()?;
        self.change
    }

    /// The intent of the header's change, unless the change implies it.
    #[must_use]
    #[inline]
    pub fn stated_intent(&self) -> Option<&Intent> {
        self.intent.as_deref()
    }

    pub(super) fn intent(&self) -> Intent {
        match (self.stated_intent(), &self.change) {
            (Some(intent), _) => intent.clone(),
            (None, None) => Intent::default(),
            (None, Some(Change::Add(_))) => {
                let before = self.stored().map(|value| Bytes::from(value.bytes.into_owned()));
                Intent { creates: before.is_none(), ..Intent::increment(before) }
            }
            (None, Some(_)) => Intent::overwrite(),
        }
    }

    /// As [`Cells::into_change`], with the intent.
    #[must_use]
    pub fn into_write(self) -> Option<Write> {
        let intent = self.intent();
        Some(Write { change: self.into_change()?, intent })
    }

    /// Every concurrent value, including the increments.
    #[must_use]
    pub fn alternatives(&self) -> Vec<Bytes> {
        self.cell.alternatives(self.now_ms).into_iter().map(|value| value.into_owned().into()).collect()
    }

    /// Whether the value contains increments that a context does not cover.
    #[must_use]
    pub fn has_increments_beyond(&self, seen: &VersionVector) -> bool {
        let mut sums = self.cell.siblings.iter().filter(|sibling| matches!(sibling.content, Content::Sum(_)));
        sums.any(|sum| !seen.covers(sum.dot)) && self.stored().is_some()
    }

    /// Whether the key has only an empty header left. The request must see all its cells.
    #[must_use]
    pub fn is_hollow(&self) -> bool {
        self.cell.only_holds_cells()
            && self.subcells().is_some_and(|cells| !cells.values().any(Cell::has_value))
    }

    /// See [`Cell::is_emptied`].
    #[must_use]
    pub fn is_emptied(&self) -> bool {
        self.cell.is_emptied()
    }

    /// As [`Cells::into_changes`], with the intents. With `removes_singly`, the request has all cells, and a deletion covers only those.
    #[must_use]
    pub fn into_writes(mut self, removes_singly: bool) -> (Option<Write>, BTreeMap<Bytes, Write>) {
        let mut intent = self.intent();
        let is_absent = match &self.change {
            Some(Change::Remove { .. } | Change::Clear { value: None, .. } | Change::End) => true,
            Some(_) => false,
            None => self.stored().is_none(),
        };
        // Planted bug: the removal of the last visible member also removes members that are still on their way.
        let is_clearing = matches!(self.change, Some(Change::Clear { .. })) && !planted("LastRemovalClears");
        let removed = self.subcells().filter(|_| removes_singly && is_clearing && self.shows_cells());
        let renewed =
            self.beside.as_mut().map(|beside| std::mem::take(&mut beside.renewed)).unwrap_or_default();
        if self.beside.as_ref().is_some_and(|beside| beside.has_written) {
            if is_absent {
                intent = Intent { creates: true, ..Intent::default() };
            }
            intent.presence = Some(Presence::Added);
        }
        let (mut header, mut changes) = self.into_changes();
        if let Some(cells) = removed {
            for (subkey, _) in cells.iter().filter(|(_, cell)| cell.has_value()) {
                changes.entry(subkey.clone()).or_insert(Change::Remove { seen: None });
            }
            header = Some(match header {
                Some(Change::Clear { value: Some(value), expires_at }) => {
                    Change::Put { value, expires_at, seen: None }
                }
                _ => {
                    intent = Intent::presence(Presence::Emptied);
                    Change::Remove { seen: None }
                }
            });
        }
        let with_intent = |(subkey, change)| {
            let intent = match change {
                // Such a tombstone ranks where the old value stood, so a later concurrent write of the cell stays.
                Change::Remove { .. } if removed.is_some() => Intent { creates: true, ..Intent::default() },
                _ if renewed.contains(&subkey) => Intent::ttl(),
                _ => Intent::overwrite(),
            };
            (subkey, Write { change, intent })
        };
        (header.map(|change| Write { change, intent }), changes.into_iter().map(with_intent).collect())
    }

    /// The change of the header, and the changes of cells by subkey.
    ///
    /// A change of a cell also renews the header. So a key that is cleared at the same time keeps its new cells, and the
    /// context of the header covers all cells. The caller passes that header to [`Cell::with_cells`].
    #[must_use]
    pub fn into_changes(mut self) -> (Option<Change>, BTreeMap<Bytes, Change>) {
        let Some(beside) = self.beside.take() else { return (self.change, BTreeMap::new()) };
        let Beside { mut changes, has_written, .. } = *beside;
        let value = self.stored();
        let shows_cells = self.shows_cells();
        if !shows_cells || self.is_deleted() {
            // No old cell is left to delete, and a deletion must not create the key.
            changes.retain(|_, change| !matches!(change, Change::Remove { .. }));
        }
        if changes.is_empty() && !has_written {
            return (self.change, changes);
        }
        let keeps_cells = shows_cells && !self.is_deleted();
        let begin = |value, expires_at| match keeps_cells {
            true => Change::Put { value, expires_at, seen: None },
            false => Change::Clear { value: Some(value), expires_at },
        };
        let header = match (self.change, value) {
            (Some(Change::Remove { .. } | Change::Clear { value: None, .. } | Change::End), _)
            | (None, None) => begin(Bytes::new(), None),
            (Some(Change::Put { value, expires_at, .. }), None) => begin(value, expires_at),
            // A key that never existed has no old cells, so its first increments stay sums, which add up.
            (Some(Change::Add(delta)), None) if !self.cell.context.is_empty() => {
                begin(delta.to_string().into(), None)
            }
            (Some(change), _) => change,
            // A register in place of the sums could win over a later one, and take its increments back.
            (None, Some(Value { kind: ValueKind::Counter(_), .. })) => Change::Add(0),
            (None, Some(Value { bytes, expires_at, .. })) => {
                Change::Put { value: bytes.into_owned().into(), expires_at, seen: None }
            }
        };
        (Some(header), changes)
    }
}

#[doc(hidden)]
impl Cells<'_> {
    /// Whether the key is a queue.
    #[must_use]
    #[inline]
    pub fn is_queue(&self) -> bool {
        self.cell.is_queue() && self.stored().is_some()
    }

    /// Whether the request has written the header of a queue. Its key counts as having cells, even without a message.
    #[must_use]
    #[inline]
    pub fn writes_queue(&self) -> bool {
        self.beside.as_ref().is_some_and(|beside| beside.writes_queue)
    }

    /// Whether the request has written a lock.
    #[must_use]
    #[inline]
    pub fn writes_lock(&self) -> bool {
        self.beside.as_ref().is_some_and(|beside| beside.writes_lock)
    }
}
