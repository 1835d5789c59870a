//! Access of a service to the cell of its request's key.

mod others;

use std::collections::BTreeMap;

use bytes::Bytes;
use slipring_model::{Dot, VersionVector};

use crate::cell::{Cell, Value, ValueKind};
use crate::order::{Place, Rules, Search, value_of};
use others::Others;

/// An expired value is removed after about two seconds. One that expired longer ago has waited while its node was away.
const JUST_EXPIRED_MS: u64 = 3_000;

/// One change to a cell. The coordinator gives it a dot and a stamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Writes a register.
    Put {
        /// The bytes.
        value: Bytes,
        /// Unix milliseconds at which it expires.
        expires_at: Option<u64>,
        /// Replaces only the siblings that this context covers; all of them if absent.
        seen: Option<VersionVector>,
    },
    /// Deletes the siblings that `seen` covers; all of them if absent.
    Remove {
        /// The context that the deleting client had seen.
        seen: Option<VersionVector>,
    },
    /// Adds to the running sum; increments on different replicas add up.
    Add(i64),
    /// Deletes the key with all its cells. A new header may take its place.
    Clear {
        /// The new header; `None` if the key is deleted.
        value: Option<Bytes>,
        /// Unix milliseconds at which the new key expires.
        expires_at: Option<u64>,
    },
    /// Deletes a key that has expired with all its cells. It counts as old as the last write, so every new write wins.
    End,
}

/// The cells with subkeys that a request sees, by subkey.
pub type Subcells<'c> = BTreeMap<Bytes, Cell<'c>>;

/// The cell of one request's key at one instant, and the change that the service makes to it.
///
/// Every method that reads sees the cell as it was when the request began. The last change wins.
pub struct Cells<'c> {
    cell: &'c Cell<'c>,
    now_ms: u64,
    next: Option<Dot>,
    change: Option<Change>,
    /// Whether other replicas may have keys that this one has evicted.
    is_partial: bool,
    /// Absent for requests on the header alone.
    beside: Option<Box<Beside<'c>>>,
    rules: Option<&'static dyn Rules>,
}

/// The other cells in the footprint of a request.
#[derive(Default)]
struct Beside<'c> {
    cells: Option<&'c Subcells<'c>>,
    /// Those that the search of the request has found, in their order.
    first: Vec<&'c Bytes>,
    changes: BTreeMap<Bytes, Change>,
    others: Others<'c>,
}

impl<'c> Cells<'c> {
    /// A view on `cell` at `now_ms` (Unix milliseconds).
    #[must_use]
    #[inline]
    pub fn new(cell: &'c Cell<'c>, now_ms: u64) -> Self {
        Self { cell, now_ms, next: None, change: None, is_partial: false, beside: None, rules: None }
    }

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

    fn subcells(&self) -> Option<&'c Subcells<'c>> {
        self.beside.as_ref().and_then(|beside| beside.cells)
    }

    /// Uses the rules of a service from now on.
    #[inline]
    pub fn follow(&mut self, rules: &'static dyn Rules) {
        self.rules = Some(rules);
    }

    /// Selects the cells that a search asks for. Returns `false` if the replicas have named too few.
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

    /// The cells that the search of the request has found, in their order.
    pub fn found(&self) -> impl Iterator<Item = (&'c Bytes, Value<'c>)> {
        let first = self.beside.iter().flat_map(|beside| &beside.first);
        first.filter_map(|subkey| Some((*subkey, self.at(subkey)?)))
    }

