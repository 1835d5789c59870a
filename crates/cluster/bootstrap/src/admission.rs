//! Admits a node that asks to join.
//!
//! The node is a member at once. It holds no data until its share moves to it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_layout_group::{LayoutGroup, PROPOSAL_PATIENCE};
use slipring_model::{ClusterId, Error, ErrorKind, NodeId, Signature, StorageId, TokenId, Versions};
use slipring_ring::{
    Addresses, Amendment, Command, Layout, NodeEntry, NodeState, Proposal, Role, SETTINGS_LEVEL,
    SettingValues, Trust, predecessors,
};
use slipring_security::{Distrust, Secret};
use slipring_tasks::Boxed;
use slipring_wire::Reply;

use crate::bootstrap::{Bootstrap, Protection};
use crate::error::StartError;

/// The description that a node sends with its request to join.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Descriptor {
    pub(crate) node: NodeId,
    pub(crate) storage: StorageId,
    pub(crate) incarnation: u64,
    pub(crate) boot: u64,
    pub(crate) addresses: Addresses,
    pub(crate) zone: String,
    pub(crate) weight: u32,
    pub(crate) spare: bool,
    /// Whether it joins although another member has the same address.
    pub(crate) as_new: bool,
    /// Whether it takes the place of a member with its address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) replace_self: bool,
    pub(crate) versions: Versions,
    /// The node's signature of its start.
    pub(crate) signature: Option<Signature>,
    /// The secret of the token with which it joins.
    pub(crate) token: Option<[u8; 32]>,
    /// Whether other machines reach its client ports, so that the cluster must have users.
    pub(crate) needs_users: bool,
    /// Its values of settings that must be equal on all members.
    #[serde(default, skip_serializing_if = "SettingValues::is_empty")]
    pub(crate) settings: SettingValues,
}

/// The answer to an admitted node.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Admission {
    pub(crate) cluster: ClusterId,
    pub(crate) raft_id: u64,
    #[serde(serialize_with = "write_layout", deserialize_with = "read_layout")]
    pub(crate) layout: Layout,
    /// The key that the founder created. `None` if operators set the cluster's secret on each node.
    pub(crate) cluster_key: Option<[u8; 32]>,
    /// The key that seals the seeds of the cluster's authorities.
    pub(crate) seal: Option<[u8; 32]>,
}

fn write_layout<S: serde::Serializer>(layout: &Layout, serializer: S) -> Result<S::Ok, S::Error> {
    let json = serde_json::value::RawValue::from_string(layout.to_json());
    json.map_err(serde::ser::Error::custom)?.serialize(serializer)
}

fn read_layout<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Layout, D::Error> {
    let json = <&serde_json::value::RawValue>::deserialize(deserializer)?;
    slipring_layout_group::layout_from_json(json.get().as_bytes()).map_err(serde::de::Error::custom)
}

impl Descriptor {
    pub(crate) fn entry(&self, raft_id: u64) -> NodeEntry {
        let state = if self.spare { NodeState::Drained } else { NodeState::Active };
        NodeEntry {
            storage: self.storage,
            incarnation: self.incarnation,
            boot: self.boot,
            raft_id,
            addresses: self.addresses.clone(),
            role: Role { zone: self.zone.clone(), weight: self.weight, state },
            versions: self.versions,
            signature: self.signature,
        }
    }
}

