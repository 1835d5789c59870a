//! Access of a service to the cell of its request's key.

mod declared;
mod others;
mod platform;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_model::{Actor, Dot, Error, VersionVector, record_name};

use crate::IntoBytes;
use crate::cell::{Cell, Content, Intent, Kind, Value, ValueKind};
use crate::order::{Rules, value_of};
use crate::query::{Cursor, Queried};
use declared::{Declared, Guard, Read};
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
/// Every method that reads sees the cell as it was when the request began. Changes take effect in the order of their calls.
///
/// A request fails without effect if it does more than its access, its footprint and its query declare.
pub struct Cells<'c> {
    cell: &'c Cell<'c>,
    now_ms: u64,
    next: Option<Dot>,
    /// The context that a change builds on, if it is shorter than that of the cell.
    shortened: Option<&'c VersionVector>,
    change: Option<Change>,
    /// Absent if the change implies it.
    intent: Option<Box<Intent>>,
    /// Whether other replicas may have keys that this one has evicted.
    is_partial: bool,
    /// Whether a stand-in may hold a value that no replica has, so that every deletion needs a new tombstone.
    has_stand_ins: bool,
    /// Whether writes of other replicas may still arrive, and give the key a value again.
    pub(crate) has_late_writes: bool,
    /// Present if its transaction uses several shards: the revision that the key's shard has at least reached.
    shard_revision: Option<u64>,
    /// Absent for requests on the header alone.
    beside: Option<Box<Beside<'c>>>,
    rules: Option<&'static dyn Rules>,
    guard: Guard,
}

/// The other cells in the footprint of a request.
#[derive(Default)]
struct Beside<'c> {
    cells: Option<&'c Subcells<'c>>,
    /// Those that the search of the request has found, in their order.
    first: Vec<&'c Bytes>,
    queried: Option<Queried>,
    declared: Declared,
    changes: BTreeMap<Bytes, Change>,
    /// The subkeys of the changes that set only a TTL.
    renewed: BTreeSet<Bytes>,
    /// Whether the request has written a cell since it last deleted the key. The key then exists.
    has_written: bool,
    writes_queue: bool,
    writes_lock: bool,
    /// The name of the header, if the service has alarms.
    name: Option<Bytes>,
    has_state_in_pieces: bool,
    others: Others<'c>,
    /// The names of those whose slot a rule decides, by the names that they would have without it.
    moved_names: BTreeMap<Bytes, Bytes>,
}

impl Beside<'_> {
    fn written_bytes(&self) -> usize {
        self.changes.values().map(value_bytes).chain(self.others.values().map(Cells::written_bytes)).sum()
    }
}

#[inline]
fn value_bytes(change: &Change) -> usize {
    match change {
        Change::Put { value, .. } | Change::Clear { value: Some(value), .. } => value.len(),
        _ => 0,
    }
}

impl<'c> Cells<'c> {
    fn subcells(&self) -> Option<&'c Subcells<'c>> {
        self.beside.as_ref().and_then(|beside| beside.cells)
    }

    fn queried(&self) -> Option<&Queried> {
        self.beside.as_ref()?.queried.as_ref().filter(|_| self.shows_cells())
    }

    /// Whether the cells of the key count.
    fn shows_cells(&self) -> bool {
        self.stored().is_some()
            || self.cell.is_emptied_at(self.now_ms) && self.cell.member_kind() == Kind::String
    }

    /// The number of cells with a sort key. The request needs a [`Query`](crate::Query). An expired cell counts until the
    /// node removes it, which takes some seconds.
    #[must_use]
    pub fn count(&self) -> usize {
        self.check_read(Read::Query);
        self.queried().map_or(0, |queried| queried.count)
    }

    /// The number of cells before the one that the query ranks. `None` if that one is not in the order.
    #[must_use]
    pub fn rank(&self) -> Option<usize> {
        self.check_read(Read::Rank);
        self.queried()?.rank
    }

    /// The cursor for the next page of the query. `None` after the last page.
    #[must_use]
    pub fn cursor(&self) -> Option<Cursor> {
        self.check_read(Read::Query);
        self.queried()?.cursor.clone()
    }

