//! Translates a batch into writes of packs and of loose records.
//!
//! A key gets a pack when one of its members is written, whether or not its header has arrived. It loses the pack when it
//! outgrows it, or has no member left.

use std::sync::atomic::Ordering;

use parking_lot::RwLockWriteGuard;
use slipring_model::{Position, record_name};

use super::cache::{CachedKey, PackCache};
use super::codec::{self, BYTES_MAX, MEMBERS_MAX, Pack, Record};
use super::filter::Filter;
use super::{PackedEngine, is_pack, is_packable, pack_of, pack_position};
use crate::{Error, RecordKey, Write};

/// The most records that a write scans near its key.
const SCANNED_RECORDS_MAX: usize = 256;
/// Once a batch has grown a pack to this many records, its other new records go to their own places at once.
const GROWN_RECORDS_MAX: usize = 4 * MEMBERS_MAX;

/// Applies a batch to the inner engine.
type Apply<'a> = &'a dyn Fn(&[Write<'_>]) -> Result<(), Error>;

struct OwnedRecord {
    position: Position,
    name: Vec<u8>,
    /// `None` removes the record.
    bytes: Option<Vec<u8>>,
}

/// Adjacent writes of one key, with the place of its pack.
struct Run<'w> {
    pack: RecordKey<'w>,
    writes: &'w [Write<'w>],
}

impl<'w> Run<'w> {
    /// Takes the first run of some writes.
    fn take(writes: &mut &'w [Write<'w>]) -> Option<Self> {
        let (first, rest) = writes.split_first()?;
        let pack = pack_of(first.at);
        let is_of_key = |Write { at, .. }: &&Write<'_>| {
            pack_position(at.position) == pack.position
                && at.bucket == pack.bucket
                && (at.key == pack.key || record_name::subkey_under(pack.key, at.key).is_some())
        };
        let more = rest.iter().take_while(is_of_key).count();
        Some(Self { pack, writes: writes.split_off(..=more)? })
    }
}

/// The writes for the inner engine.
pub(super) struct WriteSet<'w> {
    owner: &'w PackedEngine,
    /// Writes of the batch that pass unchanged.
    loose: Vec<Write<'w>>,
    packs: Vec<(RecordKey<'w>, Vec<u8>)>,
    /// Removed packs, and records that enter or leave a pack. They follow the loose writes.
    derived: Vec<OwnedRecord>,
    removed_packs: Vec<Position>,
    /// Held if loose records move into a pack.
    moving: Option<RwLockWriteGuard<'w, ()>>,
}

