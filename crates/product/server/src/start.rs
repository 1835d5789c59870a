//! Runs a node: locks its directory, binds the ports, joins the cluster, and serves until a signal stops it.

mod report;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::future::OptionFuture;
use slipring_apps::blobs;
use slipring_apps::envoy::Domains;
use slipring_apps::federation::Federation;
use slipring_client::local::Description;
use slipring_client::output::note;
use slipring_discovery::Discovery;
use slipring_http::Hosts;
use slipring_node::security::ClientListener;
use slipring_node::{Builder, Node, StartError, UdpDatagrams};
use slipring_ring::Addresses;
use slipring_storage::{
    DataDir, Engine, KeyRecords, MemoryEngine, MetaStore, Observer, RecordKey, WatchedEngine,
};
use slipring_telemetry::Exporter;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use self::report::{OptionalAddresses, note_ignored, note_join, report_started, sentinel_address};
use crate::announced;
use crate::give_back;
use crate::initial_password;
use crate::inputs::{self, Inputs};
use crate::join_token;
use crate::loading::Loading;
use crate::local_socket::{self, Gateways};
use crate::open_files::{self, Connections};
use crate::owner::Owner;
use crate::panics;
use crate::port_tls::{self, PortTls};
use crate::ports::{self, ClientPorts};
use crate::reachable::{self, GuardedSources};
use crate::reload::{Configuration, Reload, Resize};
use crate::s3_port::S3Port;
use crate::settings::{Origin, Settings};
use crate::threads::Threads;
use crate::warm_up::WarmUp;

/// The time limit for the cluster's agreement to a start, and the interval of checks.
const AGREEMENT_PATIENCE: Duration = Duration::from_secs(5);
const AGREEMENT_INTERVAL: Duration = Duration::from_millis(5);
/// The interval of warnings about missing passwords.
const REMINDER_INTERVAL: Duration = Duration::from_secs(3_600);
/// A node that stops waits so long for the HTTP requests that have begun.
const BODY_PATIENCE: Duration = Duration::from_secs(2);
/// The longest time that a new node waits for its share before it serves.
const SHARE_PATIENCE: Duration = Duration::from_secs(5);

/// Options for a process that starts and supervises the node.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Supervision {
    /// Write the node's addresses to this JSON file when the node is ready.
    #[arg(long, value_name = "FILE", help_heading = "Supervision", hide_short_help = true)]
    ready_file: Option<PathBuf>,
    /// Stop when standard input closes, which means that the parent process has ended.
    #[arg(long, help_heading = "Supervision", hide_short_help = true)]
    exit_with_stdin: bool,
}

/// The signals that stop a node.
struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    fn new() -> std::io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Runs a node until it stops.
pub(crate) fn run(configuration: Configuration, supervision: &Supervision) -> anyhow::Result<()> {
    crate::machine_memory::check(crate::machine_memory::bytes())?;
    let (settings, origins) = (configuration.settings.clone(), configuration.origins.clone());
    let _owner = Owner::of(&settings.data);
    let serving = async { serve(&settings, &origins, supervision, Reload::new(configuration)?).await };
    Threads::start(settings.workers)?.block_on(serving).map_err(|error| Origin::blame(&origins, error))
}

