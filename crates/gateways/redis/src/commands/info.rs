//! The sections of INFO.

use std::fmt::Write as _;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use slipring_model::bucket::{Durability, OnFull};
use slipring_model::{BucketPolicy, Room};
use slipring_node::{Internals, TopicKind, process};

use crate::REDIS_VERSION;
use crate::executor::keyless::{Context, Fields};
use crate::server::clients::Activity;
use crate::server::denials::Reason;
use crate::session::{Session, View};
use crate::spec::Spec;

/// The sections in order, and whether INFO includes them by default.
const SECTIONS: [(&str, bool); 13] = [
    ("server", true),
    ("clients", true),
    ("memory", true),
    ("persistence", true),
    ("stats", true),
    ("replication", true),
    ("cpu", true),
    ("modules", true),
    ("commandstats", false),
    ("errorstats", true),
    ("latencystats", false),
    ("cluster", true),
    ("keyspace", true),
];

/// The sections of the Sentinel port.
const SENTINEL_SECTIONS: [(&str, bool); 5] =
    [("server", true), ("clients", true), ("stats", true), ("cpu", true), ("sentinel", true)];

/// The requested sections, or the error reply.
pub(super) async fn text(context: &mut dyn Context, asked: &[String]) -> Result<String, String> {
    let has = |name: &str| asked.iter().any(|asked| asked == name);
    let (is_default, is_all) = (asked.is_empty() || has("default"), has("all") || has("everything"));
    let mut text = String::new();
    let sections: &[_] = if context.is_sentinel() { &SENTINEL_SECTIONS } else { &SECTIONS };
    for &(name, is_in_default) in sections {
        let is_included = is_all || has(name) || is_default && is_in_default;
        if !is_included {
            continue;
        }
        let mut common = on_every_node(context, name);
        let own = context.node_info(name).await;
        // A script sees a master, because it may write. A client may see another role.
        common.retain(|(key, _)| own.iter().flatten().all(|(own_key, _)| own_key != key));
        if common.is_empty() && own.is_none() {
            if has(name) {
                return Err(format!(
                    "ERR INFO {name} is not allowed from script, which may run on another node; send it directly"
                ));
            }
            continue;
        }
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        let (head, tail) = name.split_at(1);
        let _ = write!(text, "# {}{tail}\r\n", head.to_uppercase());
        let common = common.into_iter().map(|(key, value)| (key.to_owned(), value));
        for (key, value) in common.chain(own.unwrap_or_default()) {
            let _ = write!(text, "{key}:{value}\r\n");
        }
    }
    Ok(text)
}

/// The fields of a section that a script gets too.
fn on_every_node(context: &dyn Context, section: &str) -> Vec<(&'static str, String)> {
    let view = if context.is_cluster() {
        View::Cluster
    } else if context.is_sentinel() {
        View::Sentinel
    } else {
        View::Plain
    };
    match section {
        "server" => vec![
            ("redis_version", REDIS_VERSION.to_owned()),
            ("slipring_version", env!("CARGO_PKG_VERSION").to_owned()),
            ("redis_mode", view.mode().to_owned()),
        ],
        "replication" => vec![("role", "master".to_owned()), ("connected_slaves", "0".to_owned())],
        "cluster" => vec![("cluster_enabled", u8::from(context.is_cluster()).to_string())],
        _ => Vec::new(),
    }
}

