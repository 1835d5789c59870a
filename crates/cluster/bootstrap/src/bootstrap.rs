//! Brings a node into a cluster: it founds one, joins one, or continues in its own.
//!
//! First, nodes introduce themselves to each other. So each node knows which others are members before it asks to join.
//! If several nodes start at the same time, one founds a cluster and the others join it.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use slipring_discovery::{Discovery, StaticSeeds};
use slipring_layout_group::LayoutGroup;
use slipring_membership::{ClusterKey, Keyring};
use slipring_model::{BucketId, ClusterId, Error, NodeId, Position, limits};
use slipring_peering::{ClusterSecret, Peering};
use slipring_ring::{Layout, SealedAuthority, SettingValues, TokenEntry, Trust};
use slipring_security::Secret;
use slipring_storage::{Engine, MetaStore};
use slipring_tasks::Boxed;
use slipring_wire::Reply;
use tokio::sync::Notify;

use crate::courier::PeerCourier;
use crate::error::StartError;
use crate::identity::{Membership, SharedKeys};
use crate::introduction::{Introductions, Phase};
use crate::rival::Rivals;
use crate::ticket::ReturnTicket;

/// The zone of a node if its settings name none.
pub const DEFAULT_ZONE: &str = "default";
/// The founder's number in the layout group.
const FOUNDER: u64 = 1;
/// The time for which a founder listens for a cluster that lists its address. A member waits less than this before it
/// dials a silent address again.
const RIVALS_CALL: Duration = Duration::from_millis(800);

/// The cluster that a node founds, if it founds one.
pub struct Founding {
    /// Its id.
    pub cluster: ClusterId,
    /// The new cluster's key. It is used unless the operator sets a secret.
    pub key: ClusterKey,
    /// Seals the seeds of the new cluster's authorities.
    pub seal: Secret,
    /// The nonce for the first seed.
    pub nonce: [u8; 12],
    /// The number of nodes that start at the same time. If `None`, this node founds only when it has no nodes to join.
    pub expected: Option<NonZeroU32>,
    /// Whether this node founds a cluster although it has nodes to join. It does not if one of them is a member.
    pub is_founder: bool,
}

/// How the nodes of a cluster recognize each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protection {
    /// Each node may join. For simulations and tests.
    #[default]
    Open,
    /// A node needs a token to join, and this one has none.
    WithoutToken,
    /// A node needs a token to join, and this one has one. If it founds the cluster, others can join with the same token.
    WithToken,
}

/// The role that a node asks for when it joins or founds.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The number of bits of a position that name its partition, if this node founds a cluster.
    pub partition_bits: u8,
    /// The policy of the bucket `default`, if this node founds a cluster and it is not the usual one.
    pub default_policy: Option<slipring_model::BucketPolicy>,
    /// The copies of the bucket `cache`, if this node founds a cluster and they are not those of the preset.
    pub cache_replicas: Option<u8>,
    /// The number of reserved Redis databases, if this node founds a cluster.
    pub databases: u32,
    /// The settings of the cluster, if this node founds it.
    pub founding_settings: SettingValues,
    /// The node joins no cluster that has other values for these settings.
    pub required_settings: SettingValues,
    /// Its zone.
    pub zone: String,
    /// Its share of the data, relative to the others.
    pub weight: u32,
    /// Whether it joins as a spare.
    pub spare: bool,
    /// Whether it joins although another member has its address.
    pub as_new: bool,
    /// Whether it takes the place of a member with its address. Never together with `spare` or `as_new`.
    pub replace_self: bool,
    /// How the cluster recognizes its nodes.
    pub protection: Protection,
    /// Whether the node enters a cluster only if its clients need a login. A new cluster has no such users.
    pub needs_users: bool,
}

/// A node that belongs to a cluster.
pub struct Joined {
    /// This node's member of the layout group.
    pub group: LayoutGroup,
    /// The latest layout that it knows.
    pub layout: Arc<Layout>,
    /// The keys of the cluster's datagrams. `None` if operators set the secret on other nodes but not on this one.
    pub keys: Option<Keyring>,
}

