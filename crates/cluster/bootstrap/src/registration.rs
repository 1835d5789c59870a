//! Registration: the cluster must agree to each start of a member before the member serves its copies.

use std::sync::Arc;
use std::time::Duration;

use slipring_layout_group::{LayoutGroup, PROPOSAL_PATIENCE, ProposeError};
use slipring_peering::Peering;
use slipring_ring::{Amendment, Command, Proposal, Refused};
use slipring_tasks::Boxed;

/// The delay before the next attempt to register.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Registers this start with its incarnation and addresses. Repeats this until the cluster agrees. The node serves after `adopted`.
pub fn register(
    peering: Arc<Peering>,
    group: LayoutGroup,
    adopted: Boxed<'static, ()>,
) -> Boxed<'static, ()> {
    Boxed::new(async move {
        let own = &peering.own;
        let layout = peering.layout();
        if own.holds_upgrade && layout.as_ref().is_some_and(|layout| layout.has_used(own.versions.newest)) {
            tracing::warn!("the upgrade of this cluster has finished, so --hold-upgrade has no effect");
        }
        let command = Command::UpdateNode {
            node: own.id,
            storage: own.storage,
            incarnation: own.incarnation,
            boot: own.boot,
            addresses: own.addresses.clone(),
            versions: own.registered_versions(layout.as_deref()),
            signature: own.sign_start(),
        };
        // The amendment clears the addresses of all members, so it must precede each registration.
        if let Some(clone) = layout.as_ref().filter(|layout| layout.original().is_some()) {
            let proposal = Proposal::Amendment(Amendment::BecomeClone(clone.cluster()));
            while group.submit(proposal.clone(), PROPOSAL_PATIENCE).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        let mut last = None;
        loop {
            match group.propose(command.clone(), PROPOSAL_PATIENCE).await {
                Ok(_) => {
                    adopted.await;
                    return peering.starts.agree();
                }
                Err(ProposeError::Unavailable(_) | ProposeError::Unknown(_)) => {}
                Err(ProposeError::Refused(refused)) => {
                    if is_refused_here(&peering, &command) {
                        return peering.tasks.fail(format!("the cluster refused this start: {refused}"));
                    }
                    if last.as_ref() != Some(&refused) {
                        tracing::error!(
                            "a member refuses this start, so this node answers no client: {refused}"
                        );
                    }
                    last = Some(refused);
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    })
}

/// Whether this node's own layout refuses its start. The refusal of another member could be wrong.
///
/// A later start of the same node proves itself. A layout without this node stops the node when it arrives.
fn is_refused_here(peering: &Peering, start: &Command) -> bool {
    let refused = peering.layout().and_then(|layout| layout.check(start).err());
    refused
        .is_some_and(|refused| !matches!(refused, Refused::RolledBack { .. } | Refused::UnknownNode { .. }))
}
