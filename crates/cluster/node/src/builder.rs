//! Builds and starts a node: it founds a cluster, joins one, or continues in its own.

mod guide;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use slipring_bootstrap::{Identity, Membership, Protection, StartError};
use slipring_clients::ClientLimits;
use slipring_discovery::{Discovery, StaticSeeds};
use slipring_model::{BucketPolicy, ClusterId, StorageId, Versions, limits};
use slipring_peering::{Clock, ClusterSecret, Datagrams, Entropy, GossipCarrier, SystemClock};
use slipring_replica::DiskWaits;
use slipring_ring::Addresses;
use slipring_security::Token;
use slipring_service::{Consistency, Service};
use slipring_storage::{Engine, MemoryEngine, MetaStore};
use slipring_transport::{Identity as TransportIdentity, Inbox, Transport};
use slipring_wire::PROTOCOL_VERSIONS;

use crate::alarms::AlarmServices;
use crate::cluster_settings::ChosenSettings;
use crate::former::FormerStores;
use crate::node::Node;
use crate::service_table::ServiceTable;
use crate::settings::Settings;
use crate::start::start;
use guide::Guide;

pub use guide::StartingNode;

/// Starts a node's transport, given the node's greeting and key, and the receiver of its messages.
pub type TransportFactory =
    Box<dyn FnOnce(TransportIdentity, Arc<dyn Inbox>) -> Result<Arc<dyn Transport>, StartError> + Send>;

type AddService = Box<dyn FnOnce(&mut ServiceTable) + Send>;
type OnStart = Box<dyn FnOnce(&Node) + Send>;

/// The configuration of a node before its start.
pub struct Builder {
    pub(crate) settings: Settings,
    pub(crate) storage: Storage,
    pub(crate) transport: TransportFactory,
    pub(crate) addresses: Addresses,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Entropy,
    pub(crate) entry: Entry,
    pub(crate) guide: Option<Guide>,
    pub(crate) services: ServiceTable,
    pub(crate) alarms: AlarmServices,
    /// They are added after all others.
    pub(crate) built_in: Vec<AddService>,
    pub(crate) on_start: Vec<OnStart>,
    pub(crate) group: slipring_layout_group::Settings,
    pub(crate) gossip: Option<GossipCarrier>,
    pub(crate) secret: Option<ClusterSecret>,
    pub(crate) clients: ClientLimits,
    pub(crate) versions: Versions,
    pub(crate) holds_upgrade: bool,
    pub(crate) chosen: ChosenSettings,
    pub(crate) former: Option<Arc<dyn FormerStores>>,
    pub(crate) lists_services: bool,
    pub(crate) default_policy: Option<BucketPolicy>,
    pub(crate) cache_replicas: Option<u8>,
    pub(crate) databases: u32,
    pub(crate) shard_log_entries: u64,
    pub(crate) script_timeout: Duration,
    pub(crate) leaf_records: usize,
    pub(crate) purge_interval: Option<Duration>,
}

/// How a node enters a cluster.
pub(crate) struct Entry {
    pub(crate) seeds: Arc<dyn Discovery>,
    pub(crate) expected: Option<NonZeroU32>,
    pub(crate) is_founder: bool,
    pub(crate) protection: Protection,
    pub(crate) needs_users: bool,
    pub(crate) replace_self: bool,
    pub(crate) token: Option<Token>,
}

/// The stores of a node.
pub(crate) struct Storage {
    pub(crate) meta: MetaStore,
    pub(crate) disk: Arc<dyn Engine>,
    pub(crate) memory: Arc<dyn Engine>,
    pub(crate) waits: DiskWaits,
}

impl Node {
    /// The cluster to which the node with this store already belongs, if any. Starts nothing.
    ///
    /// # Errors
    /// [`StartError::Storage`] and [`StartError::DamagedIdentity`].
    pub fn cluster_in(meta: &MetaStore) -> Result<Option<ClusterId>, StartError> {
        Ok(Membership::read(meta)?.map(|membership| membership.cluster))
    }