    /// The value; `None` if absent, deleted or expired.
    #[must_use]
    #[inline]
    pub fn value(&self) -> Option<Value<'c>> {
        value_of(self.cell, self.now_ms, self.rules.map(|rules| rules as &dyn Rules))
    }

    /// The value as an integer: `Ok(None)` if absent, `Err(())` if it is not a canonical 64-bit integer.
    ///
    /// # Errors
    /// The value exists and is not an integer.
    #[expect(clippy::result_unit_err, reason = "the caller words the error in its own protocol")]
    pub fn integer(&self) -> Result<Option<i64>, ()> {
        match self.value() {
            None => Ok(None),
            Some(Value { kind: ValueKind::Counter(total), .. }) => Ok(Some(total)),
            Some(value) => crate::cell::integer(&value.bytes).map(Some).ok_or(()),
        }
    }

    /// The time of the latest write in this cell, in Unix milliseconds by its coordinator's clock; 0 if there
    /// is none.
    #[must_use]
    pub fn written_at_ms(&self) -> u64 {
        self.cell.last_stamp().unix_ms()
    }

    /// Every concurrent register, in dot order.
    pub fn siblings(&self) -> impl Iterator<Item = &'c [u8]> + use<'c> {
        self.cell.values(self.now_ms)
    }

    /// The number of siblings of any kind.
    #[must_use]
    pub fn sibling_count(&self) -> usize {
        self.cell.siblings.len()
    }

    /// All writes that this cell has seen: the causal context for a client.
    #[must_use]
    pub fn context(&self) -> &'c VersionVector {
        &self.cell.context
    }

    /// All writes that this cell will have seen after the change.
    #[must_use]
    pub fn context_after_change(&self) -> VersionVector {
        let mut context = self.cell.context.clone();
        self.next.into_iter().for_each(|dot| context.add(dot));
        context
    }

    /// The value of the cell with a subkey; `None` if it is absent, deleted or expired, or the key is.
    ///
    /// # Panics
    /// The footprint of the request does not have the subkey. The request fails then.
    #[must_use]
    pub fn at(&self, subkey: &[u8]) -> Option<Value<'c>> {
        let cell = self.subcells().and_then(|cells| cells.get(subkey));
        let cell = cell.expect("a request reads only subkeys in its footprint");
        self.value().and_then(|_| value_of(cell, self.now_ms, self.rules.map(|rules| rules as &dyn Rules)))
    }

    /// Every concurrent value at a subkey, in the order of their dots.
    ///
    /// # Panics
    /// As [`Cells::at`].
    pub fn siblings_at(&self, subkey: &[u8]) -> impl Iterator<Item = &'c [u8]> + use<'c> {
        let cell = self.subcells().and_then(|cells| cells.get(subkey));
        let cell = cell.expect("a request reads only subkeys in its footprint");
        cell.values(self.now_ms).filter({
            let exists = self.value().is_some();
            move |_| exists
        })
    }

    /// The cells in the footprint that have a value, by subkey.
    pub fn all(&self) -> impl Iterator<Item = (&'c Bytes, Value<'c>)> + use<'c> {
        let (cells, now_ms) = (self.subcells().filter(|_| self.value().is_some()), self.now_ms);
        let rules = self.rules.map(|rules| rules as &dyn Rules);
        cells
            .into_iter()
            .flatten()
            .filter_map(move |(subkey, cell)| Some((subkey, value_of(cell, now_ms, rules)?)))
    }

    /// Writes a value at a subkey. The key exists from then on, with an empty header if it had none.
    ///
    /// The request fails if its footprint does not have the subkey.
    pub fn put_at(&mut self, subkey: impl Into<Bytes>, value: impl Into<Bytes>, expires_at: Option<u64>) {
        let change = Change::Put { value: value.into(), expires_at, seen: None };
        self.beside.get_or_insert_default().changes.insert(subkey.into(), change);
    }

    /// Deletes the value at a subkey. The key stays, even without any other value.
    pub fn remove_at(&mut self, subkey: impl Into<Bytes>) {
        let subkey = subkey.into();
        let cell = self.subcells().and_then(|cells| cells.get(&subkey));
        let changes = &mut self.beside.get_or_insert_default().changes;
        if cell.is_none_or(|cell| !cell.siblings.is_empty()) {
            changes.insert(subkey, Change::Remove { seen: None });
        } else {
            changes.remove(&subkey);
        }
    }

    /// Deletes the key with all its cells. Cells that other replicas write at the same time remain. If the request also writes
    /// cells, they replace the key.
    pub fn clear(&mut self) {
        self.beside.iter_mut().for_each(|beside| beside.changes.clear());
        self.change =
            (!self.cell.siblings.is_empty()).then_some(Change::Clear { value: None, expires_at: None });
    }

    /// Deletes a key that has expired with all its cells, unless another replica writes it at the same time.
    pub fn end(&mut self) {
        self.change = (!self.cell.siblings.is_empty()).then_some(Change::End);
    }

    /// Writes a register in place of all siblings.
    #[inline]
    pub fn put(&mut self, value: impl Into<Bytes>, expires_at: Option<u64>) {
        let value = value.into();
        match self.cell.cleared() {
            None => self.change = Some(Change::Put { value, expires_at, seen: None }),
            Some(_) => self.begin_or(Change::Put { value, expires_at, seen: None }),
        }
    }

    /// Writes the header with this change. If the key has no value, its old cells must not return: a new key begins.
    fn begin_or(&mut self, change: Change) {
        let is_new = self.cell.cleared().is_some() && self.value().is_none();
        self.change = Some(match change {
            Change::Put { value, expires_at, .. } if is_new => {
                Change::Clear { value: Some(value), expires_at }
            }
            Change::Add(delta) if is_new => {
                Change::Clear { value: Some(delta.to_string().into()), expires_at: None }
            }
            change => change,
        });
    }

    /// Writes a register in place of the siblings that the writer has seen. The others remain.
    pub fn put_having_seen(&mut self, seen: VersionVector, value: impl Into<Bytes>, expires_at: Option<u64>) {
        self.begin_or(Change::Put { value: value.into(), expires_at, seen: Some(seen) });
    }

    /// Adds to the value, which must be absent or an integer. Keeps the time to live.
    ///
    /// An expired value starts again from nothing.
    #[inline]
    pub fn add(&mut self, delta: i64) {
        if self.cell.is_expired(self.now_ms) {
            return self.put(delta.to_string(), None);
        }
        self.begin_or(Change::Add(delta));
    }

    /// Deletes the key: all siblings, and the cells with subkeys. Does nothing if there are none.
    pub fn remove(&mut self) {
        if self.cell.cleared().is_some() {
            return self.clear();
        }
        self.change = (!self.cell.siblings.is_empty()).then_some(Change::Remove { seen: None });
    }

    /// Notes that other replicas may have keys that this one has evicted.
    pub fn expect_other_keys(&mut self) {
        self.is_partial = true;
    }

    /// Deletes a key without a value on the other replicas, if this one may have evicted it. Otherwise, nothing happens.
    pub fn bury(&mut self) {
        let is_unknown = self.is_partial && self.cell.context.is_empty();
        self.change = is_unknown.then_some(Change::Remove { seen: None });
    }

    /// Deletes the siblings that the deleting client has seen. The others remain.
    pub fn remove_having_seen(&mut self, seen: VersionVector) {
        let has_seen_all = self.cell.siblings.iter().all(|sibling| seen.covers(sibling.dot));
        if has_seen_all && self.cell.cleared().is_some() {
            return self.clear();
        }
        self.change = (!self.cell.siblings.is_empty()).then_some(Change::Remove { seen: Some(seen) });
    }

    /// Whether a change sets an expiry that differs from the current one. Any expiry of a cell with a subkey counts.
    #[must_use]
    #[inline]
    pub fn sets_expiry(&self) -> bool {
        let is_usual =
            matches!(self.change, None | Some(Change::Put { expires_at: None, .. })) && self.beside.is_none();
        !is_usual && self.sets_any_expiry()
    }

    fn sets_any_expiry(&self) -> bool {
        let expiry = |change: &Change| match change {
            Change::Put { expires_at, .. } | Change::Clear { expires_at, .. } => *expires_at,
            _ => None,
        };
        let current = || self.value().and_then(|value| value.expires_at);
        self.change.as_ref().and_then(expiry).is_some_and(|at| current() != Some(at))
            || self
                .beside
                .iter()
                .flat_map(|beside| beside.changes.values())
                .any(|change| expiry(change).is_some())
            || self.beside.iter().flat_map(|beside| beside.others.values()).any(Self::sets_expiry)
    }

    /// The change of the header so far.
    #[must_use]
    pub fn change(&self) -> Option<&Change> {
        self.change.as_ref()
    }

    /// Whether the key has a value that has expired in the last seconds, and that this node has not removed yet.
    ///
    /// An older one shows that this node was away, so its copy may be out of date.
    #[must_use]
    pub fn has_just_expired(&self) -> bool {
        let had_expired = |at_ms| self.cell.clone().expired(at_ms).is_some();
        self.value().is_none()
            && had_expired(self.now_ms)
            && !had_expired(self.now_ms.saturating_sub(JUST_EXPIRED_MS))
    }

    /// Withdraws all changes.
    pub fn withdraw(&mut self) {
        self.change = None;
        if let Some(beside) = &mut self.beside {
            beside.changes.clear();
            beside.others.values_mut().for_each(Self::withdraw);
        }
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

    /// The change of the header, and the changes of cells by subkey.
    ///
    /// A change of a cell also renews the header. So a key that is cleared at the same time keeps its new cells, and the
    /// context of the header covers all cells.
    #[must_use]
    pub fn into_changes(mut self) -> (Option<Change>, BTreeMap<Bytes, Change>) {
        let changes = self.beside.take().map(|beside| beside.changes).unwrap_or_default();
        if !changes.is_empty()
            && matches!(self.change, Some(Change::Remove { .. } | Change::Clear { value: None, .. }))
        {
            // The request replaces the key.
            self.change = Some(Change::Clear { value: Some(Bytes::new()), expires_at: None });
        }
        if !changes.is_empty() && self.change.is_none() {
            self.change = Some(match self.value() {
                Some(Value { bytes, expires_at, .. }) if self.cell.cleared().is_some() => {
                    Change::Put { value: bytes.into_owned().into(), expires_at, seen: None }
                }
                Some(Value { bytes, expires_at, .. }) => {
                    Change::Clear { value: Some(bytes.into_owned().into()), expires_at }
                }
                None => Change::Clear { value: Some(Bytes::new()), expires_at: None },
            });
        }
        (self.change, changes)
    }
}