async fn serve(
    settings: &Settings,
    origins: &[Origin],
    supervision: &Supervision,
    reload: Reload,
) -> anyhow::Result<()> {
    let inputs = Inputs::read(settings)?;
    let mut connections = connections(settings)?;
    let directory = crate::data_dir::claim(settings)?;
    let warm_up = WarmUp::begin();
    let ports = ports::bind(settings).await?;
    let (addresses, listens) = (announced::addresses(settings, &ports.listens()?)?, ports.peer.local_addr()?);
    let s3 = S3Port::new(ports.s3, &addresses, &mut connections)?;
    let optional =
        OptionalAddresses { s3: s3.address(), sentinel: sentinel_address(&ports.clients, &addresses)? };
    let loading = Loading::begin(ports.clients, reload.tls());
    let (seeds, boards) = inputs::sources(settings, Some(directory.path()))?;
    let rendezvous = Arc::new(inputs::rendezvous(settings, Some(directory.path()))?);
    let Stores { disk, memory, meta, changes, resize } = Stores::open(settings, &directory)?;
    let is_member = Node::cluster_in(&meta)?.is_some();
    reachable::check_member(settings, &meta).await?;
    note_join(settings, &seeds, &meta)?;
    let (seeds, mut stop) = (GuardedSources::new(seeds, settings, is_member), StopSignals::new()?);
    let transport = ports::transport(settings, ports.peer, connections.peers)?;
    let builder = Node::builder(settings.node()?, meta, disk, addresses, transport);
    let builder = match ports.gossip {
        Some(socket) => builder.datagrams(Arc::new(UdpDatagrams::new(socket)?)),
        None => builder.gossip_over_connections(),
    };
    let builder = builder
        .memory(memory)
        .clients(settings.clients(connections))
        .protect(join_token::of(settings, is_member)?)
        .need_users(inputs.needs_users(settings))
        .default_policy(settings.default_policy()?)
        .cache_replicas(settings.cache_replicas()?)
        .databases(settings.databases)
        .script_timeout(Duration::from_millis(settings.script_timeout_ms))
        .replace_self(settings.replace_self)
        .hold_upgrade(settings.hold_upgrade)
        .background_cap(settings.background_cap)
        .secret(inputs.secret);
    let started = tokio::select! {
        started = join_and_wait(with_applications(builder, settings, &directory), settings, &seeds, inputs.password) => {
            started.map(Some).map_err(Into::into)
        }
        error = seeds.refused() => Err(error),
        () = stop.next() => Ok(None),
    };
    drop(warm_up);
    let Ok(Some(node)) = started else {
        // With --expect, a node is registered before it serves.
        seeds.withdraw().await;
        return started.map(drop);
    };
    if let Err(error) = check_users(settings, &node) {
        seeds.withdraw().await;
        node.shutdown().await?;
        return Err(error);
    }
    let (tls, mut helpers) = (reload.tls(), vec![reload.spawn(node.clone(), resize)]);
    let tls = if settings.is_tls_automatic() { of_cluster(&node, settings, &mut helpers)? } else { tls };
    let exporter = export(&node, settings, origins)?;
    let (stopping, is_stopping) = watch::channel(false);
    let listeners = (loading.end().await?, s3);
    let options = (settings, inputs.limits.domains.clone(), tls);
    let [http, ports @ ..] = &mut serve_clients(&node, listeners, options, changes, &is_stopping)?;
    helpers.push(tokio::spawn(inputs.limits.watch(node.clone())));
    helpers.extend(help(settings, &node));
    seeds.announce(&node.addresses().peer);
    boards.announce(&node.addresses().peer);
    rendezvous.announce(&node.addresses().peer);
    Federation::of(&node)?.set_rendezvous(Arc::clone(&rendezvous));
    note_ignored(settings, origins, &node);
    report_started(&node, settings, supervision.ready_file.as_deref(), listens, &optional)?;
    let mut failed = node.stopped();
    let reason = tokio::select! {
        () = stop.next() => None,
        () = stdin_closed(), if supervision.exit_with_stdin => None,
        reason = failed.wait_for(Option::is_some) => reason.ok().and_then(|reason| reason.clone()),
    };
    if settings.leave_on_stop && reason.is_none() {
        note!("slipring: handing over the data of this node; send a second signal to stop at once");
        tokio::select! {
            () = stop.next() => anyhow::bail!("stopped by a second signal, before this node had left; its next start continues"),
            left = node.leave() => match left {
                Ok(()) => note!("slipring: this node has left its cluster"),
                Err(error) => note!("slipring: {}", error.message),
            },
        }
    }
    note!("slipring: stopping; send a second signal to stop at once");
    stopping.send_replace(true);
    // The node knows nothing of a request until its body has arrived.
    let answered = tokio::time::timeout(BODY_PATIENCE, &mut *http);
    tokio::select! {
        () = stop.next() => anyhow::bail!("stopped by a second signal, before all requests were finished"),
        ended = async { _ = tokio::join!(seeds.withdraw(), boards.withdraw(), rendezvous.withdraw(), answered); node.shutdown().await } => ended?,
    }
    exporter.finish().await;
    ports.iter().chain([&*http]).chain(&helpers).for_each(JoinHandle::abort);
    reason.map_or(Ok(()), |reason| ended(reason, node.has_left()))
}

