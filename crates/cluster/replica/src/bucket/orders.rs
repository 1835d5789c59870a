//! The cells of a key in the order of their service, in memory.
//!
//! The first search of a key reads all its cells, piece by piece. After that, each change of a record also changes the
//! order, until another key needs the memory.

mod places;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_model::limits::SCAN_PIECE_RECORDS;
use slipring_model::{Error, ErrorKind, Mutant, Position, VersionVector, record_name};
use slipring_service::{Cursor, Place, Queried, Query, Rules, Search, value_of};

use super::{Bucket, decode};
use crate::failure::stored;
use places::Places;

/// The most keys, and the most cells, that a bucket keeps in order.
const KEYS_MAX: usize = 1024;
const CELLS_MAX: usize = 2_000_000;
/// With little memory, a bucket keeps one cell for so many bytes of it.
const BYTES_PER_CELL: u64 = 512;
/// The most bytes of places in one answer. The last place may exceed it.
const ANSWER_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The orders of some keys of a bucket.
#[derive(Default)]
pub(super) struct Orders {
    table: Mutex<Table>,
    /// The number of keys. Changes only under the lock of the table.
    count: AtomicUsize,
}

#[derive(Default)]
struct Table {
    /// By the names of the headers.
    by_key: BTreeMap<Bytes, Order>,
    cells: usize,
    searches: u64,
}

/// The living cells of one key.
struct Order {
    rules: &'static dyn Rules,
    /// The writes that clearings of the key had seen.
    cleared: Box<VersionVector>,
    places: Places,
    /// The sort keys by subkey.
    sort_keys: BTreeMap<Bytes, Bytes>,
    /// The last record that was read. Later ones are not in the order yet.
    read: (Position, Bytes),
    is_whole: bool,
    /// The number of the last search.
    used: u64,
}