impl<'w> WriteSet<'w> {
    pub(super) fn of(
        owner: &'w PackedEngine,
        mut writes: &'w [Write<'w>],
        cache: &PackCache,
    ) -> Result<Self, Error> {
        let mut set = Self {
            owner,
            loose: Vec::new(),
            packs: Vec::new(),
            derived: Vec::new(),
            removed_packs: Vec::new(),
            moving: None,
        };
        // The writes of a key are usually adjacent, so only their runs need sorting.
        let mut runs = Vec::with_capacity(writes.len());
        while let Some(run) = Run::take(&mut writes) {
            runs.push(run);
        }
        set.packs.reserve(runs.len());
        // The sort is stable, so writes to one record keep their order.
        runs.sort_by(|one, other| one.pack.cmp(&other.pack));
        for runs in runs.chunk_by(|one, other| one.pack == other.pack) {
            let first = runs.first().expect("no chunk is empty");
            let joined = || runs.iter().flat_map(|run| run.writes).copied().collect::<Vec<_>>();
            let writes = if runs.len() == 1 { first.writes } else { &joined() };
            set.add_key(first.pack, writes, cache)?;
        }
        Ok(set)
    }

    pub(super) fn commit(self, apply: Apply<'_>) -> Result<(), Error> {
        let Self { owner, loose, packs, derived, removed_packs, moving } = self;
        let mut writes: Vec<Write<'_>> = loose;
        writes.reserve(derived.len() + packs.len());
        for record in &derived {
            let at = RecordKey { bucket: owner.bucket, position: record.position, key: &record.name };
            writes.push(Write { at, record: record.bytes.as_deref() });
        }
        // The filters change before the write, which may be visible even if it fails.
        for write in writes.iter().filter(|write| write.record.is_some()) {
            owner.note_loose(write.at.position, write.at.key);
        }
        for (at, pack) in &packs {
            owner.packs.insert(at.position);
            writes.push(Write { at: *at, record: Some(pack) });
        }
        if let Some(_moving) = moving {
            owner.moves.fetch_add(1, Ordering::SeqCst);
            let applied = apply(&writes);
            owner.moves.fetch_add(1, Ordering::SeqCst);
            applied?;
        } else {
            apply(&writes)?;
        }
        for position in removed_packs {
            forget_pack(owner, position);
        }
        Ok(())
    }

    fn add_key(&mut self, at: RecordKey<'w>, writes: &[Write<'w>], cache: &PackCache) -> Result<(), Error> {
        let loose_before = self.loose.len();
        match self.pack_key(at, writes, cache) {
            Ok(Outcome::Translated) => {}
            // A repair writes over damage, so damage must not fail a write.
            Ok(Outcome::StaysLoose) | Err(Error::Damaged { .. }) => {
                self.loose.truncate(loose_before);
                self.loose.extend_from_slice(writes);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn pack_key(
        &mut self,
        at: RecordKey<'w>,
        writes: &[Write<'w>],
        cache: &PackCache,
    ) -> Result<Outcome, Error> {
        let owner = self.owner;
        // Only the removal of a damaged pack names its place. A cache may still have a whole copy, which must not return.
        if at.bucket != owner.bucket || writes.iter().any(|write| write.at == at) {
            return Ok(Outcome::StaysLoose);
        }
        let Some(key) = cache.key(at) else {
            let position = Position::of(at.key);
            if pack_position(position) != at.position {
                return Ok(Outcome::StaysLoose);
            }
            let mut cache = PackCache::default();
            cache.load(owner, RecordKey { position, ..at })?;
            return self.pack_key(at, writes, &cache);
        };
        if key.position == at.position {
            return Ok(Outcome::StaysLoose);
        }
        let stored = cache.records_of(key);
        if stored.len() > 0 {
            return self.update(at, key, stored.collect(), writes);
        }
        // A sweep or an eviction may leave the key small.
        if writes.iter().all(|write| write.record.is_none()) {
            owner.large_keys.remove(scattered(at));
        }
        let writes_member =
            writes.iter().any(|write| write.at.key.len() > at.key.len() && write.record.is_some());
        if !writes_member
            || !owner.is_packing.load(Ordering::Acquire)
            || owner.large_keys.contains(scattered(at))
        {
            return Ok(Outcome::StaysLoose);
        }
        // This spares a large batch the lookups of its records.
        if writes.len() > MEMBERS_MAX + 1 {
            return Ok(Outcome::StaysLoose);
        }
        self.create(at, key, writes)
    }

    fn update<'p>(
        &mut self,
        at: RecordKey<'w>,
        key: &CachedKey,
        mut pack: Vec<Record<'p>>,
        writes: &[Write<'w>],
    ) -> Result<Outcome, Error>
    where
        'w: 'p,
    {
        self.change(RecordKey { position: key.position, ..at }, &mut pack, writes, Loose::Any)?;
        if !codec::fits(&pack) {
            self.owner.large_keys.insert(scattered(at));
        } else if codec::members(&pack) > 0 {
            self.put_pack(at, &pack);
            return Ok(Outcome::Translated);
        }
        for (subkey, cell) in pack {
            let name = subkey.map_or_else(|| at.key.to_vec(), |subkey| record_name::of_cell(at.key, subkey));
            self.derived.push(OwnedRecord {
                position: Position::of(&name),
                name,
                bytes: Some(cell.to_vec()),
            });
        }
        self.derived.push(OwnedRecord { position: at.position, name: at.key.to_vec(), bytes: None });
        self.removed_packs.push(at.position);
        Ok(Outcome::Translated)
    }

    fn create(&mut self, at: RecordKey<'w>, key: &CachedKey, writes: &[Write<'w>]) -> Result<Outcome, Error> {
        let owner = self.owner;
        let Some(moved) = self.loose_records(at, key)? else {
            owner.large_keys.insert(scattered(at));
            return Ok(Outcome::StaysLoose);
        };
        let mut pack = Vec::with_capacity(moved.len() + writes.len());
        for record in &moved {
            pack.push((record_name::split(&record.name).1, record.bytes.as_deref().unwrap_or_default()));
        }
        pack.sort_unstable();
        self.change(
            RecordKey { position: key.position, ..at },
            &mut pack,
            writes,
            if moved.is_empty() { Loose::Members } else { Loose::None },
        )?;
        if !codec::fits(&pack) {
            owner.large_keys.insert(scattered(at));
            return Ok(Outcome::StaysLoose);
        }
        if codec::members(&pack) == 0 {
            return Ok(Outcome::StaysLoose);
        }
        if !moved.is_empty() && self.moving.is_none() {
            // A write never waits for a scan. The next write of the key tries again.
            let Some(moving) = owner.moving.try_write() else { return Ok(Outcome::StaysLoose) };
            self.moving = Some(moving);
        }
        self.put_pack(at, &pack);
        drop(pack);
        self.derived.extend(moved.into_iter().map(|record| OwnedRecord { bytes: None, ..record }));
        Ok(Outcome::Translated)
    }

    /// Applies writes to a pack.
    fn change<'p>(
        &mut self,
        header: RecordKey<'_>,
        pack: &mut Vec<Record<'p>>,
        writes: &[Write<'w>],
        loose: Loose,
    ) -> Result<(), Error>
    where
        'w: 'p,
    {
        let mut is_full = false;
        for write in writes {
            let subkey = record_name::subkey_under(header.key, write.at.key);
            // As `is_packable`, without a hash of the key.
            let position = subkey.map_or(header.position, |subkey| header.position.of_cell(subkey));
            if write.at.position != position || position == pack_position(position) {
                self.loose.push(*write);
                continue;
            }
            let may_be_loose = || match subkey {
                Some(_) => loose != Loose::None && self.owner.may_have_loose_member(write.at),
                None => loose == Loose::Any,
            };
            is_full |= pack.len() >= GROWN_RECORDS_MAX;
            match (pack.binary_search_by_key(&subkey, |(subkey, _)| *subkey), write.record) {
                (Ok(index), Some(cell)) => *pack.get_mut(index).expect("it was found") = (subkey, cell),
                (Ok(index), None) => _ = pack.remove(index),
                (Err(_), None) if loose == Loose::None => {}
                (Err(_), None) => self.loose.push(*write),
                // A loose record stays loose. A second copy in the pack would uncover the first one when it is removed.
                (Err(_), _) if is_full || may_be_loose() && self.is_loose(write.at)? => {
                    self.loose.push(*write)
                }
                (Err(index), Some(cell)) => pack.insert(index, (subkey, cell)),
            }
        }
        Ok(())
    }

    fn put_pack(&mut self, at: RecordKey<'w>, pack: &Pack<'_>) {
        self.packs.push((at, codec::encode(pack)));
    }

    fn is_loose(&self, at: RecordKey<'_>) -> Result<bool, Error> {
        let mut exists = false;
        match self.owner.engine.read(at, &mut |record| exists = record.is_some()) {
            Err(Error::Damaged { .. }) => Ok(true),
            read => read.map(|()| exists),
        }
    }

    /// The records that move into the new pack of a key. `None` if they are too large, or one is damaged.
    fn loose_records(&self, at: RecordKey<'_>, key: &CachedKey) -> Result<Option<Vec<OwnedRecord>>, Error> {
        let mut records = Vec::new();
        // A scan cannot use the Bloom filters of a disk, so a new key gets none. Loose members without a header stay loose.
        if !key.may_have_loose_header || !self.is_loose(RecordKey { position: key.position, ..at })? {
            return Ok(Some(records));
        }
        let mut scanned = 0;
        let mut bytes = 0;
        let mut fits = true;
        self.owner.engine.scan(at.bucket, at.position.of_cells(), None, &mut |position, name, record| {
            scanned += 1;
            fits = scanned <= SCANNED_RECORDS_MAX;
            if record_name::split(name).0 == at.key && is_packable(position, name) {
                bytes += record.map_or(0, <[u8]>::len);
                fits &= record.is_some() && bytes <= BYTES_MAX && records.len() <= MEMBERS_MAX;
                if fits {
                    records.push(OwnedRecord {
                        position,
                        name: name.to_vec(),
                        bytes: record.map(<[u8]>::to_vec),
                    });
                }
            }
            fits
        })?;
        Ok(fits.then_some(records))
    }
}

/// The records of a key that may exist outside of the pack that is being changed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loose {
    Any,
    Members,
    None,
}

/// What became of the writes of one key.
enum Outcome {
    Translated,
    StaysLoose,
}

/// Takes a removed pack out of the filter, unless another pack may share its bit. Otherwise the filter would fill up over time.
fn forget_pack(owner: &PackedEngine, position: Position) {
    let mut scanned = 0;
    let mut is_unused = true;
    let read = owner.engine.scan(owner.bucket, Filter::range_of(position), None, &mut |position, name, _| {
        scanned += 1;
        is_unused = scanned <= SCANNED_RECORDS_MAX && !is_pack(position, name);
        is_unused
    });
    if read.is_ok() && is_unused {
        owner.packs.remove(position);
    }
}

/// The entry of a key among the large keys. Keys with one hash tag are neighbours, and would share few bits.
fn scattered(pack: RecordKey<'_>) -> Position {
    Position(xxhash_rust::xxh3::xxh3_64(pack.key))
}
