//! The leader of a bucket counts the shards of all extents, and gives the mover the most endangered ones first.
//!
//! A survey follows each change of the nodes at once. Otherwise it waits for a multiple of its own duration, so its cost stays small
//! for any number of extents. A node that is down keeps its shards for `repair_after`, because most nodes return.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use parking_lot::Mutex;
use slipring_catalog::erasure::{EXTENT_BYTES, Health, Member};
use slipring_catalog::{Extent, ExtentId, Request, ShardId, Totals};
use slipring_model::{BucketId, Error, NodeId};
use slipring_ring::NodeState;
use slipring_tasks::join_all;
use tokio::time::Instant;

use crate::bucket::BlobBucket;
use crate::catalog::{Damage, Records};
use crate::error::BlobError;
use crate::host::BlobHost;
use crate::limits::{PAGE_ITEMS, SHORT_PATIENCE, TICK};
use crate::message::{Purpose, Question};
use crate::metrics::Incident;
use crate::mover::{self, Pace};
use crate::status::Census;
use crate::view::{Room, View};

/// The most extents that wait for the mover. The next survey finds the others.
const QUEUE_MAX: usize = 16 * 1024;
const MOVES_AT_ONCE: usize = 8;
/// The notes of missing shards that share a write of the catalog. An emptied disk needs one for each extent.
const MARKS_AT_ONCE: usize = 64;
/// A node is a target of moves if it has room for a shard of this size.
const SHARD_BYTES: u64 = EXTENT_BYTES / 4;
/// After this time the moves pause for a survey, so that new damage does not wait for the end of a long balancing.
const ROUND_TIME: Duration = Duration::from_secs(300);
/// The least time between surveys of a bucket without changes, and of one with a problem that no move has solved.
const CALM_INTERVAL: Duration = Duration::from_secs(20);
const TROUBLED_INTERVAL: Duration = Duration::from_secs(3);
/// The pause after a survey, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 30;
/// The part of a survey's duration that does not lengthen the pause after it, so that the numbers of a small bucket follow each write.
const FREE_DURATION: Duration = Duration::from_millis(50);

pub(crate) struct Surveyor {
    host: Arc<BlobHost>,
    surveys: Mutex<BTreeMap<BucketId, Survey>>,
    /// The members that have not answered since some time.
    silent_since: Mutex<BTreeMap<NodeId, Instant>>,
}

struct Survey {
    census: Census,
    basis: Basis,
    /// `Totals::changes` at its beginning.
    changes: u64,
    /// The earliest time of the next survey after a change of the records, and the latest without one.
    next: (Instant, Instant),
}

/// All that a survey assumes of the nodes: the members, and for each node its start, its connection, and whether it is overdue.
type Basis = (Vec<Member>, Vec<(NodeId, u64, bool, bool)>);

/// An extent for the mover. The least one is the most endangered.
type Job = (isize, BucketId, ExtentId);

impl Surveyor {
    pub(crate) fn new(host: Arc<BlobHost>) -> Self {
        Self { host, surveys: Mutex::default(), silent_since: Mutex::default() }
    }

    /// The last surveys of the buckets that this node leads.
    pub(crate) fn censuses(&self) -> Vec<Census> {
        self.host.led().into_iter().map(|bucket| self.census(bucket, None)).collect()
    }

    /// As [`Surveyor::censuses`], with the present numbers of blobs.
    pub(crate) async fn latest(&self) -> Vec<Census> {
        let mut censuses = Vec::new();
        for (bucket, name) in self.host.led() {
            let totals = BlobBucket(Records { host: Arc::clone(&self.host), bucket }).totals().await;
            censuses.push(self.census((bucket, name), totals.ok()));
        }
        censuses
    }