    /// The cells that the search or the query of the request has found, in their order.
    pub fn found(&self) -> impl Iterator<Item = (&'c Bytes, Value<'c>)> {
        self.check_read(Read::Found);
        let first = self.beside.iter().flat_map(|beside| &beside.first);
        first.filter_map(|subkey| Some((*subkey, self.stored_at(subkey)?)))
    }

    /// The value; `None` if absent, deleted or expired.
    #[must_use]
    #[inline]
    pub fn value(&self) -> Option<Value<'c>> {
        self.check_header_read();
        self.stored()
    }

    #[inline]
    fn stored(&self) -> Option<Value<'c>> {
        value_of(self.cell, self.now_ms, self.rules.map(|rules| rules as &dyn Rules))
    }

    /// The value as an integer: `Ok(None)` if absent, `Err(())` if it is not a canonical 64-bit integer.
    ///
    /// # Errors
    /// The value exists and is not an integer.
    #[expect(clippy::result_unit_err, reason = "the caller words the error in its own protocol")]
    pub fn integer(&self) -> Result<Option<i64>, ()> {
        self.check_header_read();
        self.stored_integer()
    }

    fn stored_integer(&self) -> Result<Option<i64>, ()> {
        // An increment needs no digits.
        if let Some(sum) = self.cell.only_sum() {
            return Ok(Some(sum));
        }
        match self.stored() {
            None => Ok(None),
            Some(Value { kind: ValueKind::Counter(total), .. }) => Ok(Some(total)),
            Some(value) => crate::cell::integer(&value.bytes).map(Some).ok_or(()),
        }
    }

    /// Every concurrent register, in dot order.
    pub fn siblings(&self) -> impl Iterator<Item = &'c [u8]> + use<'c> {
        self.check_header_read();
        self.cell.values(self.now_ms)
    }

    /// In a strong bucket, the revision of the request's first change. It is higher than all earlier ones of the shard, so it
    /// serves as a fencing token. In a transaction across shards, it is a lower bound of that revision.
    #[must_use]
    pub fn next_revision(&self) -> u64 {
        self.next.map_or(0, |dot| dot.counter)
    }

    /// The value of the cell with a subkey; `None` if it is absent, deleted or expired, or the key is.
    ///
    /// The request fails if its footprint does not have the subkey.
    #[must_use]
    pub fn at(&self, subkey: &[u8]) -> Option<Value<'c>> {
        self.check_read(Read::Subkey(subkey));
        self.stored_at(subkey)
    }

    fn stored_at(&self, subkey: &[u8]) -> Option<Value<'c>> {
        let cell = self.subcells()?.get(subkey)?;
        value_of(cell, self.now_ms, self.rules.map(|rules| rules as &dyn Rules))
            .filter(|_| self.shows_cells())
    }

    /// The cells in the footprint that have a value, by subkey. The request needs the footprint `All` or `Subkeys`.
    pub fn all(&self) -> impl Iterator<Item = (&'c Bytes, Value<'c>)> + use<'c> {
        self.check_read(Read::All);
        // A transaction also loads the cells of its other requests.
        let mut undeclared = BTreeSet::new();
        for subkey in self.subcells().into_iter().flat_map(Subcells::keys) {
            if !self.allows(Read::Subkey(subkey)) {
                undeclared.insert(subkey);
            }
        }
        self.loaded().filter(move |(subkey, _)| !undeclared.contains(subkey))
    }

    fn loaded(&self) -> impl Iterator<Item = (&'c Bytes, Value<'c>)> + use<'c> {
        let (cells, now_ms) = (self.subcells().filter(|_| self.shows_cells()), self.now_ms);
        let rules = self.rules.map(|rules| rules as &dyn Rules);
        cells
            .into_iter()
            .flatten()
            .filter_map(move |(subkey, cell)| Some((subkey, value_of(cell, now_ms, rules)?)))
    }

    /// Writes a value at a subkey. The key exists from then on, with an empty header if it had none. A key with an empty header
    /// is removed soon after its last cell has expired.
    ///
    /// The request fails if its footprint does not have the subkey.
    pub fn put_at(&mut self, subkey: impl IntoBytes, value: impl IntoBytes, expires_at: Option<u64>) {
        let change = Change::Put { value: value.into_bytes(), expires_at, seen: None };
        let beside = self.beside.get_or_insert_default();
        let subkey = subkey.into_bytes();
        beside.renewed.remove(&subkey);
        beside.changes.insert(subkey, change);
        beside.has_written = true;
    }

    /// As [`Cells::expire`], for the value at a subkey.
    pub fn expire_at(&mut self, subkey: impl IntoBytes, expires_at: Option<u64>) {
        let subkey = subkey.into_bytes();
        let stored = self.at(&subkey).filter(|_| !self.is_deleted());
        let beside = self.beside.get_or_insert_default();
        match (beside.changes.get_mut(&subkey), stored) {
            (Some(Change::Put { expires_at: written, .. }), _) => *written = expires_at,
            (None, Some(stored)) => {
                let value = stored.bytes.into_owned().into();
                beside.renewed.insert(subkey.clone());
                beside.changes.insert(subkey, Change::Put { value, expires_at, seen: None });
            }
            _ => {}
        }
    }

    /// Deletes the value at a subkey. The key stays, even without any other value.
    pub fn remove_at(&mut self, subkey: impl IntoBytes) {
        let subkey = subkey.into_bytes();
        let cell = self.subcells().and_then(|cells| cells.get(&subkey));
        let Beside { changes, renewed, .. } = &mut **self.beside.get_or_insert_default();
        renewed.remove(&subkey);
        if cell.is_none_or(|cell| !cell.siblings.is_empty()) {
            changes.insert(subkey, Change::Remove { seen: None });
        } else {
            changes.remove(&subkey);
        }
    }

    /// Deletes the key with all its cells. Cells that other replicas write at the same time remain. If the request also writes
    /// cells, they replace the key.
    ///
    /// With [`Footprint::All`](crate::Footprint::All), it removes only the cells that the request sees. Otherwise it may also remove
    /// earlier writes that are still on their way from another replica.
    pub fn clear(&mut self) {
        self.delete(Change::Clear { value: None, expires_at: None });
    }

    /// Replaces all changes of this key by a deletion.
    fn delete(&mut self, deletion: Change) {
        self.withdraw_cells();
        self.intent = None;
        let may_exist = !self.cell.siblings.is_empty() || self.has_stand_ins && deletion != Change::End;
        self.change = may_exist.then_some(deletion);
    }

    /// Whether the request has deleted the key as it was.
    #[inline]
    fn is_deleted(&self) -> bool {
        matches!(self.change, Some(Change::Remove { .. } | Change::Clear { .. } | Change::End))
    }

    /// Writes a register in place of all siblings. The cells with subkeys stay, unless the key is a collection or a queue.
    #[inline(always)]
    pub fn put(&mut self, value: impl IntoBytes, expires_at: Option<u64>) {
        self.overwrite(value.into_bytes(), expires_at, None);
    }

    #[inline(always)]
    fn overwrite(&mut self, value: Bytes, expires_at: Option<u64>, seen: Option<VersionVector>) {
        if self.may_have_cells() {
            self.clear_queue();
        }
        self.write(value, expires_at, seen);
    }

    /// Nothing could reach or delete the messages of a queue without its header.
    fn clear_queue(&mut self) {
        if self.is_queue() {
            self.change = Some(Change::Clear { value: None, expires_at: None });
        }
    }

    #[inline(always)]
    fn may_have_cells(&self) -> bool {
        self.cell.siblings.iter().any(|sibling| sibling.cleared.is_some())
    }

    #[inline(always)]
    fn write(&mut self, value: Bytes, expires_at: Option<u64>, seen: Option<VersionVector>) {
        self.intent = None;
        self.change = Some(match self.has_old_cells() {
            true => Change::Clear { value: Some(value), expires_at },
            false => Change::Put { value, expires_at, seen },
        });
    }

    /// Whether the key is gone or is a collection, and may leave cells. They must not return with a new header.
    #[inline(always)]
    fn has_old_cells(&self) -> bool {
        let is_gone = || !self.shows_cells() || self.cell.kind() != Kind::String;
        matches!(self.change, Some(Change::Clear { .. } | Change::End)) || self.may_have_cells() && is_gone()
    }

    /// Adds to the value, which must be absent or an integer. Keeps the time to live.
    ///
    /// An expired value starts again from nothing, and so does the empty header that [`Cells::put_at`] makes.
    #[inline]
    pub fn add(&mut self, delta: i64) {
        let has_cells = self.cell.cleared().is_some();
        if self.change.is_none() && !has_cells && !self.cell.is_expired(self.now_ms) {
            self.change = Some(Change::Add(delta));
        } else {
            let intent = self.intent_with_increment();
            self.add_in_order(delta);
            self.intent = Some(intent);
        }
    }

    /// Writes a decimal number that is the result of an increment. Unlike values of [`Cells::put`], concurrent ones add up.
    ///
    /// An existing value keeps its TTL, and a new one expires at `expires_at`.
    pub fn put_sum(&mut self, sum: impl IntoBytes, expires_at: Option<u64>) {
        let intent = self.intent_with_increment();
        self.rewrite(sum.into_bytes(), self.pending().map_or(expires_at, |(_, kept)| kept), intent);
    }

    /// Sets the Unix millisecond at which the key expires, if it has a value. `None` keeps it for good.
    ///
    /// Unlike a [`Cells::put`] of the same value, this undoes no concurrent write or deletion. Of concurrent TTLs, the longest wins.
    pub fn expire(&mut self, expires_at: Option<u64>) {
        if let Some((value, _)) = self.pending() {
            self.rewrite(value, expires_at, Box::new(self.intent().then(Intent::ttl())));
        }
    }

    fn rewrite(&mut self, value: Bytes, expires_at: Option<u64>, intent: Box<Intent>) {
        let seen = match &mut self.change {
            Some(Change::Put { seen, .. } | Change::Remove { seen }) => seen.take(),
            _ => None,
        };
        self.write(value, expires_at, seen);
        self.intent = Some(intent);
    }

    /// The value and its expiry, as the changes of the request have left them.
    fn pending(&self) -> Option<(Bytes, Option<u64>)> {
        match &self.change {
            None => self.stored().map(|value| (value.bytes.into_owned().into(), value.expires_at)),
            Some(
                Change::Put { value, expires_at, .. } | Change::Clear { value: Some(value), expires_at },
            ) => Some((value.clone(), *expires_at)),
            Some(Change::Add(delta)) => {
                let sum = self.stored_integer().ok()?.unwrap_or(0).wrapping_add(*delta);
                Some((sum.to_string().into(), self.stored().and_then(|value| value.expires_at)))
            }
            Some(_) => None,
        }
    }

    fn intent_with_increment(&self) -> Box<Intent> {
        let before = self.pending().map(|(value, _)| value).filter(|value| !value.is_empty());
        let increment = Intent { creates: self.stored().is_none(), ..Intent::increment(before) };
        Box::new(self.intent().then(increment))
    }

    /// Adds to the value as the earlier changes of the request have left it.
    fn add_in_order(&mut self, delta: i64) {
        let stored = self.stored();
        match (&mut self.change, stored) {
            (Some(Change::Add(sum)), _) => *sum = sum.wrapping_add(delta),
            (Some(Change::Put { value, .. } | Change::Clear { value: Some(value), .. }), _) => {
                let start = if value.is_empty() { Some(0) } else { crate::cell::integer(value) };
                if let Some(start) = start {
                    *value = start.wrapping_add(delta).to_string().into();
                }
            }
            (Some(Change::Remove { seen }), _) => {
                let seen = seen.take();
                self.write(delta.to_string().into(), None, seen);
            }
            (Some(_), _) | (None, None) => self.put(delta.to_string(), None),
            (None, Some(value)) if value.bytes.is_empty() => self.put(delta.to_string(), value.expires_at),
            (None, Some(_)) => self.change = Some(Change::Add(delta)),
        }
    }

    /// Deletes the key: all siblings, and the cells with subkeys. Does nothing if there are none.
    pub fn remove(&mut self) {
        match self.cell.cleared() {
            Some(_) => self.clear(),
            None => self.delete(Change::Remove { seen: None }),
        }
    }

    /// Deletes the value. A key that may have cells stays, with an empty header.
    pub(crate) fn remove_value(&mut self, expires_at: Option<u64>) {
        if self.may_have_cells() || self.beside.as_ref().is_some_and(|beside| beside.has_written) {
            self.put(Bytes::new(), expires_at);
        } else {
            self.remove();
        }
    }

    /// Ends the request without any effect. Its caller gets this error in place of a response, over HTTP and gRPC with the status
    /// of its kind. Like a panic it unwinds, but it logs nothing.
    pub fn reject(&self, error: Error) -> ! {
        std::panic::resume_unwind(Box::new(error))
    }

    /// The key of the request, if its service has alarms.
    pub(crate) fn key(&self) -> Option<Bytes> {
        let name = self.beside.as_ref()?.name.as_ref()?;
        Some(Bytes::copy_from_slice(&record_name::key_of(name)))
    }

    pub(crate) fn has_state_in_pieces(&self) -> bool {
        self.beside.as_ref().is_some_and(|beside| beside.has_state_in_pieces)
    }

    fn may_be_renewed(&self) -> bool {
        self.stored().is_none()
            && self.cell.is_expired(self.now_ms)
            && self.cell.siblings.iter().any(|sibling| sibling.content != Content::Tombstone)
    }

    fn sets_any_expiry(&self) -> bool {
        let expiry = |change: &Change| match change {
            Change::Put { expires_at, .. } | Change::Clear { expires_at, .. } => *expires_at,
            _ => None,
        };
        let current = || self.stored().and_then(|value| value.expires_at);
        self.change.as_ref().and_then(expiry).is_some_and(|at| current() != Some(at))
            || self
                .beside
                .iter()
                .flat_map(|beside| beside.changes.values())
                .any(|change| expiry(change).is_some())
            || self.beside.iter().flat_map(|beside| beside.others.values()).any(Self::sets_expiry)
    }

    fn withdraw_cells(&mut self) {
        if let Some(beside) = &mut self.beside {
            beside.changes.clear();
            beside.renewed.clear();
            beside.has_written = false;
        }
    }
}

