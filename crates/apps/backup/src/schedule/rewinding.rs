//! Plans and runs rewinds on the leader. The layout has their progress, so the next leader continues.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use slipring_model::{Backoff, BucketId, ErrorKind};
use slipring_node::backup::{REWIND_SERVICE, RewindPreview, RewindRequest};
use slipring_node::{Application, BucketRewinds, Internals, Node};
use slipring_ring::{BackupSchedule, BucketEntry, Rewind, RewindChange, RewindStage};
use slipring_service::RedisReply;
use slipring_tasks::coarse_sleep;

use super::{INTERVAL, Own, PATIENCE, ReadKey, leads, open, stall_limit};
use crate::cluster::{Cluster, Session};
use crate::error::Error;
use crate::rewind::{self, Unplanned};
use crate::watchdog::Watchdog;

/// A plan waits for the archiver if its moment is at most this many milliseconds ago.
const ARCHIVE_LAG_MS: u64 = 25_000;
/// The delay after a failure doubles up to this time.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

type Answer<T> = Pin<Box<dyn Future<Output = Result<T, slipring_model::Error>> + Send>>;

/// Answers the questions for a plan.
struct Planner {
    node: Node,
    read_key: ReadKey,
    watchdog: tokio::sync::Mutex<Watchdog>,
}

/// The own node, as long as it and its peers have room.
struct Filler {
    own: Own,
    lack_of_room: Option<String>,
}

pub(super) async fn run(node: &Node, read_key: ReadKey) {
    let planner = Arc::new(Planner { node: node.clone(), read_key, watchdog: Watchdog::of("plan").into() });
    Internals::of(node).add_application(&planner);
    let mut watchdog = Watchdog::of("rewind");
    let mut backoff = Backoff::new(INTERVAL, BACKOFF_MAX);
    loop {
        coarse_sleep(backoff.delay()).await;
        let running = node.layout().rewinds().running.clone();
        let Some(rewind) = running.filter(|rewind| rewind.stage == RewindStage::Filling && leads(node))
        else {
            backoff.reset();
            continue;
        };
        let Rewind { id, stage, .. } = rewind;
        let change = match advance(node, &rewind, read_key, &mut watchdog).await {
            Ok(()) => {
                tracing::info!(to = %crate::time(rewind.to_ms), "the buckets are rewound");
                continue;
            }
            Err(_) if !leads(node) => continue,
            // The cluster or the target may recover.
            Err(error @ (Error::Cluster(_) | Error::Target(_))) => {
                backoff.increase();
                RewindChange::Note(id, Some(error.to_string()))
            }
            Err(error) => {
                tracing::error!(%error, "the rewind has failed; the buckets stay as they were");
                RewindChange::End { id, stage, failure: Some(error.to_string()) }
            }
        };
        // The next round finds the same problem, if this fails.
        if change != RewindChange::Note(id, rewind.problem) {
            drop(BucketRewinds(node).change(change).await);
        }
    }
}

/// Fills the hidden buckets, and switches to them.
async fn advance(
    node: &Node,
    rewind: &Rewind,
    read_key: ReadKey,
    watchdog: &mut Watchdog,
) -> Result<(), Error> {
    let layout = node.layout();
    let ended = || Error::Refused("its schedule has ended; set it again, and repeat the rewind".to_owned());
    let schedule = layout.backups().schedule.clone().ok_or_else(ended)?;
    let mut hidden: BTreeMap<BucketId, BucketEntry> = layout.buckets().clone();
    hidden.retain(|bucket, _| layout.is_hidden(*bucket) && rewind.next.contains_key(bucket));
    let own = Own::of(node);
    let source = schedule.clone();
    let work = move |pulse| fill(own(pulse), &source, read_key, &hidden);
    watchdog.run(&schedule.target, stall_limit(&schedule), work).await?;
    BucketRewinds(node).switch(rewind.id, RewindStage::Switched).await.map_err(Error::Cluster)
}

fn fill(
    mut own: Own,
    schedule: &BackupSchedule,
    read_key: ReadKey,
    hidden: &BTreeMap<BucketId, BucketEntry>,
) -> Result<(), Error> {
    // Another node may have the folder and the key, so a missing one is no reason to give up.
    let archive = open(own.pulse.clone(), schedule, read_key, PATIENCE)
        .map_err(|error| Error::Target(error.to_string()))?;
    let mut filler = Filler { own: own.clone(), lack_of_room: None };
    let filled = rewind::fill(&archive, &mut Session::new(&mut filler), hidden, &mut own);
    filler.lack_of_room.map_or(filled, |problem| Err(Error::Refused(problem)))
}

impl Cluster for Filler {
    fn step(&mut self, question: &[u8]) -> Result<Bytes, slipring_model::Error> {
        if let Err(problem) = BucketRewinds(&self.own.node).check_room() {
            return Err(slipring_model::Error::new(
                ErrorKind::Invalid,
                self.lack_of_room.insert(problem).clone(),
            ));
        }
        self.own.step(question)
    }

    fn patience(&self) -> Duration {
        // The operator should soon learn what the rewind waits for.
        BACKOFF_MAX
    }
}

fn plan(
    mut own: Own,
    schedule: &BackupSchedule,
    read_key: ReadKey,
    request: &RewindRequest,
) -> Result<RewindPreview, Error> {
    let archive = open(own.pulse.clone(), schedule, read_key, PATIENCE)?;
    let age_ms = own.node.wall_ms().saturating_sub(request.to_ms);
    let deadline = Instant::now() + Duration::from_millis(ARCHIVE_LAG_MS.saturating_sub(age_ms));
    loop {
        let live = Session::new(&mut own).catalogue()?;
        match rewind::plan(&archive, &live, request) {
            Ok(preview) => return Ok(preview),
            Err(Unplanned::Uncovered(_)) if Instant::now() < deadline => std::thread::sleep(INTERVAL),
            Err(Unplanned::Uncovered(error) | Unplanned::Failed(error)) => return Err(error),
        }
    }
}

impl Application for Planner {
    fn service(&self) -> &'static str {
        REWIND_SERVICE
    }

    fn redis(self: Arc<Self>, _command: &str, _arguments: &[Bytes]) -> Answer<RedisReply> {
        Box::pin(async {
            Err(slipring_model::Error::new(ErrorKind::Invalid, "a rewind has no Redis commands"))
        })
    }

    fn answer(self: Arc<Self>, _question: Bytes, data: Bytes) -> Answer<Bytes> {
        Box::pin(async move {
            let unavailable =
                |problem: &str| slipring_model::Error::unavailable(format!("{problem}; try again"));
            let request: RewindRequest =
                serde_json::from_slice(&data).map_err(|_| unavailable("the request cannot be read"))?;
            let schedule = self.node.layout().backups().schedule.clone();
            let schedule = schedule.ok_or_else(|| unavailable("the schedule has changed"))?;
            let own = Own::of(&self.node);
            let (source, read_key) = (schedule.clone(), self.read_key);
            let work = move |pulse| plan(own(pulse), &source, read_key, &request);
            match self.watchdog.lock().await.run(&schedule.target, stall_limit(&schedule), work).await {
                Ok(preview) => Ok(serde_json::to_vec(&preview).expect("a plan is plain data").into()),
                Err(error @ (Error::Cluster(_) | Error::Target(_))) => Err(unavailable(&error.to_string())),
                Err(error) => Err(slipring_model::Error::new(ErrorKind::Conflict, error.to_string())),
            }
        })
    }
}
