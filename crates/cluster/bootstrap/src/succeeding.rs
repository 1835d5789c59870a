//! Lets a node that lost its data directory take the place of the member with its address (`replace_self`).
//!
//! A member admits the node as a spare. The node stores its [`Succession`] before its membership, and forgets it only
//! when the layout needs no more change. So each start continues where the last one ended.
//!
//! Invariant: a predecessor is given up only while gossip reports it as gone, and no reachable member has a connection to it.
//! Invariant: the change applies only to the layout in which it had no objection.

use std::sync::Arc;
use std::time::Duration;

use slipring_layout_group::{LayoutGroup, PROPOSAL_PATIENCE};
use slipring_model::{Error, NodeId};
use slipring_peering::MemberState;
use slipring_ring::{
    Change, Changes, Layout, NodeEntry, NodeState, Role, Succession, giving_up_failed_successors,
    objection_of_copies, objection_to_succession, predecessors,
};
use slipring_tasks::{Boxed, block_in_place};

use crate::bootstrap::{Bootstrap, DEFAULT_ZONE};
use crate::error::StartError;

/// The name under which the meta store keeps the succession.
const SUCCESSION: &str = "identity/succession";
/// The delay between two attempts, and after an objection, which takes long to compute.
const RETRY_DELAY: Duration = Duration::from_millis(300);
const DELAY_AFTER_OBJECTION: Duration = Duration::from_secs(2);
/// The time limit for the status of a member.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why a succession is not complete yet.
#[derive(PartialEq, Eq)]
enum Delay {
    /// It usually ends by itself.
    Passing(String),
    /// The change could cost data.
    Objection(String),
}

impl Bootstrap {
    /// The entry with which a member admits a successor: a spare, with the zone and weight of its predecessor.
    ///
    /// # Errors
    /// `Unavailable`: it names another zone, or an earlier successor at this address is not given up yet.
    pub(crate) async fn entry_of_successor(
        &self,
        group: &LayoutGroup,
        layout: &Layout,
        (node, mut entry): (NodeId, NodeEntry),
    ) -> Result<NodeEntry, Error> {
        let Some((id, former)) = predecessors(layout, node, &entry.addresses.peer).into_iter().next() else {
            return Ok(entry);
        };
        // This objection comes before the admission: a spare in another zone could take the vote of a living member.
        if ![DEFAULT_ZONE, &former.role.zone].contains(&entry.role.zone.as_str()) {
            let (id, own, former) = (id.short(), &entry.role.zone, &former.role.zone);
            return Err(Error::unavailable(format!(
                "the node is in zone {own}, and member {id} with its address is in zone {former}; start the node in that \
                 zone, or run `slipring remove --lost {id}`, so that the node joins as a new member"
            )));
        }
        let failed = giving_up_failed_successors(layout, node, &entry.addresses.peer);
        if !failed.is_empty() {
            failed.iter().try_for_each(|change| self.check_gone(change.node)).map_err(Error::unavailable)?;
            let command = Changes::from(failed).command(Some(layout.epoch()));
            let proposed = group.propose(command, PROPOSAL_PATIENCE).await;
            proposed.map_err(|error| Error::unavailable(error.to_string()))?;
        }
        entry.role = Role { state: NodeState::Drained, ..former.role.clone() };
        Ok(entry)
    }

    /// Checks that this member has no connection to a predecessor of a node.
    ///
    /// # Errors
    /// `Unavailable`: it has one. The connection may outlast the machine of a predecessor.
    pub(crate) fn check_vacant(
        &self,
        layout: &Layout,
        successor: NodeId,
        address: &str,
    ) -> Result<(), Error> {
        let former = predecessors(layout, successor, address);
        match former.iter().find(|(node, _)| self.peering.is_reachable(*node)) {
            Some((node, _)) => Err(Error::unavailable(format!(
                "{address} is the address of member {}, which still answers; if both nodes are to run, give each its own address",
                node.short()
            ))),
            None => Ok(()),
        }
    }

    /// Stores the place that this node is to take in the layout that has admitted it, if there is one.
    pub(crate) fn keep_succession(&self, layout: &Layout) -> Result<(), StartError> {
        let succession = Succession::of(layout, self.peering.own.id).filter(|_| self.wanted.replace_self);
        // An earlier start may have stored a succession, and ended before it stored its membership.
        if succession.is_some() || self.succession()?.is_some() {
            self.store_succession(succession.as_ref())?;
        }
        Ok(())
    }