fn with_applications(builder: Builder, settings: &Settings, directory: &DataDir) -> Builder {
    let mut of_blobs = blobs::Settings::default();
    of_blobs.repair_after = Duration::from_millis(settings.blob_repair_after_ms);
    let folder = blobs::Folder::within(directory.path(), directory.key_for("shards of blobs"));
    slipring_redis::install(blobs::install(slipring_apps::install(builder), Arc::new(folder), of_blobs))
}

/// Starts the node, and waits until it can serve.
async fn join_and_wait(
    builder: Builder,
    settings: &Settings,
    seeds: &Arc<GuardedSources>,
    password: Option<String>,
) -> Result<Node, StartError> {
    let builder = builder.join(Arc::clone(seeds) as Arc<dyn Discovery>).expect(settings.expect.0);
    let node = builder.found(settings.found).start().await?;
    seeds.joined();
    if !settings.region.is_empty() {
        let named = Federation::of(&node).and_then(|federation| federation.set_region(&settings.region));
        named.map_err(|error| StartError::Settings(error.message.into_owned()))?;
    }
    await_agreement(&node).await;
    if let Some(password) = password {
        initial_password::set(&node, &password).await;
    }
    if let Err(error) = crate::declared::apply(&node, &settings.redis_conf).await {
        // The error of the file matters more than one of the stop.
        let _ = node.shutdown().await;
        return Err(error);
    }
    // A signal during this wait would end the node without a hand-over.
    if !settings.leave_on_stop {
        await_share(&node).await;
    }
    Ok(node)
}

/// Refuses to serve clients of other machines without a login. The users may have changed since this node joined.
fn check_users(settings: &Settings, node: &Node) -> anyhow::Result<()> {
    if settings.insecure || !settings.is_reachable() || !node.accounts().are_open() {
        return Ok(());
    }
    Err(StartError::NoUsers.into())
}

/// TLS of the client ports with a certificate that the cluster issues.
fn of_cluster(
    node: &Node,
    settings: &Settings,
    helpers: &mut Vec<JoinHandle<()>>,
) -> anyhow::Result<PortTls> {
    let Addresses { peer, redis, http, redis_cluster, .. } = node.addresses();
    let hosts =
        [peer, redis, http, redis_cluster].map(|address| slipring_client::tls::host_in(address).to_owned());
    let always = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let mut names: Vec<String> = always.into_iter().chain(hosts).chain(settings.http_host.clone()).collect();
    for domain in settings.s3_domains()? {
        names.extend([format!("*.{domain}"), domain]);
    }
    names.sort();
    names.dedup();
    let certificate = Arc::new(node.client_certificate(names));
    let file = settings.data.join(port_tls::AUTHORITY_FILE);
    helpers.push(tokio::spawn(port_tls::keep_authority(Arc::clone(&certificate), file)));
    port_tls::issued(&certificate)
}

/// Starts the tasks beside the ports.
fn help(settings: &Settings, node: &Node) -> impl Iterator<Item = JoinHandle<()>> {
    panics::record(node, &settings.data);
    let lacks_tls = settings.is_reachable() && matches!(settings.requires_tls(), Ok(false));
    if lacks_tls {
        node.report_missing_tls();
    }
    let reminding = settings.is_reachable().then(|| tokio::spawn(remind(node.clone(), lacks_tls)));
    let backups = slipring_backup::follow_schedule(node.clone(), |file| {
        crate::disk_key::of_backups(file).map_err(|error| format!("{error:#}"))
    });
    [tokio::spawn(give_back::run(node.client_memory().clone())), tokio::spawn(backups)]
        .into_iter()
        .chain(reminding)
}

