//! The backups that a cluster takes by itself. The leader of the layout group takes them, and ends one if it loses the lead.

mod archiving;
mod claiming;
mod deletions;
mod health;
mod probe;
mod reports;
mod rewinding;
mod survey;

use std::path::Path;
use std::time::Duration;

use aws_lc_rs::digest;
use bytes::Bytes;
use prometheus_client::metrics::gauge::Gauge;
use slipring_model::{Backoff, ErrorKind};
use slipring_node::{ArchivedLogs, Internals, Node};
use slipring_ring::{BackupChange, BackupSchedule, Backups, FailedBackup};
use slipring_tasks::coarse_sleep;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::archive::Archive;
use crate::cluster::{Cluster, Progress};
use crate::create::{Scope, create};
use crate::error::Error;
use crate::key::Key;
use crate::prune::{Retention, prune};
use crate::target::Target;
use crate::watchdog::{Pulse, Watchdog};
use archiving::Archived;
use claiming::SecondWriter;
use reports::Reports;

/// The interval between two looks at the schedule.
const INTERVAL: Duration = Duration::from_millis(500);
/// After a failure, the next attempt waits this many milliseconds, or one interval of the schedule.
const RETRY_MS: u64 = 300_000;
/// The time limit for the silence of a bucket's server, and the time for which a step is repeated.
const PATIENCE: Duration = Duration::from_secs(60);
/// A backup fails after this time without progress: in a folder, and in a bucket. The attempts of a silent request take less.
const STALL_LIMITS: (Duration, Duration) = (PATIENCE, Duration::from_secs(600));
/// The most characters of a failure in the layout.
const MESSAGE_CHARS_MAX: usize = 1_000;
/// The longest that a backup waits until the archiver follows every log. A log that it begins later needs another backup.
const ARCHIVER_PATIENCE: Duration = Duration::from_secs(5);
/// Pruning reads every manifest, so it follows an increment only after this time. A full backup is always followed by it.
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);
/// The bytes of a checksum that make one piece of background work.
const PIECE_BYTES: usize = 256 * 1024;

/// Reads a key file.
type ReadKey = fn(&Path) -> Result<Key, String>;

/// The own node, from a thread outside of its runtime.
#[derive(Clone)]
struct Own {
    node: Node,
    runtime: Handle,
    pulse: Pulse,
}

/// The wait after a partial backup. It doubles, because a lost blob fails every attempt, and each attempt reads all other data.
struct Retry {
    schedule: BackupSchedule,
    began_at: Instant,
    doublings: u32,
}

impl Retry {
    fn delay(&self) -> Duration {
        let interval = Duration::from_millis(self.schedule.every_ms);
        Backoff::new(Duration::from_millis(RETRY_MS), interval).delay_after(self.doublings)
    }
}

/// Takes the backups of the schedule and archives the logs, until the node stops. `read_key` reads a key file.
///
/// The node can try a new schedule as soon as this returns, even before the future runs.
pub fn follow_schedule(node: Node, read_key: ReadKey) -> impl Future<Output = ()> {
    let archived = watch::Sender::default();
    let second_writer = SecondWriter::default();
    let reports = Reports::register(&node, read_key, archived.subscribe(), second_writer.clone());
    async move {
        tokio::join!(
            take_backups(&node, read_key, archived.subscribe(), &second_writer),
            archiving::run(&node, read_key, &archived, &second_writer),
            second_writer.defend(&node),
            measure(&node, archived.subscribe()),
            rewinding::run(&node, read_key),
            reports.watch_encryption(),
        );
    }
}

async fn measure(node: &Node, archived: watch::Receiver<Archived>) {
    let lag: Gauge = node.metric(
        "backup_log_lag_seconds",
        "Age of the last moment in the archived logs of strong buckets; 0 on a node that does not archive them",
    );
    loop {
        let lag_ms = archived.borrow().until_ms.map_or(0, |until_ms| node.wall_ms().saturating_sub(until_ms));
        lag.set((lag_ms / 1_000).cast_signed());
        let logs = restorable_logs(&archived.borrow(), node.layout().backups());
        Internals::of(node).report_archived_logs(logs);
        coarse_sleep(INTERVAL).await;
    }
}

/// A log that is new or has a gap restores nothing until the next backup has ended.
fn restorable_logs(archived: &Archived, backups: &Backups) -> Option<ArchivedLogs> {
    let has_backup = backups.scheduled_ms? >= archived.backup_due_ms.unwrap_or(0);
    let until_ms = archived.until_ms.filter(|_| archived.has_stored && has_backup)?;
    Some(ArchivedLogs { until_ms, buckets: archived.followed.clone() })
}

