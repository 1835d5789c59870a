//! Starts the inner node with its applications, and waits until it can serve.

use std::sync::Arc;
use std::time::Duration;

use slipring_discovery::Discovery;
use slipring_node::{Builder, Node, StartError};
use slipring_security::Token;
use slipring_storage::DataDir;

use super::former::FormerFolder;
use super::reachable::GuardedSources;
use super::{declared, initial_password};
use crate::builder::Parts;
use crate::settings::Settings;

/// The time limit for the cluster's agreement to a start, and the interval of checks.
const AGREEMENT_PATIENCE: Duration = Duration::from_secs(5);
const AGREEMENT_INTERVAL: Duration = Duration::from_millis(5);
/// The longest time that a new node waits for its share before it serves.
const SHARE_PATIENCE: Duration = Duration::from_secs(5);
/// The time after which a program that finds no member is told how nodes found a cluster, and the interval of that warning.
const HINT_INTERVAL: Duration = Duration::from_secs(5);

/// Adds the settings, the built-in applications and the program's services to a builder.
pub(super) fn configured(
    builder: Builder,
    settings: &Settings,
    parts: Parts,
    directory: Option<&DataDir>,
) -> anyhow::Result<Builder> {
    let mut builder = builder
        .cache_replicas(settings.cache_replicas()?)
        .databases(settings.databases)
        .script_timeout(Duration::from_millis(settings.script_timeout_ms))
        .replace_self(settings.replace_self)
        .hold_upgrade(settings.hold_upgrade)
        .cluster_settings(settings.of_cluster()?)
        .background_cap(settings.background_cap())
        .expect(settings.expect.0)
        .found(settings.found);
    if let Some(directory) = directory {
        builder = builder.former_stores(Arc::new(FormerFolder::of(directory)));
    }
    let policy = settings.default_policy()?;
    builder = builder.default_policy(settings.with_size_limit(settings.with_reads(policy)?)?);
    builder = slipring_apps::install(builder);
    #[cfg(feature = "blobs")]
    {
        use slipring_apps::blobs;

        let mut of_blobs = blobs::Settings::default();
        of_blobs.repair_after = Duration::from_millis(settings.blob_repair_after_ms);
        let files: Arc<dyn blobs::ShardFiles> = match directory {
            Some(directory) => {
                Arc::new(blobs::Folder::within(directory.path(), directory.key_for("shards of blobs")))
            }
            None => Arc::new(blobs::MemoryFiles::new(settings.bucket_memory_bytes())),
        };
        builder = blobs::install(builder, files, of_blobs);
    }
    #[cfg(feature = "redis")]
    {
        builder = slipring_redis::install(builder);
    }
    // A member that lists no services is taken to run exactly those of the server.
    if !parts.services.is_empty() || !cfg!(all(feature = "redis", feature = "blobs")) {
        builder = builder.list_services();
    }
    Ok(parts.services.into_iter().fold(builder, |builder, add| add(builder)))
}

/// Founds or joins a cluster, or returns to the one of the data directory.
pub(super) async fn enter(
    builder: Builder,
    settings: &Settings,
    seeds: &Arc<GuardedSources>,
    token: Option<Token>,
    is_member: bool,
) -> Result<Node, StartError> {
    let builder = builder.protect(token.clone()).join(Arc::clone(seeds) as Arc<dyn Discovery>);
    let starting = async {
        #[cfg(feature = "federation")]
        if settings.federate {
            return slipring_apps::federation::start_federated(builder, &settings.region, token).await;
        }
        builder.start().await
    };
    let can_found = settings.found || settings.federate || settings.expect.0.is_some() || seeds.is_empty();
    let node = tokio::select! {
        started = starting => started?,
        never = hint_at_expect(), if !settings.embedding.is_command_line && !is_member && !can_found => match never {},
    };
    seeds.joined();
    Ok(node)
}

/// A node cannot tell whether a founder will come, so it keeps waiting.
async fn hint_at_expect() -> std::convert::Infallible {
    loop {
        tokio::time::sleep(HINT_INTERVAL).await;
        tracing::warn!(
            "this node has not joined a cluster yet, and founds none by itself; if all nodes start with the same addresses to \
             join, call `Builder::expect` with their number"
        );
    }
}

/// Takes the steps that must precede the first client.
pub(super) async fn prepare(
    node: &Node,
    settings: &Settings,
    password: Option<String>,
) -> Result<(), StartError> {
    // Other programs start at once, as they always have. Until then, other nodes serve their copies.
    let waits = settings.embedding.has_server_ports || settings.expect.0.is_some();
    if waits {
        await_agreement(node).await;
    }
    if let Some(password) = password {
        initial_password::set(
            node,
            &password,
            settings.advice("--initial-password-file", "Builder::password"),
        )
        .await;
    }
    declared::apply(node, &settings.redis_conf, settings.folder()).await?;
    // A signal during this wait would end the node without a hand-over.
    if waits && !node.cluster_settings().leave_on_stop {
        await_share(node).await;
    }
    Ok(())
}

/// Waits until the cluster has agreed to this start, so that the node can serve when it says so. Without a majority of
/// the layout group it continues after a time limit, because it can already forward requests.
async fn await_agreement(node: &Node) {
    let serves_alone = || node.cluster_settings().serve_alone && node.is_ready().is_ok();
    let mut stopped = node.stopped();
    let agreed = async {
        while !node.is_agreed() && !serves_alone() && stopped.borrow_and_update().is_none() {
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
        while node.layout().is_moving() || node.layout().deferral().absent.contains(&node.id()) {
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