/// Repeats a warning as long as clients of other machines need no login, or have no TLS.
async fn remind(node: Node, lacks_tls: bool) {
    loop {
        if lacks_tls {
            tracing::warn!("this node serves other machines without TLS; start it with `--tls auto`");
        }
        if node.accounts().are_open() {
            tracing::warn!(
                "clients of other machines need no password; create users with `slipring user add`"
            );
        }
        tokio::time::sleep(REMINDER_INTERVAL).await;
    }
}

/// Serves clients on the Redis ports, on the ports for HTTP and S3 and on the local sockets, until `stopping` holds `true`.
/// Returns the tasks, that of HTTP and S3 first.
fn serve_clients(
    node: &Node,
    (ClientPorts { redis, redis_cluster, http, sentinel }, s3): (ClientPorts, S3Port),
    (settings, domains, tls): (&Settings, Domains, PortTls),
    changes: slipring_redis::Changes,
    stopping: &watch::Receiver<bool>,
) -> anyhow::Result<[JoinHandle<()>; 5]> {
    let plain = slipring_redis::Port::new(node.clone(), stopping.clone())?.with_changes(changes);
    let sentinel_port =
        sentinel.as_ref().map(TcpListener::local_addr).transpose()?.map(|address| address.port());
    let plain = plain.with_sentinel(settings.sentinel(sentinel_port)?);
    let cluster = plain.with_view(slipring_redis::View::Cluster);
    let announced = [node.addresses().peer.as_str(), &node.addresses().http];
    let hosts = Hosts::new(http.local_addr()?.ip(), &announced, settings.http_hosts()?)
        .allowing(settings.http_origins()?);
    let dialect = settings.dialect()?;
    let routes = slipring_apps::routes_in(dialect, node, domains);
    let listen = |tcp, tls: &Option<_>| ClientListener { tcp, tls: tls.clone() };
    let (data, needs_tls) = (settings.data.canonicalize()?, settings.requires_tls()?);
    let about = Description { data, http: http.local_addr()?, needs_tls, needs_login: true };
    let (http, (to_http, local)) = (listen(http, &tls.http), mpsc::channel(1));
    let s3 = s3.serve(node, &tls, hosts.clone(), settings.s3_domains()?, stopping.clone());
    let http = slipring_http::serve_with_local(
        http,
        local,
        node.clone(),
        routes,
        hosts,
        dialect.health_text(),
        stopping.clone(),
    );
    let sentinel = sentinel.map(|tcp| {
        slipring_redis::serve(listen(tcp, &tls.redis), plain.with_view(slipring_redis::View::Sentinel))
    });
    Ok([
        tokio::spawn(async { _ = tokio::join!(http, s3) }),
        tokio::spawn(local_socket::serve(
            node.clone(),
            about,
            Gateways { http: to_http, redis: plain.clone() },
        )),
        tokio::spawn(slipring_redis::serve(listen(redis, &tls.redis), plain)),
        tokio::spawn(slipring_redis::serve(listen(redis_cluster, &tls.redis), cluster)),
        tokio::spawn(async { _ = OptionFuture::from(sentinel).await }),
    ])
}

/// Sends traces and metrics to the collector, if one is set.
fn export(node: &Node, settings: &Settings, origins: &[Origin]) -> anyhow::Result<Exporter> {
    let config = settings.telemetry(origins)?;
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    Ok(Exporter::start(node, config))
}

/// Reports changed records to the Redis ports.
struct ChangeReporter(slipring_redis::Changes);

impl Observer for ChangeReporter {
    fn changed(&self, at: RecordKey<'_>) {
        self.0.report(at.bucket, at.key);
    }

    fn is_listening(&self) -> bool {
        self.0.has_clients()
    }

    fn compares(&self, at: RecordKey<'_>, header: &[u8]) -> bool {
        self.0.may_be_unmodified(at.bucket, at.key, header)
    }

    fn looks_same(&self, before: &KeyRecords, after: &KeyRecords) -> bool {
        slipring_redis::Changes::is_unmodified(before, after)
    }
}