async fn take_backups(
    node: &Node,
    read_key: ReadKey,
    mut archived: watch::Receiver<Archived>,
    second_writer: &SecondWriter,
) {
    let mut watchdog = Watchdog::of("backup");
    let mut retry: Option<Retry> = None;
    let mut pruned_at: Option<Instant> = None;
    loop {
        coarse_sleep(INTERVAL).await;
        if archiving::duty(node).is_some() {
            let is_ready = |state: &Archived| state.is_ready_for_backup(&node.layout());
            drop(tokio::time::timeout(ARCHIVER_PATIENCE, archived.wait_for(is_ready)).await);
        }
        let now_ms = node.wall_ms();
        let wishes = [archived.borrow().backup_due_ms, node.layout().conversions().switched_ms()];
        let wanted_ms = wishes.into_iter().flatten().filter(|at_ms| *at_ms <= now_ms).max();
        let Some(schedule) = due(node.layout().backups(), wanted_ms, now_ms).filter(|_| saves(node)) else {
            continue;
        };
        retry = retry.filter(|retry| retry.schedule == schedule);
        if retry.as_ref().is_some_and(|retry| retry.began_at.elapsed() < retry.delay()) {
            continue;
        }
        let doublings = retry.take().map_or(0, |last| last.doublings.saturating_add(1));
        let began_at = Instant::now();
        let own = Own::of(node);
        let taken = schedule.clone();
        let must_prune = pruned_at.is_none_or(|at| at.elapsed() >= PRUNE_INTERVAL);
        if must_prune {
            pruned_at = Some(began_at);
        }
        let second_writer = second_writer.clone();
        let work = move |pulse| take(own(pulse), &taken, read_key, must_prune, &second_writer);
        let error = match watchdog.run(&schedule.target, stall_limit(&schedule), work).await {
            Ok(missing) if missing.is_empty() => continue,
            Ok(missing) => {
                retry = Some(Retry { schedule: schedule.clone(), began_at, doublings });
                Error::Refused(format!("the backup lacks {}", missing.join("; ")))
            }
            Err(error) => error,
        };
        let message = error.to_string();
        tracing::error!(error = message, "a scheduled backup has failed");
        let message =
            format!("node {}: {message}", node.id().short()).chars().take(MESSAGE_CHARS_MAX).collect();
        // The failure of a former schedule must not delay the next one.
        if leads(node)
            && node.layout().backups().schedule.as_ref() == Some(&schedule)
            && Internals::of(node)
                .change_backups(BackupChange::Failed(FailedBackup { at_ms: node.wall_ms(), message }))
                .await
                .is_err()
        {
            tokio::time::sleep(PATIENCE).await;
        }
    }
}

/// Archived logs or a converted bucket need a backup that starts at `wanted_ms` or later.
fn due(backups: &Backups, wanted_ms: Option<u64>, now_ms: u64) -> Option<BackupSchedule> {
    let schedule = backups.schedule.as_ref().filter(|_| backups.restores.is_empty())?;
    // A time far in the future came from a wrong clock, and must not stop the backups.
    let has_waited = |since_ms: u64, wait_ms: u64| now_ms.abs_diff(since_ms) >= wait_ms;
    let is_wanted =
        |last_ms: u64| wanted_ms.is_some_and(|wanted_ms| last_ms < wanted_ms && wanted_ms <= now_ms);
    let is_due =
        backups.scheduled_ms.is_none_or(|last| has_waited(last, schedule.every_ms) || is_wanted(last))
            && backups
                .failure
                .as_ref()
                .is_none_or(|failure| has_waited(failure.at_ms, schedule.every_ms.min(RETRY_MS)));
    is_due.then(|| schedule.clone())
}

/// Returns the data that the backup lacks.
fn take(
    mut own: Own,
    schedule: &BackupSchedule,
    read_key: ReadKey,
    must_prune: bool,
    second_writer: &SecondWriter,
) -> Result<Vec<String>, Error> {
    let archive = open(own.pulse.clone(), schedule, read_key, PATIENCE)?;
    second_writer.acquire(&own, schedule, &archive.target)?;
    // A schedule from before the disks were encrypted must go on. Its state reports the lack of a key.
    let scope = Scope { may_be_unencrypted: true, ..Scope::default() };
    let mut cluster = WhileClaimed { own: own.clone(), schedule, second_writer };
    let taken = create(&archive, &mut cluster, &scope, &mut own)?;
    tracing::info!(id = taken.summary.id, bytes = taken.summary.written_bytes, "took a scheduled backup");
    let layout = own.node.layout();
    // A schedule that was set during the backup may keep more.
    if (taken.summary.increment == 0 || must_prune) && layout.backups().schedule.as_ref() == Some(schedule) {
        let retention = Retention {
            chains: schedule.keep as usize,
            within_ms: layout.schedule_options().keep_within_ms,
            every_ms: Some(schedule.every_ms),
            now_ms: own.node.wall_ms(),
            after: Some(taken.summary),
            is_trial: false,
        };
        second_writer.acquire(&own, schedule, &archive.target)?;
        prune(&archive, &retention, &mut own)?;
    }
    Ok(taken.omissions.missing)
}

