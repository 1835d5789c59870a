//! Checks whether there is room for a change, and makes room in a cache.
//!
//! While room is scarce, a request must free space or consume data. So a full node can still be emptied. A request is judged as a
//! whole, because a pop shortens one record and rewrites others. The rule applies to clients' writes, copies from other replicas
//! and moves.
//!
//! Invariant: consumers that add bytes stop before the room is spent, so deletions remain possible.

use slipring_model::bucket::EngineKind;
use slipring_model::{Error, ErrorKind, Room, limits};
use slipring_tasks::warn_limited;

use super::live::Difference;
use crate::bucket::RecordStore;
use crate::bucket::quorum::eviction::size;

/// The approximate bytes that a new record takes in addition to its key and value.
const RECORD_BYTES: usize = 72;
/// A deletion may add this many bytes to the values that stay, for longer counters or a deadline.
const DELETION_GROWTH_MAX: i64 = 128;
/// A record with the same value may grow by this many bytes, because its revision has more digits.
const REVISION_GROWTH_MAX: i64 = 8;
/// Consumers that add bytes leave the disk's reserve divided by this to deletions.
const DELETION_SHARE: u64 = 8;

/// The room that the changes of one request need.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    has_changes: bool,
    /// The bytes that the growing records gain.
    added: u64,
    /// The bytes that all values gain together. Tombstones count as empty.
    net: i64,
    /// Whether a value is written that is no shorter than before.
    writes_value: bool,
    /// Whether a value is deleted, or expires earlier than before.
    pub(crate) ends_value: bool,
    /// Whether a value stays, and gets another deadline or none.
    moves_deadline: bool,
}

/// The purpose of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// Only its changes tell whether it frees space.
    #[default]
    Write,
    /// It works off stored data, and may add bytes for that, as a lease on a message does.
    Consume,
}

impl Purpose {
    /// `Consume` if the condition holds.
    #[must_use]
    pub fn consume_if(is_consuming: bool) -> Self {
        if is_consuming { Self::Consume } else { Self::Write }
    }
}

impl Demand {
    /// The bytes that all values gain together, or 0.
    pub(crate) fn net_bytes(&self) -> u64 {
        u64::try_from(self.net).unwrap_or(0)
    }

    /// Whether a bucket above its size limit must reject the request. As in Redis, it still lets clients change TTLs.
    pub(crate) fn adds_data(&self, purpose: Purpose) -> bool {
        let is_of_ttl = self.moves_deadline && self.net <= REVISION_GROWTH_MAX;
        purpose == Purpose::Write && !self.frees_space(purpose) && !is_of_ttl
    }

    fn frees_space(&self, purpose: Purpose) -> bool {
        !self.writes_value
            || self.net < 0
            || self.net == 0 && purpose == Purpose::Consume
            || self.ends_value && self.net <= DELETION_GROWTH_MAX
    }
}

#[cold]
fn too_many_siblings() -> Error {
    let message = format!(
        "the concurrent values of the key would have more than {} MiB; nothing was stored: replace them with one value",
        limits::CELL_BYTES_MAX >> 20
    );
    Error::new(ErrorKind::Invalid, message)
}

impl RecordStore {
    /// Evicts some keys that a cache has given up.
    #[inline(always)]
    pub(crate) fn evict_some(&self) -> Result<(), Error> {
        match &self.hooks.evictor {
            Some(evictor) if evictor.has_chosen() => evictor.evict_some(self),
            _ => Ok(()),
        }
    }

    /// Checks that a new write can still reach the target of a conversion, and the other clusters of a global bucket.
    fn check_deliverable(&self) -> Result<(), Error> {
        // The leader of a shard defers whole requests instead, and its upkeep goes on.
        if !self.policy.is_strong() {
            self.capture.check_unsealed()?;
        }
        if self.hooks.written.as_ref().is_some_and(|written| written.is_closed()) {
            return Err(Error::unavailable(format!(
                "this cluster was removed from its federation or has lost its votes, so no other cluster would get the write; \
                 nothing was done: use another cluster; here, run `slipring export --unsent --bucket {}`, and then \
                 `slipring federation join` or `leave`",
                self.name
            )));
        }
        Ok(())
    }