fn watched(engine: Arc<dyn Engine>, changes: &slipring_redis::Changes) -> Arc<dyn Engine> {
    Arc::new(WatchedEngine::new(engine, Arc::new(ChangeReporter(changes.clone()))))
}

/// The stores of a node.
struct Stores {
    disk: Arc<dyn Engine>,
    memory: Arc<dyn Engine>,
    meta: MetaStore,
    /// Changed records of both engines.
    changes: slipring_redis::Changes,
    resize: Resize,
}

impl Stores {
    fn open(settings: &Settings, directory: &DataDir) -> anyhow::Result<Self> {
        // The order matters: a directory with a meta store but without records has lost its records.
        let (disk, meta) = (Arc::new(directory.disk()?), directory.meta()?);
        directory.settle(&Node::storage_in(&meta)?.0)?;
        disk.set_reserve(settings.disk_reserve.0);
        disk.set_cache(settings.disk_cache_bytes());
        let memory = Arc::new(MemoryEngine::new());
        memory.set_limit(settings.bucket_memory_bytes());
        let changes = slipring_redis::Changes::default();
        // The task that follows the settings must not keep the stores open.
        let engines = (Arc::downgrade(&disk), Arc::downgrade(&memory));
        let resize = Box::new(move |settings: &Settings| {
            if let Some((disk, memory)) = engines.0.upgrade().zip(engines.1.upgrade()) {
                disk.set_reserve(settings.disk_reserve.0);
                memory.set_limit(settings.bucket_memory_bytes());
            }
        });
        Ok(Self { disk: watched(disk, &changes), memory: watched(memory, &changes), meta, changes, resize })
    }
}

/// Reports why the node stopped by itself.
fn ended(reason: String, has_left: bool) -> anyhow::Result<()> {
    if !has_left {
        anyhow::bail!(reason);
    }
    note!("slipring: {reason}");
    Ok(())
}

/// Raises the limit for open files, and divides it between the ports.
fn connections(settings: &Settings) -> anyhow::Result<Connections> {
    let limit = open_files::raise()?;
    let connections = open_files::share_out(limit, settings.connections)?;
    let Connections { redis, http, peers } = connections;
    tracing::info!(limit, redis, http, peers, "open files, and the connection limit of each port");
    if redis.min(http) < settings.connections {
        let set = settings.connections;
        note!(
            "slipring: the process may open {limit} files, so the limits are {redis} Redis and {http} HTTP connections \
             instead of {set}; to allow more, raise the limit for open files"
        );
    }
    Ok(connections)
}

/// Waits until the cluster has agreed to this start, so that the node can serve when it says so. Without a majority of
/// the layout group it continues after a time limit, because it can already forward requests.
async fn await_agreement(node: &Node) {
    let mut stopped = node.stopped();
    let agreed = async {
        while !node.is_agreed() && stopped.borrow_and_update().is_none() {
            tokio::time::sleep(AGREEMENT_INTERVAL).await;
        }
    };
    if tokio::time::timeout(AGREEMENT_PATIENCE, agreed).await.is_err() {
        tracing::warn!(
            "no majority of the layout group has agreed to this start yet; until then, other nodes serve the copies of this node"
        );
    }
}

/// Waits a short time for the share of a new node, so that a small cluster has all its copies when the node serves.
async fn await_share(node: &Node) {
    let arriving = async {
        while node.layout().is_moving() {
            tokio::time::sleep(AGREEMENT_INTERVAL).await;
        }
    };
    let is_new = node.incarnation() == 1;
    if is_new && tokio::time::timeout(SHARE_PATIENCE, arriving).await.is_err() {
        tracing::info!(
            "the share of this node is still arriving; `slipring layout watch` shows the progress"
        );
    }
}

/// Waits for the end of standard input, on a thread that does not delay the end of the process.
async fn stdin_closed() {
    let (closed, is_closed) = oneshot::channel();
    std::thread::spawn(move || {
        // An error also means that the input has ended. The receiver may be gone.
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        let _ = closed.send(());
    });
    // A dropped sender means the same as a message.
    let _ = is_closed.await;
}
