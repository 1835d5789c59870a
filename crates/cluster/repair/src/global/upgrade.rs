//! Lets a global bucket merge by intent once every cluster requires that protocol version.
//!
//! Each cluster records the switch in its own layout. A cluster that has switched sends its cells in a form that only another such
//! cluster accepts. So an earlier release gets none, not even through a third cluster.
//!
//! Invariant: a node exchanges cells only if its layout names the newest member. A switch that has overlooked that member is then
//! either in this layout, or refused by the layout group.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use slipring_model::{BucketId, BucketName, Error};
use slipring_replica::View;
use slipring_ring::{Amendment, BackupChange, Command, Proposal};
use slipring_tasks::Boxed;

use super::message::{self, Question};
use super::neighbour::Neighbour;
use super::{Global, globals};
use crate::anti_entropy::unknown_bucket;

impl Global {
    /// The proposal for a command. If all clusters are upgraded, a new global bucket merges by intent from its first write.
    pub fn proposal_for(&self, command: Command) -> Boxed<'_, Proposal> {
        Boxed::new(async move {
            let is_global = match command.bare() {
                Command::CreateBucket { policy, .. }
                | Command::Backup(BackupChange::Begin { policy, .. }) => policy.is_global(),
                _ => false,
            };
            if is_global {
                self.creation(command, &BTreeSet::new()).await
            } else {
                Proposal::Command(command)
            }
        })
    }

    /// The proposal for a command that creates a global bucket. `reported` is as for [`Global::upgrade_bucket`].
    pub(super) async fn creation(&self, command: Command, reported: &BTreeSet<u32>) -> Proposal {
        match self.check_upgraded(reported).await {
            Ok(()) => Proposal::Amendment(Amendment::CreateWithIntents(command)),
            Err(_) => Proposal::Command(command),
        }
    }

    /// Switches the global buckets that still have the earlier form of cells.
    pub(super) async fn upgrade_buckets(&self) -> Result<(), Error> {
        let view = self.local.view();
        for known in globals(&view) {
            self.upgrade_bucket(known.bucket.id, &BTreeSet::new()).await?;
        }
        Ok(())
    }

    /// Switches one bucket. `reported` contains members that another cluster knows to be upgraded.
    pub(super) async fn upgrade_bucket(
        &self,
        bucket: BucketId,
        reported: &BTreeSet<u32>,
    ) -> Result<(), Error> {
        let view = self.local.view();
        if view.layout.merges_by_intent(bucket) {
            return Ok(());
        }
        self.check_upgraded(reported).await?;
        self.submit(Proposal::Amendment(Amendment::UseIntents { bucket, expected_epoch: view.epoch() }))
            .await?;
        tracing::info!(
            bucket = bucket.0,
            "all clusters are upgraded, so a global bucket uses the new merge rules"
        );
        Ok(())
    }

    /// Checks that this cluster and all other members require cells that merge by intent.
    async fn check_upgraded(&self, reported: &BTreeSet<u32>) -> Result<(), Error> {
        if !self.local.view().layout.requires_intents() {
            return Err(needs_upgrade("this cluster"));
        }
        let members = self.clusters()?.current_members().await?;
        let upgraded = &self.clusters()?.upgraded_members() | reported;
        match members.others.iter().find(|(member, _)| !upgraded.contains(member)) {
            Some((_, title)) => Err(needs_upgrade(&format!("cluster {title}"))),
            None => Ok(()),
        }
    }

    /// Asks another cluster a question that sends or fetches cells of a bucket. The cells must have been read before the call.
    pub(super) async fn exchange_cells<T: DeserializeOwned>(
        &self,
        neighbour: &Neighbour,
        name: &BucketName,
        mut question: Question,
    ) -> Result<T, Error> {
        let view = self.local.view();
        self.check_seat(&view)?;
        let (bucket, _) = view.layout.bucket_named(&name.to_string()).ok_or_else(unknown_bucket)?;
        if view.layout.merges_by_intent(bucket) {
            question = Question::WithIntents(message::encode(&question));
        }
        neighbour.ask(self.clusters()?, &question).await
    }

    /// Checks that a layout names the newest member.
    pub(super) fn check_seat(&self, view: &View) -> Result<(), Error> {
        if view.layout.lacks_seat(self.members()?.layout_seat()) {
            return Err(Error::unavailable("the layout does not name all members of the federation yet"));
        }
        Ok(())
    }
}

pub(super) fn needs_upgrade(cluster: &str) -> Error {
    Error::unavailable(format!("the bucket needs release 0.1.3 or later: upgrade all nodes of {cluster}"))
}
