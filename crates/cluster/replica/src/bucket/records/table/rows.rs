//! The rows of a shard's table. A row is one record, with its applied version and its newest staged one.
//!
//! Versions are staged and committed in the order of the log, so one queue has the staged versions of all rows.
//!
//! Invariant: the staged version of a row is the last one in the queue that names the row.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use foldhash::fast::RandomState;
use slipring_model::{Position, planted, record_name};
use smallvec::SmallVec;

/// The name of a record. That of a page, and of most keys, needs no allocation.
pub(crate) type Name = SmallVec<u8, 40>;

/// The memory of a row besides its name and its record, with its place in the index and the spare room of both.
const ROW_BYTES: usize = 2 * (size_of::<Row>() + size_of::<(Position, usize)>());

#[derive(Default)]
pub(crate) struct Rows {
    rows: Vec<Row>,
    /// The last row at each position. It serves only lookups, so its order cannot show.
    index: HashMap<Position, usize, RandomState>,
    staged: VecDeque<Staged>,
    /// The number of versions that have left that queue.
    committed: usize,
    applied_bytes: usize,
    /// The rows with an applied version that belong to no object.
    applied_keys: usize,
    staged_bytes: usize,
}

struct Row {
    position: Position,
    name: Name,
    /// An earlier row at the same position.
    neighbour: Option<usize>,
    applied: Applied,
    /// The number of its staged version, counted from the first one that the queue has ever had.
    staged: Option<usize>,
}

enum Applied {
    /// The engine has the applied version.
    Stored,
    Removed,
    Record(Bytes),
}

struct Staged {
    row: usize,
    record: Option<Bytes>,
    /// The memory that it takes besides its entry.
    bytes: usize,
}

/// A version that has just been applied.
#[derive(Clone, Copy)]
pub(crate) struct Version<'r> {
    pub(crate) position: Position,
    pub(crate) name: &'r [u8],
    pub(crate) record: Option<&'r Bytes>,
    /// The record after all staged versions.
    pub(crate) newest: Option<&'r Bytes>,
}

impl Applied {
    /// `None` if the engine has the record.
    #[inline]
    fn changed(&self) -> Option<Option<&Bytes>> {
        match self {
            Self::Stored => None,
            Self::Removed => Some(None),
            Self::Record(record) => Some(Some(record)),
        }
    }
}

impl Rows {
    /// The record after the applied entries, if they have changed it since the last checkpoint.
    #[inline]
    pub(crate) fn find_applied(&self, position: Position, name: &[u8]) -> Option<Option<&Bytes>> {
        let row = self.find(position, name)?;
        // Planted bug: every reader sees the versions of the entries in flight.
        if planted("ReadStagedVersion") && row.staged.is_some() {
            return self.staged_record(row);
        }
        row.applied.changed()
    }

    /// The record after the staged entries, if they change it.
    #[inline]
    pub(crate) fn find_staged(&self, position: Position, name: &[u8]) -> Option<Option<&Bytes>> {
        self.staged_record(self.find(position, name)?)
    }

    /// Adds the next version of a record. With `is_shared`, the record is a part of its entry.
    #[inline]
    pub(crate) fn stage(&mut self, position: Position, name: &[u8], record: Option<Bytes>, is_shared: bool) {
        let bytes = ROW_BYTES + name.len() + record.as_ref().filter(|_| !is_shared).map_or(0, Bytes::len);
        let row = self.open(position, name, self.committed + self.staged.len());
        self.staged.push_back(Staged { row, record, bytes });
        self.staged_bytes += bytes;
    }

