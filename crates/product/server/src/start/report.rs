//! What a starting node tells its operator and its supervisor.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Context;
use slipring_client::output::{note, say};
use slipring_discovery::{Discovery, Sources};
use slipring_node::Node;
use slipring_ring::Addresses;
use slipring_storage::MetaStore;

use crate::client::titled;
use crate::ports::ClientPorts;
use crate::settings::{Origin, Settings};

/// Reports how the node will find its cluster, if it has addresses of other nodes.
pub(super) fn note_join(settings: &Settings, seeds: &Sources, meta: &MetaStore) -> anyhow::Result<()> {
    if seeds.is_empty() {
        return Ok(());
    }
    let places = settings.join.join(" ");
    match (Node::cluster_in(meta)?, settings.expect.0) {
        (Some(cluster), _) => note!(
            "slipring: the data directory already belongs to cluster {}; --join only helps to find its members at new \
             addresses",
            cluster.short()
        ),
        (None, _) if settings.found => {
            note!("slipring: founding a cluster, unless a member of another cluster answers at {places}")
        }
        (None, Some(expected)) => {
            note!("slipring: looking for {expected} nodes, or for a cluster, at {places}")
        }
        (None, None) => note!("slipring: joining the cluster of {places}"),
    }
    Ok(())
}

/// Reports the settings that have no effect on a member.
pub(super) fn note_ignored(settings: &Settings, origins: &[Origin], node: &Node) {
    note_ignored_role(settings, origins, node);
    note_ignored_preset(settings, origins, node);
}

/// Reports settings of the node's role that have no effect, because only the layout changes the role of a member.
fn note_ignored_role(settings: &Settings, origins: &[Origin], node: &Node) {
    let (id, layout) = (node.id(), node.layout());
    let Some(role) = layout.nodes().get(&id).map(|entry| &entry.role) else { return };
    let settled = [
        ("zone", settings.zone.clone(), role.zone.clone()),
        ("weight", settings.weight.to_string(), role.weight.to_string()),
    ];
    let is_set = |name: &str| origins.iter().any(|origin| origin.name == name && origin.source != "default");
    for (name, set, own) in settled.into_iter().filter(|(name, set, own)| is_set(name) && set != own) {
        note!(
            "slipring: {name} = {set} has no effect, because this node is already a member with {name} = {own}; to change \
             it: slipring layout commit --{name} {}={set}",
            id.short()
        );
    }
}

/// Warns if the bucket `default` or the databases are not as the settings ask, because applications may rely on them.
fn note_ignored_preset(settings: &Settings, origins: &[Origin], node: &Node) {
    let is_set = origins.iter().any(|origin| origin.name == "default_preset" && origin.source != "default");
    let layout = node.layout();
    let reserved = layout.databases().count();
    if settings.databases > reserved {
        tracing::warn!(
            "databases = {} has no effect, because the cluster exists, and reserves {reserved}; add a database: slipring \
             bucket create NAME --preset {} --number N",
            settings.databases,
            settings.default_preset
        );
    }
    let set = &settings.default_preset;
    let own = match layout.bucket_named("default") {
        Some((_, entry)) if entry.policy.is_strong() => "strong",
        Some((_, entry)) if entry.policy.on_full == slipring_model::bucket::OnFull::Evict => "cache",
        Some((_, entry)) if entry.policy.replicas == slipring_model::copies::ON_ALL_NODES => "everywhere",
        _ => "durable",
    };
    if is_set && set != own {
        tracing::warn!(
            "default_preset = {set} has no effect, because the cluster exists, and its bucket default has the preset {own}; change \
             that: slipring bucket convert default --preset {set}"
        );
    }
}

/// The advertised addresses of the ports that are off by default.
pub(super) struct OptionalAddresses {
    pub(super) s3: Option<String>,
    pub(super) sentinel: Option<String>,
}

pub(super) fn sentinel_address(
    ports: &ClientPorts,
    addresses: &Addresses,
) -> std::io::Result<Option<String>> {
    let Some(listener) = &ports.sentinel else { return Ok(None) };
    let (host, _) = addresses.redis.rsplit_once(':').unwrap_or_default();
    Ok(Some(format!("{host}:{}", listener.local_addr()?.port())))
}

pub(super) fn report_started(
    node: &Node,
    settings: &Settings,
    ready_file: Option<&Path>,
    listens: SocketAddr,
    optional: &OptionalAddresses,
) -> anyhow::Result<()> {
    // The node serves, even if standard output is closed.
    if let Err(error) = print_started(node, settings, optional) {
        tracing::warn!("{error:#}");
    }
    match ready_file {
        Some(path) => write_ready_file(node, listens, optional, path),
        None => Ok(()),
    }
}

fn print_started(node: &Node, settings: &Settings, optional: &OptionalAddresses) -> anyhow::Result<()> {
    let addresses = node.addresses();
    if node.has_founded() {
        say!("slipring founded a new cluster {}", node.cluster());
    }
    say!("slipring {} serves", env!("CARGO_PKG_VERSION"));
    say!("  node     {} (start {})", titled(node.id(), "", addresses), node.incarnation());
    let nodes = node.layout().nodes().len();
    say!("  cluster  {} of {nodes} {}", node.cluster().short(), if nodes == 1 { "node" } else { "nodes" });
    say!("  data     {}", settings.data.display());
    say!("  redis    {}; cluster clients: {}", addresses.redis, addresses.redis_cluster);
    if let Some(address) = &optional.sentinel {
        say!("  sentinel {address}; master name: {}", settings.sentinel_master);
    }
    let scheme = if settings.requires_tls()? { "https" } else { "http" };
    say!("  http     {scheme}://{}", addresses.http);
    if let Some(address) = &optional.s3 {
        say!("  s3       {scheme}://{address}");
    }
    say!("  peers    {}", addresses.peer);
    Ok(())
}

/// Writes the file atomically, so that a waiting process never reads a part of it.
fn write_ready_file(
    node: &Node,
    listens: SocketAddr,
    optional: &OptionalAddresses,
    path: &Path,
) -> anyhow::Result<()> {
    let addresses = node.addresses();
    let ready = serde_json::json!({
        "redis": addresses.redis,
        "redis_cluster": addresses.redis_cluster,
        "http": addresses.http,
        "s3": optional.s3,
        "sentinel": optional.sentinel,
        "peer": addresses.peer,
        "peer_listens": listens,
        "node": node.id(),
        "pid": std::process::id(),
    });
    let partial = path.with_extension("partial");
    std::fs::write(&partial, ready.to_string()).with_context(|| partial.display().to_string())?;
    std::fs::rename(&partial, path).with_context(|| path.display().to_string())
}