/// Brings a node into its cluster, and admits other nodes.
pub struct Bootstrap {
    pub(crate) peering: Arc<Peering>,
    pub(crate) introductions: Arc<Introductions>,
    pub(crate) rivals: Rivals,
    pub(crate) wanted: Wanted,
    pub(crate) meta: MetaStore,
    /// The cluster's secret, if an operator has set one.
    secret: Option<ClusterSecret>,
    /// The cluster to which the node belonged when it started.
    membership: Option<Membership>,
    pub(crate) has_ticket: AtomicBool,
    /// Notified when a member answers that the cluster has given this node up.
    pub(crate) rejected: Arc<Notify>,
}

impl Bootstrap {
    /// Creates the bootstrap of a node with this identity.
    #[must_use]
    pub fn new(
        peering: Arc<Peering>,
        (meta, membership): (MetaStore, Option<Membership>),
        wanted: Wanted,
        secret: Option<ClusterSecret>,
    ) -> Self {
        let phase = membership.map_or(Phase::Joining, |membership| Phase::Member(membership.cluster));
        let introductions = Arc::new(Introductions::new(Arc::clone(&peering), meta.clone(), phase));
        Self {
            peering,
            introductions,
            rivals: Rivals::default(),
            wanted,
            meta,
            secret,
            membership,
            has_ticket: AtomicBool::new(false),
            rejected: Arc::default(),
        }
    }