#[cfg(test)]
mod tests {
    use slipring_model::{Actor, Dot, Timestamp};

    use super::*;

    fn at(counter: u64) -> Dot {
        Dot { actor: Actor { assignment: 1, incarnation: 1 }, counter }
    }

    fn put(value: &'static str) -> Change {
        Change::Put { value: Bytes::from_static(value.as_bytes()), expires_at: Some(100), seen: None }
    }

    #[test]
    fn a_service_sees_the_cell_as_it_was_when_the_request_began() {
        let change = put("7");
        let cell = Cell::default().changed(&change, at(1), Timestamp(1));
        let cells = Cells::new(&cell, 99);
        assert_eq!(cells.value().map(|value| value.bytes.into_owned()), Some(b"7".to_vec()));
        assert_eq!(cells.siblings().collect::<Vec<_>>(), [b"7"]);
        assert_eq!((cells.sibling_count(), cells.context()), (1, &cell.context));
        let over = Cells::new(&cell, 100);
        assert_eq!((over.value(), over.siblings().count(), over.sibling_count()), (None, 0, 1));
        assert_eq!(Cells::new(&Cell::default(), 0).sibling_count(), 0);
        let changed = cell.clone().changed(&change, at(2), Timestamp(2));
        assert_eq!(Cells::new(&cell, 99).before(at(2)).context_after_change(), changed.context);
        assert_eq!(Cells::new(&cell, 99).context_after_change(), cell.context);
    }

