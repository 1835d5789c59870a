//! Turns the stored records of a key into writes for a bucket with another policy. Pure.
//!
//! Invariant: a large key is copied by its changed cells only while its generation stays. No other change of a header ends or revives
//! cells.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_model::{BucketPolicy, Error, ErrorKind, Floor, Position, VersionVector, record_name};
use slipring_replica::damaged;
use slipring_service::keyspace::{Home, KeyCopy, Member, OWN_RECORD_KEY, page_name, page_number};
use slipring_service::{Cell, Kind, Rules, SavedRecord, Value, value_of};
use slipring_types::{is_long_member, without_pages};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::message::Selector;

/// The most [`weight`] of one write to the target, unless it has a single cell.
pub(super) const WRITE_WEIGHT_MAX: usize = 2 * 1024 * 1024;
/// The weight of a record besides its bytes. A new member may change a page of this size.
const RECORD_WEIGHT: usize = 1024;
/// A key with at most this many cells is always copied whole.
const SMALL_KEY_CELLS: usize = 32;
/// The most bytes of pages that the driver holds for one collection.
const PAGES_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The length of a bucket's own record without functions: its version, and an empty `FUNCTION DUMP`.
const NO_FUNCTIONS_BYTES: usize = 8 + 10;
/// The memory of an entry in a map, besides its name.
const ENTRY_BYTES: usize = 96;

/// The different versions that the replicas have of one record.
#[derive(Default)]
pub(super) struct Record {
    pub(super) position: Position,
    pub(super) name: Bytes,
    pub(super) versions: Vec<Bytes>,
    pub(super) seen: Floor,
}

/// The two policies.
pub(super) struct Translation {
    pub(super) from: BucketPolicy,
    pub(super) to: BucketPolicy,
    pub(super) rules: &'static dyn Rules,
}

/// What decides which cells of a key count.
#[derive(Clone, Default, PartialEq, Eq)]
struct Generation {
    kind: Kind,
    cleared: VersionVector,
    is_emptied: bool,
    /// The target may have other shards, so it gets all pages under their key, and migrates them after the switch.
    home: Option<Home>,
}

/// What the driver remembers of a large key that the target has whole.
pub(super) struct LargeKey {
    generation: Generation,
    /// The digest of each copied member, if the source has pages and the target has none.
    members: BTreeMap<Bytes, u128>,
}

/// How the cells of a key reach the target.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// As they are.
    Cells,
    /// As members of a collection.
    Members,
    /// Once all pages are there, as members or as a string.
    Pages,
}

/// The copy of a key with cells, while these arrive.
pub(super) struct KeyTransfer {
    header: SavedRecord,
    generation: Generation,
    form: Form,
    /// Present if the target has the key, besides its changed cells.
    known: Option<LargeKey>,
    /// The changed cells that have not arrived. Those that never do are removed.
    awaited: BTreeSet<Bytes>,
    arrived: Vec<SavedRecord>,
    count: usize,
    bytes: usize,
    continues: bool,
}

pub(super) enum Begun {
    /// The header is the whole key.
    Whole(SavedRecord),
    Transfer(Box<KeyTransfer>),
}

pub(super) enum Ended {
    Copied(Option<LargeKey>),
    /// The pages have changed during the read, so nothing was copied.
    Torn(Option<LargeKey>),
}

impl Record {
    /// Takes the versions of another record with the same name. Returns whether it has that name.
    pub(super) fn absorb(&mut self, other: &mut Self) -> bool {
        let is_same = self.name == other.name;
        if is_same {
            other.versions.retain(|version| !self.versions.contains(version));
            self.versions.append(&mut other.versions);
        }
        is_same
    }

    /// The cell to which the replicas converge. `cleared` is present for the cell of a key.
    pub(super) fn merged(&self, cleared: Option<&VersionVector>) -> Result<Cell<'_>, Error> {
        let mut cells = self.versions.iter().map(|version| Cell::decode(version).map_err(damaged));
        let mut merged = cells.next().transpose()?.unwrap_or_default();
        for cell in cells {
            let cell = cell?;
            merged = match cleared.filter(|_| merged.has_exact_sums() || cell.has_exact_sums()) {
                Some(cleared) => merged.merge_member(cell, self.seen, cleared).0,
                None => merged.merge_above(cell, self.seen),
            };
        }
        Ok(if let Some(cleared) = cleared { merged.after(cleared) } else { merged })
    }

    pub(super) fn merged_copy(&self) -> Result<(Bytes, Bytes), Error> {
        let mut bytes = Vec::new();
        self.merged(None)?.encode(&mut bytes);
        Ok((self.name.clone(), bytes.into()))
    }
}

