//! The cells of a key in the order of their service.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, Position, VersionVector, planted, record_name};
use slipring_service::{Cell, Cursor, Place, Queried, Query, Rules, Search, value_of};
use slipring_storage::Write;

use super::places::Places;
use super::{KeyIndex, Partition, RecordStore, decode};

/// The most keys, and the most cells, that a bucket keeps in order.
const KEYS_MAX: usize = 1024;
const CELLS_MAX: usize = 2_000_000;
/// With little memory: the bytes of memory for each cell that a bucket keeps.
const BYTES_PER_CELL: u64 = 512;
/// The most bytes of places in one answer. The last place may exceed it.
const ANSWER_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The living cells of one key.
pub(crate) struct Order {
    rules: &'static dyn Rules,
    /// The writes that clearings of the key had seen.
    cleared: Box<VersionVector>,
    places: Places,
    /// The sort keys by subkey.
    sort_keys: BTreeMap<Bytes, Bytes>,
}

impl KeyIndex for Order {
    fn holds_under(&self, header: &Cell<'_>) -> bool {
        header.cleared().unwrap_or_default() == self.cleared
    }

    fn load(&mut self, _: Position, subkey: &[u8], cell: Option<Cell<'_>>, _: usize) -> Result<(), Error> {
        // A damaged cell has no place until it is repaired.
        self.set(subkey, cell.unwrap_or_default());
        Ok(())
    }

    fn change(&mut self, _: &RecordStore, subkey: &[u8], write: &Write<'_>) -> Result<(), Error> {
        decode(write.record).map(|cell| self.set(subkey, cell))
    }

    fn settle(&mut self, _: &[u8]) -> Result<usize, Error> {
        if self.places.len() <= cells_max() {
            return Ok(self.places.len());
        }
        let message = format!("a key with more than {} cells cannot be searched; divide it", cells_max());
        Err(Error::new(ErrorKind::Invalid, message))
    }
}

impl Order {
    fn set(&mut self, subkey: &[u8], cell: Cell<'_>) {
        let cell = cell.after(&self.cleared);
        // A value counts until its expiry is stored.
        let value = value_of(&cell, 0, Some(self.rules));
        let sort_key = value.and_then(|value| self.rules.sort_key_of(subkey, &value.bytes));
        // A leader notes each change twice: in its proposal, and when it is stored.
        if self.sort_keys.get(subkey) == sort_key.as_ref() {
            return;
        }
        let before = self.sort_keys.remove_entry(subkey).map(|(subkey, before)| (before, subkey));
        before.iter().for_each(|place| self.places.remove(place));
        if let Some(sort_key) = sort_key {
            let subkey = before.map_or_else(|| Bytes::copy_from_slice(subkey), |(_, subkey)| subkey);
            self.sort_keys.insert(subkey.clone(), sort_key.clone());
            self.places.insert((sort_key, subkey));
        }
    }

    /// The first places of a search, and whether no other places follow.
    pub(in crate::bucket) fn first(&self, search: &Search) -> (Vec<Place>, bool) {
        let mut rest = self.places.from(self.places.rank(|(sort_key, _)| *sort_key < search.from)).peekable();
        let (mut places, mut bytes) = (Vec::new(), 0);
        while places.len() < search.limit && bytes < ANSWER_BYTES_MAX {
            let Some((sort_key, subkey)) = rest.next() else { break };
            bytes += sort_key.len() + subkey.len();
            places.push((sort_key.clone(), subkey.clone()));
        }
        (places, rest.peek().is_none())
    }