    /// The survey is read once, so that its numbers and its verdict on `totals` belong together.
    fn census(&self, (id, bucket): (BucketId, String), totals: Option<Totals>) -> Census {
        let (basis, surveys) = (self.basis(), self.surveys.lock());
        let survey = surveys.get(&id);
        let mut census = match survey {
            Some(survey) => Census { is_current: survey.basis == basis, ..survey.census.clone() },
            None => Census { bucket, ..Census::default() },
        };
        if let Some(Totals { blobs, bytes, changes, .. }) = totals {
            (census.blobs, census.bytes) = (blobs, bytes);
            census.has_all_writes = survey.is_some_and(|survey| survey.changes == changes);
        }
        census
    }

    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            if !self.round().await {
                tokio::time::sleep(TICK).await;
            }
        }
    }

    /// Surveys the buckets that are due, and moves their extents. Returns whether any has moved.
    async fn round(&self) -> bool {
        let led = self.host.led();
        self.surveys.lock().retain(|id, _| led.iter().any(|bucket| bucket.0 == *id));
        if led.is_empty() {
            self.silent_since.lock().clear();
        }
        let (mut seen, mut queue) = (None, BTreeSet::new());
        for (bucket, name) in led {
            let records = Records { host: Arc::clone(&self.host), bucket };
            if let Err(error) = self.survey_if_due((&records, name), &mut seen, &mut queue).await {
                Incident::BackgroundTask.note(format_args!("survey: {error}"));
            }
        }
        self.publish();
        let Some((basis, view)) = seen else { return false };
        // After a change of the nodes, other extents may be the most endangered ones.
        let is_valid =
            |job: &Job| self.basis() == basis && self.host.led().iter().any(|bucket| bucket.0 == job.1);
        let end = Instant::now() + ROUND_TIME;
        let is_outdated = AtomicBool::new(false);
        let jobs = queue
            .into_iter()
            .take_while(|job| is_valid(job) && Instant::now() < end && !is_outdated.load(Ordering::Relaxed));
        let moves =
            futures::stream::iter(jobs).map(|job| self.mend(job, &view)).buffer_unordered(MOVES_AT_ONCE);
        // A disk can fail, fill up or return without any change of the basis.
        let watch_disks = async {
            while !is_outdated.load(Ordering::Relaxed) {
                tokio::time::sleep(TROUBLED_INTERVAL).await;
                is_outdated.store(self.view().await != view, Ordering::Relaxed);
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            has_moved = moves.fold(false, |any, has_moved| std::future::ready(any || has_moved)) => has_moved,
            never = watch_disks => never,
        }
    }

    async fn survey_if_due(
        &self,
        (records, name): (&Records, String),
        seen: &mut Option<(Basis, View)>,
        queue: &mut BTreeSet<Job>,
    ) -> Result<(), Error> {
        let (totals, basis) = (BlobBucket(records.clone()).totals().await?, self.basis());
        if let Some(last) = self.surveys.lock().get(&records.bucket)
            && last.basis == basis
            && Instant::now() < if last.changes == totals.changes { last.next.1 } else { last.next.0 }
        {
            return Ok(());
        }
        let (basis, view) = match seen {
            Some(seen) => seen,
            None => seen.insert((basis, self.view().await)),
        };
        let (began, mut from) = (Instant::now(), ExtentId::default());
        let tolerates = self.records_tolerate(records.bucket, view);
        let mut census =
            Census { bucket: name, blobs: totals.blobs, bytes: totals.bytes, tolerates, ..Census::default() };
        loop {
            let page = records.extents(Request::Extents { from, limit: PAGE_ITEMS as u32 }).await?;
            let Some((last, _)) = page.last() else { break };
            from = ExtentId { index: last.index + 1, ..*last };
            count_page(records, page, view, (&mut census, queue)).await?;
        }
        let is_calm =
            census.degraded + census.moving == 0 && view.members.iter().all(|member| member.accepts);
        let (now, pause) = (Instant::now(), began.elapsed().saturating_sub(FREE_DURATION) * PAUSE_FACTOR);
        let next = match is_calm {
            true => (now + pause, now + pause.max(CALM_INTERVAL)),
            false => (now + began.elapsed(), now + (pause / 5).max(TROUBLED_INTERVAL)),
        };
        self.surveys
            .lock()
            .insert(records.bucket, Survey { census, basis: basis.clone(), changes: totals.changes, next });
        Ok(())
    }

    /// Returns whether the extent has moved.
    async fn mend(&self, (_, bucket, id): Job, view: &View) -> bool {
        let records = Records { host: Arc::clone(&self.host), bucket };
        let moved = async {
            let Some(coding) = records.coding(id).await? else { return Ok(false) };
            let shards = view.shards(&coding);
            let Some((plan, purpose)) = view.plan(id, coding.code, &shards) else { return Ok(false) };
            let is_whole = shards.iter().all(|(_, health)| matches!(health, Health::Good | Health::Leaving));
            let pace = if is_whole && coding.code.parity() > 0 { Pace::Relaxed } else { Pace::Urgent };
            mover::run(&records, (id, &coding), &plan, purpose, pace).await?;
            if let Some(Survey { census, .. }) = self.surveys.lock().get_mut(&bucket) {
                // Only the next survey may say that the work is done.
                census.moving = census.moving.saturating_sub(1).max(1);
                census.degraded -= u64::from(!is_whole && census.degraded > 1);
            }
            self.publish();
            Ok::<_, BlobError>(true)
        };
        moved.await.unwrap_or_else(|error| {
            Incident::BackgroundTask.note(format_args!("move of extent {}-{}: {error}", id.stream, id.index));
            false
        })
    }

    fn basis(&self) -> Basis {
        let (layout, node) = (self.host.node.layout(), &self.host.node);
        let nodes = layout.nodes().iter().filter(|(_, entry)| entry.role.state != NodeState::Lost);
        let nodes =
            nodes.map(|(id, entry)| (*id, entry.incarnation, node.is_connected(*id), self.is_overdue(*id)));
        (self.host.peers.members(), nodes.collect())
    }

    fn is_overdue(&self, node: NodeId) -> bool {
        self.silent_since.lock().get(&node).is_some_and(|since| since.elapsed() >= self.host.repair_after)
    }

    async fn view(&self) -> View {
        let (layout, mut members) = (self.host.node.layout(), self.host.peers.members());
        let nodes: Vec<NodeId> = layout
            .nodes()
            .iter()
            .filter(|(_, entry)| entry.role.state != NodeState::Lost)
            .map(|(id, _)| *id)
            .collect();
        let offers: Vec<_> =
            nodes.iter().map(|node| self.host.peers.offer(*node, Purpose::Ordinary, SHARD_BYTES)).collect();
        let mut health = BTreeMap::new();
        for (node, answer) in nodes.iter().copied().zip(join_all(offers).await) {
            match answer {
                Ok(_) => drop(self.silent_since.lock().remove(&node)),
                Err(_) => drop(self.silent_since.lock().entry(node).or_insert_with(Instant::now)),
            }
            let member = members.iter_mut().find(|member| member.node == node);
            let state = match (&answer, &member) {
                (Ok(_), Some(_)) => Health::Good,
                (Ok(_), None) => Health::Leaving,
                (Err(_), Some(_)) if !self.is_overdue(node) => Health::Away,
                (Err(_), _) => Health::Overdue,
            };
            member.into_iter().for_each(|member| member.accepts &= matches!(answer, Ok(Ok(_))));
            health.insert(node, state);
        }
        self.silent_since.lock().retain(|node, _| nodes.contains(node));
        let active = members.len();
        members.retain(|member| matches!(health.get(&member.node), Some(Health::Good | Health::Away)));
        let mut view = View { members, health, active, room: Room::default() };
        view.room = self.room(&view).await;
        view
    }

    async fn room(&self, view: &View) -> Room {
        let members: Vec<_> = view.members.iter().filter(|member| view.is_up(member.node)).collect();
        let mut offers = Vec::new();
        for member in &members {
            offers.push(match member.accepts {
                true => self.host.peers.offer(member.node, Purpose::Bridging, SHARD_BYTES),
                // Small extents may fit, and then make room for the large ones.
                false => self.host.peers.offer(member.node, Purpose::Widening, 0),
            });
        }
        let answers = join_all(offers).await;
        let mut room = Room::default();
        for (member, answer) in members.into_iter().zip(answers) {
            if answer.flatten().is_ok() {
                let nodes = if member.accepts { &mut room.bridging } else { &mut room.widening };
                nodes.insert(member.node);
            }
        }
        room
    }

    /// The further nodes that the majority of a bucket's records may lose.
    fn records_tolerate(&self, bucket: BucketId, view: &View) -> u64 {
        let replicas = self.host.node.preference_list(bucket, &slipring_catalog::KEY);
        let up = replicas.iter().filter(|node| view.is_up(**node)).count();
        up.saturating_sub(replicas.len() / 2 + 1) as u64
    }

    fn publish(&self) {
        let (surveys, metrics) = (self.surveys.lock(), &self.host.metrics);
        let sum = |field: fn(&Census) -> u64| {
            surveys.values().map(|survey| field(&survey.census)).sum::<u64>() as i64
        };
        metrics.degraded.set(sum(|census| census.degraded));
        metrics.unreadable.set(sum(|census| census.unreadable));
        metrics.moving.set(sum(|census| census.moving));
    }
}