/// The name of a record's header. The bucket's own record is a cell without a key, and counts as a header.
pub(super) fn header_of(name: &Bytes) -> Bytes {
    match record_name::split(name) {
        (OWN_RECORD_KEY, _) | (_, None) => name.clone(),
        (header, _) => name.slice(..header.len()),
    }
}

/// An estimate of the bytes that a write changes in the target.
pub(super) fn weight(copy: &KeyCopy) -> usize {
    copy.records().map(record_weight).sum()
}

fn record_weight(record: &SavedRecord) -> usize {
    RECORD_WEIGHT + record.bytes()
}

impl LargeKey {
    /// The name of the object with its pages in the source.
    pub(super) fn object(&self) -> Option<&Bytes> {
        self.generation.home.as_ref().map(|home| &home.object)
    }

    pub(super) fn bytes(&self, name: &[u8]) -> usize {
        name.len() + 2 * ENTRY_BYTES + self.members.keys().map(|name| name.len() + ENTRY_BYTES).sum::<usize>()
    }
}

impl Translation {
    /// Begins the copy of a key. With `known`, only the cells in `changed` differ from the target's.
    pub(super) fn begin(
        &self,
        record: &Record,
        known: Option<LargeKey>,
        changed: BTreeSet<Bytes>,
        now_ms: u64,
    ) -> Result<Begun, Error> {
        let name = &record.name;
        let cell = record.merged(None)?;
        // A member that was added during the removal of the last one keeps the key alive.
        let is_emptied = cell.is_emptied_at(now_ms);
        let mut header = match is_emptied {
            true => SavedRecord::single(name.clone(), Bytes::new(), cell.deadline(), cell.member_kind()),
            false => self.saved(name, &cell, now_ms)?,
        };
        let kind = header.kind();
        let loses_pages = self.from.is_strong() && !self.to.is_strong() && self.is_of_keys();
        if header.writes.is_empty() {
            return Ok(Begun::Whole(header));
        } else if loses_pages && record_name::is_cell(name) {
            if header.value().len() > NO_FUNCTIONS_BYTES {
                let message = "the bucket has functions, which need a strong bucket; remove them with FUNCTION FLUSH, and convert again";
                return Err(Error::new(ErrorKind::Invalid, message));
            }
            return Ok(Begun::Whole(SavedRecord::removed(name.clone())));
        } else if loses_pages && matches!(kind, Kind::List | Kind::Stream) {
            return Err(unfit(name, &format!("is a {}, which needs a strong bucket", kind.name())));
        } else if self.to.keeps_siblings() && !kind.is_string() && !is_emptied {
            return Err(unfit(name, &format!("is a {}, which needs on_conflict = latest", kind.name())));
        }
        let cleared = cell.cleared();
        let home = if self.from.is_strong() { take_home(&mut header) } else { None };
        header.has_cells = cleared.is_some() || home.is_some();
        let form = match kind {
            Kind::String if !header.has_cells || self.is_of_keys() && !self.from.is_strong() => {
                return Ok(Begun::Whole(SavedRecord { has_cells: false, ..header }));
            }
            _ if loses_pages => Form::Pages,
            _ if self.from.is_strong() && !header.has_cells => return Ok(Begun::Whole(header)),
            _ if self.from.is_strong() || kind == Kind::String => Form::Cells,
            _ => Form::Members,
        };
        let generation = Generation { kind, cleared: *cleared.unwrap_or_default(), is_emptied, home };
        // The name of a long member has only its hashes, by which no tree finds it.
        let is_nameless = |name: &Bytes| record_name::split(name).1.is_some_and(is_long_member);
        let needs_whole =
            is_emptied || form == Form::Members && self.to.is_strong() && changed.iter().any(is_nameless);
        let known = known.filter(|known| known.generation == generation && !needs_whole);
        Ok(Begun::Transfer(Box::new(KeyTransfer {
            header,
            generation,
            form,
            awaited: if known.is_some() && form != Form::Pages { changed } else { BTreeSet::new() },
            continues: known.is_some(),
            known,
            arrived: Vec::new(),
            count: 0,
            bytes: 0,
        })))
    }