    /// The identity of the data directory with this store. Creates one in an empty store. Starts nothing.
    ///
    /// # Errors
    /// [`StartError::Storage`] and [`StartError::DamagedIdentity`].
    pub fn storage_in(meta: &MetaStore) -> Result<StorageId, StartError> {
        Identity::storage(meta)
    }

    /// Limits moves, repair and scrub to `percent` of all processors whenever this node serves clients, from now on.
    /// With `None`, they take the time that requests leave. Replaces [`Settings::background_share`].
    pub fn set_background_cap(&self, percent: Option<u32>) {
        self.running.local.stores.budget.set_cap(percent);
    }

    /// Creates a builder for a node with these stores. Other nodes reach it through this transport at `addresses`.
    #[must_use]
    pub fn builder(
        settings: Settings,
        meta: MetaStore,
        disk: Arc<dyn Engine>,
        addresses: Addresses,
        transport: TransportFactory,
    ) -> Builder {
        Builder {
            settings,
            storage: Storage {
                meta,
                disk,
                memory: Arc::new(MemoryEngine::new()),
                waits: DiskWaits::OnThread,
            },
            transport,
            addresses,
            clock: Arc::new(SystemClock),
            entropy: Entropy::System,
            entry: Entry {
                seeds: Arc::new(StaticSeeds::default()),
                expected: None,
                is_founder: false,
                protection: Protection::default(),
                needs_users: false,
                replace_self: false,
                token: None,
            },
            guide: None,
            services: ServiceTable::default(),
            alarms: AlarmServices::default(),
            built_in: Vec::new(),
            on_start: Vec::new(),
            // Fewer heartbeats let an idle node sleep. The default of the type stays, because programs combine it with short elections.
            group: slipring_layout_group::Settings { heartbeat_ms: 200, ..Default::default() },
            gossip: None,
            secret: None,
            clients: ClientLimits::default(),
            versions: PROTOCOL_VERSIONS,
            holds_upgrade: false,
            chosen: ChosenSettings::default(),
            former: None,
            lists_services: false,
            default_policy: None,
            cache_replicas: None,
            databases: 0,
            shard_log_entries: limits::SHARD_LOG_ENTRIES,
            script_timeout: Duration::from_millis(limits::SCRIPT_TIMEOUT_MS_DEFAULT),
            leaf_records: slipring_repair::LEAF_RECORDS,
            purge_interval: None,
        }
    }
}

impl Builder {
    /// Runs `service` on the buckets that name it.
    #[must_use]
    pub fn service<S: Service>(mut self, service: &'static S) -> Self {
        self.services.add(service);
        if const { S::HAS_ALARMS } {
            const {
                let is_strong = matches!(S::NEEDS, Consistency::Linearizable);
                assert!(
                    !S::HAS_ALARMS || is_strong && S::BUCKET.is_some(),
                    "a service with `HAS_ALARMS` needs a `BUCKET`, and `NEEDS = Consistency::Linearizable`"
                );
            }
            self.alarms.add(service);
        }
        self
    }

    /// Tells the layout the services of this node at once, because they are not those of the server. Otherwise the node does so when
    /// it notices a difference.
    #[must_use]
    pub fn list_services(mut self) -> Self {
        self.lists_services = true;
        self
    }

    /// As [`Builder::service`], unless the program has a service of its own with that name.
    #[must_use]
    pub fn built_in<S: Service>(mut self, service: &'static S) -> Self {
        self.built_in.push(Box::new(|services| services.add_unless_named(service)));
        self
    }

    /// Runs a service that only gateways call. It has no JSON route, so its requests may say the permissions of their client.
    #[must_use]
    pub fn internal<S: Service>(mut self, service: &'static S) -> Self {
        self.services.add_internal(service);
        self
    }

    /// Lets the node run the commands that the gateways of its peers forward.
    #[must_use]
    pub fn commands<C: crate::Commands>(
        mut self,
        decode: impl Fn(&bytes::Bytes) -> Result<C, slipring_model::Error> + Send + Sync + 'static,
    ) -> Self {
        self.services.add_commands(decode);
        self
    }

