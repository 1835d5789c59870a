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
use crate::watchdog::{Pulse, Watchdog};

/// The interval between two looks at the schedule.
const INTERVAL: Duration = Duration::from_millis(500);
/// After a failure, the next attempt waits so many milliseconds, or one interval of the schedule.
const RETRY_MS: u64 = 300_000;
/// The time limit of a request to S3, and the time for which a step is repeated.
const PATIENCE: Duration = Duration::from_secs(60);
/// A backup fails after this time without progress: in a folder, and in S3. All attempts of one request to S3 take less.
const STALL_LIMITS: (Duration, Duration) = (PATIENCE, Duration::from_secs(600));
/// The most characters of a failure in the layout.
const MESSAGE_CHARS_MAX: usize = 1_000;

/// The own node, from a thread outside of its runtime.
struct Own(Node, Handle, Pulse);

struct Logged;

/// Takes the backups of the schedule until the node stops. `read_key` reads a key file.
pub async fn follow_schedule(node: Node, read_key: fn(&Path) -> Result<Key, String>) {
    let mut watchdog = Watchdog::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(schedule) = due(node.layout().backups(), node.wall_ms()).filter(|_| leads(&node)) else {
            continue;
        };
        let (own, runtime, taken) = (node.clone(), Handle::current(), schedule.clone());
        let work = move |pulse| take(&mut Own(own, runtime, pulse), &taken, read_key);
        let limit = if is_folder(&schedule.target) { STALL_LIMITS.0 } else { STALL_LIMITS.1 };
        let Err(error) = watchdog.run(&schedule.target, limit, work).await else { continue };
        let message = error.to_string();
        tracing::error!(error = message, "a scheduled backup has failed");
        let message =
            format!("node {}: {message}", node.id().short()).chars().take(MESSAGE_CHARS_MAX).collect();
        // The failure of a former schedule must not delay the next one.
        if leads(&node)
            && node.layout().backups().schedule.as_ref() == Some(&schedule)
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
    if is_folder(target) && !Path::new(target).is_dir() {
        return Err(Error::Refused(format!(
            "the folder {target} is missing; create or mount it on every node"
        )));
    }
    let key = key_file.as_ref().map(|file| read_key(Path::new(file))).transpose().map_err(Error::Refused)?;
    let archive = Archive { target: Target::at(target, PATIENCE)?.watched(own.2.clone()), key };
    let summary = create(&archive, own, false, &mut Logged)?;
    tracing::info!(id = summary.id, bytes = summary.written_bytes, "took a scheduled backup");
    // Only a new full backup makes an old one needless.
    if summary.increment == 0 {
        archive.prune(*keep as usize, false, &mut Logged)?;
    }
    Ok(())
}

fn is_folder(target: &str) -> bool {
    !target.contains("://")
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
        // A step that keeps failing has its own limit, so each attempt counts as progress.
        if leads(&node) && self.2.beat().is_ok() {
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

#[cfg(test)]
mod tests;
