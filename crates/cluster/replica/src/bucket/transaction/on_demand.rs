//! Transactions on collections in a quorum bucket: commands and scripts run on a keyspace, and their changes become cells.
//!
//! A request that names its members sees an index of only those. Any other sees the index in the summary of its key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use slipring_clients::Reservation;
use slipring_model::{Error, Position, limits, record_name};
use slipring_service::keyspace::{
    Header, Index, Indexer, KeyUse, Member, Members, Outcome, Source, undeclared,
};
use slipring_service::{Cell, Cells, Context, Kind, Rules, Scope, value_of};
use slipring_tasks::DiskSeries;

use super::super::moves::Refusal;
use super::super::{Bucket, CellAddress, Executed, Partition, decode};
use super::records::{Records, Touched, touch};
use super::removal::{HeldMembers, SINGLE_REMOVALS_MAX};
use super::store_touched;
use super::writing::Writing;
use crate::bucket::room::Purpose;
use crate::failure::stored;

/// The records that such a transaction uses.
#[derive(Clone, Debug, Default)]
pub struct Uses {
    /// The names of all headers, and of the cells of the named members.
    pub names: BTreeSet<Bytes>,
    /// The headers of keys of which it needs all members.
    pub whole: BTreeSet<Bytes>,
    /// The headers of keys that lose named members. They are deleted with the last one.
    pub shrinking: BTreeSet<Bytes>,
    /// The headers of keys that it may delete after it has read named members.
    pub replaced: BTreeSet<Bytes>,
    /// Whether its only work is to make the header of its key agree with the members.
    pub reconciles: bool,
    /// For that work: the time by which the slowest cluster is behind. A field counts until it has expired there too.
    pub clock_lead_ms: u64,
}

impl Uses {
    /// Adds a key of the next command.
    pub fn add(&mut self, KeyUse { key, members }: KeyUse) {
        let header = Bytes::from(record_name::of_key(&key).into_owned());
        match &members {
            Members::All => _ = self.whole.insert(header.clone()),
            Members::Removed(_) => _ = self.shrinking.insert(header.clone()),
            Members::Replaced if self.names_member_of(&header) => _ = self.replaced.insert(header.clone()),
            Members::Replaced | Members::Named(_) => {}
        }
        if let Members::Named(subkeys) | Members::Removed(subkeys) = members {
            self.names.extend(subkeys.iter().map(|subkey| record_name::of_cell(&header, subkey).into()));
        }
        self.names.insert(header);
    }

    fn names_member_of(&self, header: &[u8]) -> bool {
        let start = Bytes::from(record_name::of_cell(header, &[]));
        self.names.range(start.clone()..).next().is_some_and(|name| name.starts_with(&start))
    }

    /// Asks for all members of the keys that may end, judging by this node's copy.
    pub fn widen(&mut self, bucket: &Bucket, now_ms: u64) {
        for header in self.shrinking.clone() {
            if keeps_a_member(bucket, &header, self, now_ms) != Ok(true) {
                self.whole.insert(header);
            }
        }
        // The deletion of a huge key must not wait for its summary.
        let is_small = |header: &&Bytes| bucket.has_more_cells(header, SINGLE_REMOVALS_MAX) != Ok(true);
        self.whole.extend(self.replaced.iter().filter(is_small).cloned());
    }
}

/// The parts of a service that such a transaction needs.
#[derive(Clone, Copy)]
pub struct Runner<'r> {
    /// Builds indexes.
    pub indexer: Indexer,
    /// Merges concurrent strings.
    pub rules: &'static dyn Rules,
    /// Fails if the transaction has run for too long.
    pub check_time: &'r dyn Fn() -> Result<(), Error>,
}

struct Reader<'r> {
    /// By the names of the headers.
    keys: BTreeMap<&'r Bytes, (Option<Header>, Option<&'r Index>)>,
    /// The headers with a value that has expired, and is not removed yet.
    expired: Vec<&'r Bytes>,
    memory: &'r Reservation<'r>,
    check_time: &'r dyn Fn() -> Result<(), Error>,
}