impl Bootstrap {
    /// Admits a node to the cluster. `is_open` tells whether clients of the cluster need no login.
    ///
    /// # Errors
    /// The request names another node than its sender `asker`, or the node cannot be admitted.
    pub fn admit_node<'a>(
        &'a self,
        group: &'a LayoutGroup,
        asker: NodeId,
        descriptor: &'a Bytes,
        is_open: bool,
    ) -> Boxed<'a, Result<Reply, Error>> {
        Boxed::new(async move {
            let descriptor: Descriptor = serde_json::from_slice(descriptor).map_err(|error| {
                Error::new(ErrorKind::Invalid, format!("the request to join cannot be read: {error}"))
            })?;
            if descriptor.node != asker {
                let message = format!(
                    "node {} asked to admit another node; a node can ask only for itself",
                    asker.short()
                );
                return Err(Error::new(ErrorKind::Invalid, message));
            }
            if descriptor.needs_users && is_open {
                return Err(Error::new(ErrorKind::Conflict, StartError::NoUsers.to_string()));
            }
            let admission = self.admit(group, &descriptor).await?;
            let bytes = serde_json::to_vec(&admission).expect("an admission is plain data");
            Ok(Reply::Joined(bytes.into()))
        })
    }

    async fn admit(&self, group: &LayoutGroup, descriptor: &Descriptor) -> Result<Admission, Error> {
        let layout = self
            .peering
            .layout()
            .ok_or_else(|| Error::unavailable("this node has not joined its cluster yet"))?;
        if descriptor.replace_self {
            self.check_vacant(&layout, descriptor.node, &descriptor.addresses.peer)?;
        }
        if let Some(entry) = layout.nodes().get(&descriptor.node) {
            if entry.storage != descriptor.storage {
                let message = "a member has this key but another data directory; that directory was lost or copied, so \
                               the node must be replaced, not joined";
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            if entry.role.state == NodeState::Lost {
                let message = "the cluster has given up this node; start it with an empty data directory to join as a new node";
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            return Ok(self.admission(entry.raft_id, &layout));
        }
        check_settings(&layout, descriptor)?;
        let (node, mut entry) = (descriptor.node, descriptor.entry(0));
        // The hold must outlast the members that have asked for it.
        if layout.is_upgrade_held() {
            entry.versions = entry.versions.held();
        }
        if self.may_succeed(&layout, descriptor)? {
            entry = self.entry_of_successor(group, &layout, (node, entry)).await?;
        } else {
            check_place(&layout, descriptor)?;
        }
        let command = match layout.trust() {
            None if self.wanted.protection == Protection::Open => Command::AddNode { node, entry },
            None => {
                let message = "the cluster has no authority for certificates yet; try again";
                return Err(Error::unavailable(message));
            }
            Some(trust) => {
                let now_s = self.peering.time.wall_ms() / 1_000;
                Command::Admit { node, entry, token: token_of(trust, descriptor)?, now_s }
            }
        };
        if let Some(absent) = self.absent_with(&layout, node).filter(|_| layout.check(&command).is_ok()) {
            group.submit(Proposal::Amendment(Amendment::DeferMoves(absent)), PROPOSAL_PATIENCE).await?;
        }
        group.propose(command, PROPOSAL_PATIENCE).await?;
        let layout = layout_with(group, descriptor.node).await?;
        let raft_id = layout.nodes().get(&descriptor.node).map_or(0, |entry| entry.raft_id);
        Ok(self.admission(raft_id, &layout))
    }

    /// The nodes that the moves to a newcomer must not depend on, if a replica does not answer. The newcomer is one of them, because
    /// it serves only some time after its admission, and may die before.
    fn absent_with(&self, layout: &Layout, newcomer: NodeId) -> Option<BTreeSet<NodeId>> {
        let replicas = layout.replica_nodes();
        let mut absent = layout.deferral().absent.clone();
        absent.extend(
            replicas
                .into_iter()
                .filter(|node| !self.peering.is_given_up(*node) && !self.peering.is_reachable(*node)),
        );
        (!absent.is_empty() && layout.has_used(SETTINGS_LEVEL))
            .then(|| absent.into_iter().chain([newcomer]).collect())
    }

    /// Whether a node asks for the place of a member, and may take it. A token for spares gives no share.
    ///
    /// # Errors
    /// Its token admits no node. The layout group checks that again, but an earlier successor is given up before.
    fn may_succeed(&self, layout: &Layout, joining: &Descriptor) -> Result<bool, Error> {
        let Some(trust) = layout.trust().filter(|_| joining.replace_self) else {
            return Ok(joining.replace_self && self.wanted.protection == Protection::Open);
        };
        let Some(token) = trust.tokens.get(&token_of(trust, joining)?) else { return Ok(false) };
        token.check(self.peering.time.wall_ms() / 1_000)?;
        Ok(!token.is_spare)
    }

    fn admission(&self, raft_id: u64, layout: &Layout) -> Admission {
        let cluster_key = self.key_to_hand_over();
        let seal = self.peering.own.trust.seal().map(|seal| seal.0);
        Admission { cluster: layout.cluster(), raft_id, layout: layout.clone(), cluster_key, seal }
    }
}

/// The token with the secret that a node has shown.
fn token_of(trust: &Trust, joining: &Descriptor) -> Result<TokenId, Error> {
    let refused = |distrust: Distrust| Error::new(ErrorKind::Conflict, distrust.to_string());
    let secret = joining.token.map(Secret).ok_or_else(|| refused(Distrust::SelfSigned))?;
    let token = secret.token_id();
    let is_known = trust.tokens.get(&token).is_some_and(|entry| secret.has_hash(&entry.hash));
    if is_known { Ok(token) } else { Err(refused(Distrust::Token)) }
}

/// Waits until `node` is a member, and returns the layout.
async fn layout_with(group: &LayoutGroup, node: NodeId) -> Result<Arc<Layout>, Error> {
    let mut layouts = group.layout();
    let is_in = |layout: &Option<Arc<Layout>>| {
        layout.as_ref().is_some_and(|layout| layout.nodes().contains_key(&node))
    };
    match tokio::time::timeout(PROPOSAL_PATIENCE, layouts.wait_for(is_in)).await {
        Ok(Ok(layout)) => {
            layout.clone().ok_or_else(|| Error::unavailable("this node does not know the layout yet"))
        }
        _ => Err(Error::unavailable("this node did not receive the new layout in time; ask to join again")),
    }
}

/// Refuses a node whose settings differ from the cluster's. A node that replaces its former self only restarts, as its operator sees it.
fn check_settings(layout: &Layout, joining: &Descriptor) -> Result<(), Error> {
    if joining.replace_self && !predecessors(layout, joining.node, &joining.addresses.peer).is_empty() {
        return Ok(());
    }
    for (name, own) in &joining.settings {
        if let Some(stored) = layout.settings().get(name).filter(|stored| *stored != own) {
            let message = format!(
                "the cluster has {name} = {stored}, and this node has {name} = {own}; start it without that setting, or first \
                 change the cluster's with `slipring settings {name}=VALUE`"
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
    }
    Ok(())
}

/// Refuses a node with the address of a member. That member is not given up yet, and it may be this same node before
/// its data directory was lost.
///
/// A spare, and a node that joins with `as_new`, may have the address of a member.
fn check_place(layout: &Layout, joining: &Descriptor) -> Result<(), Error> {
    let address = &joining.addresses.peer;
    let is_there = |entry: &NodeEntry| {
        entry.role.state != NodeState::Lost && !address.is_empty() && entry.addresses.peer == *address
    };
    match layout.nodes().iter().find(|(_, entry)| is_there(entry)) {
        Some((node, _)) if !joining.spare && !joining.as_new => {
            let node = node.short();
            let message = format!(
                "{address} is the address of member {node}; if the data directory of {node} was lost, start this node \
                 with --spare and then run `slipring replace {node} --by NEW_ID`, or first run `slipring remove --lost \
                 {node}`; with --replace-self and a token for members, the node does this itself; to join as an \
                 additional member, start this node with --as-new"
            );
            Err(Error::new(ErrorKind::Conflict, message))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slipring_samples::{entry, node};

    fn descriptor(address: &str) -> Descriptor {
        let NodeEntry { storage, incarnation, boot, role, versions, .. } = entry(9);
        let addresses = Addresses { peer: address.to_owned(), ..Addresses::default() };
        let (spare, as_new) = (false, false);
        let (zone, weight) = (role.zone, role.weight);
        Descriptor {
            node: node(9),
            storage,
            incarnation,
            boot,
            addresses,
            zone,
            weight,
            spare,
            as_new,
            replace_self: false,
            versions,
            signature: None,
            token: None,
            needs_users: false,
            settings: SettingValues::new(),
        }
    }

    #[test]
    fn request_of_the_last_release_replaces_no_member() {
        let json = serde_json::to_string(&descriptor("b:2")).expect("plain data");
        assert!(!json.contains("replace_self"), "{json}");
        assert!(!serde_json::from_str::<Descriptor>(&json).expect("it is read").replace_self);
    }

    #[test]
    fn members_address_is_refused_unless_the_operator_allows_it() {
        let at = |n: u8, address: &str| {
            let addresses = Addresses { peer: address.to_owned(), ..Addresses::default() };
            (node(n), NodeEntry { addresses, ..entry(n) })
        };
        let mut layout = Layout::found(ClusterId::default(), 4, at(1, "a:1"));
        let join = |layout: &mut Layout, (node, entry)| {
            layout.apply(2, &Command::AddNode { node, entry }).expect("it joins");
        };
        join(&mut layout, at(2, "b:2"));
        let refused = check_place(&layout, &descriptor("b:2")).expect_err("refused");
        assert_eq!(refused.kind, ErrorKind::Conflict);
        assert!(
            refused.message.contains("--spare") && refused.message.contains("remove --lost"),
            "{refused}"
        );
        assert!(check_place(&layout, &descriptor("b:22")).is_ok());
        assert!(check_place(&layout, &Descriptor { spare: true, ..descriptor("b:2") }).is_ok());
        assert!(check_place(&layout, &Descriptor { as_new: true, ..descriptor("b:2") }).is_ok());
        slipring_samples::give_state(&mut layout, 2, NodeState::Lost);
        assert!(check_place(&layout, &descriptor("b:2")).is_ok(), "the member was given up");
    }
}
