//! The work of each member for a conversion, and the way of the driver's questions to it.
//!
//! Invariant: a member works only for the current attempt of a valid run.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use slipring_model::bucket::{EngineKind, OnFull};
use slipring_model::{BucketId, Error, ErrorKind, NodeId, Position, Room, limits, record_name};
use slipring_raft_host::Shards;
use slipring_replica::{BucketView, CellAddress, RecordStore, View};
use slipring_requests::{LocalNode, Requests};
use slipring_ring::{CONVERSION_LEVEL, Conversion, NodeState};
use slipring_service::keyspace::KeyCopy;
use slipring_tasks::{Boxed, try_join_all};
use slipring_wire::{Ack, ToApplication};
use tokio::task::yield_now;
use tokio::time::timeout;

use super::message::{
    CONVERSION_SERVICE, Changed, ConversionProgress, Question, RawPage, Read, Selector, Task, decode, encode,
};
use crate::hints::Hints;
use crate::spread::store_on;

/// The bytes at which a page ends.
const PAGE_BYTES: usize = 512 * 1024;
/// The number of records at which a page ends.
const PAGE_RECORDS: usize = 4096;
/// The least time that a member has for a task, and its time for any other question.
const TASK_TIMEOUT: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A conversion fails while this much room is left, so that it takes none from clients.
const HEADROOM_BYTES: u64 = 4 * 1024 * 1024;

/// Conversions on one node.
pub struct Converter {
    pub(super) local: LocalNode,
    pub(super) requests: Arc<Requests>,
    pub(super) shards: Arc<Shards>,
    hints: Arc<Hints>,
    /// The target that this node has filled last, and its progress.
    pub(super) progress: Mutex<Option<(BucketId, ConversionProgress)>>,
}

impl Converter {
    pub(crate) fn new(requests: Arc<Requests>, shards: Arc<Shards>, hints: Arc<Hints>) -> Self {
        Self { local: requests.local.clone(), requests, shards, hints, progress: Mutex::default() }
    }

    /// Answers a question of a member.
    ///
    /// # Errors
    /// `Invalid`: the conversion cannot succeed. After any other error, a later attempt may.
    pub fn answer<'a>(&'a self, question: &'a [u8]) -> BoxFuture<'a, Result<Bytes, Error>> {
        Box::pin(async move {
            match decode(question)? {
                Question::Probe => self.local.peering.check_may_serve().map(|()| Bytes::new()),
                Question::Progress(target) => {
                    let known = self.progress.lock().clone().filter(|(filled, _)| *filled == target);
                    Ok(encode(&known.map(|(_, progress)| progress).unwrap_or_default()))
                }
                Question::Task { epoch, attempt, task } => {
                    if !self.local.routing.at_least(epoch, self.task_timeout() / 2).await {
                        return Err(behind());
                    }
                    self.local.peering.check_may_serve()?;
                    let view = self.local.view();
                    if !view.layout.has_used(CONVERSION_LEVEL) {
                        return Err(Error::unavailable(
                            "the cluster has not finished its upgrade; the conversion goes on afterwards: see `slipring upgrade \
                             status`",
                        ));
                    }
                    let running = view.layout.conversions().running();
                    let is_current = |running: &&Conversion| {
                        running.attempt == attempt && view.layout.is_valid_run(running.run)
                    };
                    self.work(&view, running.filter(is_current).ok_or_else(outdated)?, task).await
                }
            }
        })
    }

