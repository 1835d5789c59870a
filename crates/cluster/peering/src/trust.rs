//! This node's certificate and its rules for those of other nodes follow the layout.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use slipring_membership::ClusterKey;
use slipring_ring::{Layout, NodeState, SealedAuthority};
use slipring_security::{Authority, Credentials, Rules, Secret};

/// The credentials of this node, and the key that opens the authorities of its cluster.
pub struct NodeTrust {
    /// The credentials.
    pub credentials: Arc<Credentials>,
    seal: Mutex<Option<Secret>>,
    /// Whether an operator has set the key of the datagrams.
    has_gossip_key: bool,
}

impl fmt::Debug for NodeTrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeTrust(..)")
    }
}

impl NodeTrust {
    /// The trust of a node. `seal` opens the authorities of its cluster. `None` until the node is a member.
    #[must_use]
    pub fn new(credentials: Arc<Credentials>, seal: Option<Secret>, has_gossip_key: bool) -> Self {
        Self { credentials, seal: Mutex::new(seal), has_gossip_key }
    }

    /// The key that opens the authorities of the cluster.
    #[must_use]
    pub fn seal(&self) -> Option<Secret> {
        self.seal.lock().clone()
    }

    /// Sets the key that opens the authorities of the cluster.
    pub fn set_seal(&self, seal: Option<Secret>) {
        *self.seal.lock() = seal;
    }

    /// The seed of an authority. `None` if this node cannot open it.
    #[must_use]
    pub fn open(&self, authority: &SealedAuthority) -> Option<Secret> {
        open(self.seal.lock().as_ref()?, authority)
    }

    /// The keys of the cluster's datagrams: the one that seals, and the other one during a change. They change with the
    /// authority. `None` if an operator has set them, or if the cluster has no authority.
    #[must_use]
    pub fn gossip_keys(&self, layout: &Layout) -> Option<(ClusterKey, Option<ClusterKey>)> {
        let trust = layout.trust().filter(|_| !self.has_gossip_key)?;
        let key = |authority| self.open(authority).map(|seed| ClusterKey(seed.derive("gossip datagrams").0));
        Some((key(&trust.signer)?, trust.next.as_ref().or(trust.former.as_ref()).and_then(key)))
    }

    /// Uses the rules of this node's own layout, unless they are older than the current ones.
    pub fn follow(&self, layout: &Layout) {
        self.credentials.adopt(self.rules(layout));
    }

    /// Uses the rules of a layout that another member has reported, until a later report or layout.
    pub fn learn(&self, layout: &Layout) {
        self.credentials.learn(self.rules(layout));
    }

    fn rules(&self, layout: &Layout) -> Rules {
        let trust = layout.trust();
        let seed = trust.and_then(|trust| self.open(&trust.signer));
        if trust.is_some() && seed.is_none() {
            tracing::warn!(
                "this node cannot open the key of its cluster's authority, so it has no certificate; if this message \
                 stays, replace the node: `slipring replace`"
            );
        }
        let is_member = |state| state != NodeState::Lost;
        let members = layout.nodes().iter().filter(|(_, entry)| is_member(entry.role.state));
        Rules {
            epoch: layout.epoch(),
            trusted: trust.map(|trust| trust.trusted()),
            seed,
            tokens: trust
                .into_iter()
                .flat_map(|trust| &trust.tokens)
                .map(|(id, entry)| (*id, entry.hash))
                .collect(),
            members: members.map(|(node, _)| *node).collect::<BTreeSet<_>>(),
        }
    }
}

/// Whether a key opens an authority.
#[must_use]
pub fn opens(seal: &Secret, authority: &SealedAuthority) -> bool {
    open(seal, authority).is_some()
}

fn open(seal: &Secret, authority: &SealedAuthority) -> Option<Secret> {
    let seed = Secret(seal.open(&authority.sealed)?.try_into().ok()?);
    (Authority::from_seed(&seed).id() == authority.id).then_some(seed)
}
