//! Commands and scripts in a quorum bucket: their keyspace reads from a snapshot of the keys that they have declared.
//!
//! A request that names its members sees only those. Any other sees the index in the summary of its key.

use bytes::Bytes;
use slipring_clients::Reservation;
use slipring_model::bucket::Durability;
use slipring_model::{Error, Position};
use slipring_service::keyspace::{Header, Indexer, Member, NamedMembers, Outcome, Source, undeclared};
use slipring_service::{Cell, Cells, Context, Kind, Rules, value_of};
use smallvec::SmallVec;

use super::super::{CellAddress, Partition, Purpose, QuorumReplica, Refusal};
use super::members::{DeclaredKey, MemberWriter};
use super::read_set::{ReadSet, Stored};
use super::records::{check_size, position_beside};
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
    keys: &'s [DeclaredKey<'s>],
    bucket: &'s QuorumReplica,
    partition: &'s Partition,
    memory: &'s Reservation<'s>,
    runner: Runner<'s>,
    now_ms: u64,
}

impl Transaction<'_> {
    /// Runs commands or scripts, and commits their changes.
    pub(in crate::bucket) fn execute_declared(
        mut self,
        bucket: &QuorumReplica,
        address: &CellAddress<'_>,
        mut context: Context,
        uses: &Uses,
        runner: Runner<'_>,
        run: &mut dyn FnMut(&dyn Source, Context) -> Result<Outcome, Error>,
    ) -> Ran {
        let now_ms = context.now_ms;
        let read_memory = bucket.reservation();
        let reads = self.read_declared(bucket, address, uses, &read_memory)?;
        let records = reads.decode(bucket)?;
        let mut records = records.as_slice();
        let mut keys = SmallVec::<_, 1>::new();
        for used in &uses.keys {
            let header = records.split_off_first().expect("each header was read");
            let members = records.split_off(..used.subkeys.len()).expect("each member was read");
            let mut key = DeclaredKey { header, used, members, witness: None, is_whole: used.is_whole };
            self.prepare(bucket, &mut key, address, (!uses.reconciles).then_some(runner.indexer), now_ms)?;
            keys.push(key);
        }

        let memory = bucket.reservation();
        context.random = self.partition.draw(address.actor);
        let snapshot =
            Snapshot { keys: &keys, bucket, partition: self.partition, memory: &memory, runner, now_ms };
        let outcome = run(&snapshot, context);
        let purpose = Purpose::consume_if(outcome.as_ref().is_ok_and(|outcome| !outcome.produces));
        let mut writer = MemberWriter {
            bucket,
            transaction: &mut self,
            keys: &keys,
            address,
            rules: runner.rules,
            now_ms,
            conflicts: Vec::new(),
        };
        let written = outcome.map(|outcome| match uses.reconciles {
            true => writer.reconcile(address.key, now_ms.saturating_sub(uses.clock_lead_ms)),
            false => writer.change_keys(outcome.changes),
        });
        let conflicts = writer.conflicts;
        for key in keys.iter().filter(|key| key.is_whole) {
            self.partition.quorum.summaries.release(key.header.name);
        }
        match written {
            Ok(written) => written?,
            Err(error) => return unchanged(Err(error)),
        }
        // A partition may begin to move while its only copy waits for the disk. The changed members are known only here.
        let needs_bundle = !address.is_alone || bucket.policy.durability == Durability::Fsync;
        let executed = self.commit_for_quorum(purpose, address, needs_bundle)?;
        if let Some(journal) = &bucket.hooks.conflicts {
            for (name, record) in &conflicts {
                journal.add(name, record);
            }
        }
        Ok(executed)
    }

    /// Reads each header, and then its named members.
    fn read_declared(
        &mut self,
        bucket: &QuorumReplica,
        address: &CellAddress<'_>,
        uses: &Uses,
        memory: &Reservation<'_>,
    ) -> Result<ReadSet, Error> {
        let packs = &mut self.writes.packs;
        // A decoded record takes far more than its name, even if it is absent.
        let decoded_bytes =
            uses.record_count() * size_of::<Stored<'_>>() + uses.keys.len() * size_of::<DeclaredKey<'_>>();
        let mut reads = ReadSet::with_room_for(uses.record_count());
        for key in &uses.keys {
            let position = match key.name == address.key {
                true => address.position,
                false => position_beside(bucket, address.position, &key.name)?,
            };
            let header = bucket.at(position, &key.name);
            bucket.open_key(header, packs)?;
            let mut load = |subkey| {
                reads.load(bucket, header, subkey, packs)?;
                check_size(reads.bytes())?;
                // The keyspace has a second copy of each value.
                memory.resize(decoded_bytes + 2 * reads.bytes())
            };
            load(None)?;
            for subkey in &key.subkeys {
                load(Some(subkey))?;
            }
        }
        Ok(reads)
    }

    /// Finds what the request needs of a key besides its named members.
    fn prepare(
        &mut self,
        bucket: &QuorumReplica,
        key: &mut DeclaredKey<'_>,
        address: &CellAddress<'_>,
        indexer: Option<Indexer>,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        let Stored { name, cell, .. } = key.header;
        let is_shrinking = key.used.is_shrinking;
        // A member may have arrived after its key was emptied. The key exists then, and keeps its TTL.
        if !key.is_whole && (is_shrinking || self.partition.merges(address.is_alone) && cell.is_emptied()) {
            match other_member(bucket, key.used, now_ms)? {
                Other::Member(witness) => key.witness = Some(witness),
                Other::NoneFound if is_shrinking && address.is_alone => key.is_whole = true,
                // Only the copies of a quorum can tell that the key becomes empty.
                Other::NoneFound if is_shrinking => return Err(Refusal::Stale),
                Other::NoneFound | Other::NoCollection => {}
            }
        }
        if key.is_whole && may_have_members(cell) && !bucket.summarize(self.partition, name, indexer)? {
            return Err(Refusal::Stale);
        }
        Ok(())
    }
}

