//! The side of [`Cells`] that a node uses: it prepares the view for a request, and takes the changes afterwards.
//!
//! Authors of services need none of it, so the documentation hides it.

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_model::{Dot, VersionVector};

use super::{Beside, Cells, Change, Subcells};
use crate::cell::{Value, ValueKind};
use crate::order::{Place, Rules, Search};
use crate::query::Queried;

impl<'c> Cells<'c> {
    /// The same view, with cells that have subkeys.
    #[must_use]
    #[doc(hidden)]
    pub fn beside(mut self, cells: &'c Subcells<'c>) -> Self {
        self.beside = Some(Box::new(Beside { cells: Some(cells), ..Beside::default() }));
        self
    }

    /// The same view, where the change gets the dot `next`.
    #[must_use]
    #[inline]
    #[doc(hidden)]
    pub fn before(mut self, next: Dot) -> Self {
        self.next = Some(next);
        self
    }

    /// The same view, where the change builds on a shorter context.
    #[must_use]
    #[inline]
    #[doc(hidden)]
    pub fn shortened(mut self, context: Option<&'c VersionVector>) -> Self {
        self.shortened = context;
        self
    }

    /// Uses the rules of a service from now on.
    #[inline]
    #[doc(hidden)]
    pub fn follow(&mut self, rules: &'static dyn Rules) {
        self.rules = Some(rules);
    }

    /// See [`Cell::has_only_losers`](crate::Cell::has_only_losers).
    #[must_use]
    #[doc(hidden)]
    pub fn has_only_losers(&self) -> bool {
        self.cell.has_only_losers(self.rules.map(|rules| rules as &dyn Rules))
    }

    /// Selects the cells that a search asks for. Returns `false` if the replicas have named too few.
    #[doc(hidden)]
    pub fn select(&mut self, search: &Search, until: Option<&Place>) -> bool {
        let Some(rules) = self.rules else { return true };
        let place = |(subkey, value): (&'c Bytes, Value<'_>)| {
            let sort_key = rules.sort_key_of(subkey, &value.bytes)?;
            (sort_key >= search.from).then_some((sort_key, subkey))
        };
        let mut places: Vec<(Bytes, &'c Bytes)> = self.all().filter_map(place).collect();
        places.sort_unstable();
        let is_known = |(sort_key, subkey): &&(Bytes, &Bytes)| {
            until.is_none_or(|(last, last_subkey)| (sort_key, *subkey) <= (last, last_subkey))
        };
        let known = places.iter().take_while(is_known).count();
        let first = places.into_iter().take(search.limit).map(|(_, subkey)| subkey).collect();
        self.beside.get_or_insert_default().first = first;
        until.is_none() || known >= search.limit
    }

    /// Shows the answers to the query of the request.
    #[doc(hidden)]
    pub fn show(&mut self, queried: Queried) {
        let (cells, beside) = (self.subcells(), self.beside.get_or_insert_default());
        beside.first =
            queried.subkeys.iter().filter_map(|subkey| Some(cells?.get_key_value(subkey)?.0)).collect();
        beside.queried = Some(queried);
    }

    /// Notes that other replicas may have keys that this one has evicted.
    #[doc(hidden)]
    pub fn expect_other_keys(&mut self) {
        self.is_partial = true;
    }

    /// The change of the header, if there is one.
    ///
    /// # Panics
    /// The request has changed a subkey, but its footprint has none.
    #[must_use]
    #[inline]
    #[doc(hidden)]
    pub fn header_change(&self) -> Option<&Change> {
        let has_others = self.beside.as_ref().is_some_and(|beside| !beside.changes.is_empty());
        assert!(!has_others, "a request changes subkeys only if its footprint has some");
        self.change.as_ref()
    }

    /// Takes the [`Cells::header_change`].
    #[must_use]
    #[doc(hidden)]
    pub fn into_change(self) -> Option<Change> {
        self.header_change()?;
        self.change
    }

    /// The change of the header, and the changes of cells by subkey.
    ///
    /// A change of a cell also renews the header. So a key that is cleared at the same time keeps its new cells, and the
    /// context of the header covers all cells. The caller passes that header to [`Cell::with_cells`].
    #[must_use]
    #[doc(hidden)]
    pub fn into_changes(mut self) -> (Option<Change>, BTreeMap<Bytes, Change>) {
        let Some(beside) = self.beside.take() else { return (self.change, BTreeMap::new()) };
        let Beside { mut changes, has_written, .. } = *beside;
        let value = self.value();
        if value.is_none() || self.is_deleted() {
            // No old cell is left to delete, and a deletion must not create the key.
            changes.retain(|_, change| !matches!(change, Change::Remove { .. }));
        }
        if changes.is_empty() && !has_written {
            return (self.change, changes);
        }
        let begin = |value, expires_at| Change::Clear { value: Some(value), expires_at };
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
