//! Starts a node: creates its parts in the order in which they depend on each other.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::channels::Channels;
use prometheus_client::registry::Registry;
use slipring_accounts::Accounts;
use slipring_bootstrap::{
    Bootstrap, Founding, Identity, Joined, Protection, ReturnTicket, StartError, Wanted, register,
    run_authority, run_search, run_succession,
};
use slipring_clients::ClientLimits;
use slipring_discovery::Discovery;
use slipring_layout_group::LayoutGroup;
use slipring_membership::{ClusterKey, Keyring, Zone};
use slipring_model::{ClusterId, planted};
use slipring_peering::traces::Traces;
use slipring_peering::{
    AgreedTime, Entropy, GossipCarrier, GossipDependencies, Peering, ThisNode, run_clocks, start_gossip,
};
use slipring_raft_host::Shards;
use slipring_repair::{HeldPartitions, Repair};
use slipring_replica::Stores;
use slipring_requests::{Copies, EventSink, LocalNode, Ranges, RequestMetrics, Requests, Routing};
use slipring_ring::{Layout, NodeState, SettingValues};
use slipring_security::{Secret, Token};
use slipring_storage::CopyRecord;
use slipring_tasks::Tasks;
use slipring_transport::{Identity as TransportIdentity, Inbox};

use crate::added_metrics::AddedMetrics;
use crate::administrator::Administrator;
use crate::adopt::{check_own_start, prepare};
use crate::builder::{Builder, Entry, StartingNode, Storage};
use crate::cluster_settings::{ClusterSettings, EffectiveSettings};
use crate::conversions::BucketConversions;
use crate::fences::Fencer;
use crate::inbox::{Receiver, Starting};
use crate::move_progress::MoveTracker;
use crate::node::Node;
use crate::running::{NodeMetrics, Running};
use crate::service_table::ServiceTable;
use crate::settings::Settings;
use crate::write_observers::WriteObservers;

/// The first incarnation of a data directory.
const FIRST_START: u64 = 1;

/// The random values of one start, drawn in this order.
struct Draws {
    cluster: ClusterId,
    key: ClusterKey,
    gossip: u64,
    group: u64,
    boot: u64,
    seal: Secret,
    nonce: [u8; 12],
    /// The secret of a token that no other node has.
    token: Secret,
}

impl Draws {
    fn new(entropy: &Entropy) -> Self {
        let number = || u64::from_le_bytes(entropy.bytes());
        Self {
            cluster: ClusterId(entropy.bytes()),
            key: ClusterKey(entropy.bytes()),
            gossip: number(),
            group: number(),
            boot: number(),
            seal: Secret(entropy.bytes()),
            nonce: entropy.bytes(),
            token: Secret(entropy.bytes()),
        }
    }
}