    /// Checks that every member serves.
    ///
    /// # Errors
    /// `Unavailable`, with the first one that does not.
    pub fn probe_members(&self) -> Boxed<'_, Result<(), Error>> {
        Boxed::new(async move { self.ask_all::<()>(&Question::Probe).await.map(drop) })
    }

    /// The node that drives the running conversion: the leader of the layout group, or another member if the leader lacks the service.
    ///
    /// Nodes may disagree, as they may on the leader. Each run has a number, so only the latest driver takes effect.
    fn driver(&self, leader: Option<NodeId>) -> Option<NodeId> {
        let (leader, view) = (leader?, self.local.routing.load());
        let layout = &view.layout;
        let source = layout.conversions().running().and_then(|running| layout.buckets().get(&running.source));
        let can_drive = |node: &NodeId| source.is_none_or(|entry| layout.runs(*node, &entry.policy.service));
        let others = layout.nodes().keys().copied().filter(|node| self.local.peering.is_reachable(*node));
        std::iter::once(leader).chain(others).find(can_drive).or(Some(leader))
    }

    pub(super) fn drives(&self) -> bool {
        let (group, me) = (self.local.routing.group(), self.local.me);
        let leader =
            if group.is_leader() { Some(me) } else { group.status().deciding().filter(|node| *node != me) };
        self.driver(leader) == Some(me)
    }

    /// The progress of the conversion with this target, as its driver reports it.
    pub fn progress(&self, target: BucketId, leader: Option<NodeId>) -> Boxed<'_, ConversionProgress> {
        Boxed::new(async move {
            let answer = match self.driver(leader) {
                Some(driver) => self.ask(driver, &Question::Progress(target)).await,
                None => Err(Error::unavailable("the layout group has no leader; see `slipring status`")),
            };
            answer.unwrap_or_else(|error| ConversionProgress {
                problem: Some(error.to_string()),
                ..Default::default()
            })
        })
    }

    pub(super) async fn ask_all<A: DeserializeOwned + Send>(
        &self,
        question: &Question,
    ) -> Result<Vec<A>, Error> {
        let mut answers = Vec::new();
        for (node, entry) in self.local.view().layout.nodes() {
            if entry.role.state != NodeState::Lost {
                answers.push(self.ask(*node, question));
            }
        }
        try_join_all(answers).await
    }

    pub(super) async fn ask<A: DeserializeOwned>(
        &self,
        node: NodeId,
        question: &Question,
    ) -> Result<A, Error> {
        const SILENT: &str =
            "it does not answer, and a conversion needs every member; start it, or remove it";
        let patience =
            if matches!(question, Question::Task { .. }) { self.task_timeout() } else { PROBE_TIMEOUT };
        let data = encode(question);
        let answer = if node == self.local.me {
            timeout(patience, self.answer(&data)).await.unwrap_or_else(|_| Err(Error::unavailable(SILENT)))
        } else {
            let asked =
                ToApplication { service: CONVERSION_SERVICE.to_owned(), question: Bytes::new(), data };
            self.local.peering.ask(node, asked, patience).await.map_err(|reason| reason.or(SILENT))
        };
        decode(&answer.map_err(|error| Error::new(error.kind, format!("node {}: {error}", node.short())))?)
    }

    fn task_timeout(&self) -> Duration {
        TASK_TIMEOUT.max(self.local.timeouts.request * 2)
    }

    async fn work(&self, view: &View, conversion: &Conversion, task: Task) -> Result<Bytes, Error> {
        let source = &view.bucket(conversion.source).ok_or_else(outdated)?.bucket;
        let target = view.bucket(conversion.target).ok_or_else(outdated)?;
        match task {
            Task::Collect(number) => {
                self.check_room(target)?;
                if source.capture.check_unsealed().is_err() {
                    // After a split, writes hold the locks of a later view.
                    self.local.view().bucket(source.id).ok_or_else(outdated)?.bucket.wait_for_writes();
                }
                let mut dirty = source.capture.batch(conversion.run, number).ok_or_else(outdated)?;
                return Ok(encode(&Changed {
                    names: dirty.take_names(),
                    slots: dirty.slots.into_iter().collect(),
                }));
            }
            Task::Read(read) => return Ok(encode(&self.read(view, read).await?)),
            Task::Write(keys) => return Ok(encode(&self.write(view, target, &keys).await?)),
            Task::Sync => self.local.stores.sync_now().await?,
        }
        Ok(Bytes::new())
    }

    fn check_room(&self, BucketView { bucket, places, .. }: &BucketView) -> Result<(), Error> {
        if bucket.policy.on_full == OnFull::Evict
            || bucket.engine.room(HEADROOM_BYTES) == Room::Ample
            || !places.iter().any(|place| place.is_held_by(self.local.me))
        {
            return Ok(());
        }
        let remedy =
            if bucket.policy.engine == EngineKind::Disk { "add disk space" } else { "raise --memory-limit" };
        let message = format!(
            "it has no room for a second copy of the bucket; {remedy} or delete data, and convert again"
        );
        Err(Error::new(ErrorKind::Invalid, message))
    }

    async fn read(&self, view: &View, Read { bucket, selectors }: Read) -> Result<RawPage, Error> {
        let known = view.bucket(bucket).ok_or_else(outdated)?;
        let bucket = &known.bucket;
        let shard_of = |selector: &Selector| known.shards.map(|count| selector.start().shard(count));
        let mut shards: Vec<u8> = selectors.iter().filter_map(shard_of).collect();
        shards.dedup();
        let confirm = async |number: u8| {
            let shard = self.shards.backup(bucket.id, number)?;
            let index = shard.mark().await?.index;
            Ok::<_, Error>((number, (shard, index)))
        };
        let confirmed = BTreeMap::from_iter(try_join_all(shards.into_iter().map(confirm)).await?);
        let mut reader = PageReader { left: selectors.into(), page: RawPage::default(), bytes: 0 };
        while !reader.left.is_empty() {
            let mut work = 0;
            while let Some(selector) = reader.left.pop_front_if(|_| work < limits::SCAN_PIECE_RECORDS) {
                work += match shard_of(&selector).and_then(|number| confirmed.get(&number)) {
                    Some((shard, index)) => shard.read(*index, |bucket| reader.read(bucket, selector))?,
                    None => reader.read(bucket, selector)?,
                };
            }
            // The rests of background work would spare clients little: until the switch, each of their writes is copied too.
            yield_now().await;
        }
        Ok(reader.page)
    }

    async fn write(&self, view: &View, target: &BucketView, keys: &[KeyCopy]) -> Result<u64, Error> {
        let time = &self.local.peering.time;
        let position_of = |key: &KeyCopy| Position::of(&key.header.name);
        let mut copies = Vec::new();
        let mut rest = keys;
        while let Some(position) = rest.first().map(position_of) {
            let is_beside =
                |key: &&KeyCopy| position_of(key).partition(view.bits) == position.partition(view.bits);
            let piece;
            (piece, rest) =
                rest.split_at(rest.iter().take(limits::SCAN_PIECE_RECORDS).take_while(is_beside).count());
            let (_, place) = view.place(target.bucket.id, position).ok_or_else(outdated)?;
            let actor = self.local.actor(target, place.mine.ok_or_else(outdated)?);
            copies.extend({
                let wall_ms = &|| Some(time.wall_ms());
                let address =
                    CellAddress { position, key: &[], actor, is_alone: false, others: Room::Ample, wall_ms };
                let written =
                    target.bucket.quorum().overwrite(piece, &address, time.agreed_ms(), view.epoch());
                written.map_err(|refusal| name_largest_key(refusal.into(), piece))?
            });
            self.local.stores.syncer.mark_dirty();
            if piece.len() == limits::SCAN_PIECE_RECORDS {
                yield_now().await;
            }
        }
        self.replicate(view, target.bucket.id, &copies, Some(self.local.me)).await?;
        Ok((keys.len() - copies.len()) as u64)
    }

    /// Stores cells on all their replicas besides `origin`, because the new policy may read only one.
    pub(super) async fn replicate(
        &self,
        view: &View,
        bucket: BucketId,
        copies: &[(Bytes, Bytes)],
        origin: Option<NodeId>,
    ) -> Result<(), Error> {
        let mut shares = BTreeMap::<NodeId, Vec<&(Bytes, Bytes)>>::new();
        for copy in copies {
            let (_, place) = view.place(bucket, Position::of(&copy.0)).ok_or_else(outdated)?;
            for node in place.members().filter(|node| Some(*node) != origin) {
                shares.entry(node).or_default().push(copy);
            }
        }
        let mut stores = Vec::new();
        for (node, share) in &shares {
            for rows in share.chunks(limits::BATCH_REQUESTS_MAX) {
                stores.push(async move {
                    let acks =
                        store_on((&self.local, &self.hints), *node, (bucket, view.epoch()), rows).await;
                    let refused = || {
                        Error::unavailable(format!(
                            "node {} has not stored some keys; see `slipring status`",
                            node.short()
                        ))
                    };
                    acks.iter().all(|ack| *ack == Ack::Stored).then_some(()).ok_or_else(refused)
                });
            }
        }
        try_join_all(stores).await.map(drop)
    }
}

