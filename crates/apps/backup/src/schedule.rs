//! The backups that a cluster takes by itself. The leader of the layout group takes them, and ends one if it loses the lead.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use slipring_model::ErrorKind;
use slipring_node::Node;
use slipring_ring::{BackupChange, BackupSchedule, Backups, FailedBackup};
use tokio::runtime::Handle;

use crate::archive::Archive;
use crate::cluster::{Cluster, Progress};
use crate::create::create;
use crate::error::Error;
use crate::key::Key;
use crate::target::Target;

/// The interval between two looks at the schedule.
const INTERVAL: Duration = Duration::from_millis(500);
/// After a failure, the next attempt waits so many milliseconds, or one interval of the schedule.
const RETRY_MS: u64 = 300_000;
/// The time limit of a request to S3, and the time for which a step is repeated.
const PATIENCE: Duration = Duration::from_secs(60);
/// The most characters of a failure in the layout.
const MESSAGE_CHARS_MAX: usize = 1_000;

/// The own node, from a thread outside of its runtime.
struct Own(Node, Handle);

struct Logged;

/// Takes the backups of the schedule until the node stops. `read_key` reads a key file.
pub async fn follow_schedule(node: Node, read_key: fn(&Path) -> Result<Key, String>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(schedule) = due(node.layout().backups(), node.wall_ms()).filter(|_| leads(&node)) else {
            continue;
        };
        let (mut own, (done, outcome)) =
            (Own(node.clone(), Handle::current()), tokio::sync::oneshot::channel());
        // The runtime would wait for a blocking task of its own, so a hung target would keep the node from stopping.
        let thread = std::thread::Builder::new().name("backup".to_owned());
        drop(thread.spawn(move || done.send(take(&mut own, &schedule, read_key))));
        let message = match outcome.await {
            Ok(Ok(())) => continue,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the backup has no thread".to_owned(),
        };
        tracing::error!(error = message, "a scheduled backup has failed");
        let message =
            format!("node {}: {message}", node.id().short()).chars().take(MESSAGE_CHARS_MAX).collect();
        if leads(&node)
            && node
                .change_backups(BackupChange::Failed(FailedBackup { at_ms: node.wall_ms(), message }))
                .await
                .is_err()
        {
            tokio::time::sleep(PATIENCE).await;
        }
    }
}

fn due(backups: &Backups, now_ms: u64) -> Option<BackupSchedule> {
    let schedule = backups.schedule.as_ref().filter(|_| backups.restores.is_empty())?;
    // A time far in the future came from a wrong clock, and must not stop the backups.
    let has_waited = |since_ms: u64, wait_ms: u64| now_ms.abs_diff(since_ms) >= wait_ms;
    let is_due = backups.scheduled_ms.is_none_or(|last| has_waited(last, schedule.every_ms))
        && backups
            .failure
            .as_ref()
            .is_none_or(|failure| has_waited(failure.at_ms, schedule.every_ms.min(RETRY_MS)));
    is_due.then(|| schedule.clone())
}

fn take(
    own: &mut Own,
    schedule: &BackupSchedule,
    read_key: fn(&Path) -> Result<Key, String>,
) -> Result<(), Error> {
    let BackupSchedule { target, key_file, keep, .. } = schedule;
    // A missing folder may be a volume that is not mounted.
    if !target.contains("://") && !Path::new(target).is_dir() {
        return Err(Error::Refused(format!(
            "the folder {target} is missing; create or mount it on every node"
        )));
    }
    let key = key_file.as_ref().map(|file| read_key(Path::new(file))).transpose().map_err(Error::Refused)?;
    let archive = Archive { target: Target::at(target, PATIENCE)?, key };
    let summary = create(&archive, own, false, &mut Logged)?;
    tracing::info!(id = summary.id, bytes = summary.written_bytes, "took a scheduled backup");
    // Only a new full backup makes an old one needless.
    if summary.increment == 0 {
        archive.prune(*keep as usize, false, &mut Logged)?;
    }
    Ok(())
}

fn leads(node: &Node) -> bool {
    node.layout_group().leader == Some(node.id()) && !*node.stopping().borrow()
}

impl Cluster for Own {
    fn step(&mut self, question: &[u8]) -> Result<Bytes, slipring_model::Error> {
        let ended = || {
            slipring_model::Error::new(
                ErrorKind::Invalid,
                "this node no longer leads; the next leader continues",
            )
        };
        let (node, question, (done, answer)) =
            (self.0.clone(), question.to_vec(), std::sync::mpsc::channel());
        if leads(&node) {
            self.1.spawn(async move { done.send(node.backup_step(&question).await) });
        } else {
            drop(done);
        }
        answer.recv().unwrap_or_else(|_| Err(ended()))
    }

    fn patience(&self) -> Duration {
        PATIENCE
    }
}

impl Progress for Logged {
    fn show(&mut self, _: &str, _: f64) {}

    fn warn(&mut self, message: &str) {
        tracing::warn!("scheduled backup: {message}");
    }
}