    /// Calls `start` with the running node, before [`Builder::start`] returns. An [`Application`](crate::Application) begins there.
    #[must_use]
    pub fn on_start(mut self, start: impl FnOnce(&Node) + Send + 'static) -> Self {
        self.on_start.push(Box::new(start));
        self
    }

    /// Calls [`Node::set_background_cap`] at the start.
    #[must_use]
    pub fn background_cap(self, percent: Option<u32>) -> Self {
        self.on_start(move |node| node.set_background_cap(percent))
    }

    /// The policy of the bucket `default`, if this node founds the cluster.
    #[must_use]
    pub fn default_policy(mut self, policy: BucketPolicy) -> Self {
        self.default_policy = Some(policy);
        self
    }

    /// The copies of each key in the bucket `cache`, if this node founds the cluster. `None` keeps those of the preset.
    #[must_use]
    pub fn cache_replicas(mut self, replicas: Option<u8>) -> Self {
        self.cache_replicas = replicas;
        self
    }

    /// Reserves the Redis databases below `count`, if this node founds the cluster. At its first use, each gets a bucket with the
    /// policy of `default`.
    #[must_use]
    pub fn databases(mut self, count: u32) -> Self {
        self.databases = count;
        self
    }

    /// The time for which a script or a command on collections may run on this node, up to an hour. A quorum bucket allows at
    /// most half of the request timeout, and one second for a script.
    #[must_use]
    pub fn script_timeout(mut self, timeout: Duration) -> Self {
        self.script_timeout = timeout.min(Duration::from_millis(limits::SCRIPT_TIMEOUT_MS_MAX));
        self
    }

    /// The past entries that the logs of a strong bucket keep on this node, for watchers and for replicas that return.
    #[must_use]
    pub fn shard_log_entries(mut self, entries: u64) -> Self {
        self.shard_log_entries = entries;
        self
    }

    /// An exchange divides no range with at most `records` records. With a low number, a test of few keys reaches every step.
    #[must_use]
    pub fn leaf_records(mut self, records: usize) -> Self {
        self.leaf_records = records;
        self
    }

    /// The time between two rounds of the purge. With a short one, a test sees traces go between its faults.
    #[must_use]
    pub fn purge_interval(mut self, interval: Duration) -> Self {
        self.purge_interval = Some(interval);
        self
    }

    /// The protocol versions that this node speaks with other nodes. By default, they are those of the build. Tests
    /// imitate several builds in one cluster.
    #[must_use]
    pub fn versions(mut self, versions: Versions) -> Self {
        self.versions = versions;
        self
    }

    /// Protects the cluster: a node joins it only with a token, and members know each other by certificates.
    ///
    /// `token` admits this node. If the node founds the cluster, others can join with the same founding token. Without this
    /// call each node may join, which only tests should allow.
    #[must_use]
    pub fn protect(mut self, token: Option<Token>) -> Self {
        self.entry.protection =
            if token.is_some() { Protection::WithToken } else { Protection::WithoutToken };
        self.entry.token = token;
        self
    }

    /// Founds no cluster, and joins one only if its clients need a login. For a node with client ports that other machines reach.
    /// The setting has no effect once the node has joined.
    #[must_use]
    pub fn need_users(mut self, needs_users: bool) -> Self {
        self.entry.needs_users = needs_users;
        self
    }

    /// Joins the cluster of one of the nodes that `seeds` returns. If `seeds` is empty, the node founds a cluster.
    ///
    /// After it has joined, the node searches here for missing members, because they may have moved.
    #[must_use]
    pub fn join(mut self, seeds: impl Discovery) -> Self {
        self.entry.seeds = Arc::new(seeds);
        self
    }

    /// Lets `guide` decide at each start which nodes to join, in place of [`Builder::join`] and [`Builder::found`].
    #[must_use]
    pub fn guide(mut self, guide: Guide) -> Self {
        self.guide = Some(guide);
        self
    }

    /// Expects `nodes` nodes to start at the same time, including this one. One of them founds a cluster when all are
    /// present, and the others join it.
    ///
    /// If one of them is already a member of a cluster, the others join that cluster. At most one node founds a cluster
    /// if fewer than twice as many nodes start. The node announces itself at its sources. The setting has no effect
    /// once the node has joined.
    #[must_use]
    pub fn expect(mut self, nodes: Option<NonZeroU32>) -> Self {
        self.entry.expected = nodes;
        self
    }