    fn succession(&self) -> Result<Option<Succession>, StartError> {
        let read = |json: Vec<u8>| serde_json::from_slice(&json).map_err(|_| StartError::DamagedIdentity);
        Ok(self.meta.get(SUCCESSION)?.map(read).transpose()?.flatten())
    }

    fn store_succession(&self, succession: Option<&Succession>) -> Result<(), StartError> {
        let json = serde_json::to_vec(&succession).expect("a succession is plain data");
        Ok(self.meta.put(&[(SUCCESSION, &json)])?)
    }

    /// Checks that a member has no connection to this node, and that gossip, if it runs, reports the member as gone.
    fn check_gone(&self, node: NodeId) -> Result<(), String> {
        let gossip = &self.peering.gossip;
        let state = gossip.member(node, self.peering.now()).map(|status| status.state);
        let is_gone =
            gossip.status().is_none() || matches!(state, Some(MemberState::Down | MemberState::Left));
        if is_gone && !self.peering.is_reachable(node) {
            return Ok(());
        }
        Err(format!("member {} is not known to be down yet", node.short()))
    }

    /// Makes one attempt to complete the succession.
    async fn succeed(&self, group: &LayoutGroup, succession: &Succession) -> Result<(), Delay> {
        let (peering, me) = (&self.peering, self.peering.own.id);
        let Some(layout) = peering.layout().filter(|_| peering.may_serve()) else {
            return Err(Delay::Passing("the cluster has not agreed to this start yet".to_owned()));
        };
        let changes = succession.changes(&layout, me);
        if changes.is_empty() {
            return Ok(());
        }
        let former = succession.predecessors(&layout, me);
        former.iter().try_for_each(|node| self.check_gone(*node)).map_err(Delay::Passing)?;
        let copies = peering.doubted_among(layout.nodes().keys().copied().collect(), STATUS_TIMEOUT).await;
        self.check_harmless(&layout, &changes, &copies)?;
        // This node dials itself when it dials a predecessor. Only the other members can have a connection to it.
        self.confirm_vacancy().await.map_err(Delay::Passing)?;
        let command = Changes::from(changes).command(Some(layout.epoch()));
        group.propose(command, PROPOSAL_PATIENCE).await.map_err(|error| Delay::Passing(error.to_string()))?;
        for node in former {
            tracing::warn!(member = %node.short(), "this node has replaced the member that had its address");
        }
        Ok(())
    }

    fn check_harmless(&self, layout: &Layout, changes: &[Change], copies: &[NodeId]) -> Result<(), Delay> {
        let is_up = |node| self.peering.is_up(node);
        let found = block_in_place(|| objection_to_succession(layout, changes, is_up));
        let found = found.unwrap_or_else(|refused| Some(refused.to_string()));
        let Some(why) = found.or_else(|| objection_of_copies(layout, changes, copies)) else { return Ok(()) };
        let me = self.peering.own.id;
        let advice = match changes.first().map(|first| (first.node, first.given_up())) {
            Some((node, Some(dead))) if node == me => format!("replace {} --by {}", dead.short(), me.short()),
            Some((_, Some(dead))) => format!("remove --lost {}", dead.short()),
            _ => format!("restore {}", me.short()),
        };
        Err(Delay::Objection(format!("{why}; to accept that, run `slipring {advice} --force`")))
    }
}

/// Completes the succession of this node, if it has one. Ends when the succession is complete.
pub fn run(bootstrap: Arc<Bootstrap>, group: LayoutGroup) -> Boxed<'static, ()> {
    Boxed::new(async move {
        let fail =
            |error| bootstrap.peering.tasks.fail(format!("cannot use the record of replace_self: {error}"));
        let succession = match bootstrap.succession() {
            Ok(Some(succession)) => succession,
            Ok(None) => return,
            Err(error) => return fail(error),
        };
        let mut last = None;
        while let Err(delay) = bootstrap.succeed(&group, &succession).await {
            let is_new = last.as_ref() != Some(&delay);
            match &delay {
                Delay::Passing(why) if is_new => tracing::info!("this node waits to replace a member: {why}"),
                Delay::Objection(why) if is_new => {
                    tracing::warn!("this node stays a spare and replaces no member yet: {why}");
                }
                Delay::Passing(_) | Delay::Objection(_) => {}
            }
            let pause =
                if matches!(delay, Delay::Objection(_)) { DELAY_AFTER_OBJECTION } else { RETRY_DELAY };
            last = Some(delay);
            tokio::time::sleep(pause).await;
        }
        bootstrap.store_succession(None).unwrap_or_else(fail);
    })
}