/// The other fields of a section.
pub(super) async fn section(session: &Session, name: &str) -> Fields {
    let fields = match name {
        "server" => server(session),
        "clients" => clients(session),
        "memory" => memory(session),
        "persistence" => persistence(session),
        "stats" => stats(session),
        "replication" => return super::role::info(session).await,
        "cpu" => cpu(),
        "sentinel" => return super::sentinel::info(session).await,
        "commandstats" => return command_stats(session),
        "latencystats" => return latency_stats(session),
        "errorstats" => return error_stats(session),
        "keyspace" => return keyspace(session).await,
        _ => Vec::new(),
    };
    fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

fn server(session: &Session) -> Vec<(&'static str, String)> {
    let (node, uptime) = (&session.node, session.server.since.elapsed().as_secs());
    vec![
        ("slipring_cluster", session.node.cluster().to_string()),
        ("os", format!("{} {}", std::env::consts::OS, std::env::consts::ARCH)),
        ("arch_bits", usize::BITS.to_string()),
        ("process_id", std::process::id().to_string()),
        ("run_id", node.id().to_string().chars().take(40).collect()),
        ("tcp_port", port(session)),
        ("server_time_usec", (node.wall_ms() * 1000).to_string()),
        ("uptime_in_seconds", uptime.to_string()),
        ("uptime_in_days", (uptime / 86_400).to_string()),
        ("executable", std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default()),
        ("clock_ahead_ms", node.clock_ahead_ms().to_string()),
    ]
}

fn clients(session: &Session) -> Vec<(&'static str, String)> {
    let clients = &session.server.clients;
    let open = clients.open();
    let largest = |buffer: fn(&Activity) -> &AtomicUsize| {
        open.iter().map(|client| buffer(&client.activity).load(Relaxed)).max().unwrap_or(0).to_string()
    };
    vec![
        ("connected_clients", clients.count().to_string()),
        ("maxclients", clients.limit().to_string()),
        ("blocked_clients", (session.server.pause.waiting() + session.server.clients.blocked()).to_string()),
        ("client_recent_max_input_buffer", largest(|activity| &activity.input_bytes)),
        ("client_recent_max_output_buffer", largest(|activity| &activity.output_bytes)),
        ("pubsub_clients", open.iter().filter(|client| client.is_subscriber()).count().to_string()),
        ("tracking_clients", session.server.tracking.count().to_string()),
    ]
}

fn human(bytes: u64) -> String {
    format!("{:.2}M", bytes as f64 / 1_048_576.0)
}

fn memory(session: &Session) -> Vec<(&'static str, String)> {
    let ((_, buckets), clients, resident) =
        (session.node.spaces(), Internals::of(&session.node).client_memory(), resident_bytes());
    // The memory of a strong bucket is in memtables, caches and logs, which only the size of the process adds up.
    let is_strong = session.node.shard_count(session.bucket).is_some();
    let used = if is_strong { resident } else { buckets.used + clients.bytes() as u64 };
    // Monitors compare this figure with `maxmemory`.
    let limited = Internals::of(&session.node).limited_bytes(session.bucket);
    let used = limited.unwrap_or(used);
    let limit = memory_limit(session);
    vec![
        ("used_memory", used.to_string()),
        ("used_memory_human", human(used)),
        ("used_memory_dataset", limited.unwrap_or(buckets.used).to_string()),
        ("used_memory_rss", resident.to_string()),
        ("used_memory_rss_human", human(resident)),
        ("mem_clients_normal", clients.bytes().to_string()),
        ("mem_clients_max", clients.bytes_max().to_string()),
        ("mem_clients_refused", clients.refused().to_string()),
        ("number_of_cached_scripts", session.server.scripts.count().to_string()),
        ("active_defrag_running", "0".to_owned()),
        ("maxmemory", limit.to_string()),
        ("maxmemory_human", human(limit)),
        ("maxmemory_policy", memory_policy(session).to_owned()),
    ]
}

/// The policy of the selected database. A reserved one without a bucket will get that of `default`.
pub(super) fn selected_policy(session: &Session) -> Option<BucketPolicy> {
    let layout = session.node.layout();
    let entry = layout.buckets().get(&session.bucket).or_else(|| Some(layout.bucket_named("default")?.1))?;
    Some(entry.policy.clone())
}

/// The size limit of the selected bucket. A quorum bucket without one has the limit for all buckets in memory.
pub(super) fn memory_limit(session: &Session) -> u64 {
    match selected_policy(session) {
        Some(policy) if policy.is_strong() || policy.max_bytes.is_some() => {
            policy.max_bytes.map_or(0, NonZeroU64::get)
        }
        _ => session.node.spaces().1.limit,
    }
}

/// The name that Redis has for the behaviour of the selected bucket when the memory is full.
pub(super) fn memory_policy(session: &Session) -> &'static str {
    match selected_policy(session) {
        Some(policy) if policy.on_full == OnFull::Evict => "allkeys-lru",
        Some(policy) => policy.size_limit().eviction.name(),
        None => "noeviction",
    }
}

/// What a write to the selected bucket survives.
pub(super) fn durability(session: &Session) -> Durability {
    selected_policy(session).map_or(Durability::None, |policy| policy.durability)
}

/// The WAL stands for the append-only file of Redis, and a backup for its snapshot.
fn persistence(session: &Session) -> Vec<(&'static str, String)> {
    let (disk, _) = session.node.spaces();
    let layout = session.node.layout();
    let backups = layout.backups();
    let status = |is_ok: bool| if is_ok { "ok" } else { "err" }.to_owned();
    let takes_writes = disk.room == Room::Ample;
    let is_disk_hung = Internals::of(&session.node).stalls().is_disk_hung();
    vec![
        ("loading", "0".to_owned()),
        ("async_loading", "0".to_owned()),
        ("rdb_bgsave_in_progress", "0".to_owned()),
        ("rdb_last_save_time", backups.last.as_ref().map_or(0, |last| last.started_ms / 1_000).to_string()),
        ("rdb_last_bgsave_status", status(backups.failure.is_none())),
        ("aof_enabled", u8::from(durability(session) != Durability::None).to_string()),
        ("aof_rewrite_in_progress", "0".to_owned()),
        ("aof_rewrite_scheduled", "0".to_owned()),
        ("aof_last_bgrewrite_status", status(true)),
        ("aof_last_write_status", status(takes_writes && !is_disk_hung)),
        ("module_fork_in_progress", "0".to_owned()),
        ("disk_takes_writes", u8::from(takes_writes).to_string()),
        ("disk_free", disk.free.to_string()),
        ("disk_reserve", disk.reserve.to_string()),
    ]
}

