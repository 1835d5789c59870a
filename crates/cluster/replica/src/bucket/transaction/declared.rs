//! Commands and scripts in a quorum bucket: their keyspace reads from a snapshot of the keys that they have declared.
//!
//! A request that names its members sees an index of only those. Any other sees the index in the summary of its key.

use bytes::Bytes;
use slipring_clients::Reservation;
use slipring_model::{Error, Position};
use slipring_service::keyspace::{Header, Index, Indexer, Member, Outcome, Source, undeclared};
use slipring_service::{Cell, Cells, Context, Kind, Rules, value_of};

use super::super::{CellAddress, Partition, Purpose, Refusal};
use super::members::{DeclaredKey, MemberWriter};
use super::read_set::{ReadSet, Stored};
use super::records::check_size;
use super::removal::HeldMembers;
use super::uses::{Other, Uses, other_member};
use super::{Ran, Transaction, unchanged};

/// The parts of a service that a transaction on collections needs.
#[derive(Clone, Copy)]
pub struct Runner<'r> {
    /// Builds indexes.
    pub indexer: Indexer,
    /// Merges concurrent strings.
    pub rules: &'static dyn Rules,
    /// Fails if the transaction has run for too long.
    pub check_time: &'r dyn Fn() -> Result<(), Error>,
}

struct Snapshot<'s> {
    /// In the order of their names.
    keys: Vec<VisibleKey<'s>>,
    partition: &'s Partition,
    memory: &'s Reservation<'s>,
    check_time: &'s dyn Fn() -> Result<(), Error>,
}

/// A key as commands see it.
struct VisibleKey<'s> {
    stored: &'s Stored<'s>,
    header: Option<Header>,
    /// The index of the named members, unless the request needs all.
    named: Option<Index>,
    now_ms: u64,
}

impl Transaction<'_> {
    /// Runs commands or scripts, and commits their changes.
    pub(in crate::bucket) fn execute_declared(
        mut self,
        address: &CellAddress<'_>,
        mut context: Context,
        uses: &Uses,
        runner: Runner<'_>,
        run: &mut dyn FnMut(&dyn Source, Context) -> Result<Outcome, Error>,
    ) -> Ran {
        let bucket = self.bucket;
        let now_ms = context.now_ms;
        let read_memory = bucket.reservation();
        let mut reads = ReadSet::with_room_for(uses.names.len(), address.position);
        for name in &uses.names {
            reads.load(bucket, name)?;
            check_size(reads.bytes())?;
            // The snapshot has a second copy of each value.
            read_memory.resize(2 * reads.bytes())?;
        }
        if !uses.names.contains(address.key) {
            reads.load(bucket, address.key)?;
        }
        let records = reads.decode(bucket)?;
        let mut keys = DeclaredKey::all_of(&records);
        for key in &mut keys {
            self.prepare(key, address, uses, runner.indexer, now_ms)?;
        }

        let memory = bucket.reservation();
        context.random = self.partition.draw(address.actor);
        let outcome =
            self.snapshot(&keys, runner, &memory, now_ms).and_then(|snapshot| run(&snapshot, context));
        let purpose = Purpose::consume_if(outcome.as_ref().is_ok_and(|outcome| !outcome.produces));
        let mut writer =
            MemberWriter { transaction: &mut self, keys: &keys, address, rules: runner.rules, now_ms };
        let written = outcome.map(|outcome| match uses.reconciles {
            true => writer.reconcile(address.key, now_ms.saturating_sub(uses.clock_lead_ms)),
            false => writer.change_keys(outcome.changes),
        });
        for key in keys.iter().filter(|key| key.is_whole) {
            self.partition.summaries.release(key.header.name);
        }
        match written {
            Ok(written) => written?,
            Err(error) => return unchanged(Err(error)),
        }
        // A partition may begin to move while its only copy waits for the disk. The changed members are known only here.
        self.commit_for_quorum(purpose, address, true)
    }

    /// Finds what the request needs of a key besides its named members.
    fn prepare(
        &mut self,
        key: &mut DeclaredKey<'_>,
        address: &CellAddress<'_>,
        uses: &Uses,
        indexer: Indexer,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        let Stored { name, cell, .. } = key.header;
        key.is_whole = uses.whole.contains(*name);
        let is_shrinking = uses.shrinking.contains(*name);
        // A member may have arrived after its key was emptied. The key exists then, and keeps its TTL.
        if !key.is_whole && (is_shrinking || self.partition.merges(address.is_alone) && cell.is_emptied()) {
            match other_member(self.bucket, name, uses, now_ms)? {
                Other::Member(witness) => key.witness = Some(witness),
                Other::NoneFound if is_shrinking && address.is_alone => key.is_whole = true,
                // Only the copies of a quorum can tell that the key becomes empty.
                Other::NoneFound if is_shrinking => return Err(Refusal::Stale),
                Other::NoneFound | Other::NoCollection => {}
            }
        }
        let indexer = Some(indexer).filter(|_| !uses.reconciles);
        if key.is_whole && may_have_members(cell) && !self.bucket.summarize(self.partition, name, indexer)? {
            return Err(Refusal::Stale);
        }
        Ok(())
    }

    fn snapshot<'s>(
        &'s self,
        declared: &'s [DeclaredKey<'s>],
        runner: Runner<'s>,
        memory: &'s Reservation<'s>,
        now_ms: u64,
    ) -> Result<Snapshot<'s>, Error> {
        let mut keys = Vec::with_capacity(declared.len());
        for key in declared {
            let mut visible = VisibleKey { stored: key.header, header: None, named: None, now_ms };
            if key.header.record.is_some() {
                visible.header = self.visible_header(key, &mut visible.named, runner, now_ms)?;
            }
            keys.push(visible);
        }
        Ok(Snapshot { keys, partition: self.partition, memory, check_time: runner.check_time })
    }

    /// The header of a key that exists. Builds the index of the named members in `named`, if the key needs one.
    fn visible_header(
        &self,
        key: &DeclaredKey<'_>,
        named: &mut Option<Index>,
        Runner { indexer, rules, .. }: Runner<'_>,
        now_ms: u64,
    ) -> Result<Option<Header>, Error> {
        let Stored { name, cell, .. } = key.header;
        let kind = cell.member_kind();
        let is_emptied = kind != Kind::String && cell.is_emptied_at(now_ms);
        let mut header = Header { kind, ..Header::default() };
        match value_of(cell, now_ms, Some(rules)) {
            Some(value) => {
                header.expires_at = value.expires_at;
                header.written_at_ms = cell.last_stamp().unix_ms();
                if kind == Kind::String {
                    return Ok(Some(Header { value: value.bytes.into_owned().into(), ..header }));
                }
            }
            None if is_emptied => header.expires_at = cell.deadline(),
            None => return Ok(None),
        }
        if !key.is_whole {
            header.value = named.insert(index_of_named(key, kind, indexer, now_ms)?).root().clone();
            return Ok((!is_emptied || !header.value.is_empty()).then_some(header));
        }
        let summary = self.partition.summaries.whole(name).expect("the key was summarized under this lock");
        // The index of a summary keeps expired fields until they are dropped.
        let members = HeldMembers { bucket: self.bucket, name, header: cell, summary, rules };
        if is_emptied && !members.has_any(now_ms)? {
            return Ok(None);
        }
        let Some(index) = summary.index() else { return Ok(Some(header)) };
        // Concurrent removals, or the expiry of fields, can leave a header without members.
        Ok((!index.root().is_empty()).then(|| Header { value: index.root().clone(), ..header }))
    }
}