/// `patience` is the time limit for the silence of a bucket's server.
fn open(
    pulse: Pulse,
    schedule: &BackupSchedule,
    read_key: ReadKey,
    patience: Duration,
) -> Result<Archive, Error> {
    let BackupSchedule { target, key_file, .. } = schedule;
    // A missing folder may be a volume that is not mounted.
    if is_folder(target) && !Path::new(target).is_dir() {
        return Err(Error::Refused(format!(
            "the folder {target} is missing; create or mount it on every node"
        )));
    }
    let key = key_file.as_ref().map(|file| read_key(Path::new(file))).transpose().map_err(Error::Refused)?;
    let target = Target::at(target, patience)?;
    if let Some(notice) = target.notice() {
        // A schedule opens its target again and again, with the same environment.
        static LOGGED: std::sync::Once = std::sync::Once::new();
        LOGGED.call_once(|| tracing::warn!(notice, "scheduled backups ignore some settings of AWS"));
    }
    Ok(Archive { target: target.watched(pulse), key })
}

fn stall_limit(schedule: &BackupSchedule) -> Duration {
    if is_folder(&schedule.target) { STALL_LIMITS.0 } else { STALL_LIMITS.1 }
}

fn is_folder(target: &str) -> bool {
    !target.contains("://")
}

/// Whether this node follows the schedule now.
fn saves(node: &Node) -> bool {
    leads(node) && !node.is_unconfirmed_copy()
}

fn leads(node: &Node) -> bool {
    node.layout_group().leader == Some(node.id()) && !*node.stopping().borrow()
}

impl Own {
    /// The watchdog adds the pulse, on the new thread.
    fn of(node: &Node) -> impl FnOnce(Pulse) -> Self + use<> {
        let node = node.clone();
        let runtime = Handle::current();
        move |pulse| Self { node, runtime, pulse }
    }

    /// Runs work on the runtime of the node, if that still leads.
    fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, slipring_model::Error> {
        let (done, answer) = std::sync::mpsc::channel();
        // A step that keeps failing has its own limit, so each attempt counts as progress.
        if leads(&self.node) && self.pulse.beat().is_ok() {
            self.runtime.spawn(async move { done.send(work.await) });
        } else {
            drop(done);
        }
        answer.recv().map_err(|_| {
            slipring_model::Error::new(
                ErrorKind::Invalid,
                "this node no longer leads; the next leader continues",
            )
        })
    }
}

impl Cluster for Own {
    fn step(&mut self, question: &[u8]) -> Result<Bytes, slipring_model::Error> {
        let node = self.node.clone();
        let question = question.to_vec();
        self.run(async move { Internals::of(&node).backup_step(&question).await })?
    }

    fn patience(&self) -> Duration {
        PATIENCE
    }
}

/// Ends a running backup once a copy of the cluster has taken the target.
struct WhileClaimed<'w> {
    own: Own,
    schedule: &'w BackupSchedule,
    second_writer: &'w SecondWriter,
}

impl Cluster for WhileClaimed<'_> {
    fn step(&mut self, question: &[u8]) -> Result<Bytes, slipring_model::Error> {
        match self.second_writer.problem(self.schedule) {
            Some(problem) => Err(slipring_model::Error::new(ErrorKind::Invalid, problem.message)),
            None => self.own.step(question),
        }
    }

    fn patience(&self) -> Duration {
        self.own.patience()
    }
}

impl Progress for Own {
    fn show(&mut self, _: &str, _: f64) {}

    fn warn(&mut self, message: &str) {
        tracing::warn!("scheduled backup: {message}");
    }

    fn sha256(&mut self, stored: Vec<u8>) -> Result<String, Error> {
        let node = self.node.clone();
        let hashing = async move {
            let mut hash = digest::Context::new(&digest::SHA256);
            for piece in stored.chunks(PIECE_BYTES) {
                node.in_background(false, || hash.update(piece)).await;
            }
            hex::encode(hash.finish().as_ref())
        };
        self.run(hashing).map_err(Error::Cluster)
    }
}

#[cfg(test)]
mod tests;