    fn is_of_keys(&self) -> bool {
        self.from.service == "kv"
    }

    fn saved(&self, name: &Bytes, cell: &Cell<'_>, now_ms: u64) -> Result<SavedRecord, Error> {
        if self.from.keeps_siblings() && !self.to.keeps_siblings() {
            let winner = value_of(cell, now_ms, Some(self.rules));
            if cell.values(now_ms).any(|value| winner.as_ref().is_none_or(|winner| *winner.bytes != *value)) {
                return Err(unfit(name, "has siblings, of which the new policy would show only one"));
            }
        }
        // Other services may read all concurrent values. For `kv`, a loser must not become a sibling that clients see.
        if self.from.is_strong()
            || !self.is_of_keys()
            || self.from.keeps_siblings() && self.to.keeps_siblings()
        {
            let saved = SavedRecord::of(name, cell);
            return Ok(if saved.is_live(now_ms) { saved } else { SavedRecord::removed(saved.name) });
        }
        Ok(of_value(name, value_of(cell, now_ms, Some(self.rules)), cell.kind()).without_lock())
    }
}

impl KeyTransfer {
    /// The cells that it needs.
    pub(super) fn selectors(&self) -> Vec<Selector> {
        if !self.header.has_cells || self.known.is_some() && self.form != Form::Pages {
            return self.awaited.iter().map(Selector::of_name).collect();
        }
        let ranges = self.owners().map(|name| Position::of(name).of_cells());
        ranges.map(|cells| Selector::Range(*cells.start(), *cells.end())).collect()
    }

    /// The names under which the source has its cells.
    pub(super) fn owners(&self) -> impl Iterator<Item = &Bytes> {
        let home = self.generation.home.as_ref();
        let key = home.is_none_or(|home| home.unmoved.is_some()).then_some(&self.header.name);
        key.into_iter().chain(home.map(|home| &home.object))
    }

    /// The name that a cell of the source gets in the target. `None` if it is a page at a place that the key has left.
    fn target_name(&self, name: &Bytes) -> Option<Bytes> {
        let key = &self.header.name;
        let Some(home) = &self.generation.home else {
            return (!record_name::is_of_object(name)).then(|| name.clone());
        };
        let number = page_number(record_name::split(name).1?)?;
        (Home::page_name(Some(home), key, number) == name).then(|| page_name(key, number))
    }

    pub(super) fn add(
        &mut self,
        translation: &Translation,
        record: &Record,
        now_ms: u64,
    ) -> Result<(), Error> {
        let Generation { kind, cleared, .. } = &self.generation;
        let Some(name) = self.target_name(&record.name) else { return Ok(()) };
        // The clearings of a key do not concern an object that a renaming has brought.
        let cell = record.merged((!record_name::is_of_object(&record.name)).then_some(cleared))?;
        let saved = match (self.form, record_name::split(&record.name)) {
            (Form::Members, (_, Some(subkey))) => {
                of_value(&record.name, Member::value_in(*kind, subkey, &cell, now_ms), *kind)
            }
            _ => translation.saved(&name, &cell, now_ms)?,
        };
        if saved.writes.is_empty() {
            return Ok(());
        }
        self.awaited.remove(&record.name);
        self.count += 1;
        self.bytes += saved.bytes();
        self.arrived.push(saved);
        if self.form == Form::Pages
            && self.generation.kind != Kind::PagedString
            && self.bytes > PAGES_BYTES_MAX
        {
            return Err(unfit(
                &self.header.name,
                "has more than 32 MiB, which only a strong target can take",
            ));
        }
        Ok(())
    }

    /// Appends the cells that have arrived, unless it needs all of them first.
    pub(super) fn flush(&mut self, copies: &mut Vec<KeyCopy>) {
        if self.form == Form::Pages {
            return;
        }
        let mut cells = std::mem::take(&mut self.arrived).into_iter().peekable();
        while let Some(first) = cells.next() {
            let mut total = record_weight(&first);
            let mut part = vec![first];
            while let Some(cell) = cells.next_if(|cell| total + record_weight(cell) <= WRITE_WEIGHT_MAX / 2) {
                total += record_weight(&cell);
                part.push(cell);
            }
            copies.push(self.part(part));
        }
    }