    /// Applies the oldest staged version.
    #[inline]
    pub(super) fn commit_first(&mut self) -> Version<'_> {
        let Staged { row: number, record, bytes } =
            self.staged.pop_front().expect("the entry has this version");
        let row = self.rows.get_mut(number).expect("a staged version keeps its row");
        row.staged.take_if(|newest| *newest == self.committed);
        self.committed += 1;
        self.staged_bytes -= bytes;
        self.applied_bytes += record.as_ref().map_or(0, Bytes::len);
        match std::mem::replace(&mut row.applied, record.map_or(Applied::Removed, Applied::Record)) {
            Applied::Stored => {
                self.applied_bytes += ROW_BYTES + row.name.len();
                self.applied_keys += usize::from(!record_name::is_of_object(&row.name));
            }
            Applied::Removed => {}
            Applied::Record(replaced) => self.applied_bytes -= replaced.len(),
        }
        let row = self.rows.get(number).expect("it was just changed");
        let record = row.applied.changed().flatten();
        Version {
            position: row.position,
            name: &row.name,
            record,
            newest: self.staged_record(row).unwrap_or(record),
        }
    }

    pub(super) fn unstage(&mut self) {
        for version in self.staged.drain(..) {
            self.rows.get_mut(version.row).expect("a staged version keeps its row").staged = None;
        }
        self.staged_bytes = 0;
        if self.applied_bytes == 0 {
            self.forget_applied();
        }
    }

    /// The records that a checkpoint must store.
    pub(super) fn applied(&self) -> impl Iterator<Item = (Position, &[u8], Option<&[u8]>)> {
        self.rows.iter().filter_map(|row| {
            // Planted bug: a checkpoint stores the versions of the entries in flight.
            let staged = self.staged_record(row).filter(|_| planted("StoreUncommittedPages"));
            let record = staged.or(row.applied.changed())?;
            Some((row.position, &row.name[..], record.map(|record| &record[..])))
        })
    }

    /// The names of the records that the staged entries change, each once.
    pub(crate) fn staged_names(&self) -> impl Iterator<Item = &[u8]> {
        let numbered = self.staged.iter().zip(self.committed..);
        numbered.filter_map(|(version, number)| {
            Some(&self.rows.get(version.row).filter(|row| row.staged == Some(number))?.name[..])
        })
    }

    /// Drops all applied versions, and the rows that have no other.
    pub(super) fn forget_applied(&mut self) {
        self.index.clear();
        self.applied_bytes = 0;
        self.applied_keys = 0;
        if self.staged.is_empty() {
            return self.rows.clear();
        }
        let capacity = self.rows.len();
        let former = std::mem::replace(&mut self.rows, Vec::with_capacity(capacity));
        let mut staged = std::mem::take(&mut self.staged);
        for (version, number) in staged.iter_mut().zip(self.committed..) {
            let row = former.get(version.row).expect("a staged version keeps its row");
            version.row = self.open(row.position, &row.name, number);
        }
        self.staged = staged;
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn applied_bytes(&self) -> usize {
        self.applied_bytes
    }

    pub(super) fn applied_keys(&self) -> usize {
        self.applied_keys
    }

    pub(super) fn staged_bytes(&self) -> usize {
        self.staged_bytes
    }

    #[inline]
    fn staged_record(&self, row: &Row) -> Option<Option<&Bytes>> {
        Some(self.staged.get(row.staged? - self.committed)?.record.as_ref())
    }

    #[inline]
    fn find(&self, position: Position, name: &[u8]) -> Option<&Row> {
        let mut row = self.rows.get(*self.index.get(&position)?)?;
        while row.name[..] != *name {
            row = self.rows.get(row.neighbour?)?;
        }
        Some(row)
    }

    /// Finds or adds a row, and gives it the staged version with this number.
    #[inline]
    fn open(&mut self, position: Position, name: &[u8], staged: usize) -> usize {
        let added = self.rows.len();
        let neighbour = match self.index.entry(position) {
            Entry::Vacant(place) => {
                place.insert(added);
                None
            }
            Entry::Occupied(mut place) => {
                let mut next = Some(*place.get());
                while let Some((number, row)) =
                    next.and_then(|number| Some((number, self.rows.get_mut(number)?)))
                {
                    if row.name[..] == *name {
                        row.staged = Some(staged);
                        return number;
                    }
                    next = row.neighbour;
                }
                Some(place.insert(added))
            }
        };
        let mut row =
            Row { position, name: Name::new(), neighbour, applied: Applied::Stored, staged: Some(staged) };
        row.name.extend_from_slice_copy(name);
        self.rows.push(row);
        added
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn rows_agree_with_a_list_of_versions() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut rows = Rows::default();
        let mut applied = BTreeMap::<u8, Option<Bytes>>::new();
        let mut staged = VecDeque::<(u8, Option<Bytes>)>::new();
        // Three names share each position.
        let position = |name: u8| Position(u64::from(name / 3));
        for _ in 0..5_000 {
            match rng.u8(..20) {
                0 => {
                    rows.unstage();
                    staged.clear();
                }
                1 => {
                    let stored =
                        rows.applied().map(|(_, name, record)| (name[0], record.map(Bytes::copy_from_slice)));
                    assert_eq!(stored.collect::<BTreeMap<_, _>>(), std::mem::take(&mut applied));
                    rows.forget_applied();
                }
                2..10 if let Some((name, record)) = staged.pop_front() => {
                    let newest =
                        staged.iter().rfind(|(later, _)| *later == name).map_or(&record, |(_, later)| later);
                    let version = rows.commit_first();
                    assert_eq!(
                        (version.name, version.record, version.newest),
                        (&[name][..], record.as_ref(), newest.as_ref())
                    );
                    applied.insert(name, record);
                }
                _ => {
                    let name = rng.u8(..9);
                    let record = rng.bool().then(|| Bytes::from(vec![rng.u8(..); rng.usize(..4)]));
                    rows.stage(position(name), &[name], record.clone(), rng.bool());
                    staged.push_back((name, record));
                }
            }
            let mut staged_names = Vec::new();
            for name in 0..9 {
                let newest =
                    staged.iter().rfind(|(changed, _)| *changed == name).map(|(_, record)| record.as_ref());
                assert_eq!(rows.find_staged(position(name), &[name]), newest);
                assert_eq!(
                    rows.find_applied(position(name), &[name]),
                    applied.get(&name).map(Option::as_ref)
                );
                staged_names.extend(newest.map(|_| name));
            }
            let mut listed: Vec<u8> = rows.staged_names().map(|name| name[0]).collect();
            listed.sort_unstable();
            assert_eq!(listed, staged_names);
            let bytes = |record: &Option<Bytes>| ROW_BYTES + 1 + record.as_ref().map_or(0, Bytes::len);
            assert_eq!(rows.applied_bytes(), applied.values().map(bytes).sum::<usize>());
            assert_eq!(rows.staged_bytes() == 0, staged.is_empty());
        }
    }
}