/// Starts a node. It serves when this returns.
///
/// # Errors
/// [`StartError`]: no part of the node is left running.
pub(crate) async fn start(builder: Builder) -> Result<Node, StartError> {
    let Builder { settings, storage, transport, addresses, clock, entropy, .. } = builder;
    crate::check_settings(&settings).map_err(|error| StartError::Settings(error.to_string()))?;
    builder.services.check().map_err(StartError::Settings)?;
    let mut registry = Registry::with_prefix("slipring");
    let identity = Identity::begin(&storage.meta, &entropy)?;
    let held = Arc::new(HeldPartitions::open(&storage.meta)?);
    let draws = Draws::new(&entropy);
    let Entry { seeds, expected, is_founder, protection, needs_users, replace_self, token } = builder.entry;
    let ticket = ReturnTicket::read(&storage.meta)?;
    let returning = ticket.as_ref().filter(|_| identity.membership.is_none());
    let copy = CopyRecord::read(&storage.meta)?;
    let token = returning.and_then(ReturnTicket::token).or(token);
    let own_token = || Token { secret: draws.token.clone(), cluster: None };
    let token = token.or_else(|| (protection != Protection::Open).then(own_token));
    let trust = Arc::new(identity.trust(&storage.meta, token, builder.secret.as_ref())?);
    let own = ThisNode {
        trust: Arc::clone(&trust),
        id: identity.node,
        key: identity.key,
        storage: identity.storage,
        incarnation: identity.incarnation,
        boot: draws.boot,
        addresses,
        versions: builder.versions,
        holds_upgrade: builder.holds_upgrade,
        entropy: Arc::new(entropy),
    };
    let receiver = Arc::new(Receiver::default());
    let greeting = TransportIdentity {
        hello: own.hello(identity.membership.map(|membership| membership.cluster)),
        credentials: Arc::clone(&trust.credentials),
    };
    let paused = receiver.pause();
    let transport = transport(greeting, Arc::clone(&receiver) as Arc<dyn Inbox>)?;
    let time = AgreedTime::new(clock, own.id, own.incarnation == FIRST_START);
    let tasks = Tasks::new(&mut registry);
    let peering = Arc::new(Peering::new((own, time), transport, tasks, settings.follow, &mut registry));
    let Storage { meta, disk, memory, waits } = storage;
    let way = (meta.clone(), identity.membership);
    let mut wanted = Wanted {
        partition_bits: settings.partition_bits,
        default_policy: builder.default_policy,
        cache_replicas: builder.cache_replicas,
        databases: builder.databases,
        founding_settings: builder.chosen.of_new_cluster(),
        // To its operator, a node that returns only restarts.
        required_settings: if returning.is_some() { SettingValues::new() } else { builder.chosen.required() },
        zone: settings.zone.clone(),
        weight: settings.weight,
        spare: settings.spare,
        as_new: settings.as_new,
        replace_self: replace_self && !settings.spare && !settings.as_new,
        protection,
        needs_users,
    };
    if let Some(role) = returning.and_then(|ticket| ticket.role.clone()) {
        wanted = Wanted {
            zone: role.zone,
            weight: role.weight,
            spare: role.state == NodeState::Drained,
            ..wanted
        };
    }
    let starting = Arc::new(Starting {
        bootstrap: Arc::new(Bootstrap::new(Arc::clone(&peering), way, wanted, builder.secret)),
        stores: Arc::new(Stores::new((disk, memory), meta, waits, settings.background_share)),
        peering,
        group: OnceLock::new(),
    });
    receiver.start(&starting);
    drop(paused);
    let (seeds, is_founder) = match builder.guide {
        None => (seeds, is_founder),
        Some(guide) => {
            let transport = starting.peering.transport();
            let node = StartingNode {
                id: starting.peering.own.id,
                is_member: identity.membership.is_some() || returning.is_some(),
                is_founder,
                expects_others: expected.is_some(),
                sources: seeds,
                meta: starting.stores.meta.clone(),
                transport: Arc::clone(transport),
            };
            let members = guide(node).await.inspect_err(|_| transport.shutdown())?;
            (Arc::new(members) as Arc<dyn Discovery>, false)
        }
    };
    let founding = Founding {
        cluster: draws.cluster,
        key: draws.key,
        seal: draws.seal,
        nonce: draws.nonce,
        expected,
        is_founder,
    };
    starting.peering.starts.set_may_lack_writes(copy.as_ref().is_some_and(CopyRecord::may_lack_writes));
    // Planted bug: a copy votes in the layout group as if it had all that its original has acknowledged.
    let is_copy = copy.as_ref().is_some_and(CopyRecord::doubts_layout) && !planted("TrustCopiedLayout");
    let group = slipring_layout_group::Settings { seed: draws.group, is_copy, ..builder.group };
    let disk = starting.stores.disk.as_ref();
    let joined = starting.bootstrap.enter(disk, seeds.as_ref(), founding, group).await;
    let Joined { group, layout, keys } = joined.inspect_err(|_| starting.peering.transport().shutdown())?;
    let own_settings = builder.chosen.own;
    let checked = async {
        starting.bootstrap.check_not_given_up(&layout)?;
        // A program would otherwise get a node that ends a moment later.
        if identity.membership.is_some() && ClusterSettings::of(&layout, &own_settings).replace_after_ms > 0 {
            starting.bootstrap.ask_whether_given_up(&layout).await?;
        }
        with_supported_minimum(&starting, &group, layout, &seeds).await
    };
    let layout = match checked.await {
        Ok(layout) => layout,
        Err(error) => {
            group.shutdown().await;
            starting.peering.transport().shutdown();
            return Err(error);
        }
    };
    let cluster_settings = EffectiveSettings::new(own_settings, &layout);
    if cluster_settings.get().serve_alone {
        starting.peering.starts.allow_alone();
    }
    // The cluster has admitted a new node before it can know its versions. As a dead member it would block the moves, so it runs
    // without services until it has left.
    let refusal =
        layout.check_services(&builder.services.versions).err().filter(|_| identity.membership.is_none());
    let services = if refusal.is_some() { ServiceTable::default() } else { builder.services };
    let (requests, log_entries) = ((services, builder.clients), builder.shard_log_entries);
    let timeouts = settings.timeouts(builder.script_timeout);
    let parts = Parts {
        settings,
        timeouts,
        held,
        requests,
        log_entries,
        leaf_records: builder.leaf_records,
        cluster_settings,
        is_copy: copy.is_some(),
        registry,
    };
    match run((&starting, &receiver), parts, (group.clone(), layout)) {
        Ok(running) => {
            if refusal.is_none() {
                builder.alarms.start(Node::new(Arc::clone(&running)));
            }
            start_workers(&running, seeds, protection, builder.purge_interval);
            let tasks = &running.local.peering.tasks;
            if let Some(record) = copy {
                tasks.run("confirmation of a copy", Arc::clone(&running).run_copy_confirmation(record));
            }
            if let Some((former, ticket)) = builder.former.zip(ticket) {
                tasks.run("former stores", Arc::clone(&running).run_former(former, ticket));
            }
            if let Some(reason) = refusal {
                return Err(withdraw(Node::new(running), reason).await);
            }
            let listing = Arc::clone(&running).run_service_list(builder.lists_services);
            running.local.peering.tasks.run("list of services", listing);
            gossip(&running, builder.gossip, keys, draws.gossip);
            let node = Node::new(running);
            builder.on_start.into_iter().for_each(|start| start(&node));
            Ok(node)
        }
        Err(error) => {
            group.shutdown().await;
            starting.peering.transport().shutdown();
            Err(error)
        }
    }
}

