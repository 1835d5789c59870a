//! Keeps the cluster's [claim](crate::claim) on the target of its schedule, and stops the schedule if a copy of the cluster has it.

use std::time::Duration;

use slipring_model::NodeId;
use slipring_node::Node;
use slipring_node::backup_schedule::{Problem, confirm_start, own_boot};
use slipring_ring::BackupSchedule;
use slipring_tasks::coarse_sleep;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{INTERVAL, Own, PATIENCE, saves, stall_limit};
use crate::claim::{ClaimFiles, Claimant, Holder, LayoutMark};
use crate::error::Error;
use crate::target::Target;
use crate::watchdog::Watchdog;

/// The time between two looks at the claim.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest that a node waits for the layout of a majority.
const CONFIRM_TIME: Duration = Duration::from_secs(30);

/// The schedule whose target belongs to another copy of the cluster.
///
/// That verdict stays until the schedule is set again. Otherwise a copy would take over during the next failover of its original.
#[derive(Clone, Default)]
pub(super) struct SecondWriter(watch::Sender<Option<BackupSchedule>>);

impl SecondWriter {
    /// Fails unless this cluster may write to the target. After a restart of all nodes, that takes some seconds.
    pub(super) fn acquire(&self, own: &Own, schedule: &BackupSchedule, target: &Target) -> Result<(), Error> {
        self.check(schedule)?;
        let holder = files(own, target).acquire();
        if let Ok(holder @ (Holder::RunningCopy | Holder::LaterCopy)) = holder
            && self.0.send_replace(Some(schedule.clone())).as_ref() != Some(schedule)
        {
            tracing::error!(?holder, "{}", message(schedule));
        }
        self.check(schedule)?;
        holder.map(drop)
    }

    /// Fails if another copy is known to have the target.
    pub(super) fn check(&self, schedule: &BackupSchedule) -> Result<(), Error> {
        self.problem(schedule).map_or(Ok(()), |problem| Err(Error::Refused(problem.message)))
    }

    pub(super) fn problem(&self, schedule: &BackupSchedule) -> Option<Problem> {
        (self.0.borrow().as_ref() == Some(schedule)).then(|| Problem::new("second_writer", message(schedule)))
    }

    /// Answers the challenges of copies while this node leads.
    pub(super) async fn defend(&self, node: &Node) {
        let mut watchdog = Watchdog::of("claim");
        loop {
            coarse_sleep(INTERVAL).await;
            let Some(schedule) = duty(node).filter(|schedule| self.check(schedule).is_ok()) else { continue };
            let work = {
                let own = Own::of(node);
                let verdict = self.clone();
                let schedule = schedule.clone();
                move |pulse| verdict.defend_on_thread(&own(pulse), &schedule)
            };
            // The backups and the archive report a target that fails.
            if let Err(error) = watchdog.run(&schedule.target, stall_limit(&schedule), work).await {
                tracing::debug!(%error, "cannot keep the claim on the backup target");
                coarse_sleep(PAUSE).await;
            }
        }
    }

    fn defend_on_thread(&self, own: &Own, schedule: &BackupSchedule) -> Result<(), Error> {
        let target = Target::at(&schedule.target, PATIENCE)?.watched(own.pulse.clone());
        while duty(&own.node).as_ref() == Some(schedule) {
            self.acquire(own, schedule, &target)?;
            files(own, &target).defend()?;
            own.pause();
        }
        Ok(())
    }
}

/// Claims a target for a new schedule.
pub(super) fn take_over(own: &Own, target: &Target) -> Result<(), Error> {
    match files(own, target).take_over()? {
        Holder::ThisCluster => Ok(()),
        Holder::RunningCopy | Holder::LaterCopy => Err(Error::Refused(format!(
            "another copy of this cluster is running, and writes its backups to {}; choose another target, or first end the \
             schedule of that copy",
            target.address()
        ))),
    }
}

fn duty(node: &Node) -> Option<BackupSchedule> {
    node.layout().backups().schedule.clone().filter(|_| saves(node))
}

fn files<'f>(own: &'f Own, target: &'f Target) -> ClaimFiles<'f> {
    ClaimFiles::new(target, &own.node.layout().cluster().to_string(), own)
}

fn message(schedule: &BackupSchedule) -> String {
    format!(
        "the schedule is STOPPED, because another copy of this cluster has written to {}, as after a start from snapshots of \
         the disks; give this cluster a target of its own with `slipring backup schedule`, or stop the other copy, and set the \
         same schedule again",
        schedule.target
    )
}

impl Claimant for Own {
    fn start(&self) -> (NodeId, u64) {
        (self.node.id(), own_boot(&self.node))
    }

    fn mark(&self) -> LayoutMark {
        LayoutMark::of(&self.node.layout())
    }

    fn confirm(&self) -> Result<(), Error> {
        let node = self.node.clone();
        let (done, answer) = std::sync::mpsc::channel();
        self.runtime.spawn(async move {
            let deadline = Instant::now() + CONFIRM_TIME;
            loop {
                match confirm_start(&node).await {
                    Err(_) if Instant::now() < deadline && !*node.stopping().borrow() => {
                        coarse_sleep(INTERVAL).await
                    }
                    outcome => return done.send(outcome),
                }
            }
        });
        let stopped = |_| Err(slipring_model::Error::unavailable("the node is stopping"));
        answer.recv().unwrap_or_else(stopped).map_err(Error::Cluster)
    }

    fn pause(&self) {
        std::thread::sleep(PAUSE);
    }
}