/// For the node and its built-in services.
#[doc(hidden)]
impl<'c> Cells<'c> {
    /// A view on `cell` at `now_ms` (Unix milliseconds).
    #[must_use]
    #[inline]
    pub fn new(cell: &'c Cell<'c>, now_ms: u64) -> Self {
        Self {
            cell,
            now_ms,
            next: None,
            shortened: None,
            change: None,
            intent: None,
            is_partial: false,
            has_stand_ins: false,
            has_late_writes: false,
            shard_revision: None,
            beside: None,
            rules: None,
            guard: Guard::Off,
        }
    }

    /// The kind of the key. A key without a value counts as a string.
    #[must_use]
    #[inline]
    pub fn kind(&self) -> Kind {
        match self.cell.kind() {
            kind if kind == Kind::String || self.stored().is_some() => kind,
            _ => Kind::String,
        }
    }

    /// The time of the latest write in this cell, in Unix milliseconds by its coordinator's clock; 0 if there
    /// is none.
    #[must_use]
    pub fn written_at_ms(&self) -> u64 {
        self.cell.last_stamp().unix_ms()
    }

    /// The number of concurrent values, deletions and running sums.
    #[must_use]
    pub fn sibling_count(&self) -> usize {
        self.cell.concurrent_writes()
    }