    #[test]
    fn value_has_just_expired_for_some_seconds() {
        let change = put("7");
        let cell = Cell::default().changed(&change, at(1), Timestamp(1));
        let has_just_expired = |now_ms| Cells::new(&cell, now_ms).has_just_expired();
        let times = [99, 100, 99 + JUST_EXPIRED_MS, 100 + JUST_EXPIRED_MS];
        assert_eq!(times.map(has_just_expired), [false, true, true, false]);
        assert!(!Cells::new(&Cell::default(), 100).has_just_expired());
    }

    #[test]
    fn values_read_as_integers_or_give_an_error() {
        let (seven, word) = (put("7"), put("seven"));
        let seven = Cell::default().changed(&seven, at(1), Timestamp(1));
        let nine = seven.clone().changed(&Change::Add(2), at(2), Timestamp(2));
        let word = Cell::default().changed(&word, at(1), Timestamp(1));
        let integer = |cell: &Cell<'_>, now| Cells::new(cell, now).integer();
        assert_eq!((integer(&seven, 99), integer(&nine, 99)), (Ok(Some(7)), Ok(Some(9))));
        assert_eq!((integer(&seven, 100), integer(&word, 99)), (Ok(None), Err(())));
    }

    #[test]
    fn an_expiry_is_set_where_it_differs_and_can_be_withdrawn() {
        let change = put("7");
        let cell = Cell::default().changed(&change, at(1), Timestamp(1));
        let sets = |now_ms, change: &dyn Fn(&mut Cells<'_>)| {
            let mut cells = Cells::new(&cell, now_ms);
            change(&mut cells);
            let sets = cells.sets_expiry();
            cells.withdraw();
            assert!(!cells.sets_expiry() && cells.into_change().is_none());
            sets
        };
        assert!(sets(99, &|cells| cells.put("8", Some(101))));
        assert!(!sets(99, &|cells| cells.put("8", Some(100))), "it is as it was");
        assert!(sets(100, &|cells| cells.put("8", Some(100))), "the value was over");
        assert!(!sets(99, &|cells| cells.put("8", None)));
        assert!(!sets(99, &|cells| cells.add(1)));
        assert!(!sets(99, &|cells| cells.remove()));
        assert!(!sets(99, &|_| {}));
    }