/// Fills one page.
struct PageReader {
    left: VecDeque<Selector>,
    page: RawPage,
    bytes: usize,
}

impl PageReader {
    /// Reads the first records of a selector, and puts its rest back. Returns the work, in records.
    fn read(&mut self, bucket: &RecordStore, selector: Selector) -> Result<usize, Error> {
        let position = selector.start();
        let records = match selector {
            Selector::Name(_, name) => {
                Vec::from_iter(bucket.cell(position, &name)?.map(|record| (name, record)))
            }
            Selector::Range(_, end) => {
                let piece = bucket.short_page(position..=end, limits::SCAN_PIECE_RECORDS)?;
                if let Some(next) = piece.next {
                    self.left.push_front(Selector::Range(next, end));
                }
                piece.records
            }
        };
        let work = 1 + records.len();
        self.bytes += records.iter().map(|(name, record)| name.len() + record.len()).sum::<usize>();
        self.page.records.extend(records);
        let next = self.left.front().map(Selector::start);
        if (self.bytes >= PAGE_BYTES || self.page.records.len() >= PAGE_RECORDS) && next != Some(position) {
            self.page.next = next;
            self.left.clear();
        }
        Ok(work)
    }
}

/// A cache has no room for a value above a certain size, so the operator needs to know its key.
fn name_largest_key(error: Error, keys: &[KeyCopy]) -> Error {
    let longest_value = |key: &&KeyCopy| {
        key.records()
            .flat_map(|record| &record.writes)
            .map(|write| write.value.as_ref().map(Bytes::len))
            .max()
    };
    let Some(largest) = keys.iter().max_by_key(longest_value).filter(|_| error.kind == ErrorKind::Overloaded)
    else {
        return error;
    };
    let key = record_name::key_of(&largest.header.name).escape_ascii().to_string();
    let advice = "if this lasts, delete the key, or cancel with --cancel and give the bucket more room";
    Error::new(error.kind, format!("the key \"{key:.200}\" does not fit ({error}); {advice}"))
}

pub(super) fn outdated() -> Error {
    Error::unavailable("the layout is changing; it goes on by itself")
}

pub(super) fn behind() -> Error {
    Error::unavailable(
        "the latest layout is not in use yet; if this lasts, check the node's disk and network",
    )
}