impl Orders {
    /// Notes the new record of a name.
    pub(super) fn note(&self, at: Position, name: &[u8], record: Option<&[u8]>) {
        if self.is_empty() || Mutant::ForgetOrder.is_planted() {
            return;
        }
        let (header, subkey) = record_name::split(name);
        let mut table = self.table.lock();
        let Some(order) = table.by_key.get_mut(header) else { return };
        let before = order.places.len();
        let is_valid = match subkey {
            Some(subkey) if order.is_whole || (at, name) <= (order.read.0, &order.read.1) => {
                order.set(subkey, record).is_ok()
            }
            Some(_) => true,
            None => decode(record).is_ok_and(|header| header.cleared().unwrap_or_default() == order.cleared),
        };
        let after = order.places.len();
        table.cells = table.cells + after - before;
        if !is_valid || table.cells > cells_max() {
            table.remove(header);
        }
        self.count.store(table.by_key.len(), Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    /// Whether all cells of a key are in an order.
    pub(super) fn is_whole(&self, header: &Bytes) -> bool {
        self.table.lock().by_key.get(header).is_some_and(|order| order.is_whole)
    }

    /// Forgets the orders of keys at some positions, because their records have changed in another way.
    pub(super) fn forget(&self, is_at: impl Fn(Position) -> bool) {
        let mut table = self.table.lock();
        table.by_key.retain(|header, _| !is_at(Position::of(header)));
        table.cells = table.by_key.values().map(|order| order.places.len()).sum();
        self.count.store(table.by_key.len(), Ordering::Relaxed);
    }
}

impl Table {
    fn remove(&mut self, header: &[u8]) {
        let order = self.by_key.remove(header);
        self.cells -= order.map_or(0, |order| order.places.len());
    }

    /// Forgets the order that was not used for the longest time. Returns `false` if there is no other one.
    fn evict(&mut self, except: &Bytes) -> bool {
        let others = self.by_key.iter().filter(|(header, _)| *header != except);
        let oldest = others.min_by_key(|(_, order)| order.used).map(|(header, _)| header.clone());
        oldest.iter().for_each(|header| self.remove(header));
        oldest.is_some()
    }
}

impl Order {
    fn set(&mut self, subkey: &[u8], record: Option<&[u8]>) -> Result<(), Error> {
        let cell = decode(record)?.after(&self.cleared);
        // A value counts until its expiry is stored.
        let value = value_of(&cell, 0, Some(self.rules));
        let sort_key = value.and_then(|value| self.rules.sort_key_of(subkey, &value.bytes));
        // A leader notes each change twice: in its draft, and when it is stored.
        if self.sort_keys.get(subkey) == sort_key.as_ref() {
            return Ok(());
        }
        let before = self.sort_keys.remove_entry(subkey).map(|(subkey, before)| (before, subkey));
        before.iter().for_each(|place| self.places.remove(place));
        if let Some(sort_key) = sort_key {
            let subkey = before.map_or_else(|| Bytes::copy_from_slice(subkey), |(_, subkey)| subkey);
            self.sort_keys.insert(subkey.clone(), sort_key.clone());
            self.places.insert((sort_key, subkey));
        }
        Ok(())
    }

    /// The first places of a search, and whether no other places follow.
    fn first(&self, search: &Search) -> (Vec<Place>, bool) {
        let mut rest = self.places.from(self.places.rank(|(sort_key, _)| *sort_key < search.from)).peekable();
        let (mut places, mut bytes) = (Vec::new(), 0);
        while places.len() < search.limit && bytes < ANSWER_BYTES_MAX {
            let Some((sort_key, subkey)) = rest.next() else { break };
            bytes += sort_key.len() + subkey.len();
            places.push((sort_key.clone(), subkey.clone()));
        }
        (places, rest.peek().is_none())
    }

    fn answer(&self, query: &Query) -> Queried {
        let ((page, has_more), count) = (self.places.page(query), self.places.len());
        let ranked = query
            .ranked
            .as_ref()
            .and_then(|subkey| Some((self.sort_keys.get(subkey)?.clone(), subkey.clone())));
        let rank = ranked.map(|ranked| self.places.rank(|place| *place < ranked));
        Queried {
            cursor: page.last().filter(|_| has_more).map(|last| Cursor((*last).clone())),
            subkeys: page.into_iter().map(|(_, subkey)| subkey.clone()).collect(),
            count,
            rank: rank.map(|rank| if query.is_reversed { count - 1 - rank } else { rank }),
        }
    }
}

/// Returns the places of the first cells of a key, and whether no other cells follow. `None` if more of its cells must be
/// read first: call again.
///
/// # Errors
/// `Invalid`: the key has too many cells.
pub fn first_of(
    bucket: &Bucket,
    header: &Bytes,
    search: &Search,
    rules: &'static dyn Rules,
) -> Result<Option<(Vec<Place>, bool)>, Error> {
    // No record of the key changes under this lock.
    let _unchanged = bucket.enter(Position::of(header))?;
    with_order(bucket, header, rules, |order| order.first(search))
}

/// As [`first_of`], for a query. The caller holds the partition of the key.
pub(super) fn answer(
    bucket: &Bucket,
    header: &Bytes,
    query: &Query,
    rules: &'static dyn Rules,
) -> Result<Option<Queried>, Error> {
    with_order(bucket, header, rules, |order| order.answer(query))
}

/// Reads the next piece of a key, and calls `look` if its order then has all cells.
fn with_order<R>(
    bucket: &Bucket,
    header: &Bytes,
    rules: &'static dyn Rules,
    look: impl FnOnce(&Order) -> R,
) -> Result<Option<R>, Error> {
    let position = Position::of(header);
    let mut guard = bucket.orders.table.lock();
    let table = &mut *guard;
    table.searches += 1;
    if !table.by_key.contains_key(header) {
        if table.by_key.len() >= KEYS_MAX {
            table.evict(header);
        }
        let cleared = bucket.cell(position, header)?;
        let cleared = decode(cleared.as_deref())?.cleared().unwrap_or_default();
        let read = (*position.of_cells().start(), Bytes::new());
        let (places, sort_keys) = (Places::default(), BTreeMap::new());
        let order = Order { rules, cleared, places, sort_keys, read, is_whole: false, used: 0 };
        table.by_key.insert(header.clone(), order);
        bucket.orders.count.store(table.by_key.len(), Ordering::Relaxed);
    }
    let order = table.by_key.get_mut(header).expect("it was just inserted");
    order.used = table.searches;
    if order.is_whole {
        return Ok(Some(look(order)));
    }
    let before = order.places.len();
    read_some(bucket, header, order)?;
    let (after, found) = (order.places.len(), order.is_whole.then(|| look(order)));
    table.cells = table.cells + after - before;
    while table.cells > cells_max() {
        if !table.evict(header) {
            table.remove(header);
            bucket.orders.count.store(table.by_key.len(), Ordering::Relaxed);
            let message = format!("a key with more than {} cells cannot be searched; divide it", cells_max());
            return Err(Error::new(ErrorKind::Invalid, message));
        }
    }
    bucket.orders.count.store(table.by_key.len(), Ordering::Relaxed);
    Ok(found)
}

fn cells_max() -> usize {
    let share =
        slipring_storage::memory_of_process().and_then(|bytes| usize::try_from(bytes / BYTES_PER_CELL).ok());
    share.unwrap_or(CELLS_MAX).min(CELLS_MAX)
}

/// Reads the next cells of a key into its order.
fn read_some(bucket: &Bucket, header: &Bytes, order: &mut Order) -> Result<(), Error> {
    let (mut found, mut last) = (Vec::new(), None);
    let (range, after) = (order.read.0.of_cells(), (order.read.0, &order.read.1[..]));
    let mut visited = 0;
    let visit = &mut |position, name: &[u8], record: Option<&[u8]>| {
        let (of, subkey) = record_name::split(name);
        if let Some(subkey) = subkey.filter(|_| of == header) {
            found.push((Bytes::copy_from_slice(subkey), record.map(Bytes::copy_from_slice)));
        }
        last = Some((position, Bytes::copy_from_slice(name)));
        visited += 1;
        visited < SCAN_PIECE_RECORDS
    };
    bucket.engine.scan(bucket.id, range, Some(after), visit).map_err(stored)?;
    order.is_whole = visited < SCAN_PIECE_RECORDS;
    order.read = last.unwrap_or_else(|| order.read.clone());
    // A damaged cell has no place until it is repaired.
    found.iter().for_each(|(subkey, record)| drop(order.set(subkey, record.as_deref())));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slipring_model::limits::SUBKEY_BYTES_MAX;
    use slipring_model::{Actor, BucketId, BucketSpec, Room};
    use slipring_service::{Cells, Context, Scope};
    use slipring_storage::{Engine, MemoryEngine};

    use super::super::CellAddress;
    use super::super::transaction::{self, Step};
    use super::*;

    const KEY: &[u8] = b"k";
    const FIELDS: usize = 3 * SCAN_PIECE_RECORDS;

    /// Sorts cells by their values.
    struct ByValue;

    impl Rules for ByValue {
        fn merged(&self, _: &[u8], _: &[u8]) -> Option<Vec<u8>> {
            None
        }

        fn sort_key_of(&self, _: &[u8], value: &[u8]) -> Option<Bytes> {
            (value != b"none").then(|| Bytes::copy_from_slice(value))
        }
    }

    fn bucket() -> Bucket {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let name = "default".parse().expect("a name");
        Bucket::open(BucketId(0), name, BucketSpec::durable(), engine, 1).expect("a bucket")
    }

    fn run(bucket: &Bucket, change: impl Fn(&mut Cells<'_>)) {
        let actor = Actor { assignment: 1, incarnation: 1 };
        let position = Position::of(KEY);
        let address = CellAddress {
            position,
            key: KEY,
            actor,
            is_alone: false,
            others: Room::Ample,
            wall_ms: &|| Some(5),
        };
        let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
        let key = Bytes::from_static(KEY);
        let scope = Scope { names: Vec::new(), whole: vec![key.clone()] };
        let change = |_: &Context, cells: &mut Cells<'_>| {
            change(cells);
            Ok(())
        };
        let steps = vec![Step { key, scope, run: Box::new(change) }];
        transaction::execute(bucket, &address, context, 1, (steps, false)).expect("it ran");
    }

    /// Writes as many fields as three pieces have. Their order is that of their numbers.
    fn put_fields(bucket: &Bucket, plus: usize) {
        run(bucket, |cells| {
            (0..FIELDS).for_each(|at| cells.put_at(at.to_string(), format!("{:05}", at + plus), None));
        });
    }

    /// The first two subkeys from a value on, and the number of calls that this took.
    fn first(bucket: &Bucket, from: &'static str) -> (Vec<String>, usize) {
        let search = Search { from: Bytes::from_static(from.as_bytes()), limit: 2 };
        let mut calls = 0;
        loop {
            calls += 1;
            let found = first_of(bucket, &Bytes::from_static(KEY), &search, &ByValue).expect("read");
            if let Some((places, _)) = found {
                let name = |(_, subkey): &Place| String::from_utf8_lossy(subkey).into_owned();
                return (places.iter().map(name).collect(), calls);
            }
        }
    }

    #[test]
    fn order_follows_every_change() {
        let bucket = bucket();
        assert_eq!(first(&bucket, ""), (vec![], 1));
        bucket.orders.forget(|_| true);
        put_fields(&bucket, 0);
        let two = |one: &str, other: &str| vec![one.to_owned(), other.to_owned()];
        let (names, calls) = first(&bucket, "");
        assert!(names == two("0", "1") && calls > 3, "a large key is read in pieces: {calls}");
        assert_eq!(first(&bucket, "00007"), (two("7", "8"), 1));
        run(&bucket, |cells| {
            cells.remove_at("0");
            cells.put_at("1", "none", None);
            cells.put_at("9", "00000", None);
        });
        assert_eq!(first(&bucket, ""), (two("9", "2"), 1));
        run(&bucket, |cells| cells.clear());
        run(&bucket, |cells| cells.put_at("later", "1", None));
        assert_eq!(first(&bucket, "").0, ["later"]);
        bucket.orders.forget(|_| true);
        assert_eq!(first(&bucket, "").0, ["later"], "dead cells have no place");
    }

    #[test]
    fn cells_written_during_the_first_search_are_found_once() {
        let bucket = bucket();
        put_fields(&bucket, 0);
        let (key, search) = (Bytes::from_static(KEY), Search { from: Bytes::new(), limit: FIELDS });
        assert_eq!(first_of(&bucket, &key, &search, &ByValue), Ok(None));
        put_fields(&bucket, 1);
        let places = loop {
            if let Some((places, _)) = first_of(&bucket, &key, &search, &ByValue).expect("read") {
                break places;
            }
        };
        let value = |(sort_key, _): &Place| String::from_utf8_lossy(sort_key).into_owned();
        let expected: Vec<String> = (1..=FIELDS).map(|at| format!("{at:05}")).collect();
        assert_eq!(places.iter().map(value).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn orders_are_forgotten_from_the_oldest() {
        let bucket = bucket();
        let search = Search { from: Bytes::new(), limit: 1 };
        for number in 0..=KEYS_MAX {
            first_of(&bucket, &format!("{{t}}{number}").into(), &search, &ByValue).expect("read");
        }
        let table = bucket.orders.table.lock();
        assert!(table.by_key.len() == KEYS_MAX && !table.by_key.contains_key(&b"{t}0"[..]));
    }
    #[test]
    fn answer_is_bounded_and_says_that_more_cells_follow() {
        let bucket = bucket();
        let large = "x".repeat(SUBKEY_BYTES_MAX - 8);
        for part in 0..4 {
            run(&bucket, |cells| {
                (0..700).for_each(|at| cells.put_at(format!("{part}-{at:03}{large}"), "1", None));
            });
        }
        let search = Search { from: Bytes::new(), limit: 10_000 };
        let found = loop {
            let found = first_of(&bucket, &Bytes::from_static(KEY), &search, &ByValue).expect("read");
            if let Some(found) = found {
                break found;
            }
        };
        assert!(!found.1 && found.0.len() < 2_100, "{}", found.0.len());
    }
}
