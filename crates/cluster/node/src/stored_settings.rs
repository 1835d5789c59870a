//! Shows and changes the [settings of the cluster](crate::cluster_settings) in the layout.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use slipring_accounts::{Right, check};
use slipring_layout_group::PROPOSAL_PATIENCE;
use slipring_model::{Error, ErrorKind};
use slipring_ring::{Amendment, NodeState, Proposal, SETTINGS_LEVEL, SettingValues};
use slipring_tasks::{Boxed, coarse_sleep, join_all};

use crate::cluster_settings::{ClusterSettings, SettingStatus, required};
use crate::history::Edit;
use crate::internals::Internals;
use crate::node::Node;
use crate::running::Running;

/// The interval at which the leader of an upgraded cluster compares the settings that it has not stored yet.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(2);

impl Running {
    /// Stores the settings of an upgraded cluster on which all members agree, whenever this node leads. Ends when all are stored.
    pub(crate) async fn run_settings_comparison(self: Arc<Self>) {
        let group = self.local.routing.group();
        while !self.cluster_settings.unstored(&self.local.view().layout).is_empty() {
            coarse_sleep(COMPARISON_INTERVAL).await;
            let layout = Arc::clone(&self.local.view().layout);
            if !group.is_leader() || !layout.has_used(SETTINGS_LEVEL) {
                continue;
            }
            let members = layout.nodes().iter().filter(|(_, entry)| entry.role.state != NodeState::Lost);
            let reports = join_all(members.map(|(node, _)| self.status_of(*node))).await;
            let mut values = self.cluster_settings.unstored(&layout);
            values.retain(|name, value| {
                reports
                    .iter()
                    .all(|report| report.as_ref().is_some_and(|own| own.settings.get(name) == Some(value)))
            });
            if values.is_empty() {
                continue;
            }
            let proposal =
                Proposal::Amendment(Amendment::StoreSettings { values, replaces: false, author: None });
            if let Err(error) = group.submit(proposal, PROPOSAL_PATIENCE).await {
                tracing::debug!(%error, "the settings of the members are not stored yet");
            }
        }
    }
}

impl Node {
    /// The settings of the cluster, as this node works with them now.
    #[must_use]
    pub fn cluster_settings(&self) -> Arc<ClusterSettings> {
        self.running.cluster_settings.get()
    }

    /// The settings of the cluster, for operators.
    #[must_use]
    pub fn list_cluster_settings(&self) -> Vec<SettingStatus> {
        let layout = self.layout();
        let own = required(&self.running.cluster_settings.own);
        let status = |(name, value): (String, Value)| SettingStatus {
            is_stored: layout.settings().contains_key(&name) || ClusterSettings::is_default_only(&name),
            name,
            value,
        };
        ClusterSettings::of(&layout, &own).values().into_iter().map(status).collect()
    }

    /// Changes settings of the cluster. The members that answer work with them when this returns.
    ///
    /// # Errors
    /// `Invalid`: a name or a value is. Others are those of [`Node::propose`].
    pub fn change_cluster_settings(&self, values: SettingValues) -> Boxed<'_, Result<(), Error>> {
        Boxed::new(async move {
            check(Right::Manage, None, &[], &[])?;
            for (name, value) in &values {
                let invalid = |rule| {
                    Error::new(ErrorKind::Invalid, format!("nothing was changed, because {name} {rule}"))
                };
                ClusterSettings::default().with(name, value).map_err(invalid)?;
            }
            self.commit_edit(Edit::Settings(values)).await?;
            Internals::of(self).await_members().await;
            Ok(())
        })
    }
}