    /// Sets how much of the node clients may use.
    #[must_use]
    pub fn clients(mut self, limits: ClientLimits) -> Self {
        self.clients = limits;
        self
    }

    /// Founds a cluster although there are nodes to join. It does not if one of them is a member of a cluster.
    ///
    /// The setting has no effect once the node has joined.
    #[must_use]
    pub fn found(mut self, is_founder: bool) -> Self {
        self.entry.is_founder = is_founder;
        self
    }

    /// Takes the place of the member with this node's peer address, if this node has an empty data directory.
    ///
    /// The node joins as a spare. When that member is down and its loss costs no data, the node gets its zone, weight and
    /// partitions. The setting has no effect with `spare` or `as_new`, or once the node has joined.
    #[must_use]
    pub fn replace_self(mut self, replace_self: bool) -> Self {
        self.entry.replace_self = replace_self;
        self
    }

    /// Keeps the cluster from writing anything that the previous release cannot read, so that its nodes can return to it.
    ///
    /// The layout stores the hold, so it outlasts restarts. Only `slipring upgrade finish` ends it.
    #[must_use]
    pub fn hold_upgrade(mut self, holds: bool) -> Self {
        self.holds_upgrade = holds;
        self
    }

    /// The values of this node for the [settings of its cluster](crate::ClusterSettings). They must be valid.
    #[must_use]
    pub fn cluster_settings(mut self, chosen: ChosenSettings) -> Self {
        self.chosen = chosen;
        self
    }

    /// Adds one own value to those of [`Builder::cluster_settings`].
    #[must_use]
    pub fn cluster_setting(mut self, name: &str, value: impl Into<serde_json::Value>) -> Self {
        self.chosen.own.insert(name.to_owned(), value.into());
        self
    }

    /// The stores of the node that this one was before, if its meta store has a [`ReturnTicket`](crate::ReturnTicket).
    #[must_use]
    pub fn former_stores(mut self, former: Arc<dyn FormerStores>) -> Self {
        self.former = Some(former);
        self
    }

    /// Reads the wall-clock time from `clock`.
    #[must_use]
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// Takes random ids from `entropy`.
    #[must_use]
    pub fn entropy(mut self, entropy: Entropy) -> Self {
        self.entropy = entropy;
        self
    }

    /// Sets how the node waits for its disk.
    #[must_use]
    pub fn disk_waits(mut self, waits: DiskWaits) -> Self {
        self.storage.waits = waits;
        self
    }

    /// Stores memory buckets in this engine.
    #[must_use]
    pub fn memory(mut self, memory: Arc<dyn Engine>) -> Self {
        self.storage.memory = memory;
        self
    }

    /// Runs the layout group with these settings.
    #[must_use]
    pub fn group(mut self, group: slipring_layout_group::Settings) -> Self {
        self.group = group;
        self
    }

    /// Sends gossip through these datagrams. Without them, the node takes no part in gossip.
    #[must_use]
    pub fn datagrams(mut self, datagrams: Arc<dyn Datagrams>) -> Self {
        self.gossip = Some(GossipCarrier::Socket(datagrams));
        self
    }

    /// Sends gossip over the connections between members, in place of datagrams.
    #[must_use]
    pub fn gossip_over_connections(mut self) -> Self {
        self.gossip = Some(GossipCarrier::Connections);
        self
    }

    /// Sets the cluster's secret, which all nodes must share. Without it, the node uses the key that the founder
    /// created.
    #[must_use]
    pub fn secret(mut self, secret: Option<ClusterSecret>) -> Self {
        self.secret = secret;
        self
    }

    /// Starts the node. It serves when this returns.
    ///
    /// # Errors
    /// [`StartError`]. While no seed can be reached, joining is retried. It fails when all nodes that answer refuse.
    pub fn start(mut self) -> BoxFuture<'static, Result<Node, StartError>> {
        self.built_in.drain(..).for_each(|add| add(&mut self.services));
        Box::pin(start(self))
    }
}