/// Returns a layout whose minimum protocol version lets this node write all that it knows.
async fn with_supported_minimum(
    starting: &Starting,
    group: &LayoutGroup,
    layout: Arc<Layout>,
    sources: &Arc<dyn Discovery>,
) -> Result<Arc<Layout>, StartError> {
    if !starting.bootstrap.skips_release(&layout) {
        return Ok(layout);
    }
    let group = starting.group.get_or_init(|| group.clone());
    starting.bootstrap.raise_minimum(group, layout, Arc::clone(sources)).await
}

/// Takes a new node out of its cluster again, and stops it.
async fn withdraw(node: Node, reason: String) -> StartError {
    let outcome = match node.leave().await {
        Ok(()) => "This node has left the cluster again, so that program needs an empty directory".to_owned(),
        Err(error) => error.message.into_owned(),
    };
    // The reason for the stop tells more than an error of it.
    let _ = node.shutdown().await;
    StartError::Settings(format!("{reason}. {outcome}"))
}

/// Starts gossip, if the node has a carrier and the cluster's key.
fn gossip(running: &Running, carrier: Option<GossipCarrier>, keys: Option<Keyring>, seed: u64) {
    let (local, settings) = (&running.local, &running.settings);
    let Some(carrier) = carrier else { return };
    let Some(keys) = keys else {
        return tracing::warn!(
            "this node has no cluster key, so it takes no part in gossip: the other nodes have the \
             cluster's secret in their configuration; set the same secret on this node"
        );
    };
    let dependencies = GossipDependencies {
        carrier,
        keys,
        seed,
        settings: settings.membership.clone(),
        zone: Zone::new(&settings.zone).expect("a zone of the settings has at most 64 bytes"),
        meta: local.stores.meta.clone(),
    };
    start_gossip(&local.peering, dependencies);
}

/// The parts of a node that are used only once it belongs to a cluster.
struct Parts {
    settings: Settings,
    timeouts: slipring_requests::Timeouts,
    held: Arc<HeldPartitions>,
    requests: (ServiceTable, ClientLimits),
    log_entries: u64,
    leaf_records: usize,
    cluster_settings: EffectiveSettings,
    is_copy: bool,
    registry: Registry,
}