    /// Continues in the node's cluster, joins one, or founds one.
    ///
    /// # Errors
    /// [`StartError`]. While no node answers, joining is retried without a limit.
    pub fn enter<'a>(
        &'a self,
        disk: &'a dyn Engine,
        seeds: &'a dyn Discovery,
        founding: Founding,
        group: slipring_layout_group::Settings,
    ) -> Boxed<'a, Result<Joined, StartError>> {
        Boxed::new(async move {
            let membership = match self.membership {
                Some(membership) => membership,
                None => {
                    check_no_records(disk)?;
                    match ReturnTicket::read(&self.meta)? {
                        Some(ticket) => self.join_again(&ticket, seeds).await?,
                        None => self.first_membership(seeds, &founding).await?,
                    }
                }
            };
            let known = Membership::admitted_to(&self.meta)?.ok_or(StartError::DamagedIdentity)?;
            let known = if known.cluster() == membership.cluster {
                known
            } else {
                known.cloned_as(membership.cluster)
            };
            let trust = &self.peering.own.trust;
            trust.set_seal(Membership::seal(&self.meta, self.secret.as_ref())?);
            trust.follow(&known);
            self.introductions.enter(Phase::Member(membership.cluster));
            if self.wanted.replace_self {
                self.report_rival();
            }
            self.peering.transport().set_cluster(membership.cluster);
            let group = self.start_group(membership, &known, group).await?;
            let agreed = group.layout().borrow().clone();
            // A recently admitted member may have applied only the beginning of the log.
            let layout =
                agreed.filter(|agreed| agreed.epoch() > known.epoch()).unwrap_or_else(|| Arc::new(known));
            if let Err(error) = self.check_no_original(&layout).await {
                group.shutdown().await;
                return Err(error);
            }
            Ok(Joined { group, keys: self.keys(&layout)?, layout })
        })
    }

    /// Whether this start of the node founded the cluster with this layout.
    #[must_use]
    pub fn has_founded(&self, layout: &Layout) -> bool {
        let own = layout.nodes().get(&self.peering.own.id);
        self.membership.is_none() && own.is_some_and(|entry| entry.raft_id == FOUNDER)
    }

    /// The keys of a cluster's datagrams. They come from the operator's secret, from the cluster's authority, or from the key
    /// that the founder created.
    fn keys(&self, layout: &Layout) -> Result<Option<Keyring>, StartError> {
        let cluster = layout.cluster();
        let agreed = self.peering.own.trust.gossip_keys(layout);
        Ok(match (&self.secret, agreed) {
            (Some(secret), _) => Some(secret.keyring(cluster)),
            (None, Some((first, second))) => Some(Keyring::new(cluster, &first, second.as_ref())),
            (None, None) => Membership::cluster_key(&self.meta)?.map(|key| Keyring::new(cluster, &key, None)),
        })
    }

    /// The key for an admitted node. `None` if operators set the secret.
    pub(crate) fn key_to_hand_over(&self) -> Option<[u8; 32]> {
        let key = Membership::cluster_key(&self.meta).ok().flatten();
        key.filter(|_| self.secret.is_none()).map(|key| key.0)
    }

    async fn first_membership(
        &self,
        seeds: &dyn Discovery,
        founding: &Founding,
    ) -> Result<Membership, StartError> {
        let expected = founding.expected.map(NonZeroU32::get);
        if self.wanted.spare && (seeds.is_empty() || expected.is_some() || founding.is_founder) {
            let message = "a spare holds nothing, so it cannot found a cluster: name a member to join, without expect, \
                           or start it without spare";
            return Err(StartError::Settings(message.to_owned()));
        }
        if founding.is_founder && expected.is_some() {
            let message = "with found, this node founds the cluster; with expect, another node may found it: give one \
                           of the two";
            return Err(StartError::Settings(message.to_owned()));
        }
        match expected {
            _ if founding.is_founder => self.found_alone(seeds, founding).await,
            None | Some(1) if seeds.is_empty() => self.found_alone(seeds, founding).await,
            _ if self.wanted.protection == Protection::WithoutToken && !seeds.is_empty() => {
                Err(StartError::NoToken)
            }
            None => self.join(seeds).await,
            Some(expected) if seeds.is_empty() => Err(StartError::Settings(format!(
                "{expected} nodes are expected, but there is no source for their addresses: name a source to join"
            ))),
            Some(expected) if expected as usize > limits::NODES_MAX => Err(StartError::Settings(format!(
                "expect = {expected} must lie in 1..={}",
                limits::NODES_MAX
            ))),
            Some(expected) => self.start_with_others(seeds, expected, founding).await,
        }
    }

    /// Founds a cluster. It does not if a node to join is a member, or if another cluster lists this node's address.
    /// With `replace_self`, it joins that cluster.
    async fn found_alone(
        &self,
        seeds: &dyn Discovery,
        founding: &Founding,
    ) -> Result<Membership, StartError> {
        self.rivals.begin_founding();
        let (survey, rival) =
            tokio::join!(self.introductions.survey(seeds.candidates().await), self.rivals.first(RIVALS_CALL));
        survey.check_not_refused()?;
        let may_return = self.wanted.replace_self && self.wanted.protection != Protection::WithoutToken;
        if let Some(member) = survey.members()?.first() {
            if may_return {
                return self.join(seeds).await;
            }
            let cluster = member.standing.cluster.unwrap_or_default().short();
            return Err(StartError::ClusterThere { address: member.address.clone(), cluster });
        }
        match rival {
            Some(rival) => match StaticSeeds::new([rival.address.clone()]) {
                Ok(member) if may_return => self.join(&member).await,
                _ => Err(StartError::AddressTaken(rival)),
            },
            None => self.found(founding),
        }
    }

    /// Answers a node that introduces itself.
    ///
    /// # Errors
    /// `Invalid`: the introduction cannot be read, or it describes another node.
    pub fn meet(&self, from: NodeId, introduction: &Bytes) -> Result<Reply, Error> {
        self.introductions.meet(from, introduction)
    }

    /// Stops the service to clients if a rival is confirmed.
    ///
    /// A node with `replace_self` may still join the rival. So it decides when it has a cluster. Both the confirmation
    /// and the entry into a cluster call this afterwards, so the later one sees both.
    pub(crate) fn report_rival(&self) {
        let own = self.introductions.cluster();
        let is_open = own.is_none() && self.wanted.replace_self;
        if let Some(rival) = self.rivals.confirmed().filter(|rival| !is_open && own != Some(rival.cluster)) {
            tracing::error!("this node answers no client: {rival}");
            self.peering.disputes.note_rival(rival.to_string());
        }
    }

    pub(crate) fn found(&self, founding: &Founding) -> Result<Membership, StartError> {
        if self.wanted.needs_users {
            return Err(StartError::NoUsers);
        }
        let membership = Membership { cluster: founding.cluster, raft_id: FOUNDER };
        let founder = (self.peering.own.id, self.descriptor().entry(FOUNDER));
        let mut layout = Layout::found(founding.cluster, self.wanted.partition_bits, founder)
            .founded_at(self.peering.time.agreed_ms())
            .with_settings(self.wanted.founding_settings.clone());
        if let Some(replicas) = self.wanted.cache_replicas {
            let refused =
                |refused| StartError::Settings(format!("the copies of the bucket cache: {refused}"));
            layout = layout.with_cache_replicas(replicas).map_err(refused)?;
        }
        if let Some(policy) = &self.wanted.default_policy {
            let refused =
                |refused| StartError::Settings(format!("the policy of the bucket default: {refused}"));
            layout = layout.with_default(policy).map_err(refused)?;
        }
        let layout = layout
            .with_databases(self.wanted.databases)
            .map_err(|refused| StartError::Settings(refused.to_string()))?;
        let gossip = self.secret.is_none().then(|| founding.key.clone());
        let (layout, seal) = match self.first_trust(founding)? {
            Some(trust) => (layout.trusting(trust), Some(founding.seal.clone())),
            None => (layout, None),
        };
        membership.keep(&self.meta, &layout, &SharedKeys { gossip, seal })?;
        tracing::info!(cluster = %founding.cluster.short(), "founded a new cluster");
        Ok(membership)
    }

    /// The authority of a new cluster, and the token of this node if others have it, too.
    fn first_trust(&self, founding: &Founding) -> Result<Option<Trust>, StartError> {
        let Some(token) = self.peering.own.trust.credentials.token() else { return Ok(None) };
        let Some((seed, authority)) = token.founding_authority() else {
            let cluster = token.cluster.map(|(cluster, _)| cluster.short()).unwrap_or_default();
            return Err(StartError::TokenOfCluster(cluster));
        };
        let sealed = founding.seal.seal(founding.nonce, &seed.0);
        let mut trust = Trust::new(SealedAuthority { id: authority.id(), sealed });
        if self.wanted.protection == Protection::WithToken {
            let hash = token.secret.hash();
            let entry = TokenEntry { hash, uses_left: None, expires_s: None, is_spare: false };
            trust.tokens.insert(token.id(), entry);
        }
        Ok(Some(trust))
    }

    pub(crate) fn keep(
        &self,
        membership: Membership,
        layout: &Layout,
        keys: &SharedKeys,
    ) -> Result<Membership, StartError> {
        membership.keep(&self.meta, layout, keys)?;
        Ok(membership)
    }

    async fn start_group(
        &self,
        membership: Membership,
        known: &Layout,
        settings: slipring_layout_group::Settings,
    ) -> Result<LayoutGroup, StartError> {
        let database = self.meta.database();
        let me = (self.peering.own.id, membership.raft_id);
        let courier = Arc::new(PeerCourier {
            peering: Arc::clone(&self.peering),
            rejected: Arc::clone(&self.rejected),
        });
        let failed = |error: slipring_layout_group::Error| StartError::Group(error.to_string());
        let is_agreed = LayoutGroup::has_state(&database).map_err(failed)?;
        if !is_agreed && membership.raft_id == FOUNDER {
            return LayoutGroup::found(database, settings, me, known.clone(), courier).await.map_err(failed);
        }
        LayoutGroup::resume_in(Some(membership.cluster), database, settings, me, courier)
            .await
            .map_err(failed)
    }
}

/// Checks that there are no records. A node without a cluster has not written any.
fn check_no_records(disk: &dyn Engine) -> Result<(), StartError> {
    for bucket in (0..limits::BUCKETS_MAX as u32).map(BucketId) {
        let mut has_any = false;
        disk.scan(bucket, Position(0)..=Position(u64::MAX), None, &mut |_, _, _| {
            has_any = true;
            false
        })?;
        if has_any {
            return Err(StartError::RecordsWithoutCluster);
        }
    }
    Ok(())
}
