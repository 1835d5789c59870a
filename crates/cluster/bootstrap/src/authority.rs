//! Replaces the authority of a cluster. The leader of the layout group does this.
//!
//! Each step of a replacement is in the layout, so another leader continues after a crash. The next step begins when all
//! reachable members use the layout of the last one. A member that was away learns the new authority when it returns
//! (`searching`).

use std::sync::Arc;
use std::time::Duration;

use slipring_layout_group::{LayoutGroup, PROPOSAL_PATIENCE};
use slipring_model::{NodeId, planted};
use slipring_peering::{NodeTrust, Peering, opens};
use slipring_ring::{Command, Layout, NodeState, Proposal, SealedAuthority, TrustChange};
use slipring_security::{Authority, Secret};
use slipring_storage::MetaStore;
use slipring_tasks::{Boxed, coarse_sleep, join_all};
use slipring_wire::WhichMembers;

use crate::bootstrap::Bootstrap;
use crate::error::StartError;
use crate::identity::Membership;
use crate::joining::Said;

/// The delay between two checks.
const INTERVAL: Duration = Duration::from_millis(300);
/// The time that a member has to report the epoch of its layout.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node checks whether a member has connected, and the rest between two checks.
const CONNECTION_CHECKS: u32 = 20;
const CONNECTION_DELAY: Duration = Duration::from_millis(50);

/// Runs until the node stops.
pub fn run(peering: Arc<Peering>, group: LayoutGroup) -> Boxed<'static, ()> {
    Boxed::new(async move {
        loop {
            coarse_sleep(INTERVAL).await;
            let Some(layout) = peering.layout().filter(|_| group.is_leader()) else { continue };
            let Some(change) = next_change(&peering, &layout) else { continue };
            if !matches!(change, TrustChange::Begin(_)) && !all_follow(&peering, &layout).await {
                continue;
            }
            let step = match &change {
                TrustChange::Begin(_) => "the cluster gets an authority for its certificates",
                TrustChange::Sign(_) => "all members trust the next authority, and it signs from now on",
                _ => "all members have new certificates, and trust the former authority no more",
            };
            tracing::info!("{step}");
            let proposal = Proposal::Command(Command::Trust(change));
            if let Err(error) = group.propose_leading(proposal, PROPOSAL_PATIENCE).await {
                tracing::debug!(%error, "the authority could not be changed yet");
            }
        }
    })
}

/// The next step to a cluster with one authority.
fn next_change(peering: &Peering, layout: &Layout) -> Option<TrustChange> {
    match layout.trust() {
        // The cluster was founded in format 0.
        None => new_authority(peering).map(TrustChange::Begin),
        Some(trust) => trust.next_step(),
    }
}

/// A new authority, sealed for the members of this cluster. `None` if this node has no key to seal it.
#[must_use]
pub fn new_authority(peering: &Peering) -> Option<SealedAuthority> {
    let seed = Secret(peering.own.entropy.bytes());
    let sealed = peering.own.trust.seal()?.seal(peering.own.entropy.bytes(), &seed.0);
    Some(SealedAuthority { id: Authority::from_seed(&seed).id(), sealed })
}

/// Whether all reachable members use this layout, or a later one.
async fn all_follow(peering: &Peering, layout: &Layout) -> bool {
    let others = layout.nodes().iter().filter(|(node, entry)| {
        **node != peering.own.id && entry.role.state != NodeState::Lost && peering.is_reachable(**node)
    });
    let asked = others.map(|(node, _)| peering.ask(*node, WhichMembers, ANSWER_TIMEOUT));
    let told = join_all(asked).await;
    told.iter().all(|told| told.as_ref().is_ok_and(|told| told.epoch >= layout.epoch()))
}

/// Learns the authority in a layout that a member has reported. Returns `false` if neither this node's key nor `seal`, the
/// key of that member, opens the authority.
///
/// This node keeps its own key as long as that one is right. A new one is on disk before it is used.
fn learn(
    trust: &NodeTrust,
    meta: &MetaStore,
    layout: &Layout,
    seal: Option<Secret>,
) -> Result<bool, StartError> {
    let Some(signer) = layout.trust().map(|trust| &trust.signer) else { return Ok(false) };
    if trust.open(signer).is_none() {
        let Some(seal) = seal.filter(|seal| opens(seal, signer)) else { return Ok(false) };
        Membership::keep_seal(meta, &seal)?;
        trust.set_seal(Some(seal));
    }
    trust.learn(layout);
    Ok(true)
}

impl Bootstrap {
    /// Learns the current authority from a member that answers questions of this node and refuses its connection.
    pub(crate) async fn learn_authority(&self, from: NodeId, address: &str) {
        // Planted bug: a member that has missed a replacement of the authority never asks for the new one.
        if planted("NeverLearnAuthority") {
            return;
        }
        let Said::Welcome(admission) = self.ask_to_return(address).await else { return };
        let (layout, seal) = (&admission.layout, admission.seal.map(Secret));
        if Some(layout.cluster()) != self.introductions.cluster() {
            return;
        }
        match learn(&self.peering.own.trust, &self.meta, layout, seal) {
            Ok(true) => self.connect(from).await,
            Ok(false) => tracing::warn!(
                address,
                "a member reports an authority that its own key does not open; the node asks the other members"
            ),
            Err(error) => tracing::warn!(%error, "cannot store the key for the authority of the cluster"),
        }
    }

    /// Connects with a member before another one reports its authority, which may be a former one.
    async fn connect(&self, member: NodeId) {
        self.peering.transport().dial_now(member);
        for _ in 0..CONNECTION_CHECKS {
            if self.peering.is_reachable(member) {
                return;
            }
            tokio::time::sleep(CONNECTION_DELAY).await;
        }
    }
}

#[cfg(test)]
mod rotations;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slipring_model::ClusterId;
    use slipring_ring::Trust;
    use slipring_security::Credentials;
    use slipring_storage::faults::FaultyFile;

    use super::*;

    /// A layout with an authority that this key opens.
    fn layout(seal: &Secret, seed: u8) -> Layout {
        let seed = Secret([seed; 32]);
        let signer =
            SealedAuthority { id: Authority::from_seed(&seed).id(), sealed: seal.seal([0; 12], &seed.0) };
        let founder = (NodeId([1; 32]), slipring_samples::entry(1));
        Layout::found(ClusterId::default(), 4, founder).trusting(Trust::new(signer))
    }

    #[test]
    fn learned_key_is_stored_if_it_is_the_right_one() {
        let meta = MetaStore::with_backend(FaultyFile::new()).expect("a store");
        let [own, right, wrong] = [1, 2, 3].map(|number| Secret([number; 32]));
        let credentials = Arc::new(Credentials::new(Secret([9; 32]), None));
        let trust = NodeTrust::new(credentials, Some(own.clone()), false);
        let learn = |layout: &Layout, seal: &Secret| {
            let is_learned = learn(&trust, &meta, layout, Some(seal.clone())).expect("a store");
            (is_learned, trust.seal(), Membership::seal(&meta, None).expect("a store"))
        };
        assert_eq!(learn(&layout(&own, 1), &wrong), (true, Some(own.clone()), None), "the own key is right");
        assert_eq!(learn(&layout(&right, 1), &wrong), (false, Some(own), None));
        assert_eq!(learn(&layout(&right, 1), &right), (true, Some(right.clone()), Some(right)));
    }
}