/// Creates the running node after it has joined. When this returns, the node works with the cluster's layout.
fn run(
    (starting, receiver): (&Arc<Starting>, &Receiver),
    parts: Parts,
    (group, layout): (LayoutGroup, Arc<Layout>),
) -> Result<Arc<Running>, StartError> {
    let Parts {
        settings,
        timeouts,
        held,
        requests,
        log_entries,
        leaf_records,
        cluster_settings,
        is_copy,
        mut registry,
    } = parts;
    let (peering, stores) = (Arc::clone(&starting.peering), Arc::clone(&starting.stores));
    let me = peering.own.id;
    let entry = layout.nodes().get(&me).ok_or(StartError::Removed)?;
    check_own_start(&starting.bootstrap, &peering, entry).map_err(StartError::Group)?;
    layout.check_services(&requests.0.versions).map_err(StartError::Settings)?;
    let view = prepare(&stores, &held, me, None, &layout).map_err(StartError::Group)?;
    view.raise_fences(peering.own.incarnation);
    let routing = Arc::new(Routing::new(group, Arc::clone(&view)));
    let channels = Arc::new(Channels::new(Arc::clone(&peering), timeouts.request));
    let events = Arc::clone(&channels) as Arc<dyn EventSink>;
    let traces = Traces::new(Arc::clone(&peering), &mut registry);
    let local = LocalNode {
        me,
        peering,
        stores,
        routing,
        timeouts,
        events,
        traces,
        expired_keys: Default::default(),
        evicted_keys: Default::default(),
        bucket_counters: Default::default(),
    };
    registry.register("expired_keys", "Values dropped because they had expired", local.expired_keys.clone());
    registry.register(
        "evicted_keys",
        "Keys evicted from caches and from strong buckets",
        local.evicted_keys.clone(),
    );
    let shards = Shards::new(&local, log_entries, &mut registry)?;
    let repair =
        Arc::new(Repair::new(&local, Arc::clone(&shards), Arc::clone(&held), leaf_records, &mut registry)?);
    let metrics = RequestMetrics::register(&mut registry);
    let (services, limits) = requests;
    let requests = (services.of_peers(), limits);
    let running = Arc::new(Running {
        requests: Arc::new(Requests::new(local.clone(), requests, repair.hint_sink(), metrics)),
        copies: Arc::new(Copies::new(local.clone())),
        channels,
        ranges: Arc::new(Ranges::new(local.clone(), repair.hint_sink(), Arc::clone(&shards) as _)),
        repair,
        shards,
        held,
        services,
        bootstrap: Arc::clone(&starting.bootstrap),
        silences: parking_lot::Mutex::default(),
        archived_logs: Default::default(),
        last_flush: Default::default(),
        objection: parking_lot::Mutex::default(),
        move_tracker: MoveTracker::default(),
        cluster_settings,
        former_alert: parking_lot::Mutex::default(),
        is_unconfirmed_copy: is_copy.into(),
        distinct_times: crate::distinct_times::DistinctTimes::default(),
        has_disk_key: false.into(),
        departure: parking_lot::Mutex::default(),
        accounts: Accounts::default(),
        added_metrics: AddedMetrics::default(),
        write_observers: WriteObservers::default(),
        applications: parking_lot::RwLock::default(),
        metrics: NodeMetrics::new(registry),
        creating: tokio::sync::Mutex::new(()),
        stopping: tokio::sync::watch::Sender::new(false),
        settings,
        local,
    });
    running.count_layout(&view);
    running.adopt_users(&layout);
    receiver.run(&running);
    running.local.peering.adopt(&layout);
    Ok(running)
}

/// Returns once requests use a layout with this start. An earlier one may lack the switch of a conversion, whose seal the node has
/// forgotten.
fn own_start_adopted(local: LocalNode) -> slipring_tasks::Boxed<'static, ()> {
    slipring_tasks::Boxed::new(async move {
        let has_start = |_: &u64| {
            let view = local.routing.load();
            view.layout
                .nodes()
                .get(&local.me)
                .is_some_and(|entry| entry.incarnation >= local.peering.own.incarnation)
        };
        let _has_stopped = local.routing.epochs().wait_for(has_start).await.is_err();
    })
}

/// Starts the workers of every part.
fn start_workers(
    running: &Arc<Running>,
    sources: Arc<dyn Discovery>,
    protection: Protection,
    purge_interval: Option<Duration>,
) {
    let (local, settings) = (&running.local, &running.settings);
    let (peering, tasks) = (|| Arc::clone(&local.peering), &local.peering.tasks);
    running.requests.start(Duration::from_millis(settings.sync_interval_ms));
    running.shards.start(&running.requests);
    tasks.run("layout", Arc::clone(running).run_follower());
    tasks.run("demand for events", Arc::clone(&running.channels).run());
    tasks.run("clocks", run_clocks(peering()));
    tasks.run("layout group watch", Arc::clone(running).run_group_watch());
    tasks.run("observation of members", Arc::clone(running).run_observer());
    tasks.run("reconciler", Arc::clone(running).run_reconciler());
    tasks.run("settings", Arc::clone(running).run_settings_comparison());
    tasks.run("greetings", Arc::clone(running).run_greetings());
    tasks.run(
        "registration",
        register(peering(), local.routing.group().clone(), own_start_adopted(local.clone())),
    );
    if protection != Protection::Open {
        tasks.run("authority", run_authority(peering(), local.routing.group().clone()));
    }
    match Administrator::stored(&local.stores.meta) {
        Ok(Some(next)) => tasks.run("administrator", next.apply(Node::new(Arc::clone(running)))),
        Ok(None) => {}
        Err(error) => tracing::error!(
            error,
            "the administrator is not restored, because its record cannot be read: stop the node, and run \
             `slipring recover --admin` again"
        ),
    }
    let mut intervals = settings.intervals();
    intervals.purge = purge_interval.unwrap_or(intervals.purge);
    running.repair.start(&running.requests, intervals);
    BucketConversions(&Node::new(Arc::clone(running))).start();
    Fencer::start(Node::new(Arc::clone(running)));
    tasks.run("succession", run_succession(Arc::clone(&running.bootstrap), local.routing.group().clone()));
    tasks.run("search", run_search(Arc::clone(&running.bootstrap), local.routing.group().clone(), sources));
}
