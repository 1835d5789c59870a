//! Tells the layout which services this node runs, and tells a program which version of a service all members have.

use std::sync::Arc;
use std::time::Duration;

use slipring_ring::{Amendment, Layout, Proposal};
use slipring_service::Service;

use crate::node::Node;
use crate::running::Running;

/// The pause after a list that the layout group has not agreed on.
const RETRY_DELAY: Duration = Duration::from_millis(200);

impl Node {
    /// The lowest [`Service::VERSION`] among the members that run this service, also among those that are down. Send a new request
    /// only when this has reached its version. It falls again if a member is rolled back.
    ///
    /// It is 0 until the members have told their versions, which takes a moment after the first start.
    #[must_use]
    pub fn service_version<S: Service>(&self, _service: &S) -> u32 {
        self.running.local.routing.load().layout.service_version(S::NAME)
    }
}

impl Running {
    /// Keeps the list of this node's services in the layout, until the node stops. `is_wanted`: the list matters even if no other
    /// member has one.
    pub(crate) async fn run_service_list(self: Arc<Self>, is_wanted: bool) {
        let (local, services) = (&self.local, &self.services.versions);
        let mut epochs = local.routing.epochs();
        loop {
            let layout = Arc::clone(&local.view().layout);
            if let Err(reason) = layout.check_services(services) {
                return local.peering.tasks.fail(reason);
            }
            // The layout must have this start, or it would take the list for that of a copy.
            let incarnation = local.peering.own.incarnation;
            let is_due = layout.nodes().get(&local.me).is_some_and(|entry| entry.incarnation == incarnation)
                && layout.services_of(local.me) != Some(services)
                && (is_wanted || self.differs(&layout));
            drop(layout);
            if is_due {
                let list =
                    Amendment::ListServices { node: local.me, incarnation, services: services.clone() };
                if let Err(error) = local.routing.submit(Proposal::Amendment(list)).await {
                    tracing::debug!(%error, "the layout group has not agreed on the services of this node yet");
                }
                tokio::time::sleep(RETRY_DELAY).await;
            } else if epochs.changed().await.is_err() {
                return;
            }
        }
    }

    /// The buckets that lack members with their service, as sentences for people.
    pub(crate) fn service_alerts(&self) -> Vec<String> {
        let layout = Arc::clone(&self.local.view().layout);
        let unserved: Vec<_> = layout.unserved_buckets().collect();
        let mut alerts = Vec::new();
        for (entry, serving) in layout.partly_served_buckets(|node| self.local.peering.is_reachable(node)) {
            let (name, service) = (&entry.name, &entry.policy.service);
            match serving {
                0 if unserved.contains(&entry) => alerts.push(format!(
                    "no member with data runs the service \"{service}\", so the bucket \"{name}\" answers no request; start a program \
                     with that service as a member, or delete the bucket"
                )),
                0 => alerts.push(format!(
                    "keys of the bucket \"{name}\" are not served, because none of their replicas with the service \"{service}\" answers; \
                     start those nodes"
                )),
                1 => alerts.push(format!(
                    "keys of the bucket \"{name}\" have only one running replica with the service \"{service}\", so its stop is an \
                     outage; run the service on more members, and in every zone"
                )),
                _ => {}
            }
        }
        alerts
    }

    /// Whether this node may differ from other members in its services.
    fn differs(&self, layout: &Layout) -> bool {
        let services = &self.services.versions;
        layout.lists_services()
            || services.values().any(|stated| stated.version > 0)
            || layout.buckets().values().any(|entry| !services.contains_key(&entry.policy.service))
    }
}
