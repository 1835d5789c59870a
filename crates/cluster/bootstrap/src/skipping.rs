//! Starts a node whose cluster has not finished the upgrade to the previous release.
//!
//! This release writes whatever its oldest protocol version can express, so it needs that version as the cluster's minimum. A
//! cluster with a lower minimum may hold its upgrade, wait for a dead member, or come from a much earlier release. Once only nodes of
//! this release run, they raise the minimum to their newest version: no earlier release could read that entry of the log.
//!
//! Invariant: until then, the node opens no bucket and registers no start, so its data directory still suits the previous release.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use slipring_discovery::Discovery;
use slipring_layout_group::{LayoutGroup, PROPOSAL_PATIENCE};
use slipring_ring::{Amendment, Layout, NodeState, Proposal, UpgradeEnd};
use slipring_tasks::{Boxed, join_all, warn_limited};

use crate::bootstrap::Bootstrap;
use crate::error::StartError;
use crate::introduction::Unmet;
use crate::searching;

/// The delay between two rounds of greetings.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// What a round of greetings has shown.
#[derive(PartialEq, Eq)]
enum Members {
    /// Each runs this release, or no node.
    Upgraded,
    /// A process at the address of one does not answer. It may be a node of an earlier release that will continue.
    Unknown,
}

impl Bootstrap {
    /// Whether the minimum version of a layout is too low for this node.
    #[must_use]
    pub fn skips_release(&self, layout: &Layout) -> bool {
        !layout.has_used(self.peering.own.versions.oldest)
    }

    /// Returns the first layout whose minimum version this node supports. Meanwhile the caller passes the messages of the layout
    /// group to `group`.
    ///
    /// # Errors
    /// [`StartError::UnfinishedUpgrade`] while a member runs an earlier release, or if this node should hold its upgrade.
    pub fn raise_minimum<'a>(
        self: &'a Arc<Self>,
        group: &'a LayoutGroup,
        layout: Arc<Layout>,
        sources: Arc<dyn Discovery>,
    ) -> Boxed<'a, Result<Arc<Layout>, StartError>> {
        Boxed::new(async move {
            if self.peering.own.holds_upgrade {
                let obstacle =
                    "it has --hold-upgrade, and only an upgrade from a finished 0.1.4 can be held".to_owned();
                return Err(StartError::UnfinishedUpgrade { obstacle });
            }
            // The members may have restarted at other addresses.
            let search = async {
                searching::run(Arc::clone(self), group.clone(), sources).await;
                std::future::pending::<Infallible>().await
            };
            tokio::select! {
                biased;
                raised = self.await_minimum(group, layout) => raised,
                never = search => match never {},
            }
        })
    }

    async fn await_minimum(
        &self,
        group: &LayoutGroup,
        mut layout: Arc<Layout>,
    ) -> Result<Arc<Layout>, StartError> {
        let peering = &self.peering;
        loop {
            let members = self.greet_members(&layout).await?;
            // Only now does this node connect, so that it takes no part in the elections of a cluster that refuses it.
            peering.adopt(&layout);
            if members == Members::Upgraded && group.is_leader() {
                let level = peering.own.versions.newest;
                let finish =
                    Amendment::FinishUpgrade { level, end: UpgradeEnd::DespiteMembers, author: None };
                if group.submit(Proposal::Amendment(finish), PROPOSAL_PATIENCE).await.is_ok() {
                    tracing::info!(
                        protocol = level,
                        "the cluster is upgraded; nodes of earlier releases can no longer start"
                    );
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
            if let Some(reason) = peering.tasks.end_reason().or_else(|| group.failure()) {
                return Err(StartError::Group(reason));
            }
            let agreed = group.layout().borrow().clone();
            layout = agreed.filter(|agreed| agreed.epoch() > layout.epoch()).unwrap_or(layout);
            if !self.skips_release(&layout) {
                return Ok(layout);
            }
            if group.status().leader.is_none() {
                warn_limited!(
                    "this node answers no client yet, because its cluster comes from an earlier release: start a majority of \
                     the members with this release"
                );
            }
        }
    }

    /// Asks the process at the address of each other member for its versions.
    async fn greet_members(&self, layout: &Layout) -> Result<Members, StartError> {
        let own = &self.peering.own;
        let others = layout
            .nodes()
            .iter()
            .filter(|(node, entry)| **node != own.id && entry.role.state != NodeState::Lost);
        let greetings = others.map(|(node, entry)| async move {
            let address = self.peering.moved_to(*node, entry);
            (node, self.introductions.greet(&address).await, address)
        });
        let mut members = Members::Upgraded;
        for (node, greeting, address) in join_all(greetings).await {
            let obstacle = match greeting {
                Ok((hello, _)) if hello.node == *node && hello.versions.newest < own.versions.newest => {
                    format!("member {} at {address} still runs an earlier release", node.short())
                }
                Err(Unmet::Refused(reason)) => format!("the node at {address} refuses this one ({reason})"),
                Err(Unmet::Paused(_)) => {
                    warn_limited!(
                        address,
                        "this node waits for the release of a member that does not answer: resume it or end it"
                    );
                    members = Members::Unknown;
                    continue;
                }
                Ok(_) | Err(Unmet::Silent(_)) => continue,
            };
            return Err(StartError::UnfinishedUpgrade { obstacle });
        }
        Ok(members)
    }
}