/// Whether the key of a header is more than a string that has never had members.
fn may_have_members(header: &Cell<'_>) -> bool {
    header.siblings.iter().any(|sibling| sibling.cleared.is_some())
        || header.kind() != Kind::String
        || header.is_emptied()
}

fn named_members(key: &DeclaredKey<'_>, now_ms: u64) -> NamedMembers {
    let kind = key.header.cell.member_kind();
    let cleared = key.header.cleared();
    let mut members = NamedMembers::new(key.members.len(), key.witness.is_some());
    for (subkey, stored) in key.used.subkeys.iter().zip(key.members) {
        let rest = stored.without(&cleared);
        let cell = rest.as_ref().unwrap_or(&stored.cell);
        members.push(subkey, Member::value_in(kind, subkey, cell, now_ms).as_ref());
    }
    members
}

impl Source for Snapshot<'_> {
    fn read(&self, _: &Bytes) -> Result<Option<Bytes>, Error> {
        Err(undeclared())
    }

    fn header(&self, name: &Bytes, _: u64) -> Result<Option<Header>, Error> {
        let Self { now_ms, runner: Runner { rules, .. }, .. } = *self;
        let key = DeclaredKey::find(self.keys, name)?;
        let Stored { record: Some(_), cell, .. } = key.header else { return Ok(None) };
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
            return Ok((!is_emptied || !named_members(key, now_ms).is_empty()).then_some(header));
        }
        let summary =
            self.partition.quorum.summaries.whole(name).expect("the key was summarized under this lock");
        // The index of a summary keeps expired fields until they are dropped.
        let members = HeldMembers { bucket: self.bucket, name, header: cell, summary, rules };
        if is_emptied && !members.has_any(now_ms)? {
            return Ok(None);
        }
        let Some(index) = summary.index() else { return Ok(Some(header)) };
        // Concurrent removals, or the expiry of fields, can leave a header without members.
        Ok((!index.root().is_empty()).then(|| Header { value: index.root().clone(), ..header }))
    }

    fn named_members(&self, header: &Bytes) -> NamedMembers {
        DeclaredKey::find(self.keys, header).map(|key| named_members(key, self.now_ms)).unwrap_or_default()
    }

    fn page(&self, header: &Bytes, number: u64) -> Result<Option<Bytes>, Error> {
        let index = self.partition.quorum.summaries.whole(header).and_then(|summary| summary.index());
        index.map_or(Ok(None), |index| index.page(header, number))
    }

    fn has_just_expired(&self, name: &Bytes) -> bool {
        DeclaredKey::find(self.keys, name)
            .is_ok_and(|key| Cells::new(&key.header.cell, self.now_ms).has_just_expired())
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
        (self.runner.check_time)()
    }
}