async fn count_page(
    records: &Records,
    page: Vec<(ExtentId, Extent)>,
    view: &View,
    (census, queue): (&mut Census, &mut BTreeSet<Job>),
) -> Result<(), Error> {
    let missing = find_missing(records, &page, view).await;
    let mut marks = Vec::new();
    for (id, extent) in &page {
        let Some(coding) = &extent.coding else { continue };
        for shard in coding.ids().filter(|shard| missing.contains(&(*id, *shard))) {
            marks.push(records.mark((*id, coding), shard, Damage::Missing));
        }
    }
    futures::stream::iter(marks).buffer_unordered(MARKS_AT_ONCE).collect::<()>().await;
    for (id, extent) in page {
        let Some(mut coding) = extent.coding else { continue };
        for shard in &mut coding.shards {
            shard.is_damaged |= missing.contains(&(id, shard.id));
        }
        let (shards, code) = (view.shards(&coding), coding.code);
        let is_sound = |(_, health): &(NodeId, Health)| matches!(health, Health::Good | Health::Leaving);
        let sound = shards.iter().filter(|shard| is_sound(shard)).count();
        for (index, (node, _)) in shards.iter().enumerate().filter(|(_, shard)| is_sound(shard)) {
            *census.held.entry(*node).or_default() += coding.shape().table_place(index).end;
        }
        census.extents += 1;
        *census.codes.entry(code.to_string()).or_default() += 1;
        census.degraded += u64::from(sound < code.shards() || code.parity() == 0 && view.members.len() > 1);
        census.unreadable += u64::from(sound < code.data());
        census.tolerates = census.tolerates.min(sound.saturating_sub(code.data()) as u64);
        // Damaged shards may have enough pieces between them, but absent ones have none.
        let is_possible = shards.iter().filter(|(node, _)| view.is_up(*node)).count() >= code.data();
        if is_possible && view.plan(id, code, &shards).is_some() {
            census.moving += 1;
            // Extents that are probably lost must not hold up the others.
            queue.insert((
                sound.checked_sub(code.data()).map_or(isize::MAX, |spare| spare as isize),
                records.bucket,
                id,
            ));
            if queue.len() > QUEUE_MAX {
                queue.pop_last();
            }
        } else if !extent.planned.is_empty() {
            // A mover has died, and the record would keep its files.
            records
                .ask(Request::Plan { extent: id, present: coding.ids().collect(), planned: Vec::new() })
                .await?;
        }
    }
    Ok(())
}