    /// Whether concurrent values or deletions compete for the key. Increments do only if they meet a text.
    #[must_use]
    pub fn has_conflict(&self) -> bool {
        self.cell.candidates() > 1 || self.cell.hidden_increments().is_some()
    }

    /// All writes that this cell has seen: the causal context for a client.
    #[must_use]
    pub fn context(&self) -> &'c VersionVector {
        &self.cell.context
    }

    /// Whether the request runs in a strong bucket.
    #[must_use]
    pub fn is_strong(&self) -> bool {
        self.next.is_some_and(|dot| dot.actor == Actor::OF_SHARDS)
    }

    /// In a strong bucket, the revision of the key's last write; 0 if it has no value.
    #[must_use]
    pub fn revision(&self) -> u64 {
        let last = || self.cell.context.iter().map(|dot| dot.counter).max();
        let revision = self.stored().and_then(|_| last()).unwrap_or(0);
        // A write of the same transaction has no revision yet if that spans shards.
        revision.min(self.shard_revision.unwrap_or(u64::MAX))
    }

    /// All writes that this cell will have seen after the change.
    #[must_use]
    pub fn context_after_change(&self) -> VersionVector {
        let mut context = self.shortened.unwrap_or(&self.cell.context).clone();
        self.next.into_iter().for_each(|dot| context.add(dot));
        context
    }

    /// Deletes a key that has expired with all its cells, unless another replica writes it at the same time.
    pub fn end(&mut self) {
        self.delete(Change::End);
    }

    /// Writes the header of a queue, which keeps its messages.
    pub fn put_queue_header(&mut self, header: impl IntoBytes, expires_at: Option<u64>) {
        self.write(header.into_bytes(), expires_at, None);
        self.beside.get_or_insert_default().writes_queue = true;
    }

    /// Writes a lock, which no policy evicts before its lease ends. Its value must have the [form](crate::is_lock) of one.
    pub fn put_lock(&mut self, value: impl IntoBytes, expires_at: u64) {
        self.put(value, Some(expires_at));
        self.beside.get_or_insert_default().writes_lock = true;
    }

    /// Writes a register in place of the siblings that the writer has seen. The others remain.
    pub fn put_having_seen(&mut self, seen: VersionVector, value: impl IntoBytes, expires_at: Option<u64>) {
        self.overwrite(value.into_bytes(), expires_at, Some(seen));
    }

    /// Deletes a key without a value on the other replicas, if this one may have evicted it or missed its renewal, or if a
    /// stand-in may hold it. Otherwise, nothing happens.
    pub fn bury(&mut self) {
        if self.is_partial && self.cell.context.is_empty() && self.change.is_none() {
            self.change = Some(Change::Remove { seen: None });
        } else if self.change.is_none()
            && (self.has_stand_ins && self.stored().is_none()
                || self.has_late_writes && self.may_be_renewed())
        {
            self.remove();
        }
    }

    /// Deletes the siblings that the deleting client has seen. The others remain.
    pub fn remove_having_seen(&mut self, seen: VersionVector) {
        let has_seen_all = self.cell.siblings.iter().all(|sibling| seen.covers(sibling.dot));
        if has_seen_all && self.cell.cleared().is_some() {
            return self.clear();
        }
        self.delete(Change::Remove { seen: Some(seen) });
    }

    /// Whether a change sets an expiry that differs from the current one. Any expiry of a cell with a subkey counts.
    #[must_use]
    #[inline]
    pub fn sets_expiry(&self) -> bool {
        let is_usual =
            matches!(self.change, None | Some(Change::Put { expires_at: None, .. })) && self.beside.is_none();
        !is_usual && self.sets_any_expiry()
    }

    /// The bytes of all values that the request has written so far.
    #[must_use]
    #[inline(always)]
    pub fn written_bytes(&self) -> usize {
        self.change.as_ref().map_or(0, value_bytes) + self.beside.as_deref().map_or(0, Beside::written_bytes)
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
        self.stored().is_none()
            && had_expired(self.now_ms)
            && !had_expired(self.now_ms.saturating_sub(JUST_EXPIRED_MS))
    }

    /// Withdraws all changes.
    pub fn withdraw(&mut self) {
        self.change = None;
        self.intent = None;
        self.withdraw_cells();
        self.beside.iter_mut().flat_map(|beside| beside.others.values_mut()).for_each(Self::withdraw);
    }
}

#[cfg(test)]
mod tests;