/// Whether the key of a header is more than a string that has never had members.
fn may_have_members(header: &Cell<'_>) -> bool {
    header.siblings.iter().any(|sibling| sibling.cleared.is_some())
        || header.kind() != Kind::String
        || header.is_emptied()
}

/// An index of the named members of a key, and of its witness.
fn index_of_named(key: &DeclaredKey<'_>, kind: Kind, indexer: Indexer, now_ms: u64) -> Result<Index, Error> {
    let cleared = key.header.cell.cleared().unwrap_or_default();
    let mut members = Vec::with_capacity(key.members.len());
    for (subkey, stored) in &key.members {
        members.extend(match stored.without(&cleared) {
            Some(cell) => Member::of(kind, subkey, &cell, now_ms),
            None => Member::of(kind, subkey, &stored.cell, now_ms),
        });
    }
    if let Some(witness) = &key.witness {
        let index = members.partition_point(|member| member.subkey < witness.member.subkey);
        members.insert(index, witness.member.clone());
    }
    let mut index = Index::new(kind, indexer);
    index.change(&members).map(|()| index)
}

impl Snapshot<'_> {
    fn key(&self, name: &[u8]) -> Option<&VisibleKey<'_>> {
        self.keys.get(self.keys.binary_search_by(|key| key.stored.name.cmp(name)).ok()?)
    }
}

impl Source for Snapshot<'_> {
    fn read(&self, _: &Bytes) -> Result<Option<Bytes>, Error> {
        Err(undeclared())
    }

    fn header(&self, name: &Bytes, _: u64) -> Result<Option<Header>, Error> {
        self.key(name).map(|key| key.header.clone()).ok_or_else(undeclared)
    }

    fn page(&self, header: &Bytes, number: u64) -> Result<Option<Bytes>, Error> {
        let named = self.key(header).and_then(|key| key.named.as_ref());
        let index = named.or_else(|| self.partition.summaries.whole(header)?.index());
        index.map_or(Ok(None), |index| index.page(header, number))
    }

    fn has_just_expired(&self, name: &Bytes) -> bool {
        self.key(name).is_some_and(|key| Cells::new(&key.stored.cell, key.now_ms).has_just_expired())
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