    /// As [`RecordStore::admit`], for a request that changes one record.
    #[inline(always)]
    pub(crate) fn check_room(
        &self,
        key: &[u8],
        after: usize,
        difference: &Difference,
        others: Option<Room>,
    ) -> Result<(), Error> {
        let mut demand = Demand::default();
        self.add_demand(&mut demand, key, after, difference)?;
        self.admit(&demand, Purpose::Write, others)
    }

    /// Adds the change of a record to the demand of its request. A cache makes room for the record at once.
    #[inline(always)]
    pub(crate) fn add_demand(
        &self,
        demand: &mut Demand,
        key: &[u8],
        after: usize,
        difference: &Difference,
    ) -> Result<(), Error> {
        if after > limits::CELL_BYTES_MAX {
            return Err(too_many_siblings());
        }
        demand.has_changes = true;
        let growth = match difference {
            Difference { is_kept: false, .. } => 0,
            Difference { before: 0, .. } => key.len() + after + RECORD_BYTES,
            Difference { before, .. } => after.saturating_sub(*before),
        };
        if let Some(evictor) = &self.hooks.evictor {
            if evictor.is_leaving(key) {
                return Err(no_room("the key is large, and this node is evicting it: try again"));
            }
            let (bytes, growth) = (size(key.len() + after), growth as u64);
            let is_deletion = !difference.is_kept || !difference.is.is_live;
            let has_room = evictor.make_room(bytes, growth, self.engine.room(growth)) || is_deletion;
            return has_room.then_some(()).ok_or_else(|| {
                no_room("the value is larger than the memory that this bucket has on this node")
            });
        }
        let Difference { before, is_kept, was, is } = *difference;
        let has_value = is_kept && is.is_live;
        // On disk, a new record needs space of its own until compaction removes the old one, even with the same length.
        let is_smaller = after < before || self.policy.engine == EngineKind::Memory && growth == 0;
        let expires_earlier = is.end.unwrap_or(u64::MAX) < was.end.unwrap_or(u64::MAX);
        let size = |is_live: bool, bytes: usize| if is_live { (key.len() + bytes) as i64 } else { 0 };
        demand.added += growth as u64;
        demand.net += size(has_value, after) - size(was.is_live, before);
        demand.writes_value |= has_value && !is_smaller;
        demand.moves_deadline |= was.is_live && has_value && was.end != is.end;
        demand.ends_value |= was.is_live && (!has_value || expires_earlier);
        Ok(())
    }

    /// Checks that the changes of a request may be stored: there is room, or they free space, or the request consumes data.
    ///
    /// `others` is the room of the other replicas, for a write of a client. A copy has none, and may use a little more room.
    #[inline(always)]
    pub(crate) fn admit(&self, demand: &Demand, purpose: Purpose, others: Option<Room>) -> Result<(), Error> {
        if demand.has_changes && others.is_some() {
            self.check_deliverable()?;
        }
        if !demand.has_changes || self.hooks.evictor.is_some() {
            return Ok(());
        }
        let (room, others) = match others {
            Some(others) => (self.engine.room(demand.added), others),
            None => (self.engine.room_for_copy(demand.added), Room::Ample),
        };
        if room == Room::Ample && others == Room::Ample {
            return Ok(());
        }
        self.admit_without_room(demand, purpose, room, others)
    }

    /// Whether deletions still have their share of the room after a consumer has added some bytes.
    fn has_room_for_consumer(&self, added: u64) -> bool {
        if self.policy.engine == EngineKind::Memory {
            return self.engine.room_for_copy(added) == Room::Ample;
        }
        let kept = self.engine.space().reserve / DELETION_SHARE;
        self.engine.room_for_copy(added.saturating_add(kept)) != Room::Spent
    }