    /// Appends the rest, after all cells have arrived.
    pub(super) fn end(mut self, copies: &mut Vec<KeyCopy>) -> Result<Ended, Error> {
        let mut members = BTreeMap::new();
        self.awaited = self.awaited.iter().filter_map(|name| self.target_name(name)).collect();
        if self.form == Form::Pages {
            let Some(whole) = self.unpage()? else { return Ok(Ended::Torn(self.known)) };
            if !whole.has_members {
                copies.push(whole);
                return Ok(Ended::Copied(None));
            }
            let mut copied =
                self.known.as_mut().map(|known| std::mem::take(&mut known.members)).unwrap_or_default();
            for member in whole.cells {
                let digest = xxh3_128_with_seed(&member.value(), member.expires_at().unwrap_or(0));
                // Pages of different versions may have the same member.
                let Entry::Vacant(place) = members.entry(member.name.clone()) else { continue };
                place.insert(digest);
                if copied.remove(&member.name) != Some(digest) {
                    self.arrived.push(member);
                }
            }
            self.awaited = copied.into_keys().collect();
            self.count = members.len();
            self.header = whole.header;
            self.form = Form::Members;
        }
        for name in std::mem::take(&mut self.awaited) {
            // The dead member of an earlier kind may have the name of a living one.
            let kind = record_name::split(&name).1.and_then(|subkey| subkey.first().copied());
            if self.form == Form::Cells || kind == Some(self.generation.kind as u8) {
                self.arrived.push(SavedRecord::removed(name));
            }
        }
        if !self.arrived.is_empty() {
            self.flush(copies);
        } else if self.form == Form::Members && !self.continues {
            copies.push(KeyCopy::of_header(SavedRecord::removed(self.header.name.clone())));
        } else {
            copies.push(self.part(Vec::new()));
        }
        let is_large = self.known.is_some() || self.count > SMALL_KEY_CELLS;
        Ok(Ended::Copied(is_large.then_some(LargeKey { generation: self.generation, members })))
    }

    /// The bytes that have arrived.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn part(&mut self, cells: Vec<SavedRecord>) -> KeyCopy {
        let continues = std::mem::replace(&mut self.continues, true);
        KeyCopy::part(self.header.clone(), cells, continues, self.form == Form::Members)
    }

    /// The key without its pages. `None` if some pages are newer than the header, or were freed since.
    fn unpage(&mut self) -> Result<Option<KeyCopy>, Error> {
        let pages = std::mem::take(&mut self.arrived);
        if self.generation.kind == Kind::String
            && pages.iter().any(|cell| cell.revision <= self.header.revision)
        {
            let problem = "is a queue, which needs a strong bucket, or has messages of a former queue, which DEL removes";
            return Err(unfit(&self.header.name, problem));
        }
        // A restore may write an object after its header. A mix of versions does not last, because its key is dirty again.
        if self.generation.home.is_none() && pages.iter().any(|page| page.revision > self.header.revision) {
            return Ok(None);
        }
        let pages = pages.into_iter().map(|page| (page.name.clone(), page.value())).collect();
        Ok(without_pages(&self.header, &pages).ok())
    }
}

/// Takes the home out of the header of a collection.
fn take_home(header: &mut SavedRecord) -> Option<Home> {
    let value = header.value();
    let (home, rest) = Home::split(header.kind(), &value);
    header.writes.last_mut()?.value = Some(value.slice_ref(rest));
    home.map(|home| Home { changed_at: None, ..home })
}

fn of_value(name: &Bytes, value: Option<Value<'_>>, kind: Kind) -> SavedRecord {
    match value {
        Some(value) => {
            SavedRecord::single(name.clone(), value.bytes.into_owned().into(), value.expires_at, kind)
        }
        None => SavedRecord::removed(name.clone()),
    }
}

fn unfit(name: &[u8], problem: &str) -> Error {
    let key = record_name::key_of(name).escape_ascii().to_string();
    let message = format!("the key \"{key:.200}\" {problem}; delete or replace such keys, and convert again");
    Error::new(ErrorKind::Invalid, message)
}