/// Runs a transaction, and stores all its changes or none. The returned cell is a bundle with all changed cells. `run` must wake no task.
///
/// # Errors
/// `Stale` also if a key needs a summary that is not ready.
pub fn execute_on_demand(
    bucket: &Bucket,
    address: &CellAddress<'_>,
    (mut context, epoch): (Context, u64),
    (uses, runner): (&Uses, Runner<'_>),
    run: impl FnOnce(&dyn Source, Context) -> Result<Outcome, Error>,
) -> Result<Executed<Result<(), Error>>, Refusal> {
    let unchanged = |response| Executed { response, cell: None, is_changed: false, overwrite: None };
    let _series = DiskSeries::begin();
    bucket.make_room_for_summaries();
    let mut guard = bucket.enter(address.position)?;
    let partition = &mut *guard;
    partition.admit(epoch)?;
    let (mut records, key) = (Records::new(), Bytes::copy_from_slice(address.key));
    let scope = Scope { names: uses.names.iter().cloned().collect(), whole: Vec::new() };
    let records_memory = bucket.reservation();
    let mut bytes = 0;
    touch(bucket, (&mut records, &mut bytes), address.position, &key, &scope, &records_memory)?;
    // The reader has a second copy of each value.
    records_memory.resize(2 * bytes)?;
    let memory = bucket.reservation();
    let mut whole = uses.whole.clone();
    for header in uses.shrinking.difference(&uses.whole) {
        match other_member(bucket, header, uses, context.now_ms)? {
            Other::Member(name, record) => {
                drop(records.insert(name, Touched { record: Some(record), difference: None }))
            }
            Other::NoCollection => {}
            // Only the copies of a quorum can tell that the key becomes empty.
            Other::NoneFound if address.is_alone => drop(whole.insert(header.clone())),
            Other::NoneFound => return Err(Refusal::Stale),
        }
    }
    // A member may have arrived after its key was emptied. The key exists then, and keeps its TTL.
    for header in uses.names.difference(&whole).filter(|name| !record_name::is_cell(name)) {
        if partition.merges(address.is_alone)
            && decode(records.get(header).and_then(|touched| touched.record.as_deref()))?.is_emptied()
            && let Other::Member(name, record) = other_member(bucket, header, uses, context.now_ms)?
        {
            records.insert(name, Touched { record: Some(record), difference: None });
        }
    }
    for header in &whole {
        if !bucket.summarize(partition, header, Some(runner.indexer).filter(|_| !uses.reconciles))? {
            return Err(Refusal::Stale);
        }
    }
    context.random = partition.draw(address.actor);
    let ran = with_reader(bucket, (partition, &records, &whole), runner, &memory, context.now_ms, |reader| {
        run(reader, context)
    });
    let purpose = Purpose::consume_if(ran.as_ref().is_ok_and(|outcome| !outcome.produces));
    let written = ran.map(|outcome| {
        let now_ms = context.now_ms;
        let mut writing = Writing {
            bucket,
            partition,
            records: &mut records,
            address,
            whole: &whole,
            rules: runner.rules,
            now_ms,
        };
        match uses.reconciles {
            true => writing.reconcile(&key, now_ms.saturating_sub(uses.clock_lead_ms)),
            false => writing.change_keys(outcome.changes),
        }
    });
    whole.iter().for_each(|header| partition.summaries.release(header));
    partition.tidy();
    match written {
        Ok(written) => written?,
        Err(error) => return Ok(unchanged(Err(error))),
    }
    records.retain(|_, touched| touched.difference.is_some());
    if records.is_empty() {
        return Ok(unchanged(Ok(())));
    }
    // A partition may begin to move while its only copy waits for the disk. The changed members are known only here.
    let cell = store_touched(bucket, partition, records, purpose, (address, true))?;
    Ok(Executed { response: Ok(()), cell, is_changed: true, overwrite: None })
}

/// The result of a look for a member that a transaction does not name.
enum Other {
    Member(Bytes, Vec<u8>),
    NoCollection,
    NoneFound,
}

/// Whether this copy shows that a transaction cannot remove the last member of a key.
///
/// # Errors
/// A record is damaged.
pub fn keeps_a_member(bucket: &Bucket, header: &Bytes, uses: &Uses, now_ms: u64) -> Result<bool, Error> {
    Ok(matches!(other_member(bucket, header, uses, now_ms)?, Other::Member(..)))
}

/// Looks among the first cells of a key for a member that the transaction does not name.
fn other_member(bucket: &Bucket, header: &Bytes, uses: &Uses, now_ms: u64) -> Result<Other, Error> {
    let position = Position::of(header);
    let record = bucket.cell(position, header)?;
    let cell = bucket.noting(position, header, decode(record.as_deref()))?;
    let kind = if cell.is_emptied_at(now_ms) { cell.member_kind() } else { Cells::new(&cell, now_ms).kind() };
    let cleared = cell.cleared().unwrap_or_default();
    if kind == Kind::String {
        return Ok(Other::NoCollection);
    }
    let (mut found, mut visited) = (Other::NoneFound, 0);
    let visit = &mut |_, name: &[u8], record: Option<&[u8]>| {
        visited += 1;
        if let ((of, Some(subkey)), Some(record)) = (record_name::split(name), record)
            && of == header
            && subkey.first() == Some(&(kind as u8))
            && !uses.names.contains(name)
            && Cell::decode(record).is_ok_and(|cell| cell.after(&cleared).value(now_ms).is_some())
        {
            found = Other::Member(Bytes::copy_from_slice(name), record.to_vec());
            return false;
        }
        visited < limits::SCAN_PIECE_RECORDS
    };
    bucket.engine.scan(bucket.id, position.of_cells(), None, visit).map_err(stored)?;
    Ok(found)
}

fn with_reader<R>(
    bucket: &Bucket,
    (partition, records, whole): (&Partition, &Records, &BTreeSet<Bytes>),
    Runner { indexer, rules, check_time }: Runner<'_>,
    memory: &Reservation<'_>,
    now_ms: u64,
    run: impl FnOnce(&Reader<'_>) -> Result<R, Error>,
) -> Result<R, Error> {
    let (mut keys, mut expired) = (Vec::new(), Vec::new());
    for (name, touched) in records.iter().filter(|(name, _)| !record_name::is_cell(name)) {
        let cell = decode(touched.record.as_deref())?;
        let header = value_of(&cell, now_ms, Some(rules)).map(|value| Header {
            kind: cell.kind(),
            value: value.bytes.into_owned().into(),
            expires_at: value.expires_at,
            written_at_ms: cell.last_stamp().unix_ms(),
        });
        let is_emptied = cell.is_emptied_at(now_ms) && cell.member_kind() != Kind::String;
        let emptied =
            || Header { kind: cell.member_kind(), expires_at: cell.deadline(), ..Header::default() };
        let header = header.or_else(|| is_emptied.then(emptied));
        expired.extend(Cells::new(&cell, now_ms).has_just_expired().then_some(name));
        let is_partial = header.is_some() && cell.member_kind() != Kind::String && !whole.contains(name);
        let named =
            is_partial.then(|| index_of_named(records, (name, &cell), indexer, now_ms)).transpose()?;
        let is_absent = is_emptied
            && match (&named, partition.summaries.whole(name)) {
                (Some(index), _) => index.root().is_empty(),
                // The index of a summary keeps expired fields until they are dropped.
                (None, Some(summary)) => {
                    !HeldMembers { bucket, name, header: &cell, summary, rules }.has_any(now_ms)?
                }
                (None, None) => true,
            };
        keys.push((name, header.filter(|_| !is_absent), named));
    }
    let mut reader = Reader { keys: BTreeMap::new(), expired, memory, check_time };
    for (name, header, named) in &keys {
        let index = named.as_ref().or_else(|| partition.summaries.whole(name)?.index());
        let header = match (header.clone(), index) {
            (Some(header), Some(index)) if header.kind != Kind::String => {
                // Concurrent removals, or the expiry of fields, can leave a header without members.
                let exists = named.is_some() || !index.root().is_empty();
                exists.then(|| Header { value: index.root().clone(), ..header })
            }
            (header, _) => header,
        };
        reader.keys.insert(name, (header, index));
    }
    run(&reader)
}

/// An index of the members of a key that are among the records.
fn index_of_named(
    records: &Records,
    (name, header): (&Bytes, &Cell<'_>),
    indexer: Indexer,
    now_ms: u64,
) -> Result<Index, Error> {
    let (kind, cleared, start) =
        (header.member_kind(), header.cleared().unwrap_or_default(), record_name::of_cell(name, &[]));
    let mut members = Vec::new();
    for (name, touched) in records.range(Bytes::from(start.clone())..) {
        let Some(subkey) = name.strip_prefix(&start[..]) else { break };
        members.extend(Member::of(kind, subkey, &decode(touched.record.as_deref())?.after(&cleared), now_ms));
    }
    let mut index = Index::new(kind, indexer);
    index.change(&members).map(|()| index)
}

impl Source for Reader<'_> {
    fn read(&self, _: &Bytes) -> Result<Option<Bytes>, Error> {
        Err(undeclared())
    }

    fn header(&self, name: &Bytes, _: u64) -> Result<Option<Header>, Error> {
        self.keys.get(name).map(|(header, _)| header.clone()).ok_or_else(undeclared)
    }

    fn page(&self, header: &Bytes, number: u64) -> Result<Option<Bytes>, Error> {
        self.keys
            .get(header)
            .and_then(|(_, index)| *index)
            .map_or(Ok(None), |index| index.page(header, number))
    }

    fn has_just_expired(&self, name: &Bytes) -> bool {
        self.expired.contains(&name)
    }

    fn merges(&self) -> bool {
        true
    }

    fn keys(&self, _: Position) -> Result<(Vec<Bytes>, Option<Position>), Error> {
        Err(undeclared())
    }

    fn reserve(&self, bytes: usize) -> Result<(), Error> {
        self.memory.resize(bytes)
    }

    fn available_bytes(&self) -> usize {
        self.memory.available()
    }

    fn check_time(&self) -> Result<(), Error> {
        (self.check_time)()
    }
}