    pub(in crate::bucket) fn answer(&self, query: &Query) -> Queried {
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
    bucket: &RecordStore,
    header: &Bytes,
    search: &Search,
    rules: &'static dyn Rules,
) -> Result<Option<(Vec<Place>, bool)>, Error> {
    let mut partition = bucket.enter(Position::of(header))?;
    Ok(bucket.order(&mut partition, header, rules)?.map(|order| order.first(search)))
}

impl RecordStore {
    /// Reads the next piece of a key. Returns its order if that then has all cells.
    pub(in crate::bucket) fn order<'p>(
        &self,
        partition: &'p mut Partition,
        header: &[u8],
        rules: &'static dyn Rules,
    ) -> Result<Option<&'p Order>, Error> {
        partition.orders.advance(self, &self.orders, header, |cell| Order {
            rules,
            cleared: cell.cleared().unwrap_or_default(),
            places: Places::default(),
            sort_keys: BTreeMap::new(),
        })?;
        self.make_room_for_order(partition, header);
        Ok(partition.orders.complete(header))
    }

    pub(in crate::bucket) fn note_in_order(&self, partition: &mut Partition, write: &Write<'_>) {
        // Planted bug: the order of the cells of a key does not follow their changes.
        if !planted("ForgetOrder") {
            partition.orders.note(self, write);
            self.make_room_for_order(partition, record_name::split(write.at.key).0);
        }
    }

    /// Forgets the orders of a range, because they have followed a proposal that may never be applied.
    pub fn forget_orders(&self, range: &RangeInclusive<Position>) {
        for partition in self.partitions_of(range) {
            self.partition(partition.start(self.bits)).orders.clear();
        }
    }

    /// Drops the orders of other keys while the bucket has too many.
    fn make_room_for_order(&self, held: &mut Partition, header: &[u8]) {
        let usage = &self.orders;
        let is_full = || usage.keys.load(Ordering::Relaxed) > KEYS_MAX || usage.weight() > cells_max();
        let evict = |partition: &mut Partition| partition.orders.evict(|key| key != header && is_full());
        usage.sweep(self, &is_full, &mut |partition| {
            if std::ptr::eq(partition, self.mutex(Position::of(header))) {
                evict(held);
            } else if let Some(mut partition) = partition.try_lock() {
                evict(&mut partition);
            }
        });
    }
}

fn cells_max() -> usize {
    let share =
        slipring_storage::memory_of_process().and_then(|bytes| usize::try_from(bytes / BYTES_PER_CELL).ok());
    share.unwrap_or(CELLS_MAX).min(CELLS_MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slipring_model::limits::{SCAN_PIECE_RECORDS, SUBKEY_BYTES_MAX};
    use slipring_model::{Actor, BucketId, BucketPolicy, Room};
    use slipring_service::{Cells, Context, Scope};
    use slipring_storage::{Engine, MemoryEngine};

    use super::*;
    use crate::bucket::transaction::{self, Step};
    use crate::bucket::{CellAddress, QuorumReplica};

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

    fn bucket() -> QuorumReplica {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let name = "default".parse().expect("a name");
        QuorumReplica::open(BucketId(0), name, BucketPolicy::durable(), engine, 1).expect("a bucket")
    }

    fn run(bucket: &QuorumReplica, change: impl Fn(&mut Cells<'_>)) {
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
    fn put_fields(bucket: &QuorumReplica, plus: usize) {
        run(bucket, |cells| {
            (0..FIELDS).for_each(|at| cells.put_at(at.to_string(), format!("{:05}", at + plus), None));
        });
    }

    /// The first two subkeys from a value on, and the number of calls that this took.
    fn first(bucket: &QuorumReplica, from: &'static str) -> (Vec<String>, usize) {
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
        bucket.forget_orders(&Position::of(KEY).of_cells());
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
        bucket.forget_orders(&Position::of(KEY).of_cells());
        assert_eq!(first(&bucket, "").0, ["later"], "dead cells have no place");
    }

    #[test]
    fn summary_is_read_in_smaller_pieces_than_an_order() {
        let bucket = bucket();
        run(&bucket, |cells| {
            cells.clear();
            (0..200).for_each(|at| cells.put_at(format!("{at:04000}"), "1", None));
        });
        assert_eq!(first(&bucket, "").1, 1);
        let is_unfinished = || bucket.digest_of_key(&Bytes::from_static(KEY), None).expect("read").is_none();
        assert_eq!(std::iter::repeat_with(is_unfinished).take_while(|more| *more).count(), 6);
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
        let table = &bucket.partition(Position::of(b"{t}")).orders.0;
        assert!(table.len() == KEYS_MAX && !table.contains_key(&b"{t}0"[..]));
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