    #[test]
    fn last_change_wins_and_deleting_nothing_is_no_change() {
        let (empty, change) = (Cell::default(), put("7"));
        let cell = Cell::default().changed(&change, at(1), Timestamp(1));
        let made = |cell: &Cell<'_>, change: &dyn Fn(&mut Cells<'_>)| {
            let mut cells = Cells::new(cell, 99);
            cells.put("0", None);
            change(&mut cells);
            cells.into_change()
        };
        let seen = || cell.context.clone();
        let wrote = Change::Put { value: "8".into(), expires_at: Some(5), seen: None };
        assert_eq!(made(&cell, &|cells| cells.put("8", Some(5))), Some(wrote));
        let wrote = Change::Put { value: "8".into(), expires_at: None, seen: Some(seen()) };
        assert_eq!(made(&cell, &|cells| cells.put_having_seen(seen(), "8", None)), Some(wrote));
        assert_eq!(made(&cell, &|cells| cells.add(3)), Some(Change::Add(3)));
        assert_eq!(made(&cell, &|cells| cells.remove()), Some(Change::Remove { seen: None }));
        let removed = Some(Change::Remove { seen: Some(seen()) });
        assert_eq!(made(&cell, &|cells| cells.remove_having_seen(seen())), removed);
        assert_eq!(made(&empty, &|cells| cells.remove()), None);
        assert_eq!(made(&empty, &|cells| cells.remove_having_seen(seen())), None);
    }
    #[test]
    fn new_key_has_none_of_the_old_cells() {
        let begin = Change::Clear { value: Some(Bytes::new()), expires_at: Some(100) };
        let header = Cell::default().changed(&begin, at(1), Timestamp(1));
        let is_new = |now_ms, change: &dyn Fn(&mut Cells<'_>)| {
            let mut cells = Cells::new(&header, now_ms);
            change(&mut cells);
            matches!(cells.into_changes().0, Some(Change::Clear { value: Some(_), .. }))
        };
        let writes: [&dyn Fn(&mut Cells<'_>); 4] = [
            &|cells| cells.put("8", None),
            &|cells| cells.add(1),
            &|cells| cells.put_having_seen(header.context.clone(), "8", None),
            &|cells| cells.put_at("field", "8", None),
        ];
        for (number, write) in writes.into_iter().enumerate() {
            assert!(is_new(100, write) && !is_new(99, write), "{number}");
        }
        let replace = |cells: &mut Cells<'_>| {
            cells.clear();
            cells.put_at("field", "8", None);
        };
        assert!(is_new(99, &replace));
    }
    #[test]
    fn write_at_the_same_time_wins_over_the_end_of_a_key() {
        let (begin, again) = (put("old"), put("new"));
        let header = Cell::default().changed(&begin, at(1), Timestamp(5));
        let mut cells = Cells::new(&header, 100);
        cells.end();
        let end = cells.into_change().expect("there is a key");
        let ended = header.clone().changed(&end, at(2), header.last_stamp());
        assert_eq!(ended.value(0), None);
        let other = Dot { actor: Actor { assignment: 2, incarnation: 1 }, counter: 1 };
        let written = header.clone().changed(&again, other, Timestamp(6));
        let merged = ended.merge(written);
        assert_eq!(merged.value(0).map(|value| value.bytes.into_owned()), Some(b"new".to_vec()));
        assert!(merged.has_cleared(&[at(1)]) && !merged.has_cleared(&[other]));
    }
}
