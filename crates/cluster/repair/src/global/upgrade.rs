//! Raises the *cell level* of a global bucket, the protocol version that its cells may need, once every cluster requires that version.
//!
//! Each cluster records the switch in its own layout. A cluster that has switched sends its cells in a form that only a cluster with the
//! same level accepts. So an earlier release gets none, not even through a third cluster.
//!
//! Invariant: a node exchanges cells only if its layout names the newest member. A switch that has overlooked that member is then
//! either in this layout, or refused by the layout group.

use serde::de::DeserializeOwned;
use slipring_model::{BucketId, BucketName, Error};
use slipring_replica::View;
use slipring_ring::{Amendment, BackupChange, Command, EXTREMES_LEVEL, INTENTS_LEVEL, Proposal};
use slipring_tasks::Boxed;

use super::message::{Question, Reported};
use super::neighbour::Neighbour;
use super::{Global, globals};
use crate::anti_entropy::unknown_bucket;

/// The protocol versions that have changed cells, in ascending order.
const CELL_LEVELS: [u8; 2] = [INTENTS_LEVEL, EXTREMES_LEVEL];

impl Global {
    /// The proposal for a command. A new global bucket has the cell level of its federation from its first write.
    pub fn proposal_for(&self, command: Command) -> Boxed<'_, Proposal> {
        Boxed::new(async move {
            let is_global = match command.bare() {
                Command::CreateBucket { policy, .. }
                | Command::Backup(BackupChange::Begin { policy, .. }) => policy.is_global(),
                _ => false,
            };
            if is_global {
                self.creation(command, &Reported::default()).await
            } else {
                Proposal::Command(command)
            }
        })
    }

    /// The proposal for a command that creates a global bucket.
    pub(super) async fn creation(&self, command: Command, reported: &Reported) -> Proposal {
        for level in CELL_LEVELS.into_iter().rev() {
            if self.check_upgraded(level, reported).await.is_ok() {
                return Proposal::Amendment(match level {
                    INTENTS_LEVEL => Amendment::CreateWithIntents(command),
                    _ => Amendment::CreateAtCellLevel { command, number: None, level },
                });
            }
        }
        Proposal::Command(command)
    }

    /// Switches the global buckets that still have an earlier form of cells.
    pub(super) async fn upgrade_buckets(&self) -> Result<(), Error> {
        let view = self.local.view();
        for level in CELL_LEVELS {
            for known in globals(&view) {
                self.upgrade_bucket(known.bucket.id, level, &Reported::default()).await?;
            }
        }
        Ok(())
    }

    /// Switches one bucket, unless it has this level already.
    pub(super) async fn upgrade_bucket(
        &self,
        bucket: BucketId,
        level: u8,
        reported: &Reported,
    ) -> Result<(), Error> {
        let view = self.local.view();
        if view.layout.cell_level(bucket) >= level {
            return Ok(());
        }
        self.check_upgraded(level, reported).await?;
        let expected_epoch = view.epoch();
        let amendment = match level {
            INTENTS_LEVEL => Amendment::UseIntents { bucket, expected_epoch },
            _ => Amendment::RaiseCellLevel { bucket, level, expected_epoch },
        };
        self.submit(Proposal::Amendment(amendment)).await?;
        tracing::info!(
            bucket = bucket.0,
            protocol = level,
            "all clusters are upgraded, so a global bucket uses the new merge rules"
        );
        Ok(())
    }

    /// Checks that this cluster and all other members require a protocol version. None of them can go back then.
    async fn check_upgraded(&self, level: u8, reported: &Reported) -> Result<(), Error> {
        if !self.local.view().layout.has_used(level) {
            return Err(needs_upgrade(level, "this cluster"));
        }
        let members = self.clusters()?.current_members().await?;
        let mut upgraded = self.clusters()?.members_requiring(level);
        if reported.level >= level {
            upgraded.extend(&reported.upgraded);
        }
        match members.others.iter().find(|(member, _)| !upgraded.contains(member)) {
            Some((_, title)) => Err(needs_upgrade(level, &format!("cluster {title}"))),
            None => Ok(()),
        }
    }

    /// Asks another cluster a question that sends or fetches cells of a bucket. The cells must have been read before the call.
    pub(super) async fn exchange_cells<T: DeserializeOwned>(
        &self,
        neighbour: &Neighbour,
        name: &BucketName,
        question: Question,
    ) -> Result<T, Error> {
        let view = self.local.view();
        self.check_seat(&view)?;
        let (bucket, _) = view.layout.bucket_named(&name.to_string()).ok_or_else(unknown_bucket)?;
        neighbour.ask(self.clusters()?, &question.at_level(view.layout.cell_level(bucket))).await
    }

    /// Checks that a layout names the newest member.
    pub(super) fn check_seat(&self, view: &View) -> Result<(), Error> {
        if view.layout.lacks_seat(self.members()?.layout_seat()) {
            return Err(Error::unavailable("the layout does not name all members of the federation yet"));
        }
        Ok(())
    }
}

pub(super) fn needs_upgrade(level: u8, cluster: &str) -> Error {
    Error::unavailable(format!(
        "the bucket needs protocol version {level}: upgrade all nodes of {cluster}, and finish that upgrade"
    ))
}