    #[cold]
    fn admit_without_room(
        &self,
        demand: &Demand,
        purpose: Purpose,
        room: Room,
        others: Room,
    ) -> Result<(), Error> {
        let is_in_memory = self.policy.engine == EngineKind::Memory;
        let may_use_reserve = demand.frees_space(purpose)
            || purpose == Purpose::Consume && self.has_room_for_consumer(demand.added);
        match (room.max(others), may_use_reserve) {
            (Room::Scarce, true) => Ok(()),
            _ if others > room => Err(no_room("too few replicas of the key have room for this write")),
            (_, false) if is_in_memory => Err(no_room(
                "the buckets in memory have reached their limit on this node: delete data, or raise --memory-limit",
            )),
            // The client may be connected to another node, which has room.
            (Room::Spent, _) => {
                Err(no_room("a replica's disk is full: see `slipring status`, and add space"))
            }
            _ => Err(no_room(
                "a replica's disk is nearly full: see `slipring status`, and delete data or add space",
            )),
        }
    }
}

fn no_room(message: &'static str) -> Error {
    warn_limited!("refused a write: {message}");
    Error::new(ErrorKind::Overloaded, format!("{message}; nothing was done"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slipring_model::bucket::OnFull;
    use slipring_model::{Actor, BucketId, BucketPolicy, PartitionId, Position};
    use slipring_service::{Cells, Context};
    use slipring_storage::faults::FaultyEngine;
    use slipring_storage::{Engine, MemoryEngine};

    use super::*;
    use crate::bucket::{CellAddress, QuorumReplica, Refusal};

    fn open(engine: Arc<dyn Engine>, policy: BucketPolicy) -> QuorumReplica {
        QuorumReplica::open(BucketId(0), "default".parse().expect("a name"), policy, engine, 1)
            .expect("a bucket")
    }

    /// Runs a change as an actor. Returns the new cell, or the error kind if the change is refused.
    fn run(
        bucket: &QuorumReplica,
        key: &[u8],
        others: Room,
        change: impl FnOnce(&mut Cells<'_>),
    ) -> Result<Option<Vec<u8>>, ErrorKind> {
        let actor = Actor { assignment: 1, incarnation: 1 };
        let position = Position(u64::from(*key.first().expect("a key")) << 40);
        let address = CellAddress { position, key, actor, is_alone: false, others, wall_ms: &|| Some(5) };
        let context = Context { now_ms: 5, random: 0, default_ttl_ms: None, keeps_siblings: false };
        match bucket.execute(&address, context, 1, |_, cells| change(cells)) {
            Ok(executed) => Ok(executed.cell.map(|cell| cell.to_vec())),
            Err(Refusal::Failed(error)) => Err(error.kind),
            Err(Refusal::Stale) => panic!("the layout is the newest"),
        }
    }

    const FULL: Result<Option<Vec<u8>>, ErrorKind> = Err(ErrorKind::Overloaded);

    #[test]
    fn scarce_room_allows_deletions_and_spent_room_allows_none() {
        let disk = FaultyEngine::new();
        let bucket = open(Arc::new(disk.clone()), BucketPolicy::durable());
        let here = |room, change: &dyn Fn(&mut Cells<'_>)| {
            disk.set_room(room);
            let here = run(&bucket, b"a", Room::Ample, change);
            disk.set_room(Room::Ample);
            let elsewhere = run(&bucket, b"b", room, change);
            assert_eq!(here.is_ok(), elsewhere.is_ok(), "{here:?} {elsewhere:?}");
            here
        };
        let put = |value: &'static str| move |cells: &mut Cells<'_>| cells.put(value, None);
        assert!(here(Room::Ample, &put("value")).is_ok());
        for room in [Room::Scarce, Room::Spent] {
            assert_eq!(here(room, &put("value and more")), FULL);
            assert_eq!(here(room, &put("other")), FULL, "as long as before");
        }
        assert!(here(Room::Scarce, &put("v")).is_ok(), "shorter than before");
        assert_eq!(here(Room::Spent, &|cells| cells.remove()), FULL);
        assert_eq!(bucket.live(PartitionId(0), 1, 0), 2, "refused writes do not change the count");
        assert!(here(Room::Scarce, &|cells| cells.remove()).is_ok());
        assert_eq!(here(Room::Scarce, &put("value")), FULL);
        assert_eq!(bucket.live(PartitionId(0), 1, 0), 0);
        assert!(here(Room::Ample, &put("value")).is_ok(), "there is room again");
    }

    #[test]
    fn rejection_does_not_blame_the_node_of_the_client() {
        let bucket = open(Arc::new(FaultyEngine::new()), BucketPolicy::durable());
        let error = bucket
            .admit_without_room(&Demand::default(), Purpose::Consume, Room::Spent, Room::Ample)
            .expect_err("the disk is full");
        assert!(error.to_string().contains("a replica's disk is full: see `slipring status`"), "{error}");
    }

    #[test]
    fn scarce_room_refuses_copies_but_accepts_tombstones() {
        let source = open(Arc::new(MemoryEngine::new()), BucketPolicy::cache());
        let put =
            run(&source, b"a", Room::Ample, |cells| cells.put("value", None)).expect("put").expect("a cell");
        let gone = run(&source, b"a", Room::Ample, |cells| cells.remove()).expect("removed").expect("a cell");
        let disk = FaultyEngine::new();
        let bucket = open(Arc::new(disk.clone()), BucketPolicy::durable());
        let merge = |position, cell: &[u8]| match bucket.merge(Position(position), b"a", cell, 1) {
            Ok(()) => Ok(()),
            Err(Refusal::Failed(error)) => Err(error.kind),
            Err(Refusal::Stale) => panic!("the layout is the newest"),
        };
        disk.set_room(Room::Scarce);
        assert_eq!(merge(1, &put), Err(ErrorKind::Overloaded));
        assert_eq!(merge(1, &gone), Ok(()), "a tombstone for a key that this node never had");
        disk.set_room(Room::Spent);
        assert_eq!(merge(2, &gone), Err(ErrorKind::Overloaded));
        disk.set_room(Room::Ample);
        assert_eq!((merge(2, &put), merge(2, &gone)), (Ok(()), Ok(())));
    }

    #[test]
    fn refused_write_leaves_no_buffer() {
        let disk = FaultyEngine::new();
        let bucket = open(Arc::new(disk.clone()), BucketPolicy::durable());
        disk.set_room(Room::Scarce);
        assert_eq!(run(&bucket, b"a", Room::Ample, |cells| cells.put(vec![0; 100_000], None)), FULL);
        assert_eq!(bucket.partition(Position(0)).scratch.capacity(), 0);
    }

    #[test]
    fn full_memory_accepts_values_that_do_not_grow() {
        let engine = Arc::new(MemoryEngine::new());
        let bucket = open(engine.clone(), BucketPolicy::cache().with_on_full(OnFull::Refuse));
        let put = |key: &[u8], value: &'static str| {
            run(&bucket, key, Room::Ample, |cells| cells.put(value, None)).is_ok()
        };
        assert!(put(b"a", "a value of some length"));
        engine.set_limit(engine.space().used);
        assert!(put(b"a", "another of that length"), "as long as before");
        assert!(!put(b"a", "a value that is longer than both of those"));
        assert!(!put(b"b", "v"));
        run(&bucket, b"a", Room::Ample, |cells| cells.remove()).expect("a deletion");
        engine.set_limit(engine.space().used + 200);
        assert!(put(b"b", "v"), "there is room again");
    }
}