fn stats(session: &Session) -> Vec<(&'static str, String)> {
    let (clients, stats) = (&session.server.clients, &session.server.stats);
    let ((hits, misses), (input, output)) = (stats.hits_and_misses(), stats.traffic());
    let topics = |kind| session.node.channels().subscribed_on_node(kind, Vec::new()).len().to_string();
    let denied = |reason| session.server.denials.total(reason).to_string();
    vec![
        ("total_connections_received", clients.accepted().to_string()),
        ("total_commands_processed", stats.calls().to_string()),
        ("instantaneous_ops_per_sec", stats.calls_per_second().to_string()),
        ("total_net_input_bytes", input.to_string()),
        ("total_net_output_bytes", output.to_string()),
        ("rejected_connections", clients.rejected().to_string()),
        ("expired_keys", Internals::of(&session.node).expired_keys().to_string()),
        ("evicted_keys", Internals::of(&session.node).evicted_keys().to_string()),
        ("keyspace_hits", hits.to_string()),
        ("keyspace_misses", misses.to_string()),
        ("pubsub_channels", topics(TopicKind::Channel)),
        ("pubsub_patterns", topics(TopicKind::Pattern)),
        ("pubsubshard_channels", topics(TopicKind::Sharded)),
        ("latest_fork_usec", "0".to_owned()),
        ("total_forks", "0".to_owned()),
        ("migrate_cached_sockets", "0".to_owned()),
        ("total_error_replies", stats.errors().values().sum::<u64>().to_string()),
        ("acl_access_denied_auth", denied(Reason::Login)),
        ("acl_access_denied_cmd", denied(Reason::Command)),
        ("acl_access_denied_key", denied(Reason::Key)),
        ("acl_access_denied_channel", denied(Reason::Channel)),
    ]
}

/// The processor time in seconds, on Linux only.
fn cpu() -> Vec<(&'static str, String)> {
    let Some(time) = process::cpu_time() else { return Vec::new() };
    let fields = [("used_cpu_sys", time.system), ("used_cpu_user", time.user)];
    fields.map(|(name, time)| (name, format!("{:.6}", time.as_secs_f64()))).to_vec()
}

fn command_stats(session: &Session) -> Fields {
    let line = |spec: &Spec| {
        let summary = session.server.stats.of(spec.id);
        (summary.calls + summary.rejected > 0).then(|| {
            let value = format!(
                "calls={},usec={},usec_per_call={:.2},rejected_calls={},failed_calls={}",
                summary.calls,
                summary.took.as_micros(),
                summary.micros_per_call(),
                summary.rejected,
                summary.failed
            );
            (format!("cmdstat_{}", spec.name), value)
        })
    };
    session.server.catalogue.all().iter().flat_map(Spec::with_subcommands).filter_map(line).collect()
}

fn latency_stats(session: &Session) -> Fields {
    let line = |spec: &Spec| {
        let summary = session.server.stats.of(spec.id);
        (summary.calls > 0).then(|| {
            let [half, most, nearly_all] = [0.5, 0.99, 0.999].map(|share| summary.percentile(share));
            let value = format!("p50={half}.000,p99={most}.000,p99.9={nearly_all}.000");
            (format!("latency_percentiles_usec_{}", spec.name), value)
        })
    };
    session.server.catalogue.all().iter().flat_map(Spec::with_subcommands).filter_map(line).collect()
}

fn error_stats(session: &Session) -> Fields {
    let errors = session.server.stats.errors();
    errors.into_iter().map(|(word, count)| (format!("errorstat_{word}"), format!("count={count}"))).collect()
}

/// The advertised port of this view.
fn port(session: &Session) -> String {
    let addresses = session.node.addresses();
    let address = match session.view {
        View::Plain => &addresses.redis,
        View::Cluster => &addresses.redis_cluster,
        View::Sentinel => return session.server.sentinel.port_number().unwrap_or_default().to_string(),
    };
    address.rsplit(':').next().unwrap_or_default().to_owned()
}

async fn keyspace(session: &Session) -> Fields {
    let (region, mut lines) = (session.region(), Vec::new());
    let layout = session.node.layout();
    let mut buckets = session.buckets();
    buckets.sort_by_key(|bucket| layout.databases().number_of(*bucket));
    for bucket in buckets {
        // Another bucket may have fewer copies than the client asks of its own.
        let read_acks = session.choices.options.read_acks.filter(|_| bucket == session.bucket);
        if let Ok(count @ 1..) = session.node.count_with_acks(bucket, &region, read_acks).await {
            // The second count may include keys written after the first.
            let expires = session.node.count_ending(bucket, &region, read_acks).await.unwrap_or(0).min(count);
            lines.push((
                format!("db{}", layout.databases().number_of(bucket)),
                format!("keys={count},expires={expires},avg_ttl=0"),
            ));
        }
    }
    lines
}

/// The resident memory of the process in bytes, or 0 if unknown.
pub(super) fn resident_bytes() -> u64 {
    process::resident_bytes().unwrap_or(0)
}