/// The shards without a file of the right size on a node that answers.
async fn find_missing(
    records: &Records,
    page: &[(ExtentId, Extent)],
    view: &View,
) -> BTreeSet<(ExtentId, ShardId)> {
    let mut by_node = BTreeMap::<NodeId, Vec<_>>::new();
    for (id, coding) in page.iter().filter_map(|(id, extent)| Some((*id, extent.coding.as_ref()?))) {
        for (index, shard) in coding.shards.iter().enumerate().filter(|(_, shard)| !shard.is_damaged) {
            by_node.entry(shard.id.node).or_default().push((
                id,
                shard.id,
                coding.shape().table_place(index).end,
            ));
        }
    }
    let ask = async |(node, shards): (NodeId, Vec<(ExtentId, ShardId, u64)>)| {
        let question =
            Question::Sizes(shards.iter().map(|(id, shard, _)| records.file(*id, *shard)).collect());
        let sizes: Vec<Option<u64>> =
            records.host.peers.ask(node, &question, SHORT_PATIENCE).await.unwrap_or_default();
        let wrong = shards.into_iter().zip(sizes).filter(|((.., bytes), size)| *size != Some(*bytes));
        wrong.map(|((id, shard, _), _)| (id, shard)).collect::<Vec<_>>()
    };
    by_node.retain(|node, _| view.is_up(*node));
    join_all(by_node.into_iter().map(ask)).await.into_iter().flatten().collect()
}
